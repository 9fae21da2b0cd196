"""Tissue is told from padding, bare support and resin before damage is searched for."""

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.defects import appearance
from emdiffuse.acquisition.defects.appearance import SliceAppearance, appearance_of, common_tissue

SHAPE = (120, 160)


def tissue():
    return np.float32(100 + 100 * gaussian_filter(np.random.default_rng(0).normal(size=SHAPE), 1))


def mask(*boxes):
    result = np.zeros(SHAPE, bool)
    for box in boxes:
        result[box] = True
    return result


@pytest.mark.parametrize(
    ("empty", "is_outside"),
    [
        (np.s_[:, :3], True),
        (np.s_[:70, 50:91], True),
        (np.s_[:70, 50:90], False),
        (np.s_[30:90, 40:120], False),
    ],
    ids=["edge", "bay", "tear", "hole"],
)
def test_holes_and_tears_are_not_outside_the_specimen(empty, is_outside):
    np.testing.assert_array_equal(appearance._outside_specimen(mask(empty)), mask(empty) & is_outside)


def test_padding_is_widened_and_takes_the_median_of_the_tissue():
    thumbnail = tissue()
    thumbnail[:, :20] = 99
    view = appearance_of(thumbnail)
    np.testing.assert_array_equal(view.margin, mask(np.s_[:, :22]))
    thumbnail[:, :22] = np.median(thumbnail[:, 22:])
    np.testing.assert_array_equal(view.sharp, thumbnail)
    smooth = gaussian_filter(thumbnail, 1.5)
    np.testing.assert_allclose(view.image, smooth, atol=0.01)
    texture = gaussian_filter(abs(smooth - gaussian_filter(smooth, 2)), 4)
    np.testing.assert_allclose(view.texture, texture, atol=0.01)


def test_constant_slice_is_all_margin_and_keeps_its_value():
    view = appearance_of(np.full(SHAPE, 7, np.float32))
    assert view.margin.all() and (view.sharp == 7).all()


@pytest.mark.parametrize(
    ("box", "level", "is_margin"),
    [
        (np.s_[:40, :50], 160, True),
        (np.s_[:40, -50:], 40, True),
        (np.s_[-40:, :50], 160, True),
        (np.s_[:40, :50], 100, False),
        (np.s_[:40, 40:110], 160, False),
        (np.s_[:16, :16], 160, False),
    ],
    ids=["bright", "dark", "at the bottom", "grey like tissue", "in no corner", "small"],
)
def test_bare_support_is_smooth_and_distinct_and_cuts_off_a_corner(box, level, is_margin):
    thumbnail = tissue()
    thumbnail[box] = np.random.default_rng(1).normal(level, 2, SHAPE)[box]
    margin = appearance_of(thumbnail).margin
    assert margin[box].all() if is_margin else not margin.any()
    assert margin.sum() < 50 * 60


@pytest.mark.parametrize(("spike", "kept"), [(90, True), (91, False), (-51, False), (3e38, False)])
def test_pixel_that_departs_by_more_than_the_range_of_the_image_is_replaced(spike, kept):
    image = np.where(mask(np.s_[:, :80]), np.float32(20), np.float32(90))
    spiked = image.copy()
    spiked[9, 9] = spike
    np.testing.assert_array_equal(appearance._without_spikes(spiked), spiked if kept else image)


def test_extreme_regions_are_bounded_at_a_hundred_times_the_range():
    image = np.where(mask(np.s_[:, :80]), np.float32(20), np.float32(90))
    image[9:12, 9:12], image[21:24, 9:12] = 1e30, -1e30
    assert appearance._without_spikes(image)[[10, 22], 10].tolist() == [7090, -6980]


def view(resin=np.s_[:0], margin=np.s_[:0], resin_level=200, resin_texture=2):
    """Return tissue of 100 +- 10 grey levels with a texture of 10."""
    image = np.where(mask(resin), resin_level, 90 + 20 * (np.indices(SHAPE)[0] % 2))
    return SliceAppearance(image, np.where(mask(resin), resin_texture, 10), mask(margin), image)


@pytest.mark.parametrize(("width", "texture", "is_resin"), [(33, 2, True), (32, 2, False), (33, 2.1, False)])
def test_little_resin_is_not_told_from_pale_tissue(width, texture, is_resin):
    common, outside = common_tissue([view(np.s_[:, :width], resin_texture=texture), view(), view()])
    np.testing.assert_array_equal(common, ~(mask(np.s_[:, :width]) & is_resin))
    np.testing.assert_array_equal(outside, [mask(np.s_[:, : width + 10]) & is_resin, mask(), mask()])


def test_common_tissue_lacks_all_margins_and_the_resin_of_the_neighbours():
    slices = [view(), view(np.s_[:, :9], margin=np.s_[:5]), view(np.s_[:, -7:], margin=np.s_[:, -7:])]
    common, outside = common_tissue(slices)
    np.testing.assert_array_equal(common, mask(np.s_[5:, :-7]))
    np.testing.assert_array_equal(outside, [mask(), mask(np.s_[:5], np.s_[:, :19]), mask(np.s_[:, -7:])])


@pytest.mark.parametrize(("level", "is_resin"), [(181, True), (180, False), (219, True), (221, False)])
def test_fold_is_told_from_resin_by_its_brightness(level, is_resin):
    _, outside = common_tissue([view(np.s_[:, :40]), view(np.s_[:, :50], resin_level=level), view()])
    np.testing.assert_array_equal(outside[1], mask(np.s_[:, :60]) & is_resin)


def test_padding_at_one_edge_does_not_reach_a_hole_beside_it():
    empty = mask(np.s_[:, :3], np.s_[30:90, 40:120])
    np.testing.assert_array_equal(appearance._outside_specimen(empty), mask(np.s_[:, :3]))


def test_spike_among_the_sampled_pixels_does_not_widen_the_range():
    image = np.where(mask(np.s_[:, :80]), np.float32(20), np.float32(90))
    spiked = image.copy()
    spiked[8, 8] = 5000
    np.testing.assert_array_equal(appearance._without_spikes(spiked), image)


def test_single_strong_edge_does_not_turn_the_tissue_into_resin():
    slices = [view(np.s_[8, 8], resin_texture=500)] * 3
    assert common_tissue(slices)[0].all()
