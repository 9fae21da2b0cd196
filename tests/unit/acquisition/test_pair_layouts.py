"""Which files form pairs, given their names and a made-up verdict on their images."""

from pathlib import Path

import numpy as np
import pytest
import tifffile

from emdiffuse.acquisition.pairs import layouts, pixels
from emdiffuse.acquisition.pairs.layouts import PairFiles, PairListing, find_pairs
from emdiffuse.acquisition.pairs.names import InputSide
from emdiffuse.config.reading import Reading
from emdiffuse.runtime.errors import DataError

FIRST, SECOND, UNCLEAR, UNRELATED = InputSide
HERE = Path()


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def judge(monkeypatch):
    """Return a function that sets the verdict on two paths, and returns the list of those compared."""

    def set_verdict(side_of):
        compared = []

        def compare(paths, reading):
            compared.append(tuple(map(str, paths)))
            return pixels.PairComparison(side_of(*compared[-1]))

        monkeypatch.setattr(pixels, "compare_files", compare)
        return compared

    return set_verdict


def create(names):
    for name in names.split():
        path = Path(f"{name}.tif")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()


def save_stack(name, depth):
    tifffile.imwrite(name, np.ones((depth, 8, 8), np.uint8), photometric="minisblack")


def partners(listing):
    return [f"{pair.moving.with_suffix('')}>{pair.fixed.with_suffix('')}" for pair in listing.pairs]


def named(*names):
    return PairListing(tuple(PairFiles(n, "", "", Path("a", n), Path("b", n), n) for n in names), ())


def test_known_layout_ignores_hidden_folders_and_other_files():
    create("c/l/wf_1 c/l/GT_1 c/l/wf_2 c/l/gt_3 c/l/mask_1 .old/l/wf_1 .old/l/gt_1 a")
    for number in range(9):
        Path(f"c/l/wf_{number}.txt").touch()
    pair = PairFiles("c/l/1", "c", "l", Path("c/l/wf_1.tif"), Path("c/l/GT_1.tif"), "c/1")
    assert find_pairs(HERE) == PairListing((pair,), ("c/l/wf_2.tif", "c/l/gt_3.tif"))


def test_only_results_that_are_named_as_such_are_no_partners():
    create("gt_a gt_b_restored gt_c_restored wf_c_restored")
    for name in ("wf_a.tif", "wf_b_restored.tif"):
        tifffile.imwrite(name, np.ones((8, 8), np.uint8), software="emdiffuse")
    assert partners(find_pairs(HERE)) == ["wf_a>gt_a", "wf_c_restored>gt_c_restored"]


@pytest.mark.parametrize(
    ("pattern", "matching"),
    [
        ("{role}/{field}.tif", "tif TIFF png"),
        ("{field}/{role}.tif", "tif TIFF"),
        ("{field}/{role}.png", "png"),
    ],
)
def test_extension_of_a_pattern_stands_for_its_format(pattern, matching):
    expression = layouts._compile_pattern(pattern)
    assert [end for end in ("tif", "TIFF", "png") if expression.fullmatch(f"a/b.{end}")] == matching.split()


@pytest.mark.parametrize("pattern", ["{role}/{field}{field}.tif", "{role}/{field}{day}.tif", "{role}.tif"])
def test_malformed_pattern_is_refused(pattern):
    with pytest.raises(DataError, match="once each"):
        layouts._compile_pattern(pattern)


def test_roles_replace_the_known_words_of_a_pattern():
    create("c/l/1-Fast c/l/1-slow")
    pattern = "{specimen}/{level}/{field}-{role}.tif"
    assert partners(find_pairs(HERE, pattern, roles=("FAST", "slow"))) == ["c/l/1-Fast>c/l/1-slow"]
    with pytest.raises(DataError, match=r"first file is c/l/1-Fast\.tif, and \{role\} is one of a or b$"):
        find_pairs(HERE, pattern, roles=("a", "b"))
    with pytest.raises(layouts.NoPairsError, match=r"in 'a' and 'b' \(the first is c/l/1-Fast\.tif\)"):
        find_pairs(HERE, roles=("a", "b"))


def test_images_without_a_partner_are_listed_for_both_roles():
    create("a/1 a/2 b/1 b/3 c/1")
    listing = find_pairs(HERE, roles=("b", "a"))
    assert (partners(listing), listing.unpaired) == (["b/1>a/1"], ("a/2.tif", "b/3.tif"))
    assert listing.summary() == "found 1 pair; 2 images without a partner"


@pytest.mark.parametrize(
    ("form", "pattern"),
    [("{role}/{field}", None), ("{field}-{role}", None), ("{field}-{role}", "{field}-{role}.tif")],
)
def test_repeated_scans_are_paired_successively(form, pattern):
    p, q, r = (form.format(role=role, field="1") for role in "pqr")
    single = form.format(role="q", field="2")
    create(f"{p} {q} {r} {single}")
    listing = find_pairs(HERE, pattern, scans=["p", "q", "r"])
    assert partners(listing) == [f"{p}>{q}", f"{q}>{r}"]
    assert [pair.name for pair in listing.pairs] == ["1/p-q", "1/q-r"]
    assert (listing.unpaired, listing.scans, listing.roles) == ((f"{single}.tif",), ("p", "q", "r"), None)
    with pytest.raises(DataError, match=f"no two scans named p and q .* first file is {p}.tif;"):
        find_pairs(HERE, "{role}+{field}.tif", scans=["p", "q"])


def test_repeated_scans_keep_a_known_layout_although_one_is_absent():
    create("cell/l/p_1 cell/l/q_1")
    assert [pair.specimen for pair in find_pairs(HERE, scans=["p", "q", "r"]).pairs] == ["cell"]


@pytest.mark.parametrize(
    ("names", "noun"),
    [
        ("x/cell_type_1 y/cell_type_2", "cell types"),
        ("1 2", "levels"),
        ("a1 b1", "levels"),
        ("a a1", "levels"),
    ],
)
def test_groups_are_counted_in_their_own_terms(names, noun):
    assert layouts._describe_count({*names.split(), ""}, "level") == f"2 {noun}"


def test_sample_is_spread_evenly():
    assert [pair.name for pair in named(*"abcdefg").sample(3)] == ["a", "d", "g"]


def test_selection_takes_names_folders_and_patterns():
    listing = named("a/1", "a/2", "ab/1", "c/3")
    assert listing.select({"only": ["a", "*3"], "without": ["a/2"]}, "raw") == named("a/1", "c/3")
    with pytest.raises(DataError, match=r"`pairs.only` names 'b', .* like 'a/1'"):
        listing.select({"only": ["a", "b"]}, "raw")
    with pytest.raises(DataError, match="leaves no pair"):
        listing.select({"without": ["*"]}, "raw")


@pytest.mark.parametrize(
    ("sides", "expected"),
    [
        ([FIRST, FIRST, UNCLEAR], FIRST),
        ([SECOND, SECOND, UNCLEAR], SECOND),
        ([FIRST, FIRST, SECOND], UNCLEAR),
        ([FIRST, UNCLEAR], UNCLEAR),
        ([FIRST, UNRELATED], FIRST),
        ([FIRST, UNRELATED, UNRELATED], UNRELATED),
    ],
)
def test_input_side_needs_a_clear_majority(judge, sides, expected):
    judge(lambda one, _: sides[int(one[-1])])
    assert layouts._input_side(named(*"012"[: len(sides)]), Reading()) is expected


@pytest.mark.parametrize(("side", "expected"), [(FIRST, "high/1>low/1"), (UNCLEAR, "low/1>high/1")])
def test_high_is_the_input_only_if_its_images_say_so(judge, side, expected):
    create("high/1 low/1")
    judge(lambda *_: side)
    assert partners(find_pairs(HERE)) == [expected]


@pytest.mark.parametrize(
    ("scans", "within", "across", "is_series"),
    [
        (21, FIRST, UNRELATED, True),
        (22, FIRST, UNRELATED, False),
        (3, FIRST, UNCLEAR, True),
        (3, FIRST, SECOND, False),
        (3, UNCLEAR, UNRELATED, False),
        (1, FIRST, UNRELATED, False),
    ],
)
def test_dwell_series_is_short_and_gets_cleaner(judge, scans, within, across, is_series):
    series = layouts._pair_by_series(HERE, [f"{f}_{n}.tif" for f in "ab" for n in range(scans)], None)
    compared = judge(lambda one, other: within if one[0] == other[0] else across)
    assert layouts._is_dwell_series(series, Reading()) == is_series
    if is_series:
        last = scans - 1
        assert sorted(compared[:2]) == [("a_0.tif", f"a_{last}.tif"), ("b_0.tif", f"b_{last}.tif")]
        assert sorted(compared[2]) == ["a_0.tif", "b_0.tif"]


def test_single_series_is_paired_unless_numbers_count_slices(judge):
    create("r/a_1 r/a_2 r/a_10 overview r/b_1")
    judge(lambda one, other: FIRST if "a_" in one and "a_" in other else UNRELATED)
    pairs = tuple(
        PairFiles(f"r/a_{n}", "r", f"dwell_time_{n}", Path(f"r/a_{n}.tif"), Path("r/a_10.tif"), "r/a")
        for n in (1, 2)
    )
    assert find_pairs(HERE) == PairListing(pairs, ("r/b_1.tif",))
    with pytest.raises(layouts.NoPairsError):
        find_pairs(HERE, pair_numbers=False)


@pytest.mark.parametrize(
    ("scale", "expected", "wide"), [(1, "a_4w_1>a_4w_9", False), (2, "a_2w_1>a_4w_9", True)]
)
def test_scale_chooses_between_two_magnifications(scale, expected, wide):
    create("a_2w_1 a_4w_1 a_4w_9 b_4w_1 b_4w_9")
    listing = find_pairs(HERE, scale=scale)
    assert partners(listing) == [expected, "b_4w_1>b_4w_9"]
    assert [pair.wide for pair in listing.pairs] == [wide, False]


def test_several_clear_pairings_must_be_chosen_from(judge):
    create("a/1 b/1 c/1")
    judge(lambda *_: SECOND)
    with pytest.raises(DataError, match=r"'b' and 'a' and 'c' show .* `roles: \['b', 'a'\]`"):
        find_pairs(HERE)


def test_pairing_that_explains_all_files_ends_the_search(judge):
    create("a/x a/y b/x b/y")
    compared = judge(lambda *_: FIRST)
    assert find_pairs(HERE).roles == ("a", "b") and len(compared) == 2


def test_equal_scans_are_those_that_share_a_role_with_the_likeliest_pairing(judge):
    create("a/x a/y b/x b/y c/x c/y")
    judge(lambda *_: UNCLEAR)
    with pytest.raises(layouts.EqualScansError, match=r"`roles: \['x', 'y'\]`") as caught:
        find_pairs(HERE)
    assert caught.value.scans == ("x", "y")
    for folder in "abc":
        Path(folder, "y.tif").unlink()
    with pytest.raises(layouts.EqualScansError, match=r"'a' and 'b' and 'c' .* `roles: \['a', 'b'\]`"):
        find_pairs(HERE)


@pytest.mark.parametrize(
    ("names", "choice"),
    [("BSE/x SE/x", "BSE or SE"), ("r/x_BSE r/x_SE", "by a pattern such as 'r/*SE*'")],
)
def test_detectors_are_paired_only_on_request(judge, names, choice):
    create(names)
    judge(lambda *_: FIRST)
    assert len(find_pairs(HERE).pairs) == 1
    with pytest.raises(layouts.DetectorsError, match="look like two detectors"):
        find_pairs(HERE, pair_detectors=False)
    message = layouts.detectors_message(HERE, find_pairs(HERE), ("BSE", "SE", "ETD"))
    assert message.startswith(".: 'BSE' and 'SE' look") and f"of one ({choice})" in message
    assert message.endswith("`roles: ['BSE', 'SE']`")


@pytest.mark.parametrize(
    ("names", "seem_pairs"),
    [("fast/x slow/x", True), ("fast/x slow/x top", False), ("a/fast/x b/fast/x", False)],
)
def test_unrelated_images_are_an_error_only_if_their_folders_name_scans(judge, names, seem_pairs):
    create(names)
    judge(lambda *_: UNRELATED)
    with pytest.raises(DataError, match=f"the first is {names.split()[0]}.tif") as caught:
        find_pairs(HERE)
    assert isinstance(caught.value, layouts.NoPairsError) != seem_pairs


@pytest.mark.parametrize(
    ("others", "nested", "count"), [("k", False, 1), ("k l.m", False, 0), ("k l.m", True, 1)]
)
def test_pairs_in_one_folder_must_cover_two_thirds_of_its_files(others, nested, count):
    files = [f"{name}.tif" for name in ("cell_a", "cell_b", *others.split())]
    candidates = layouts._candidate_layouts(HERE, files, nested)
    assert sum(partners(listing) == ["cell_a>cell_b"] for listing in candidates.values()) == count


@pytest.mark.parametrize(
    ("names", "is_stack"),
    [
        ("s1_0 s1_1 s1_2", True),
        ("s1 s2", True),
        ("s1", False),
        ("s1 t2", False),
        ("s1_1 s2_2", False),
        ("a4w_1 a4w_2", False),
        ("deep1 deep2", False),
        ("deep1 deep2 deep3", True),
    ],
)
def test_stack_is_named_by_one_varying_number(names, is_stack):
    save_stack("deep1.tif", 2)
    assert layouts.is_numbered_stack(HERE, [f"{name}.tif" for name in names.split()], Reading()) == is_stack


def test_stacks_of_equal_length_are_paired_by_their_selected_pages():
    for name, depth in (("wf_a", 5), ("gt_a", 5), ("wf_b", 5), ("gt_b", 2)):
        save_stack(f"{name}.tif", depth)
    listing = find_pairs(HERE, reading=Reading(crop={"z": (1, 4)}, without=(2,)))
    assert [(pair.name, pair.field, pair.page) for pair in listing.pairs] == [
        ("a/1", "/a/1", 1),
        ("a/3", "/a/3", 3),
        ("b", "/b", None),
    ]
    assert len(find_pairs(HERE, reading=Reading(crop={"y": (1, 4)})).pairs) == 6
    with pytest.raises(DataError, match="leave none of its 5 pages"):
        find_pairs(HERE, reading=Reading(crop={"z": (2, 3)}, without=(2,)))
