"""A matcher weighs the matches in several poses and at several levels, whose statistics are given here."""

from dataclasses import dataclass
from types import SimpleNamespace

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter
from simulated_links import stated_matches

from emdiffuse.imaging.slice_matching import matcher
from emdiffuse.imaging.slice_matching.matcher import SliceMatcher
from emdiffuse.imaging.slice_matching.patches import PatchGrid
from emdiffuse.imaging.slice_matching.poses import Pose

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


@pytest.fixture
def chosen(monkeypatch):
    """A function that returns which of the matches in three poses is chosen, if any."""

    def choose(still, nearby=None, rotated=None, beats_control=True, any_angle=True, **settings):
        statistics = {Pose(): still, Pose(shift=(9, 0)): nearby, Pose(90): rotated}
        names = dict(zip(statistics, ("still", "nearby", "rotated"), strict=True))
        monkeypatch.setattr(
            matcher, "find_nearby_pose", lambda *_, may_rotate: may_rotate and nearby and Pose(shift=(9, 0))
        )
        monkeypatch.setattr(matcher, "search_all_poses", lambda *_: rotated and Pose(90))
        pair = matcher_of(TISSUE, TISSUE, **settings)
        pair._refine_pose = lambda first, second, pose: stated_matches(name=names[pose], **statistics[pose])
        pair.beats_control = lambda *_: beats_control
        matches = pair.match(0, 1, any_angle)
        return matches and matches.name

    return choose


def scored(significance, similarity=0.5, **others):
    return {"significance": significance, "similarity": similarity, **others}


@pytest.mark.parametrize(
    ("significance", "beats_control", "expected"),
    [(1, True, None), (1.1, True, "still"), (7.9, False, None), (8, False, "still")],
)
def test_control_decides_only_a_doubtful_match(chosen, significance, beats_control, expected):
    assert chosen(scored(significance), beats_control=beats_control) == expected


@pytest.mark.parametrize(
    ("still", "nearby", "expected"),
    [
        (scored(5, is_convincing=True), scored(20), "still"),
        (scored(3), scored(4), "still"),
        (scored(3), scored(4.1), "nearby"),
        (scored(3), scored(3.1, 0.675), "still"),
        (scored(3), scored(3.1, 0.68), "nearby"),
        (scored(3), scored(9, 0.46), "still"),
        (scored(3), scored(9, 0.47), "nearby"),
        (scored(3), scored(9, is_broad=False), "still"),
        (scored(0), scored(2), None),
        (scored(0), scored(2.1), "nearby"),
    ],
)
def test_other_pose_must_be_clearly_better_in_the_whole_field(chosen, still, nearby, expected):
    assert chosen(still, nearby) == expected


@pytest.mark.parametrize(
    ("nearby", "settings", "expected"),
    [
        (scored(4), {}, "rotated"),
        (scored(5), {}, "nearby"),
        (scored(5), {"beats_control": False}, "rotated"),
        (scored(5, is_convincing=True), {"beats_control": False}, "nearby"),
        (scored(4), {"any_angle": False}, "nearby"),
        (scored(5), {"may_rotate": False}, None),
    ],
)
def test_all_angles_are_searched_if_that_is_allowed_and_nothing_nearer_matches(
    chosen, nearby, settings, expected
):
    assert chosen(scored(0), nearby, scored(20), **settings) == expected


@pytest.mark.parametrize(
    ("rotated", "expected"),
    [(scored(4), None), (scored(4.1), "rotated"), (scored(2.1, 0.7), "rotated"), (scored(2, 0.7), None)],
)
def test_other_orientation_needs_a_significant_match_or_clearly_better_correlations(
    chosen, rotated, expected
):
    assert chosen(scored(0), rotated=rotated) == expected


@dataclass
class Round:
    """The result of one search, which has moved all patches to a shift along x."""

    shift: float
    significance: float = 9
    similarity: float = 0.5
    agreement: float = 0.5

    def affine(self, positions):
        return positions + np.array([0, self.shift])


@pytest.mark.parametrize(
    ("binnings", "rounds", "expected"),
    [
        ((2,), [Round(2.9), Round(4)], 2.9),
        ((2,), [Round(-3), Round(-4), Round(-5)], -4),
        ((2,), [Round(4), Round(8), Round(12), Round(16)], 12),
        ((2,), [Round(4, 1.9), Round(5)], 4),
        ((2,), [Round(4, 2), Round(5)], 5),
        ((2,), [Round(4), Round(8, similarity=0.45), Round(9)], 4),
        ((2,), [Round(4), Round(5, similarity=0.46)], 5),
        ((8, 2), [Round(1), Round(2, similarity=0.1)], 2),
        ((8, 2), [Round(1), Round(2, 4)], 1),
        ((8, 2), [Round(1, 4), Round(2, 3)], 2),
    ],
)
def test_search_is_repeated_until_it_settles_and_a_weak_level_is_the_last_resort(
    monkeypatch, binnings, rounds, expected
):
    results = iter(rounds)
    monkeypatch.setattr(matcher, "PatchSearch", lambda *_: SimpleNamespace(result=lambda: next(results)))
    monkeypatch.setattr(SliceMatcher, "run", lambda *_: None)
    assert matcher_of(TISSUE, TISSUE, binnings=binnings)._refine_pose(0, 1, Pose()).shift == expected
