"""The rules for odd slices combine into verdicts on whole stacks of made-up comparisons."""

from itertools import pairwise
from types import SimpleNamespace

import numpy as np
import pytest
from scipy import ndimage

from emdiffuse.acquisition.defects import odd_slices as rules
from emdiffuse.acquisition.defects.odd_slices import OddSlices, find_odd_slices
from emdiffuse.acquisition.defects.slice_comparison import SliceComparison, slice_features

ZS = range(12)


def stack(contrasts=None, apart=(), inverted=(), differences=None, margin_change=0.0):
    """Return twelve slices whose peaks fall with their distance; those `apart` match no others."""
    slices = {}
    for z in ZS:
        heights = {}
        for earlier in range(max(z - 3, 0), z):
            peaks = (3.0 if {earlier, z} & set(apart) else 40.0 - 10 * (z - earlier), 2.0)
            heights[earlier, z] = peaks if (earlier in inverted) == (z in inverted) else peaks[::-1]
        contrast = np.resize(np.float64((contrasts or {}).get(z, 10)), (10, 10))
        difference = {(z - 1, z): (differences or {}).get(z, 0.5)} if z else {}
        slices[z] = SliceComparison(contrast, heights, difference, margin_change)
    return slices


@pytest.fixture
def verdict(monkeypatch):
    monkeypatch.setattr(rules, "_best_scale", lambda unscaled, height: None)
    monkeypatch.setattr(rules, "coarse_correlation", lambda first, second: -1)
    return lambda slices, open_ends=(): find_odd_slices(slices, lambda z: z, open_ends)


def test_long_stack_is_judged_in_parts_with_margins_but_its_polarity_as_a_whole(monkeypatch):
    calls = []

    def judge_part(slices, reread, open_ends):
        calls.append((list(slices), open_ends))
        kinds = {"blank": (3, 8), "repeated": (4,), "magnified": ()}
        heights = {pair: min(slices) for pair in pairwise(slices)}
        return OddSlices(unusable=kinds, unmatched=(2, 5), thin=(7, 9)), heights

    monkeypatch.setattr(rules, "PART_SLICES", 4)
    monkeypatch.setattr(rules, "PART_MARGIN_SLICES", 2)
    monkeypatch.setattr(rules, "_judge_part", judge_part)
    monkeypatch.setattr(rules, "_inverted_slices", lambda *arguments: calls.append(arguments) or (6,))
    found = find_odd_slices(dict.fromkeys(range(1, 11)), "reread", [10])
    assert found == OddSlices((6,), {"blank": (3, 8), "repeated": (4,)}, unmatched=(2, 5), thin=(7, 9))
    *parts, (comparable, heights, _, open_ends) = calls
    assert parts == [([*range(1, 6)], {5, 10}), ([*range(2, 10)], {2, 9, 10}), ([*range(6, 11)], {6, 10})]
    assert (list(comparable), open_ends) == ([1, 2, 4, 5, 6, 7, 9, 10], [10])
    assert heights == dict(zip(pairwise(range(1, 11)), [1, 1, 2, 2, 2, 2, 6, 6, 6], strict=True))


def test_slices_match_above_a_peak_of_either_sign():
    heights = {(0, 1): (6.5, 2), (2, 3): (2, 6.6), (4, 6): (6.6, 2)}
    assert rules.matching_slices({6: SimpleNamespace(heights=heights)}) == {2, 3, 4, 6}


def test_peaks_are_raised_to_just_above_the_noise(verdict):
    _, heights = rules._judge_part(stack(), None, ())
    assert heights[3, 5] == pytest.approx((20, 2.2))


@pytest.mark.parametrize(
    ("margin_change", "empty", "is_odd"), [(0.05, 49, False), (0.05, 51, True), (1, 59, False), (1, 61, True)]
)
def test_moving_padding_raises_the_tolerated_empty_area_up_to_a_limit(verdict, margin_change, empty, is_odd):
    slices = stack({5: 10 * (np.arange(100) >= empty)}, margin_change=margin_change)
    assert verdict(slices) == OddSlices(unusable={"partly empty": (5,)} if is_odd else {})


def test_unchanged_slice_is_repeated_only_at_the_same_depth(verdict):
    slices = stack(differences={3: 0.1, 8: 0.1})
    slices[8].heights[6, 8] = slices[9].heights[7, 9] = (30.0, 2.0)
    assert verdict(slices) == OddSlices(unusable={"repeated": (8,)}, thin=(3,))


@pytest.mark.parametrize(
    ("apart", "contrasts", "expected"),
    [
        ([5], {5: 1}, OddSlices(unusable={"blank": (5,)})),
        ([5], {}, OddSlices(unmatched=(5,))),
        ([5], {4: 1, 5: 2.1}, OddSlices(unmatched=(5,))),
        ([5], {4: 1, 5: 2}, OddSlices()),
        ([5], {6: 1, 5: 2}, OddSlices()),
        ([5], {5: 2}, OddSlices(unmatched=(5,))),
        ([0, 1], {}, OddSlices()),
        ([10, 11], {}, OddSlices()),
    ],
)
def test_slice_is_unmatched_only_within_the_tissue_of_the_specimen(verdict, apart, contrasts, expected):
    assert verdict(stack(contrasts, apart)) == expected


def test_magnified_slice_is_not_also_unmatched(verdict, monkeypatch):
    monkeypatch.setattr(rules, "_magnified_slices", lambda *arguments: (5,))
    assert verdict(stack(apart=[5])) == OddSlices(unusable={"magnified": (5,)})


@pytest.mark.parametrize(
    ("inverted", "apart", "open_ends", "found"),
    [
        ([4, 5], (), (), (4, 5)),
        (range(8), (), (), (8, 9, 10, 11)),
        (range(8), (), [11], ()),
        (range(8), range(5), (), (5, 6, 7)),
    ],
)
def test_minority_of_the_specimen_is_inverted(verdict, inverted, apart, open_ends, found):
    assert verdict(stack(apart=apart, inverted=inverted), open_ends).inverted == found


def test_slice_opposite_to_an_inverted_one_is_normal(verdict, monkeypatch):
    monkeypatch.setattr(rules, "_inverted_in_resin", lambda *arguments: {1: 0, 6: 5})
    assert verdict(stack(inverted=[4, 5, 6, 7])).inverted == (1, 4, 5, 7)


def test_specimen_reaches_from_the_first_match_to_the_last_or_to_an_open_end():
    heights = {(1, 2): (5, 2), (3, 4): (2, 5.1), (6, 7): (5.1, 2)}
    assert [rules._specimen_range(heights, ends) for ends in ([], [9])] == [range(3, 8), range(3, 10)]
    assert not rules._specimen_range({(1, 2): (5, 2)}, [])


@pytest.mark.parametrize(
    ("at_peak", "without_peak", "found"),
    [(-0.21, -0.21, (4, 5)), (-0.2, -1, ()), (-1, -0.2, ()), (-1, None, ())],
)
@pytest.mark.parametrize(("strong", "weak"), [((3, 4), (5, 6)), ((5, 6), (3, 4))])
def test_inverted_run_needs_a_confirmed_peak_at_one_end_and_a_reversed_structure_at_the_other(
    monkeypatch, strong, weak, at_peak, without_peak, found
):
    monkeypatch.setattr(rules, "coarse_correlation", lambda first, second: at_peak)
    heights = dict.fromkeys(pairwise(ZS), (30, 0)) | {strong: (0, 30), weak: (0, 4.9)}
    correlations = {strong: -1} | ({weak: without_peak} if without_peak else {})
    assert rules._inverted_runs(ZS, heights, correlations, lambda z: z, ()) == found


@pytest.mark.parametrize(
    ("medians", "deviations", "coarse", "correlations", "found"),
    [
        ((0, 40, 25), (1, 1, 10), (0, 0, 0), {}, {}),
        ((0, 40, 24), (1, 1, 10), (0, 0, 0), {}, {1: 0}),
        ((40, 0, 15), (10, 1, 1), (0, 0, 0), {}, {}),
        ((0, 40, 80), (1, 1, 1), (0, 0, 0), {}, {}),
        ((0, 80, 40), (1, 1, 1), (9, 1.9, 1.9), {}, {1: 0}),
        ((0, 80, 40), (1, 1, 1), (1.9, 1.9, 9), {}, {1: 0}),
        ((0, 80, 40), (1, 1, 1), (9, 1.9, 2), {}, {}),
        ((0, 80, 40), (1, 1, 1), (0, 2, 0), {(0, 1): -0.4}, {}),
        ((0, 80, 40), (1, 1, 1), (0, 2, 0), {(0, 1): -0.42}, {1: 0}),
    ],
)
def test_inverted_resin_leaps_from_both_neighbours_of_which_one_is_plain(
    medians, deviations, coarse, correlations, found
):
    slices = {z: SimpleNamespace(median=medians[z], deviation=deviations[z]) for z in range(3)}
    features = [SimpleNamespace(coarse_deviation=value) for value in coarse]
    assert rules._inverted_in_resin(slices, {(0, 1): (6.5, 9)}, correlations, features.__getitem__) == found


def test_inverted_resin_is_found_after_ordinary_slices():
    slices = {z: SimpleNamespace(median=40 * (z == 3), deviation=1) for z in range(5)}
    assert rules._inverted_in_resin(slices, {}, {}, lambda z: SimpleNamespace(coarse_deviation=0)) == {3: 2}


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize(("tissue", "blank"), [(4, True), (3, False)])
def test_tissue_is_expected_from_eight_slices_on_each_side(order, tissue, blank):
    levels = [10] * 9 + [0] + [0] * (8 - tissue) + [9] * tissue + [9]
    contrasts = {z: np.full((2, 2), 1.0 * level) for z, level in list(enumerate(levels))[::order]}
    found = rules._empty_slices(contrasts, set(contrasts) - {9}, 0.2)
    assert (9 in found["blank"]) == blank


@pytest.mark.parametrize(("resin", "columns", "is_odd"), [(2, 4, False), (2, 5, True), (2.1, 4, True)])
def test_empty_cells_along_the_outline_of_the_specimen_do_not_count(resin, columns, is_odd):
    contrasts = {z: np.where(np.indices((4, 16))[1] < 3, resin, 10.0) for z in range(5)}
    contrasts[2][:, :columns] = 0
    assert rules._empty_slices(contrasts, range(5), 0.05)["partly empty"] == (2,) * is_odd


def test_blank_slice_is_found_after_resin():
    contrasts = {z: np.full((2, 2), level) for z, level in enumerate([0.0, 0, 9, 9, 9, 9, 0, 9, 9])}
    assert rules._empty_slices(contrasts, [2, 3, 4, 5, 7, 8], 0.2) == {"blank": (6,), "partly empty": ()}


@pytest.mark.parametrize(
    ("differences", "z", "is_found"),
    [
        ([9] * 8 + [2] + [3] * 3, 9, True),
        ([9] * 8 + [2] + [3] * 4, 9, False),
        ([3] * 4 + [2] + [9] * 8, 5, False),
        ([3] * 3 + [2] + [9] * 8, 4, True),
        ([9] * 8 + [2] + [3] * 4 + [9] * 4 + [9] * 3, 9, False),
        ([9] * 3 + [9] * 4 + [3] * 4 + [2] + [9] * 8, 12, False),
    ],
)
def test_usual_difference_is_that_of_the_quieter_side_if_it_has_four_pairs(differences, z, is_found):
    contrasts = {n: np.ones(1) for n in range(len(differences) + 1)}
    found = rules._unchanged_slices(dict(zip(pairwise(contrasts), differences, strict=True)), contrasts)
    assert (z in found) == is_found


@pytest.mark.parametrize(("difference", "found"), [(-1.48, ()), (-1.52, (3,))])
def test_repeat_lies_five_deviations_below_the_usual_difference(difference, found):
    contrasts = {n: np.ones(1) for n in range(6)}
    differences = np.exp(np.add([-0.2, 0.2, difference, -0.2, 0.2], -1))
    assert (
        rules._unchanged_slices(dict(zip(pairwise(contrasts), differences, strict=True)), contrasts) == found
    )


def test_weak_pairs_are_judged_by_the_upper_third_if_the_median_matches():
    heights = dict(
        zip(pairwise(range(10)), [(peak,) for peak in (5, 5, 5, 6, 7, 12, 20, 30, 40)], strict=True)
    )
    assert rules._weak_pairs(range(10), heights) == list(pairwise(range(6)))


def test_likelihood_sums_the_predicted_peaks_of_all_lags_less_the_penalties():
    heights = {(0, 2): (1, 10, 2), (2, 3): (1, 3, 8), (0, 3): (4, 1, 1), (3, 4): (6, 0, 0), (0, 4): (2, 0, 0)}
    likelihood, odd = rules._most_likely_labelling([0, 2, 3, 4], heights)
    assert (likelihood, odd) == (pytest.approx(50 + 32 + 8 + 18 + 2 - 18.75 - 0.001), (2,))
    assert rules._most_likely_labelling([0, 1], {(0, 1): (0, 0, 10)}) == (pytest.approx(37.5 - 0.0015), (0,))


def magnified(monkeypatch, peaks, usual=30.0, scale=1.5):
    """Judge `peaks` by the later slice: unscaled, and if the later or the earlier one is larger."""
    peaks = dict.fromkeys(ZS, (usual, 3, 3)) | peaks
    monkeypatch.setattr(rules, "_best_scale", lambda unscaled, height: scale)
    monkeypatch.setattr(rules, "_shows_resin", lambda features: False)
    monkeypatch.setattr(
        rules, "_rescaled_height", lambda reread, noise, pair, scale: peaks[pair[1]][1 if scale > 1 else 2]
    )
    heights = {(a, b): (peaks[b][0], 2) for a, b in pairwise(ZS)}
    return rules._magnified_slices(ZS, heights, 3, lambda z: z, ())


@pytest.mark.parametrize(
    ("peaks", "usual", "found"),
    [
        ({9: (3, 8.6, 3)}, 10, (9, 10, 11)),
        ({9: (3, 8.5, 3)}, 10, ()),
        ({4: (3, 6.6, 3), 6: (3, 3, 6.4)}, 10, (4, 5)),
        ({4: (3, 6.5, 3), 6: (3, 3, 6.4)}, 10, ()),
        ({4: (15, 24.1, 3), 6: (15, 3, 20)}, 30, (4, 5)),
        ({4: (15, 24, 3), 6: (15, 3, 20)}, 30, ()),
        ({4: (3, 25, 3), 6: (3, 3, 25), 9: (8, 8, 3)}, 30, (4, 5)),
        ({4: (3, 25, 3), 6: (3, 3, 25), 11: (3, 3.5, 3)}, 30, (4, 5)),
        ({4: (3, 25, 3), 6: (3, 3, 25), 9: (8, 8.1, 3)}, 30, ()),
        ({1: (3, 3, 25), 9: (30, 30.1, 3)}, 30, ()),
        ({1: (3, 3, 25), 10: (30, 30.1, 3)}, 30, (0,)),
    ],
)
def test_magnification_needs_a_clear_peak_and_no_growing_structure_nearby(monkeypatch, peaks, usual, found):
    assert magnified(monkeypatch, peaks, usual) == found


def test_slices_match_only_when_the_larger_one_is_shrunk():
    image = ndimage.gaussian_filter(np.random.default_rng(0).normal(size=(96, 96)), 1.5).astype(np.float32)
    features = [slice_features(image), slice_features(ndimage.zoom(image[16:80, 16:80], 1.5))]

    def height(pair, scale):
        return rules._rescaled_height(features.__getitem__, 7, pair, scale)

    assert height((0, 1), 1.5) == pytest.approx(height((1, 0), 1 / 1.5)) and height((0, 1), 1.5) > 10
    assert height((0, 1), 1 / 1.5) == height((1, 0), 1.5) == 7


def test_stack_in_which_nothing_matches_has_no_odd_slices(verdict):
    assert verdict(stack(apart=ZS)) == OddSlices()


def test_repeat_is_found_after_a_pair_with_too_few_others_of_its_contrast():
    contrasts = {z: np.array(9.0 if z < 2 else 1.0) for z in range(7)}
    differences = dict(zip(pairwise(contrasts), [9, 9, 9, 2, 9, 9], strict=True))
    assert rules._unchanged_slices(differences, contrasts) == (4,)


@pytest.mark.parametrize(("plain", "shows_resin"), [(14, True), (16, False)])
def test_resin_is_judged_relative_to_the_contrast_of_the_tissue(plain, shows_resin):
    assert rules._shows_resin(SimpleNamespace(contrast=np.array([plain, 50, 50, 50]))) == shows_resin
