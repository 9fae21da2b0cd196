"""The numbers and times in file names: which one counts the slices, and which files form a stack."""

import logging
from datetime import datetime
from pathlib import Path

import pytest

from emdiffuse.readers import names, reasons
from emdiffuse.runtime.errors import DataError


@pytest.fixture(autouse=True)
def no_earlier_warnings(monkeypatch):
    monkeypatch.setattr(reasons, "_already_logged", set())


def paths(text):
    return [Path(f"{name}.tif") for name in text.split()]


def numbered(*numbers):
    return [Path(f"s{number}.tif") for number in numbers]


def timed(*times):
    return [Path(f"20210520_{time}.tif") for time in times]


@pytest.mark.parametrize(
    ("numbers", "step", "missing"),
    [
        ([3, 9], 1, 5),
        ([3, 9, 15], 6, 0),
        ([3, 9, 21], 6, 1),
        ([3, 9, 21, 33], 1, 27),
        ([3, 9, 15, 21, 33, 45, 57, 69], 1, 59),
        ([3, 9, 15, 22], 1, 16),
    ],
)
def test_step_divides_all_others_and_is_at_least_half_of_them(numbers, step, missing):
    assert (names.usual_step(numbers), names._count_missing(numbers[::-1])) == (step, missing)


def test_half_of_the_slices_may_be_missing_for_a_repair():
    assert names.sort_slices("a", numbered(5, 2), repair=True) == [Path("s2.tif"), None, None, Path("s5.tif")]
    with pytest.raises(
        DataError, match=r"'s2.tif' and 's6.tif': number 3, 4, 5; .*: more are missing than exist$"
    ):
        names.sort_slices("a", numbered(2, 6), repair=True)


@pytest.mark.parametrize(("last", "more"), [(8, ""), (9, " and 1 more"), (12, " and 4 more")])
def test_five_missing_slices_are_listed(last, more):
    with pytest.raises(DataError, match=f"number 3, 4, 5, 6, 7{more}; add them, .*, or set `repair: true`$"):
        names.sort_slices("a", numbered(1, 2, last))


def test_step_above_one_is_mentioned(caplog):
    caplog.set_level(logging.INFO, "emdiffuse")
    names.sort_slices("a", numbered(4, 5, 6))
    assert names.sort_slices("b", numbered(4, 8, 6)) == numbered(4, 6, 8)
    assert caplog.messages == ["b: slice numbers rise in steps of 2"]


def test_given_step_is_not_stretched_to_a_later_number():
    with pytest.raises(DataError, match=r"rise by 2, but 's5\.tif' is not among them"):
        names.sort_slices("a", numbered(2, 4, 5), step=2)


def test_separate_images_are_sorted_naturally():
    assert names.sort_slices("a", paths("b10 b9 a"), images=True) == paths("a b9 b10")


@pytest.mark.parametrize(
    ("columns", "likeliest"),
    [
        ([[7, 7, 7], [2, 4, 6], [5, 6, 7], [1, 2, 4]], [2]),
        ([[2, 4, 6], [1, 2, 4], [9, 6, 3]], [0, 2]),
        ([[1, 2, 6], [1, 2, 7]], [0]),
        ([[1, 2, 30], [1, 2, 50], [1, 1, 2], [4, 4, 4]], [1]),
        ([[1, 2, 2], [1, 1, 2], [4, 4, 4]], [1]),
        ([[3, 3, 3], [4, 4, 4]], [1]),
    ],
)
def test_slice_number_is_the_most_regular_one(columns, likeliest):
    assert names._likeliest_columns(columns) == [columns[index] for index in likeliest]


@pytest.mark.parametrize(
    ("text", "numbers"),
    [("a-3 a-4", [3, 4]), ("a-3 a0 a3", [-3, 0, 3]), ("only", [0]), ("1_5 2_6", [1, 2])],
)
def test_hyphen_is_a_minus_only_if_some_names_lack_it(text, numbers):
    assert names.number_parts("a", paths(text)) == dict(zip(paths(text), numbers, strict=True))


def test_extensions_are_not_part_of_the_numbers():
    assert names._split_at_numbers(Path("a1.5_07.DM4.bz2")) == ["a", "1", ".", "5", "_", "07", ""]


def test_placeholder_selects_the_files_with_a_number_there():
    assert names.number_slices("?{z}_*.tif", paths("a12_1 b3_2 overview")) == {
        Path("b3_2.tif"): 3,
        Path("a12_1.tif"): 12,
    }


def test_numbers_in_opposite_orders_get_a_pattern_as_advice():
    with pytest.raises(DataError, match=r"as 'a1_3.tif' and 'a2_2.tif'\); .* such as 'a{z}_3.tif'$"):
        names.number_parts("a", paths("a1_3 a2_2 a3_1"))


@pytest.mark.parametrize(
    ("text", "stacks"),
    [
        ("b1 b2 a1 a2 a3 c1", ["a1 a2 a3", "b1 b2"]),
        ("r1_1 r1_2 r1_3 r2_1 r2_2", ["r1_1 r1_2 r1_3", "r2_1 r2_2"]),
        ("r1_1 r1_2 r2_3", ["r1_1 r1_2 r2_3"]),
        ("a/1 a/2 b/3", ["a/1 a/2"]),
    ],
)
def test_files_are_grouped_into_stacks_by_size(text, stacks):
    assert names.group_into_stacks(paths(text)) == [paths(stack) for stack in stacks]


def test_pattern_marks_the_first_number_that_varies():
    assert names.placeholder_pattern(paths("d[a]/r7_1_20 d[a]/r7_2_30")) == "d[[]a]/r7_{z}_*.tif"


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("a1 a2", "one stack with a pattern such as 'slice_*.tif'"),
        ("a1 a2 overview", "the stack with the pattern 'a*.tif'"),
        ("a1 a2 all", "the stack with the pattern 'a{z}.tif'"),
        ("a1 a2 b1 b2", "one of the two detectors or regions with the pattern 'a*.tif' or 'b*.tif'"),
        ("a1 a2 b1 b2 c1 c2", "one stack with the pattern 'a*.tif' or 'b*.tif' or 'c*.tif'"),
    ],
)
def test_advice_selects_one_stack(text, advice):
    assert names._selection_advice(paths(text)) == f"select {advice}"


@pytest.mark.parametrize(
    ("text", "pair"), [("a z1 z2", "'z1.tif' and 'a.tif'"), ("z1 a", "'a.tif' and 'z1.tif'")]
)
def test_odd_name_is_shown_after_a_usual_one(text, pair):
    with pytest.raises(DataError, match=f"{pair} are not numbered alike"):
        names.number_parts("a", paths(text))


@pytest.mark.parametrize(
    ("name", "time"),
    [
        ("a2021-05-20_12-07-09 AMb", datetime(2021, 5, 20, 0, 7, 9)),
        ("a2021-05-20_12-07-09 PMb", datetime(2021, 5, 20, 12, 7, 9)),
        ("a2021-05-20_03-07 PMb", datetime(2021, 5, 20, 15, 7)),
        ("a20.05.2021 13.07.09.250b", datetime(2021, 5, 20, 13, 7, 9, 250000)),
        ("a21-05-20_130709b", datetime(2021, 5, 20, 13, 7, 9)),
    ],
)
def test_time_is_taken_out_of_a_name(name, time):
    assert names.parse_timestamps([name]) == [(time, "a_b")]


def test_ambiguous_dates_give_the_shortest_recording():
    stamps = names.parse_timestamps(["03-05-2021_00-01-00", "03-04-2021_23-50-00"])
    assert [stamp.time for stamp in stamps] == [datetime(2021, 3, 5, 0, 1), datetime(2021, 3, 4, 23, 50)]
    assert names.parse_timestamps(["03-05-2021_23-59", "overview"]) == []


def test_interval_of_more_than_nine_fifths_of_the_usual_one_gets_a_warning(caplog):
    files = timed(120000, 120010, 120028, 120038)
    assert names.number_slices("a", files[::-1]) == dict(zip(files, range(4), strict=True))
    names.number_slices("b", timed(120000, 120010, 120029, 120039))
    assert caplog.messages == [
        "b: sorted by time; a slice may be missing before '20210520_120029.tif', "
        "which took 19 s instead of 10"
    ]


@pytest.mark.parametrize(
    ("files", "step", "numbers"),
    [
        (timed(120000, 120002), None, [0, 1]),
        (timed(120000, 120001), None, [120000, 120001]),
        (timed(120000, 120002), 2, [120000, 120002]),
        (timed("120000_n1", "120013_n2", "120029_n6"), None, [1, 2, 6]),
        (timed("120000_n1", "120013_n2", "120029_n7"), None, [0, 1, 2]),
        (timed("120000_n4", "120013_n4", "120029_n4"), None, [0, 1, 2]),
    ],
)
def test_times_count_the_slices_only_without_a_slice_number(files, step, numbers):
    assert names.number_slices("a", files, step) == dict(zip(files, numbers, strict=True))


@pytest.mark.parametrize(
    ("times", "reason"),
    [
        (["120000_n1", "120000_n50"], "several tiles or detectors"),
        (["120000_n1_5", "120010_n2_70", "120020_n1_900"], "several tiles or detectors"),
        (["120000_SE", "120010_BSE"], "not numbered alike"),
    ],
)
def test_times_of_several_detectors_are_refused(times, reason):
    with pytest.raises(DataError, match=reason):
        names._sort_by_time("a", timed(*times))


def test_century_is_not_taken_for_a_day():
    stamps = names.parse_timestamps(["23-05-2021_10-57.tif", "23-05-2021_11-01.tif"])
    assert [stamp.time for stamp in stamps] == [datetime(2021, 5, 23, 10, 57), datetime(2021, 5, 23, 11, 1)]
