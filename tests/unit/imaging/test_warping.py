"""Maps and warps follow their conventions of axes, signs and pixel centres."""

import cv2
import numpy as np
import pytest
from numpy.testing import assert_allclose, assert_array_equal
from scipy import ndimage

from emdiffuse.imaging import warping
from emdiffuse.imaging.warping import identity_map, resample, warp
from emdiffuse.runtime.errors import DataError

IMAGE = np.random.default_rng(0).uniform(0, 100, (24, 37)).astype(np.float32)


def shifted(shape, y, x):
    return identity_map(shape) + np.float32([y, x])[:, None, None]


def test_homography_acts_on_x_and_y_with_perspective():
    matrix = np.array([[2, 3, 5], [7, -1, 4], [0.5, 0.25, 2.25]])
    assert warping.apply_homography(matrix, np.float32([3, 2])).tolist() == [15 / 4, 18 / 4]
    assert warping.translation(np.array([3, -2])).tolist() == [[1, 0, -2], [0, 1, 3], [0, 0, 1]]


def test_linear_map_leaves_the_centre_in_place_before_the_shift():
    matrix = warping.homography_about_centre((5, 9), np.array([[2, 1], [-1, 3]]), (10, 20))
    assert matrix.tolist() == [[2, 1, 4], [-1, 3, 20], [0, 0, 1]]


def test_affine_warp_reads_at_the_mapped_position_and_fills_the_rest():
    image = np.float32([[1, 2, 3, 4], [5, 6, 7, 8]])
    assert warping.warp_affine(image, np.eye(2), (1.5, 1), beyond=9).tolist() == [[6.5, 7.5, 8.5, 9], [9] * 4]
    mirrored = warping.warp_affine(image, np.diag([-1.0, 1]), (0.25, 0), cv2.INTER_NEAREST)
    assert_array_equal(mirrored, image[:, ::-1])


@pytest.fixture
def warped_shapes(monkeypatch):
    """The shapes of the images that OpenCV is given, if it can warp only 20 pixels a side."""
    shapes = []
    monkeypatch.setattr(warping, "MAX_REMAP_SIDE", 20)
    monkeypatch.setattr(warping, "WARP_TILE_SIZE", 8)
    remap = cv2.remap
    monkeypatch.setattr(
        cv2,
        "remap",
        lambda image, *rest, **options: shapes.append(image.shape) or remap(image, *rest, **options),
    )
    return shapes


@pytest.mark.parametrize("shift", [(1.25, -2.5), (-40, 0.5), (0.75, 90)])
@pytest.mark.parametrize(("cubic", "kernel"), [(True, cv2.INTER_CUBIC), (False, cv2.INTER_LINEAR)])
def test_image_too_large_for_opencv_is_warped_alike_in_tiles(warped_shapes, shift, cubic, kernel):
    positions = shifted((19, 30), *shift)
    in_tiles = warp(IMAGE, positions, cubic)
    assert np.max(warped_shapes) <= 20
    assert_allclose(in_tiles, resample(IMAGE, positions, kernel), atol=1e-3)


def test_tile_that_reaches_too_far_is_refused(warped_shapes):
    assert warp(IMAGE, np.float32([[[5, 5]], [[10, 16]]])) == pytest.approx(IMAGE[5:6, [10, 16]])
    with pytest.raises(DataError, match="differ too much"):
        warp(IMAGE, np.float32([[[5, 5]], [[2, 33]]]))


@pytest.mark.parametrize("first", [(5.25, 7.5), (-2.75, 30.125), (3, 4)])
def test_shifted_region_equals_the_general_resampling(first):
    expected = resample(IMAGE, shifted((6, 9), *first))
    assert_allclose(warping.resample_shifted(IMAGE, np.float64(first), (6, 9)), expected, atol=1e-3)


def test_positions_are_inside_up_to_the_centres_of_the_outer_pixels():
    positions = np.float32([(0, 0), (3, 6), (-0.1, 2), (3.1, 2), (2, -0.1), (2, 6.1)]).T
    assert warping.is_inside(positions, (4, 7)).tolist() == [True, True, False, False, False, False]


def test_maps_are_composed_in_order_and_linearly():
    composed = warping.compose_maps(shifted((1, 2), 0.5, 1.25), identity_map((4, 5)) ** 2)
    assert_allclose(composed, [[[0.5, 0.5]], [[1.75, 5.25]]])


def test_filters_agree_with_scipy():
    assert_allclose(warping.gaussian_blur(IMAGE, 1.5), ndimage.gaussian_filter(IMAGE, 1.5), atol=1e-3)
    assert_allclose(warping.morphological_gradient(IMAGE, 5), ndimage.morphological_gradient(IMAGE, 5))


def test_correlation_is_pearsons_on_the_valid_pixels():
    first, second = np.float32([[1, 2, 6, 50]]), np.float32([[9, 3, 4, 70]])
    assert warping.correlation(first, second) == pytest.approx(np.corrcoef(first, second)[0, 1])
    assert warping.correlation(first, second, first < 3) == pytest.approx(-1)
    assert warping.correlation(first, second, first < 0) == warping.correlation(first, 0 * second) == 0


def test_binning_averages_and_counts_nan_as_zero():
    image = np.float32([[9, 0, 0, 1, 1, 1], [0, 0, 0, 1, np.nan, 1], [0, 0, 9, 1, 1, 10]])
    assert_allclose(warping.bin_image(image, 3), [[2, 17 / 9]], rtol=1e-6)
    assert_array_equal(warping.bin_image(image, 1), np.nan_to_num(image))
    assert np.isnan(image[1, 4])


def test_normalised_contrast_does_not_depend_on_gain_offset_or_outliers():
    normalised = warping.normalise_contrast(IMAGE)
    assert np.median(normalised) == pytest.approx(0, abs=1e-6)
    spiked = 3 * IMAGE + 50
    spiked[0, :2] = -1e6, 1e6
    assert_allclose(warping.normalise_contrast(spiked)[1:], normalised[1:], atol=0.01)
    assert warping.normalise_contrast(spiked)[0, :2].tolist() == [-1, 1]
    assert not warping.normalise_contrast(np.full((2, 3), 5.0)).any()


def test_linear_warp_agrees_with_scipy_and_repeats_the_edge():
    positions = shifted(IMAGE.shape, 1.25, -2.5)
    expected = ndimage.map_coordinates(IMAGE, positions, order=1, mode="nearest")
    assert_allclose(warp(IMAGE, positions, cubic=False), expected, atol=1e-3)


@pytest.mark.parametrize("sigma", [0, 0.7, 4])
@pytest.mark.parametrize("shape", [(40, 50), (3, 7)])
def test_precise_blur_agrees_with_scipy_far_from_zero(shape, sigma):
    image = np.random.default_rng(0).normal(1e6, 1, shape)
    expected = ndimage.gaussian_filter(image, sigma)
    assert_allclose(warping.precise_blur(image, sigma), expected, rtol=0, atol=1e-6)
