"""Screening reads and compares the slices of a stack, and turns the verdicts into corrections."""

from types import SimpleNamespace

import numpy as np
import pytest

from emdiffuse.acquisition.defects import screening
from emdiffuse.acquisition.defects.damage_search import Damage
from emdiffuse.acquisition.defects.local_repair import RepairedSource
from emdiffuse.acquisition.defects.odd_slices import OddSlices
from emdiffuse.acquisition.defects.slice_comparison import SliceComparison
from emdiffuse.acquisition.defects.thumbnails import BinnedArea
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.readers.corrected import CorrectedSource
from emdiffuse.runtime.journal import NO_JOURNAL
from emdiffuse.stores.findings import findings_for_slices

AREA = BinnedArea(np.s_[0:2, 0:6], 1)
OUTLINE = np.int32([[[1, 0]], [[2, 0]]])


def stack(count=12, dtype=np.uint8, **fields):
    """Return slices whose brightness is their number."""
    source = ArraySource(np.indices((count, 2, 8))[0].astype(dtype), "a.tif")
    vars(source).update(fields)
    return source


def summary(findings):
    return [(each.kind, each.first, each.last, each.action) for each in findings]


@pytest.fixture
def patch(monkeypatch):
    """Replace a function of the module by one that returns a given result; return the list of its calls."""

    def replace(name, result=None):
        calls = []
        monkeypatch.setattr(
            screening, name, lambda *given, **keys: calls.append((*given, *keys.values())) or result
        )
        return calls

    return replace


@pytest.mark.parametrize(
    ("width", "bounded", "is_field"), [(2049, True, True), (2048, True, False), (2049, False, False)]
)
def test_only_a_viewer_of_wide_slices_compares_a_bounded_field(patch, width, bounded, is_field):
    patch("tissue_field", np.s_[0:1, 0:1])
    patch("tissue_region")
    patch("expand_by_one_cell", np.s_[0:2, 0:2])
    source = SimpleNamespace(valid=np.s_[0:9, 0:width], voxels=None)
    assert screening._comparison_area(source, bounded).shape == ((1, 1) if is_field else (2, 2))


@pytest.mark.parametrize(("repair", "aligning"), [(True, False), (False, True)])
def test_verdicts_become_corrections_and_findings(patch, repair, aligning):
    damage = (Damage(AREA, 9, OUTLINE, True), Damage(AREA, 10, OUTLINE, False))
    odd = OddSlices((2, 3, 4), {"blank": (7,), "repeated": (3,)}, unmatched=(6,), thin=(8,), damage=damage)
    patch("classify_slices", (odd, dict.fromkeys(range(12), 0)))
    areas, levels, warned = (
        patch("_comparison_area", AREA),
        patch("_inversion_level", 99),
        patch("warn_of_findings"),
    )
    source = stack(repair=repair)
    result = screening.screen_stack(source, aligning)
    assert type(result) is (RepairedSource if repair else CorrectedSource)
    repaired = {"repaired": [9]} if repair else {}
    assert result.corrections.settings() == {"missing": [3, 7], "inverted": [2, 4], "level": 99} | repaired
    assert result.corrections.levels == (99, 99) and [call[2:4] for call in levels] == [([2, 4], [1, 5])]
    assert summary(result.findings) == [
        ("damaged", 9, 9, "filled in" if repair else "kept"),
        ("damaged", 10, 10, "kept"),
        ("thin cut", 8, 8, "kept"),
        *([] if aligning else [("unmatched", 6, 6, "kept")]),
        ("inverted", 2, 2, "inverted back"),
        ("inverted", 4, 4, "inverted back"),
        ("blank", 7, 7, "left out"),
        ("repeated", 3, 3, "left out"),
    ]
    assert warned == [(source, list(result.findings))] and areas == [(source, False)]
    assert not repair or result._blanked._detected == [damage[0]]


@pytest.mark.parametrize(("count", "missing", "action"), [(4, (0, 1), "left out"), (3, (), "kept")])
def test_slices_are_left_out_only_if_two_remain(patch, count, missing, action):
    patch("warn_of_findings")
    odd = OddSlices(unusable={"blank": (0, 1)})
    corrections = screening._choose_corrections(stack(), AREA, False, odd, dict.fromkeys(range(count), 0))
    assert (corrections.missing, summary(corrections.findings)) == (missing, [("blank", 0, 1, action)])


@pytest.mark.parametrize(("odd_slices", "among"), [("keep", None), ("auto", None), ("auto", range(3))])
def test_mask_is_filled_in_before_the_slices_are_compared(patch, odd_slices, among):
    patch("check_damage_mask", [4, 5])
    areas, classified = patch("_comparison_area", AREA), patch("classify_slices", (OddSlices(), {}))
    result = screening.screen_stack(stack(damage="mask", odd_slices=odd_slices), among=among)
    assert type(result) is RepairedSource
    assert summary(result.findings) == ([] if among else [("masked", 4, 5, "filled in")])
    assert [type(call[0]) for call in classified] == [RepairedSource] * (odd_slices == "auto")
    assert [bounded for _, bounded in areas] == [bool(among)] * (odd_slices == "auto")


@pytest.fixture
def classify(patch, monkeypatch):
    """Classify slices with a given verdict; slices 5 and 20 have damage in their thumbnails."""

    def compare_slices(source, region, journal, zs):
        for z in zs:
            row = (2.0 * z, SliceComparison(z, {}, {}), [(z, OUTLINE, True)] * (z in (5, 20)))
            yield None if z in source.missing else row

    def run(source, odd, among=None, matching=99):
        monkeypatch.setattr(screening, "_compare_slices", compare_slices)
        patch("matching_slices", range(matching))
        calls = SimpleNamespace(judged=patch("find_odd_slices", odd), announced=patch("announce"))
        calls.searched = patch("search_blocks", [Damage(AREA, 30, OUTLINE, False)])
        return *screening.classify_slices(source, region=AREA, among=among), calls

    return run


def test_damage_counts_only_in_usable_slices_and_hides_thin_cuts_nearby(classify):
    source = stack(40, missing=(1,), findings=tuple(findings_for_slices("masked", [10])))
    odd = OddSlices((5,), {"repeated": (2,)}, (3,), thin=(6, 7, 16, 17, 23, 24, 33))
    found, medians, calls = classify(source, odd)
    assert found == OddSlices((5,), {"repeated": (2,)}, (3,), damaged=(20, 30), thin=(6, 16, 24))
    assert [piece.z for piece in found.damage] == [20, 30]
    assert medians == {z: 2 * z for z in range(40) if z != 1}
    ((usable, *others),) = calls.searched
    assert (usable.missing, others) == ((1, 2, 5), [AREA.box, range(40), NO_JOURNAL])


@pytest.mark.parametrize(
    ("among", "repair", "zs", "open_ends"),
    [
        (range(13, 27), False, range(1, 39), [1, 37]),
        (range(12, 28), True, range(40), []),
        (range(2, 5), False, range(17), [16]),
    ],
)
def test_part_of_a_stack_is_screened_with_a_margin(classify, among, repair, zs, open_ends):
    source = stack(40, missing=(38,), repair=repair)
    _, _, calls = classify(source, OddSlices(), among, matching=0)
    ((compared, _, ends),) = calls.judged
    assert ({z: each.contrast for z, each in compared.items()}, ends) == (
        {z: z for z in zs if z != 38},
        open_ends,
    )
    assert calls.searched[0][1:] == (source.valid if repair else AREA.box, zs, None)
    assert not calls.announced


def test_unevenly_spaced_slices_are_neither_repeated_nor_unmatched(classify):
    odd = OddSlices((1,), {"repeated": (2,), "blank": (3,)}, unmatched=(0,), thin=(4,))
    found, _, _ = classify(stack(5, evenly_spaced=False), odd)
    assert found == OddSlices((1,), {"blank": (3,)}, damaged=(30,))


@pytest.mark.parametrize(
    ("count", "matching", "remarks"), [(8, 4, 1), (8, 5, 0), (2, 2, 1), (3, 3, 0), (1, 0, 0)]
)
def test_user_is_told_if_too_few_slices_match(classify, count, matching, remarks):
    assert len(classify(stack(count), OddSlices(), matching=matching)[2].announced) == remarks


def test_each_inverted_run_has_the_nearest_usable_slices_as_neighbours():
    runs = screening._inverted_runs([0, 1, 2, 4, 5, 7, 8], [0, 4, 5])
    assert list(runs) == [([0], [1]), ([4, 5], [2, 7])]


@pytest.mark.parametrize(
    ("dtype", "levels", "flicker", "level"),
    [
        (np.float32, (250, 253), None, 251.5),
        (np.uint8, (245, 249), None, 255),
        (np.uint16, (4098, None), None, 4095),
        (np.uint8, (246, 246), 4.5, 255),
        (np.uint8, (245.8, 245.8), 4.5, 246),
        (np.uint8, (230, 230), np.inf, 255),
        (np.uint8, (229, 229), np.inf, 229),
    ],
)
def test_inversion_level_is_a_full_scale_if_that_is_within_the_uncertainty(
    patch, monkeypatch, dtype, levels, flicker, level
):
    """The greater contrast of the two neighbours is 100, so the tolerance is between 8 and 25."""
    patch("_flicker", flicker)
    by_slices = dict(zip([(1, -2), (6, -4)], levels, strict=True))

    def measure_change(normal, negated):
        total = by_slices[normal, negated]
        return total and SimpleNamespace(before=100, after=100 - total)

    monkeypatch.setattr(screening, "_thumbnail_cells", np.mean)
    monkeypatch.setattr(screening, "measure_intensity_change", measure_change)
    assert inversion_level(dtype, [1, 6], dict.fromkeys(range(7), 0)) == level


def inversion_level(dtype, neighbours, medians):
    def read_slice(source, z):
        image = np.full((2, 16), float(z))
        image[0] += (100 if z == 6 else 10) * np.tile([1, -1], 8)  # the second row is padding
        return image

    region = SimpleNamespace(read_slice=read_slice)
    return screening._inversion_level(stack(dtype=dtype), region, [2, 3, 4], neighbours, medians)


@pytest.mark.parametrize(("median", "level"), [(131, 255), (128, 224)])
def test_medians_give_the_inversion_level_without_common_tissue(patch, median, level):
    patch("_thumbnail_cells")
    patch("measure_intensity_change")
    assert inversion_level(np.uint8, [1, 6], {1: 100, 2: median, 4: 190, 6: 30}) == level
    assert inversion_level(np.uint8, [], {}) == 0


def test_flicker_is_the_median_second_difference_of_the_brightness_beside_a_run(monkeypatch):
    def measure_change(earlier, later):
        return None if later == 13**3 else SimpleNamespace(before=earlier, after=later)

    monkeypatch.setattr(screening, "FLICKER_SLICES", 4)
    monkeypatch.setattr(screening, "_thumbnail_cells", lambda image: image.mean() ** 3)
    monkeypatch.setattr(screening, "measure_intensity_change", measure_change)

    def flicker(usable):
        return screening._flicker(stack(16), AREA, [6, 7, 8], usable)

    # The second difference of z ** 3 is 6 z.
    assert [flicker(range(6)), flicker(range(8, 16)), flicker([4, 5])] == [21, 63, np.inf]
    assert screening._flicker(stack(16), AREA, [9], range(9, 16)) == 66


@pytest.mark.parametrize("depth", [1, 4])
def test_slices_are_compared_in_groups_with_the_last_three_present_ones(monkeypatch, depth):
    calls = []

    def compare_previews(preceding, previews, ends, binning):
        assert all((image == z).all() for z, image in preceding + previews)
        calls.append((list(dict(preceding)), list(dict(previews)), ends))
        return list(dict(previews))

    monkeypatch.setattr(screening, "GROUP_SLICES", 4)
    monkeypatch.setattr(screening, "_compare_previews", compare_previews)
    source = stack(10, missing=(4, 7), block=(depth, 1, 1))
    assert list(screening._compare_slices(source, AREA, NO_JOURNAL, range(6, 10))) == [6, None, 8, 9]
    assert calls == [([2, 3, 5], [6], []), ([3, 5, 6], [8, 9], [9])]


def test_damage_of_a_group_is_attached_to_its_last_slice(patch):
    searched = patch("search_thumbnails", ["damage"])
    previews = [(z, np.full((4, 4), 10 * z, np.float32)) for z in range(5)]
    rows = screening._compare_previews(previews[:3], previews[3:], [4], 2)
    assert [(median, damage) for median, _, damage in rows] == [(30, []), (40, ["damage"])]
    assert [(list(dict(images)), *others) for images, *others in searched] == [([1, 2, 3, 4], [4], 2)]
    assert screening._compare_previews(previews[:3], [], [], 2) == []


@pytest.mark.parametrize(("depth", "slabs"), [(3, [(4, 6), (6, 9), (9, 10)]), (9, [(4, 5), (5, 10)])])
def test_previews_are_read_in_slabs_that_follow_the_chunks(monkeypatch, depth, slabs):
    monkeypatch.setattr(screening, "READ_DEPTH", 5)
    region = SimpleNamespace(read=lambda source, zs: [(zs.start, zs.stop)])
    assert list(screening._read_previews(stack(block=(depth, 1, 1)), region, range(4, 10))) == slabs
