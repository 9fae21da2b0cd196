"""A planted motion between two slices is found, in any pose that is allowed."""

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter, map_coordinates, rotate

from emdiffuse.imaging.slice_matching.matcher import SliceMatcher
from emdiffuse.imaging.slice_matching.patches import PatchGrid

NOISE = np.random.default_rng(0).standard_normal((90, 120), np.float32)
TISSUE = gaussian_filter(NOISE, 1.5)


def matcher_of(*overviews, binnings=(2,), **settings):
    size = tuple(2 * side for side in overviews[0].shape)
    return SliceMatcher(dict(enumerate(overviews)), 2, [PatchGrid(size, n) for n in binnings], **settings)


@pytest.mark.parametrize(("sigmas", "expected"), [(1.5, True), (0, False), ((4, 0), False), ((0, 4), False)])
def test_tissue_is_smooth_along_both_axes(sigmas, expected):
    assert matcher_of(gaussian_filter(NOISE, sigmas)).has_tissue(0) is expected


def test_match_near_a_distant_shift_is_found_from_coarse_to_fine():
    pair = matcher_of(TISSUE, np.roll(TISSUE, (-14, 25), (0, 1)), binnings=(4, 2))
    matches = pair.match_near(0, 1, np.array([-24.0, 44.0]))
    assert matches.grid.binning == 2 and pair.beats_control(0, 1, matches)
    np.testing.assert_allclose(matches.shift, (-28, 50), atol=0.1)
    assert pair.match_near(0, 1, np.array([44.0, -24.0])) is None


def test_tissue_that_looks_alike_upside_down_does_not_beat_its_control():
    symmetric = TISSUE + 0.7 * TISSUE[::-1, ::-1]
    pair = matcher_of(symmetric, symmetric)
    assert not pair.beats_control(0, 1, pair.match(0, 1))


@pytest.mark.parametrize("shift", [(1, -2), (7, 3), (-21, 30)])
def test_shift_is_found_within_and_beyond_the_reach_of_the_patches(shift):
    matches = matcher_of(TISSUE, np.roll(TISSUE, shift, (0, 1))).match(0, 1)
    np.testing.assert_allclose(matches.shift, 2 * np.array(shift), atol=0.1)  # the overviews are binned by 2


@pytest.mark.parametrize(
    ("degrees", "any_angle", "may_rotate", "is_found"),
    [(100, True, True, True), (100, False, True, False), (100, True, False, False), (14, False, True, True)],
)
def test_all_angles_are_searched_only_on_request(degrees, any_angle, may_rotate, is_found):
    first, second = (rotate(TISSUE, angle, reshape=False)[13:77, 24:96] for angle in (0, degrees))
    matches = matcher_of(first, second, may_rotate=may_rotate).match(0, 1, any_angle)
    assert (matches is not None) == is_found
    if is_found:
        assert np.degrees(np.arctan2(matches.linear[1, 0], matches.linear[0, 0])) == pytest.approx(
            degrees, abs=0.5
        )


def test_search_is_repeated_until_it_reaches_the_edges_of_a_turned_slice():
    """At the edges, the rotation moves the tissue further than one search reaches."""
    matches = matcher_of(TISSUE, rotate(TISSUE, 8, reshape=False)).match_near(0, 1, np.zeros(2))
    assert matches.agreement > 0.95 and matches.similarity > 0.9


def test_patches_that_move_in_all_directions_match_if_they_beat_their_control():
    """As between thick sections, the tissue continues, but hardly any patches agree on a motion."""
    rows, columns = np.indices(TISSUE.shape) // 18
    directions = np.array([(0, 0), (4, 0), (0, 4), (-4, 0), (0, -4)])
    motion = np.moveaxis(directions[(rows + 2 * columns) % 5], -1, 0)
    scattered = map_coordinates(TISSUE, np.indices(TISSUE.shape) + motion, order=1, mode="reflect")
    matches = matcher_of(TISSUE, scattered).match(0, 1)
    assert not matches.is_convincing and np.abs(matches.shift).max() < 10


def test_coarse_match_stays_if_noise_hides_the_finest_level():
    smooth = gaussian_filter(NOISE, 3)
    checks = 9 * np.float32(-1) ** (np.indices(smooth.shape)).sum(0).astype(
        np.float32
    )  # they cancel when binned
    matches = matcher_of(smooth, np.roll(smooth, 2, 0) + checks, binnings=(4, 2)).match(0, 1)
    assert matches.grid.binning == 4 and matches.shift == pytest.approx((4, 0), abs=0.3)


@pytest.mark.parametrize(("strength", "shift"), [(0.9, (0, 0)), (4, (40, -60))])
def test_distant_pose_wins_only_if_it_is_clearly_better(strength, shift):
    """The second slice shows the tissue both in place and at a distance."""
    double = TISSUE + strength * np.roll(TISSUE, (20, -30), (0, 1))
    assert matcher_of(TISSUE, double).match(0, 1).shift == pytest.approx(shift, abs=1)
