"""The verdict on a stack follows from its links and its solution, which are given here."""

from dataclasses import replace

import numpy as np
import pytest
from simulated_links import SimulatedLinks, stated_matches

from emdiffuse.registration.stacks import judging
from emdiffuse.registration.stacks.judging import describe_drift, doubtful_slices, is_unaligned
from emdiffuse.registration.stacks.measuring import SliceMatch
from emdiffuse.registration.stacks.solving import RegionSurvey, SolverSettings, StackSolution
from emdiffuse.stores.findings import Finding

SETTINGS = SolverSettings(spacing=4, tolerance=1.5)
"""Settings with a limit of 3 pixels for jitter, and of 6 for drift; fields are judged from 136 pixels on."""


def chain(depth, **statistics):
    return [SliceMatch(0, -1), *(SliceMatch(z, z - 1, stated_matches(**statistics)) for z in range(1, depth))]


def with_gap(links, z, **statistics):
    """Return the links in which slice z is blank, and the next one matches the one before."""
    links = list(links)
    links[z] = SliceMatch(z, z - 1, is_blank=True, has_tissue=False)
    links[z + 1] = SliceMatch(z + 1, z - 1, stated_matches(**statistics))
    return links


def broken(links, *zs):
    return [replace(link, matches=None) if link.z in zs else link for link in links]


def judged(links, size=(300, 400), settings=SETTINGS, is_applied=False, steps=None, source=None, **regions):
    survey = RegionSurvey(*np.zeros((4, len(links), 2, 4)))._replace(**regions)
    field = (slice(10, 10 + size[0]), slice(50, 50 + size[1]))
    stack = SimulatedLinks(links, size, **source or {})
    return judging.judge_alignment(stack, StackSolution(None, survey, steps), settings, field, is_applied)


@pytest.mark.parametrize(
    ("side", "drift", "step", "jumps"),
    [
        (135, "keep", 7.5, [{"slice": 3, "pixels": 5.5}]),
        (135, "keep", 7, []),
        (136, "keep", 20, []),
        (135, "remove", 20, []),
    ],
)
def test_jump_that_a_small_field_keeps_is_reported(side, drift, step, jumps):
    """It must differ from the typical step by the limit of 3 pixels, and by six errors of 0.375."""
    links = chain(7, shift=(2, 0))
    links[3] = SliceMatch(3, 2, stated_matches(shift=(step, 0)))
    assert judged(links, (side, side), replace(SETTINGS, drift=drift))["jumps"] == jumps


def test_quality_states_the_steps_per_slice_and_their_statistics():
    links = with_gap(chain(6), 4, shift=(-8, 6), similarity=0.4)
    links[1] = SliceMatch(1, 0, stated_matches(shift=(2.5, 5), similarity=0.9), refinement=(0.5, -1))
    links[2] = SliceMatch(2, 1, stated_matches(shift=(0, 1), similarity=0.7))
    links[3] = SliceMatch(3, 2, stated_matches(shift=(6, 8), similarity=0.6))
    offsets = np.zeros((6, 2, 4))
    offsets[:, 1, 2] = [0, 1, 2, 3, 0.456, 0]
    quality = judged(links, offsets=offsets, moves=offsets + 1, matches=offsets / 10)
    assert quality["pairs"] == [
        {"slice": 0, "y": 3, "x": 4, "ncc": 0.9},
        {"slice": 1, "y": 0, "x": 1, "ncc": 0.7},
        {"slice": 2, "y": 6, "x": 8, "ncc": 0.6},
        {"slice": 3, "y": -4, "x": 3, "ncc": 0.4},
    ]
    assert quality["slices"] == [
        {"slice": 1, "y": 1.5, "x": 1.5},
        {"slice": 2, "y": -3, "x": -3.5},
        {"slice": 3, "y": 5, "x": 2.5},
    ]
    assert quality["drift"] == pytest.approx({"y": 1.5, "x": 3.5, "pixels": 14.5**0.5})
    assert quality["shift"] == pytest.approx({"median": 5, "percentile_95": 9.25, "largest": 10})
    assert quality["jitter"] == pytest.approx({"median": 0.728, "percentile_95": 2.75, "largest": 3})
    assert quality["ncc"] == pytest.approx({"median": 0.65, "smallest": 0.4})
    regions = {name: values[4][1][2] for name, values in quality["regions"].items()}
    assert regions == {"moves": 1.5, "offsets": 0.46, "matches": 0.05}
    assert (quality["field"], quality["scatter"], quality["blank"]) == ([[10, 310], [50, 450]], 0.5, [4])
    assert quality["aligned"] and not doubtful_slices(quality)
    assert quality["conclusion"].startswith("The slices are aligned: no matched region is more than 3.0 ")


def test_applied_solution_is_judged_by_what_remains():
    far = np.full((3, 2, 4), 9.0)
    steps = np.array([(0, 0), (1, 2), (3, 4)])
    quality = judged(chain(3, shift=(50, 0)), is_applied=True, steps=steps, offsets=far)
    assert quality["aligned"] and [(pair["y"], pair["x"]) for pair in quality["pairs"]] == [(1, 2), (3, 4)]
    assert judged(chain(3), is_applied=True, steps=steps, residuals=far)["exceeding"] == [0, 1, 2]


@pytest.mark.parametrize(
    ("spacing", "evenly_spaced", "drift", "jitter"),
    [(9, True, 18, 6), (9, False, 18, 15), (0.25, True, 2, 2)],
)
def test_limits_grow_with_the_spacing(spacing, evenly_spaced, drift, jitter):
    settings = SolverSettings(spacing, tolerance=2)
    quality = judged(chain(2), settings=settings, source={"evenly_spaced": evenly_spaced})
    assert quality["limits"] == {"drift": drift, "jitter": jitter}


def test_reason_names_the_worst_slices_first_and_where_they_are_off():
    offsets = np.zeros((8, 2, 4))
    offsets[1:7] = np.reshape([3.5, 4, 5, 6, 7, 3.2], (6, 1, 1))
    offsets[2, 0, 0] = 3
    offsets[0, 1, 2] = 9
    quality = judged(chain(8, shift=(0, 6.5)), offsets=offsets)
    assert quality["reason"] == (
        "slice 0 by 9.0 pixels near x = 300 and y = 235, slice 5 by 7.0 pixels, slice 4 by 6.0 pixels, "
        "slice 3 by 5.0 pixels, slice 2 by 4.0 pixels and 2 more, relative to the neighbouring slices "
        "(limit 3.00); a steady drift of 6.5 pixels per slice (limit 6.00)"
    )
    assert quality["conclusion"] == f"The slices are not aligned: {quality['reason']}."
    assert not quality["aligned"] and judged(chain(8, shift=(0, 6)))["aligned"]


@pytest.mark.parametrize(
    ("height", "is_conclusive", "has_caveat"),
    [(67, False, True), (68, True, True), (271, True, True), (272, True, False)],
)
def test_size_of_the_field_decides_what_can_be_said(height, is_conclusive, has_caveat):
    quality = judged(chain(3, shift=(9, 0)), size=(height, 272))
    assert quality["conclusive"] == is_conclusive != quality["aligned"]
    assert bool(quality["caveat"]) == has_caveat
    too_small = "67 x 272 pixels are too few to judge; 136 x 136 are needed"
    assert (too_small in quality["conclusion"]) != is_conclusive


def test_stack_without_links_is_assumed_to_be_aligned():
    quality = judged(broken(chain(3), 1, 2))
    assert (
        quality["aligned"] and not quality["conclusive"] and "too little structure" in quality["conclusion"]
    )
    assert quality["scatter"] == quality["drift"]["pixels"] == quality["ncc"]["median"] == 0


@pytest.mark.parametrize(
    ("jitter", "drift", "tolerated", "expected"),
    [(6, 12, False, False), (6.1, 0, False, True), (0, 12.1, False, True), (9, 20, True, False)],
)
def test_stack_was_never_aligned_if_it_is_off_by_more_than_twice_a_limit(jitter, drift, tolerated, expected):
    quality = judged(chain(2)) | {"aligned": tolerated, "drift": {"pixels": drift}}
    quality["slices"] = [{"y": 0, "x": x} for x in (0, -jitter, 50)]
    assert is_unaligned(quality) == expected


@pytest.mark.parametrize(
    ("statistics", "side", "unmatched"),
    [
        ({"significance": 4.1, "shift": (0, 12)}, 300, []),
        ({"significance": 4}, 300, [2]),
        ({"shift": (0, 12.2)}, 300, [2]),
        ({"significance": 4}, 120, [2]),
        ({"significance": 4}, 119, []),
    ],
)
def test_match_across_a_gap_must_be_significant_and_near(statistics, side, unmatched):
    quality = judged(with_gap(chain(7, significance=3), 3, **statistics), size=(side, side))
    assert quality["unmatched"] == quality["unrelated"] == unmatched
    assert not quality["bridged"]


@pytest.mark.parametrize(("side", "spacing", "unmatched"), [(136, 4, [2]), (135, 4, []), (70, 1, [2])])
def test_missing_link_counts_only_in_a_field_that_is_large_enough(side, spacing, unmatched):
    quality = judged(broken(chain(6), 3), (side, side), SolverSettings(spacing))
    assert quality["unmatched"] == unmatched


@pytest.mark.parametrize("resin", [2, 3])
def test_resin_need_not_match(resin):
    links = broken(chain(6), 3)
    links[resin] = replace(links[resin], has_tissue=False)
    assert not doubtful_slices(judged(links))


def test_ruined_slices_are_named_as_bridged():
    links = broken(chain(7), 2, 3)
    links[4] = replace(links[4], earlier=1)
    quality = judged(links)
    assert quality["bridged"] == [2, 3] and quality["aligned"]
    assert "but some tissue of slices 1-3 could not be matched" in quality["conclusion"]


@pytest.mark.parametrize(("significance", "unrelated"), [(12, [2]), (5, [])])
def test_missing_link_means_other_tissue_only_among_reliable_links(significance, unrelated):
    assert judged(broken(chain(7, significance=significance), 3))["unrelated"] == unrelated


@pytest.mark.parametrize(("reliable", "unrelated"), [((7, 8), [10]), ((10, 12), [10]), ((6, 7, 10, 13), [])])
def test_only_the_links_nearby_say_whether_links_are_reliable(reliable, unrelated, monkeypatch):
    monkeypatch.setattr(judging, "STRETCH_SLICES", 6)
    links = broken(chain(20, significance=3), 11)
    links[9] = replace(links[9], has_tissue=False)
    for z in reliable[: 2 if unrelated else None]:
        links[z] = SliceMatch(z, z - 1, stated_matches())
    if not unrelated:
        links[10] = SliceMatch(10, 9, stated_matches(significance=3))
    assert judged(links)["unrelated"] == unrelated


@pytest.mark.parametrize(
    ("linked", "side", "pixel_size", "is_unrelated"),
    [(3, 272, None, True), (3, 271, None, False), (3, 136, 8, True), (4, 272, None, False)],
)
def test_stack_that_hardly_matches_is_unrelated_if_it_should_match(linked, side, pixel_size, is_unrelated):
    links = broken(chain(11, significance=3), *range(linked + 1, 11))
    quality = judged(links, (side, side), replace(SETTINGS, pixel_size=pixel_size))
    assert quality["unrelated"] == (list(range(linked, 10)) if is_unrelated else [])


def test_only_damage_that_was_kept_is_doubtful():
    findings = [
        Finding(kind="damaged", first=1, last=1),
        Finding(kind="damaged", first=2, last=2, action="filled in"),
        Finding(kind="blurred", first=3, last=3),
    ]
    assert doubtful_slices(judged(chain(5), source={"findings": findings})) == [1]


@pytest.mark.parametrize(
    ("z", "correlations", "is_misplaced"),
    [
        (3, {1: 0.8}, True),
        (3, {6: 0.8}, True),
        (3, {0: 0.8, 7: 0.8}, False),
        (3, {2: 0.8, 5: 0.8, 4: 0.5}, True),
        (3, {2: 0.8, 3: 0.55}, False),
        (3, {2: 0.8, 4: 0.55}, False),
        (3, {2: 0.45}, False),
        (1, {0: 0.8}, True),
    ],
)
def test_repaired_slice_is_misplaced_if_a_region_matches_neither_neighbour(z, correlations, is_misplaced):
    matches = np.full((9, 2, 4), 0.8)
    matches[:, 1, 2] = [correlations.get(n, 0.1) for n in range(9)]
    for action, expected in (("filled in", [z] * is_misplaced), ("kept", [])):
        findings = [Finding(kind="damaged", first=z, last=z, action=action)]
        assert judged(chain(9), source={"findings": findings}, matches=matches)["unrelated"] == expected


@pytest.mark.parametrize(
    ("scatter", "move", "pixel_size", "beginning"),
    [
        (18, 0, None, "40 pixels (20 pixels per slice), probably"),
        (9, 0, 8, "320 nm (160 nm per slice) as a whole"),
        (18, 1, None, "40 pixels (20 pixels per slice) as a whole"),
        (40, 1, None, "40 pixels (20 pixels per slice), probably"),
    ],
)
def test_drift_is_put_down_to_tissue_if_the_patches_scatter_as_much(scatter, move, pixel_size, beginning):
    quality = judged(chain(3, shift=(12, -16))) | {"scatter": scatter, "regions": {"moves": [0, move]}}
    assert describe_drift(quality, pixel_size).startswith(f"The content drifts by {beginning}")
    assert describe_drift(judged(chain(3, shift=(2, -2))), pixel_size) == ""
