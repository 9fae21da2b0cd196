"""An approximate flow is refined to a fraction of a pixel."""

import numpy as np
from numpy.testing import assert_allclose
from scipy import ndimage

from emdiffuse.imaging.refinement import refine_flow

TISSUE = ndimage.gaussian_filter(np.random.default_rng(0).standard_normal((62, 83), np.float32), 2)


def test_shift_is_found_despite_another_contrast():
    moving = 50 + 30 * ndimage.shift(TISSUE, (0.6, -1.3), mode="nearest")
    flow = refine_flow(TISSUE, moving, np.zeros((2, 62, 83), np.float32), windows=(20, 14))
    assert_allclose(flow.mean((1, 2)), (0.6, -1.3), atol=0.05)


def test_smooth_distortion_is_found_from_an_approximate_flow():
    y, x = np.indices(TISSUE.shape)
    truth = np.float32([3 + 0.8 * np.sin(x / 15), -2 + 0.8 * np.cos(y / 15)])
    fixed = ndimage.map_coordinates(TISSUE, np.add([y, x], truth), mode="nearest")
    rough = np.broadcast_to(np.float32([3, -2])[:, None, None], truth.shape).copy()
    flow = refine_flow(fixed, TISSUE, rough, windows=(12, 8))
    assert np.abs(flow - truth)[:, 8:-8, 8:-8].mean() < 0.2


def test_speck_in_one_image_does_not_pull_the_flow():
    moving = ndimage.shift(TISSUE, (0.6, -0.4), mode="nearest")
    moving[28:33, 40:45] = 9 * TISSUE.std()
    flow = refine_flow(TISSUE, moving, np.zeros((2, 62, 83), np.float32), windows=(20, 14))
    assert_allclose(flow[:, 30, 42], (0.6, -0.4), atol=0.16)
