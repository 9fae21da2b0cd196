"""Each slice is measured, and compared with the three before it."""

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.defects import slice_comparison as comparison
from emdiffuse.acquisition.defects.slice_comparison import compare_slices, slice_features

TISSUE = np.float32(100 + 80 * gaussian_filter(np.random.default_rng(0).normal(size=(72, 96)), 1))


def padded(columns, image=TISSUE):
    return np.where(np.arange(image.shape[1]) < columns, np.float32(0), image)


def test_slice_is_compared_with_the_last_usable_ones():
    moved = np.roll(TISSUE, (3, -5), (0, 1))
    images = [TISSUE, TISSUE, 0 * TISSUE, TISSUE, TISSUE, 255 - moved]
    *_, blank, after_blank, _, last = compare_slices(dict(enumerate(images)))
    assert (blank.heights, blank.differences, after_blank.differences) == ({}, {}, {})
    assert after_blank.correlations == pytest.approx({(0, 3): 1, (1, 3): 1})
    assert (3, 5) in last.heights and (2, 5) not in last.heights
    positive, negative = last.heights[4, 5]
    assert negative > 10 > positive and last.correlations[4, 5] < -0.3
    assert last.differences == {(4, 5): pytest.approx(0, abs=0.03)}
    assert (last.median, last.deviation) == pytest.approx((255 - np.median(TISSUE), TISSUE.std()))


def test_change_of_the_padding_is_relative_to_the_area_with_data():
    _, compared = compare_slices({0: padded(11), 1: padded(35)})
    assert compared.margin_change == pytest.approx(24 / (96 - 35), abs=0.02)


@pytest.mark.parametrize("shift", [(0, 0), (1, -2), (-3, 1)])
def test_overlap_of_shifted_images_correlates_fully(shift):
    moved = -3 * np.roll(TISSUE - 100, shift, (0, 1))
    assert comparison.overlap_correlation(TISSUE - 100, moved, shift) == pytest.approx(-1)


def test_coarse_structure_is_compared_at_the_negative_peak():
    inverted = 255 - np.roll(TISSUE, (0, 12), (0, 1))
    assert comparison.coarse_correlation(slice_features(TISSUE), slice_features(inverted)) < -0.85


def test_features_are_those_of_the_tissue_without_the_padding():
    features, tissue = slice_features(padded(24)), TISSUE[:, 24:]
    assert features.padding[:, :24].all() and not features.padding[:, 28:].any()
    assert (features.median, features.deviation) == pytest.approx((np.median(tissue), tissue.std()), rel=0.02)
    assert not features.texture[:, :24].any() and not features.contrast[:, 0].any()
    assert features.contrast[:, 1:].all()


def test_contrast_follows_a_gain_but_the_texture_does_not():
    plain, amplified = slice_features(TISSUE), slice_features(3 * TISSUE + 50)
    np.testing.assert_allclose(amplified.contrast, 3 * plain.contrast, rtol=1e-4)
    np.testing.assert_allclose(amplified.texture, plain.texture, atol=1e-3)


@pytest.mark.parametrize(
    ("image", "is_compared"), [(TISSUE, True), (TISSUE[:30], False), (padded(80), False)]
)
def test_slices_with_too_little_data_are_not_compared(image, is_compared):
    _, compared = compare_slices({0: image, 1: image})
    assert bool(compared.heights) == is_compared


def test_peak_at_a_large_shift_counts_less():
    near, far = np.zeros((2, 33, 49))
    near[17, 23] = far[2, 45] = 9
    assert 9 == comparison.peak_heights(near)[0] > comparison.peak_heights(far)[0] > 0
