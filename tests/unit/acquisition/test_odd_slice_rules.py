"""The rules by which a slice is odd, with made-up contrasts, differences and heights of peaks."""

from itertools import pairwise
from types import SimpleNamespace

import numpy as np
import pytest

from emdiffuse.acquisition.defects import odd_slices as rules

ZS = range(12)


def emptiness(contrast, z=5, matching=range(5), tolerated=0.2):
    """Return the verdict on one slice among six of contrast 1; `matching` are a majority by default."""
    contrasts = {n: np.ones((10, 10)) for n in range(7)} | {z: np.resize(np.float64(contrast), (10, 10))}
    found = rules._empty_slices(contrasts, set(matching), tolerated)
    return next((kind for kind, zs in found.items() if zs == (z,)), None)


@pytest.mark.parametrize(
    ("contrast", "keys", "verdict"),
    [
        (0.19, {}, "blank"),
        (0.21, {}, None),
        (0.19, {"z": 6}, None),
        (0.19, {"z": 0, "matching": range(1, 7)}, None),
        (0.19, {"matching": range(6)}, None),
        (0.19, {"matching": range(3)}, None),
        (0.0009, {"matching": range(3)}, "blank"),
        ([0.2] * 21 + [1] * 79, {}, "partly empty"),
        ([0.2] * 20 + [1] * 80, {}, None),
        ([0.21] * 21 + [1] * 79, {}, None),
        ([0.15] * 21 + [0.5] * 79, {}, None),
        ([0.3] * 21 + [2] * 79, {}, None),
        ([0] + [1] * 99, {"tolerated": 0}, None),
        ([0, 0] + [1] * 98, {"tolerated": 0}, "partly empty"),
    ],
)
def test_slice_is_empty_relative_to_those_on_both_sides(contrast, keys, verdict):
    assert emptiness(contrast, **keys) == verdict


def unchanged(differences, contrast=None):
    contrasts = {z: np.array((contrast or {}).get(z, 1.0)) for z in range(len(differences) + 1)}
    return rules._unchanged_slices(dict(zip(pairwise(contrasts), differences, strict=True)), contrasts)


@pytest.mark.parametrize(
    ("differences", "found"),
    [
        ([9, 9, 2.9, 9, 9], (3,)),
        ([9, 9, 3.1, 9, 9], ()),
        ([9, 2.9, 9], (2,)),
        ([9, 2.9], ()),
        ([9] * 9 + [2] * 9, ()),
        ([7, 11, 2, 7, 11], ()),
        ([8.5, 9.5, 2, 8.5, 9.5], (3,)),
    ],
)
def test_repeat_differs_far_less_than_the_slices_nearby_do(differences, found):
    assert unchanged(differences) == found


def test_resin_does_not_count_as_the_usual_difference():
    differences = [1] * 7 + [9, 2, 9]
    assert unchanged(differences, dict.fromkeys(range(7), 0.49)) == (9,)
    assert unchanged(differences, dict.fromkeys(range(7), 0.51)) == ()


@pytest.mark.parametrize(("far", "is_same"), [(18.7, True), (18.5, False)])
def test_two_scans_of_one_face_match_a_third_slice_equally(far, is_same):
    for near_pair, far_pair in ((3, 4), (3, 5)), ((5, 6), (4, 6)):
        assert rules._is_at_same_depth(5, {near_pair: (20, 2), far_pair: (far, 2)}) == is_same


def consecutive(weak, usual=30.0):
    """Return the heights of consecutive slices; `weak` has those of some, by the later slice."""
    return {(z - 1, z): (weak.get(z, usual), 2.0) for z in ZS[1:]}


def test_weak_pairs_are_those_well_below_the_usual_in_a_stack_that_matches():
    assert rules._weak_pairs(ZS, consecutive({3: 17.9, 6: 18, 9: 4})) == [(8, 9), (2, 3)]
    assert rules._weak_pairs(ZS, consecutive({3: 3}, usual=6.5)) == [(2, 3)]
    assert rules._weak_pairs(ZS, consecutive({3: 3}, usual=6.4)) == []


@pytest.mark.parametrize(
    ("weak", "usual", "unmatched"),
    [
        ({4: 6.4, 5: 6.4}, 30, (4,)),
        ({4: 6.5, 5: 6.4}, 30, ()),
        ({4: 3.9, 5: 3.9}, 12, (4,)),
        ({4: 4.1, 5: 3.9}, 12, ()),
        ({4: 3, 4 + rules.MAX_LAG: 3}, 30, tuple(range(4, 4 + rules.MAX_LAG))),
        ({4: 3, 5 + rules.MAX_LAG: 3}, 30, ()),
        ({4: 3, 5: 3, 7: 3, 8: 3}, 30, (4, 7)),
        ({4: 3, 5: 3, 6: 3}, 30, (4, 5)),
    ],
)
def test_short_run_between_two_breaks_is_unmatched(weak, usual, unmatched):
    assert rules._unmatched_slices(ZS, consecutive(weak, usual)) == unmatched


@pytest.mark.parametrize(
    ("flips", "evidence", "breaks", "odd"),
    [
        ((4, 7), 9.5, (), (4, 5, 6)),
        ((4, 7), 9.2, (), ()),
        ((4, 7), 2.5, (4, 7), (4, 5, 6)),
        ((4, 7), 2.2, (4, 7), ()),
        ((9,), 12.6, (), (9, 10, 11)),
        ((9,), 12.4, (), ()),
        ((3,), 12.6, (), (0, 1, 2)),
        ((3,), 12.4, (), ()),
    ],
)
def test_run_is_odd_if_its_boundaries_outweigh_the_penalty(flips, evidence, breaks, odd):
    """The evidence is the log-likelihood that each boundary gains from a change."""
    heights = {(z - 1, z): (0.0, np.sqrt(2 * evidence)) if z in flips else (20.0, 0.0) for z in ZS[1:]}
    assert rules._most_likely_labelling(ZS, heights, breaks)[1] == odd


@pytest.mark.parametrize(
    ("same", "opposite", "is_inverted"), [(4.9, 5.1, True), (4.9, 5, False), (5, 8, False), (5, 8.1, True)]
)
def test_negative_peak_must_clearly_exceed_a_real_positive_one(same, opposite, is_inverted):
    assert rules._looks_inverted(same, opposite) == is_inverted


def test_coarse_structure_only_helps_where_there_is_no_peak():
    assert rules._peaks_with_coarse_evidence((3, 3), 4 / 7) == pytest.approx((5, 3))
    assert rules._peaks_with_coarse_evidence((3, 3), -4 / 7) == pytest.approx((3, 5))
    assert rules._peaks_with_coarse_evidence((6.6, 3), -1) == (6.6, 3)


def test_run_needs_confirmed_boundaries_and_must_not_reach_an_open_end():
    def is_confirmed(boundaries):
        return boundaries != [(7, 8), (8, 9)]

    assert rules._confirmed_runs(ZS, (0, 1, 4, 5, 8, 11), {11}, is_confirmed) == (0, 1, 4, 5)


@pytest.mark.parametrize(
    ("leap", "coarse", "correlation", "peak", "is_inverted"),
    [
        (40, 1.9, 0, 0, True),
        (-40, 1.9, 0, 0, True),
        (40, 2.1, -0.19, 0, False),
        (40, 2.1, -0.21, 0, True),
        (15, 0, -1, 0, False),
        (40, 1.9, 0, 6.6, False),
    ],
)
def test_inverted_resin_is_told_by_the_leap_of_its_median(leap, coarse, correlation, peak, is_inverted):
    slices = {z: SimpleNamespace(median=100 + leap * (z == 1), deviation=10) for z in range(3)}
    correlations = dict.fromkeys(pairwise(slices), correlation)
    found = rules._inverted_in_resin(
        slices, {(1, 2): (peak, 0)}, correlations, lambda z: SimpleNamespace(coarse_deviation=coarse)
    )
    assert found == ({1: 0} if is_inverted else {})


@pytest.mark.parametrize(
    ("true", "top", "is_found"), [(1.33, 6.5, True), (0.7, 6.5, True), (1.33, 6.3, False), (1.14, 30, False)]
)
def test_scale_is_refined_and_must_be_clear_and_large(true, top, is_found):
    def height(pair, scale):
        return top - 3 * abs(np.log(scale / true)) if pair == (2, 3) else 1

    found = rules._best_scale({(0, 1): 4, (2, 3): 4}, height)
    assert found == (pytest.approx(true, rel=0.007) if is_found else None)


@pytest.mark.parametrize(
    ("plain", "cells", "shows"), [(0.29, 16, True), (0.29, 15, False), (0.31, 16, False), (0, 60, False)]
)
def test_resin_is_what_has_little_contrast_but_is_no_padding(plain, cells, shows):
    contrast = np.where(np.arange(100) < cells, plain, 1.0)
    assert rules._shows_resin(SimpleNamespace(contrast=contrast)) == shows


def magnified(odd, peak=25.0, resin=()):
    """Return the verdict on a stack in which some slices match the others only at a scale of 1.5."""
    zoom = {z: 1.5 if z in odd else 1 for z in ZS}
    heights = {(a, b): (30.0 if zoom[a] == zoom[b] else 3.0, 3.0) for a, b in pairwise(ZS)}

    def rescaled_height(reread, noise, pair, scale):
        is_right = abs(np.log(scale * zoom[pair[0]] / zoom[pair[1]])) < 0.04
        return peak if is_right else noise

    def reread(z):
        return SimpleNamespace(contrast=np.zeros(1) if z in resin else np.ones(1))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(rules, "_rescaled_height", rescaled_height)
        return rules._magnified_slices(ZS, heights, 3.0, reread, ())


def test_minority_is_magnified_if_it_matches_well_after_rescaling_and_shows_no_resin():
    assert magnified({4, 5}) == magnified(set(ZS) - {4, 5}) == (4, 5)
    assert (magnified({4, 5}, peak=18.1), magnified({4, 5}, peak=17.9)) == ((4, 5), ())
    assert (magnified({4, 5}, resin={3}), magnified({4, 5}, resin={3, 5})) == ((4, 5), ())
