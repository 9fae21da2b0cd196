"""Each slice is measured, and compared with the three before it."""

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.defects import slice_comparison as comparison
from emdiffuse.acquisition.defects.slice_comparison import SliceComparer, slice_features
from emdiffuse.imaging.phase_correlation import windowed_spectrum

TISSUE = np.float32(100 + 80 * gaussian_filter(np.random.default_rng(0).normal(size=(72, 96)), 1))


def padded(columns, image=TISSUE):
    return np.where(np.arange(image.shape[1]) < columns, np.float32(0), image)


def test_features_leave_out_the_padding():
    image = padded(23)
    image[30:34, 60:64] += 200
    image[50:54, 60:64] -= 200
    features = slice_features(image)
    is_tissue = np.indices(image.shape)[1] >= 24
    np.testing.assert_array_equal(features.padding, ~is_tissue)
    tissue = image[is_tissue]
    assert (features.median, features.deviation) == pytest.approx((np.median(tissue), tissue.std()))
    assert features.extent == pytest.approx(0.75**0.5)
    centred = is_tissue * (image - features.median)
    coarse = gaussian_filter(centred, 6)
    np.testing.assert_allclose(features.coarse, coarse - coarse.mean(), atol=1e-3)
    assert features.coarse_deviation == pytest.approx(coarse[is_tissue].std(), rel=1e-4)
    fine, broad = (
        gaussian_filter(centred, s)[is_tissue] / gaussian_filter(1.0 * is_tissue, s)[is_tissue]
        for s in (1.5, 12)
    )
    texture = (fine - broad) / (1.5 * np.median(abs(fine - broad)))
    np.testing.assert_allclose(features.texture[is_tissue], texture.clip(-3, 3), atol=1e-3)
    assert not features.texture[~is_tissue].any()
    np.testing.assert_array_equal(
        features.spectrum.values, windowed_spectrum(features.texture, taper=0.5).values
    )


@pytest.mark.parametrize(("repeated", "has_padding"), [(21, True), (22, False)])
def test_constant_area_is_no_padding_if_many_other_pixels_are_equal_too(repeated, has_padding):
    image = padded(10)
    image[1 : 2 * repeated : 2] = image[0 : 2 * repeated : 2]
    assert comparison._padding(image).any() == has_padding


@pytest.mark.parametrize(("shape", "grid"), [((47, 72), (1, 3)), ((20, 300), (1, 8))])
def test_grid_has_one_to_eight_cells_along_a_side(shape, grid):
    assert comparison._cell_contrasts(np.zeros(shape), np.zeros(shape, bool)).shape == grid


def test_contrast_of_a_cell_spans_its_middle_values_unless_it_is_mostly_padding():
    y, x = np.indices((49, 73))
    image = np.where(x < 24, y, 3 * x) * (1 + y // 24) + 500 * (y % 2 + x % 2)
    padding = ((y < 12) & (x < 24)) | ((y >= 24) & (x >= 58))
    contrasts = comparison._cell_contrasts(image, padding)
    np.testing.assert_allclose(contrasts, [[14, 42, 42], [28, 84, 0]])


def test_slice_is_compared_with_the_last_three_usable_ones():
    comparer = SliceComparer()
    moved = np.roll(TISSUE, (3, -5), (0, 1))
    images = [TISSUE, TISSUE, 0 * TISSUE, TISSUE, TISSUE, 255 - moved]
    *_, blank, after_blank, _, last = (
        comparer.compare(z, slice_features(each)) for z, each in enumerate(images)
    )
    assert (blank.heights, blank.differences, after_blank.differences) == ({}, {}, {})
    assert after_blank.correlations == pytest.approx({(0, 3): 1, (1, 3): 1})
    assert list(last.heights) == list(last.correlations) == [(1, 5), (3, 5), (4, 5)]
    positive, negative = last.heights[4, 5]
    assert negative > 10 > positive and last.correlations[4, 5] < -0.3
    assert last.differences == {(4, 5): pytest.approx(0, abs=0.03)}
    assert (last.median, last.deviation) == pytest.approx((255 - np.median(TISSUE), TISSUE.std()))


def test_change_of_the_padding_is_relative_to_the_area_with_data():
    comparer = SliceComparer()
    first, second = slice_features(padded(11)), slice_features(padded(35))
    comparer.compare(0, first)
    compared = comparer.compare(1, second)
    assert compared.margin_change == pytest.approx(24 / 60)
    surface = comparison.correlation_z_scores(first.spectrum, second.spectrum, first.extent)
    assert compared.heights == {(0, 1): comparison.peak_heights(surface)}


@pytest.mark.parametrize(
    ("image", "is_compared"), [(TISSUE[:48], True), (TISSUE[:47], False), (padded(9)[:48], False)]
)
def test_slices_with_less_than_48_pixels_of_data_along_a_side_are_not_compared(image, is_compared):
    comparer = SliceComparer()
    comparer.compare(0, slice_features(image))
    assert bool(comparer.compare(1, slice_features(image)).heights) == is_compared


def test_shifts_are_searched_up_to_a_third_of_the_area_with_data():
    spectrum = slice_features(TISSUE).spectrum
    surface = comparison.correlation_z_scores(spectrum, spectrum, extent=0.5)
    assert surface.shape == (25, 33) and surface.std() == pytest.approx(1, rel=1e-4)


@pytest.mark.parametrize(("shift", "divisor"), [((4, -6), 1), ((5, 0), 1.3), ((0, -7), 1.3)])
def test_peak_at_a_large_shift_counts_less(shift, divisor):
    surface = np.zeros((33, 49))
    surface[16 + shift[0], 24 + shift[1]], surface[16 - shift[0], 24 - shift[1]] = 9, -5
    assert comparison.peak_heights(surface) == pytest.approx((9 / divisor, 5 / divisor))


@pytest.mark.parametrize("shift", [(0, 0), (1, -2), (-3, 1)])
def test_overlap_of_shifted_images_correlates_fully(shift):
    moved = -3 * np.roll(TISSUE - 100, shift, (0, 1))
    assert comparison.overlap_correlation(TISSUE - 100, moved, shift) == pytest.approx(-1)


def test_coarse_structure_is_compared_at_the_negative_peak():
    inverted = 255 - np.roll(TISSUE, (0, 12), (0, 1))
    assert comparison.coarse_correlation(slice_features(TISSUE), slice_features(inverted)) < -0.85
