"""Tissue is told from padding, bare support and resin before damage is searched for."""

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.defects.appearance import (
    RESIN_EDGE_WIDTH,
    SliceAppearance,
    appearance_of,
    common_tissue,
)

SHAPE = (120, 160)


def tissue():
    return np.float32(100 + 100 * gaussian_filter(np.random.default_rng(0).normal(size=SHAPE), 1))


def mask(*boxes):
    result = np.zeros(SHAPE, bool)
    for box in boxes:
        result[box] = True
    return result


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
    assert margin.sum() < 2 * mask(box).sum()


def view(resin=np.s_[:0], margin=np.s_[:0], resin_level=200, resin_texture=1):
    """Return tissue of 100 +- 10 grey levels with a texture of 10."""
    image = np.where(mask(resin), resin_level, 90 + 20 * (np.indices(SHAPE)[0] % 2))
    return SliceAppearance(image, np.where(mask(resin), resin_texture, 10), mask(margin), image)


@pytest.mark.parametrize(("width", "texture", "is_resin"), [(60, 1, True), (15, 1, False), (60, 4, False)])
def test_little_resin_is_not_told_from_pale_tissue(width, texture, is_resin):
    common, outside = common_tissue([view(np.s_[:, :width], resin_texture=texture), view(), view()])
    np.testing.assert_array_equal(common, ~(mask(np.s_[:, :width]) & is_resin))
    np.testing.assert_array_equal(
        outside, [mask(np.s_[:, : width + RESIN_EDGE_WIDTH]) & is_resin, mask(), mask()]
    )


def test_common_tissue_lacks_all_margins_and_the_resin_of_the_neighbours():
    slices = [view(), view(np.s_[:, :9], margin=np.s_[:5]), view(np.s_[:, -7:], margin=np.s_[:, -7:])]
    common, outside = common_tissue(slices)
    np.testing.assert_array_equal(common, mask(np.s_[5:, :-7]))
    np.testing.assert_array_equal(
        outside, [mask(), mask(np.s_[:5], np.s_[:, : 9 + RESIN_EDGE_WIDTH]), mask(np.s_[:, -7:])]
    )


@pytest.mark.parametrize(("level", "is_resin"), [(195, True), (150, False), (205, True), (250, False)])
def test_fold_is_told_from_resin_by_its_brightness(level, is_resin):
    _, outside = common_tissue([view(np.s_[:, :40]), view(np.s_[:, :50], resin_level=level), view()])
    np.testing.assert_array_equal(outside[1], mask(np.s_[:, : 50 + RESIN_EDGE_WIDTH]) & is_resin)


def test_single_strong_edge_does_not_turn_the_tissue_into_resin():
    slices = [view(np.s_[8, 8], resin_texture=500)] * 3
    assert common_tissue(slices)[0].all()


@pytest.mark.parametrize(
    ("empty", "is_margin"),
    [
        (np.s_[:, :20], True),
        (np.s_[:70, 30:120], True),
        (np.s_[:70, 50:70], False),
        (np.s_[30:90, 40:120], False),
    ],
    ids=["edge", "bay", "tear", "hole"],
)
def test_holes_and_tears_are_not_outside_the_specimen(empty, is_margin):
    thumbnail = tissue()
    thumbnail[empty] = 99
    margin = appearance_of(thumbnail).margin
    assert margin[empty].all() and margin.sum() < 1.2 * mask(empty).sum() if is_margin else not margin.any()


@pytest.mark.parametrize("spike", [5000, -5000, 3e38])
@pytest.mark.parametrize("position", [(8, 8), (9, 9)])
def test_spike_leaves_no_trace(spike, position):
    spiked = tissue()
    spiked[position] = spike
    np.testing.assert_allclose(appearance_of(spiked).image, appearance_of(tissue()).image, atol=5)


def test_thumbnail_without_spikes_or_margins_is_unchanged():
    np.testing.assert_array_equal(appearance_of(tissue()).sharp, tissue())
