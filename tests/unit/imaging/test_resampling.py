"""Images change their pixel grid without a shift, and thick slices average thin ones."""

import numpy as np
import pytest
from numpy.testing import assert_allclose
from PIL import Image

from emdiffuse.imaging.resampling import block_means, enlarge, enlarge_by_back_projection, weighted_sum
from emdiffuse.imaging.slabs import slab_depth, slab_weights

IMAGES = np.random.default_rng(0).uniform(0, 1, (2, 5, 7)).astype(np.float32)


def test_block_means_drop_the_remainder():
    assert block_means(np.arange(35).reshape(5, 7), 2).tolist() == [[4, 6, 8], [18, 20, 22]]


@pytest.mark.parametrize("scale", [1, 2, 3])
def test_enlargement_agrees_with_the_bicubic_filter_of_pillow(scale):
    size = (7 * scale, 5 * scale)
    expected = [np.asarray(Image.fromarray(image).resize(size, Image.Resampling.BICUBIC)) for image in IMAGES]
    assert_allclose(enlarge(IMAGES, scale), expected, atol=1e-5)


def test_back_projection_gives_the_image_back_when_binned():
    assert_allclose(block_means(enlarge_by_back_projection(IMAGES[0], 3), 3), IMAGES[0], atol=0.01)


@pytest.mark.parametrize(("factor", "thickness", "weights"), [(5, 0.5, [0.4, 0.4, 0.2]), (3, 0.1, [1])])
def test_thick_slice_averages_at_least_one_slice_and_the_last_in_part(factor, thickness, weights):
    assert slab_weights(slab_depth(factor, thickness)) == pytest.approx(weights)


def test_weighted_sum_takes_its_taps_along_an_axis():
    taps, weights = np.array([[0, 2], [1, 1]]), np.array([[1, 0.5], [2, -1]])
    assert weighted_sum(np.array([[1, 10, 100]]), taps, weights, axis=1).tolist() == [[51, 10]]
