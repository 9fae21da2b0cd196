"""Slices are put in order by the numbers or times in their names, as microscopes and people write them."""

import logging
import re
from datetime import datetime, timedelta
from pathlib import Path

import numpy as np
import pytest
import tifffile

from emdiffuse.config.reading import Reading
from emdiffuse.readers import names, open_source
from emdiffuse.readers.names import sort_slices
from emdiffuse.runtime.errors import DataError


def series(folder, names):
    """Write slices whose voxels all equal the slice number."""
    folder.mkdir(exist_ok=True)
    for value, name in enumerate(names):
        tifffile.imwrite(folder / name, np.full((6, 4), value, np.uint8), photometric="minisblack")
    return folder


TWELVE = range(12)
NAMES = {
    "not padded": [f"img{i + 1}.tif" for i in TWELVE],
    "atlas": [f"slice_{i:05d}_z={i * 0.01:.4f}um.tif" for i in TWELVE],
    "fei": [f"SEM Image 2 - SliceImage - {i + 1:03d}.tif" for i in TWELVE],
    "date first": [
        f"2024-03-0{1 + i // 6}_{10 + i % 6:02d}-{i * 7 % 60:02d}_slice_{i:04d}.tif" for i in TWELVE
    ],
    "number first": [f"{i:04d}_2024030{1 + i // 6}{i * 37 % 24:02d}{i * 13 % 60:02d}.tif" for i in TWELVE],
    "a step of ten": [f"s_{10 * i:04d}.tif" for i in TWELVE],
    "a step and an odd start": [f"s_{7 + 5 * i}.tif" for i in TWELVE],
    "a constant number": [f"stack10nm_{i}.tif" for i in TWELVE],
    "large numbers": [f"s{2**40 + i}.tif" for i in TWELVE],
    "signs": [f"tilt_{5 * i - 30}deg.tif" for i in TWELVE],
    "signs first": [f"{5 * i - 30}deg.tif" for i in TWELVE],
    "spaces, braces and lines": [f"a {{b}} [c]\n{i}.tif" for i in TWELVE],
    "other scripts": [f"modèle №{i:02d} 切片.TIF" for i in TWELVE],
    "two that rise": [f"r{i + 3:02d}_z{i:03d}.tif" for i in TWELVE],
    "depth and number": [f"z{30 * i:05d}nm_{i:04d}.tif" for i in TWELVE],
    "a date and two that rise": [f"2024-05-01_{9 * i}_{i}.tif" for i in TWELVE],
    "the same twice": [f"{i:03d}_{i:03d}.tif" for i in TWELVE],
}


@pytest.mark.parametrize("name", NAMES)
def test_slice_counter_is_found_in_file_names(name):
    files = list(map(Path, NAMES[name]))
    assert sort_slices("stack", sorted(files)) == files


@pytest.mark.parametrize("name", ["spaces, braces and lines", "other scripts"])
def test_files_with_unusual_names_are_read_in_order(tmp_path, name):
    source = open_source(str(series(tmp_path / "a", NAMES[name])))
    np.testing.assert_array_equal(source.read(0, 12)[:, 0, 0], TWELVE)
    assert source.missing == ()


@pytest.mark.parametrize(
    ("names", "named"),
    [
        ([f"s_{i + (i >= 5):04d}.tif" for i in TWELVE], "number 5;.*`repair"),
        ([f"ch{c}_{i:03d}.tif" for c in (0, 1) for i in range(6)], "'ch0_000.tif'.*'ch1_000.tif'.*same"),
        (["a.tif", "b.tif", "c.tif"], "`images: true`"),
        ([*(f"s{i:03d}.tif" for i in range(11)), "overview.tif"], "'s000.tif'.*'overview.tif'.*`images"),
        ([f"up{i:02d}_down{11 - i:02d}.tif" for i in TWELVE], "up{z}_down"),
        ([f"s_{10 * i:04d}.tif" for i in TWELVE if i not in (4, 5)], "number 40, 50;"),
    ],
)
def test_ambiguous_slice_counter_is_refused(tmp_path, names, named):
    with pytest.raises(DataError, match=named):
        open_source(str(series(tmp_path / "a", names)))


def test_slice_counter_can_be_marked(tmp_path):
    folder = series(tmp_path / "a", [f"up{i:02d}_down{11 - i:02d}.tif" for i in TWELVE])
    for pattern, order in (("up{z}_down*.tif", 1), ("up*_down{z}.tif", -1)):
        source = open_source(f"{folder}/{pattern}")
        np.testing.assert_array_equal(source.read(0, 12)[:, 0, 0][::order], TWELVE)
    with pytest.raises(DataError, match=r"left{z}.tif: .*pattern"):
        open_source(f"{folder}/left{{z}}.tif")


def test_given_step_reveals_missing_slices(tmp_path):
    folder = series(tmp_path / "a", ["s0.tif", "s20.tif", "s60.tif"])
    source = open_source(str(folder), repair=True, reading=Reading(step=20))
    assert (source.shape[0], source.missing) == (4, (2,))
    with pytest.raises(DataError, match="number 40;"):
        open_source(str(folder), reading=Reading(step=20))
    with pytest.raises(DataError, match=r"15.*'s20.tif'.*`step`"):
        open_source(str(folder), reading=Reading(step=15))


def test_separate_images_need_no_numbers(tmp_path):
    folder = series(tmp_path / "a", ["axon.tif", "soma 2.tif", "soma 10.tif"])
    source = open_source(str(folder), images=True)
    assert [file.name for file in source.files] == ["axon.tif", "soma 2.tif", "soma 10.tif"]


def test_folder_with_two_formats_is_handled(tmp_path):
    folder = series(tmp_path / "a", ["0.tif", "1.tif", "2.png"])
    with pytest.raises(DataError, match=r"'0.tif'.*'2.png'.*'\*.tif'"):
        open_source(str(folder))
    assert open_source(f"{folder}/*.tif").shape[0] == 2


def test_brackets_in_names_are_literal(tmp_path):
    folder = series(tmp_path / "raw [a] {z}*", ["0.tif", "1.tif"])
    assert open_source(str(folder)).shape[0] == 2
    tifffile.imwrite(tmp_path / "scan [1].tif", np.ones((2, 6, 4), np.uint8), photometric="minisblack")
    assert open_source(str(tmp_path / "scan [1].tif")).shape[0] == 2


NOTATIONS = [
    "Merlin-6257_%y-%m-%d_%H%M%S_0-0-0.dat", "%Y%m%d%H%M%S.tif", "run2_%Y%m%d_%H%M%S.tif",
    "%Y-%m-%dT%H.%M.%S.png",
    "SEM %d.%m.%Y %H-%M-%S.tif", "%m-%d-%Y_%I-%M-%S %p.tif", "%Y_%m_%d_%H_%M.tif", "%Y%m%d-%H%M%S.%f.tif",
]  # fmt: skip


def named(notation, start, seconds):
    return [Path((start + timedelta(seconds=float(offset))).strftime(notation)) for offset in seconds]


@pytest.mark.parametrize("notation", NOTATIONS)
def test_slices_are_sorted_by_time_across_midnight(notation):
    rng = np.random.default_rng(0)
    for _ in range(8):
        midnight = datetime(
            int(rng.integers(2010, 2032)), int(rng.choice([1, 3, 10])), int(rng.integers(1, 4))
        )
        seconds = rng.uniform(70, 80, rng.integers(2, 40)).cumsum() - rng.uniform(0, 1000)
        files = named(notation, midnight, seconds)
        assert sort_slices("stack", sorted(files)) == files


def test_long_pause_between_slices_is_reported(caplog):
    files = named(NOTATIONS[0], datetime(2021, 5, 20, 12), [0, 70, 140, 281, 350])
    assert sort_slices("paused", files) == files
    assert f"'{files[3].name}'" in caplog.text


@pytest.mark.parametrize("name", ["20210520_{n:04}.tif", "20210520_{n:06}.tif", "s{n}_210520_12{n:02}07.tif"])
def test_slice_number_takes_precedence_over_a_date(name):
    with pytest.raises(DataError, match="number 4;"):
        sort_slices("stack", [Path(name.format(n=n)) for n in (1, 2, 3, 5, 6)])


@pytest.mark.parametrize("delay", [0, 30])
def test_tiles_are_not_interleaved(delay):
    start, seconds = datetime(2021, 5, 20, 12), np.arange(4) * 70
    tiles = [named(f"%y-%m-%d_%H%M%S_0-0-{tile}.dat", start, seconds + tile * delay) for tile in (0, 1)]
    with pytest.raises(DataError, match="unstitched"):
        sort_slices("stack", sorted(tiles[0] + tiles[1]))


def paths(text):
    return [Path(f"{name}.tif") for name in text.split()]


def numbered(*numbers):
    return [Path(f"s{number}.tif") for number in numbers]


def timed(*times):
    return [Path(f"20210520_{time}.tif") for time in times]


@pytest.mark.parametrize(
    ("numbers", "step"),
    [([3, 9], 1), ([3, 9, 15], 6), ([3, 9, 21], 6), ([3, 9, 21, 33], 1), ([3, 9, 15, 22], 1)],
)
def test_step_divides_all_others_and_is_at_least_half_of_them(numbers, step):
    assert names.usual_step(numbers) == step


def test_half_of_the_slices_may_be_missing_for_a_repair():
    assert names.sort_slices("a", numbered(5, 2), repair=True) == [Path("s2.tif"), None, None, Path("s5.tif")]
    with pytest.raises(DataError, match=r"'s2.tif' and 's6.tif': number 3, 4, 5;"):
        names.sort_slices("a", numbered(2, 6), repair=True)


def test_step_above_one_is_mentioned(caplog, tmp_path):
    caplog.set_level(logging.INFO, "emdiffuse")
    names.sort_slices(str(tmp_path), numbered(4, 5, 6))
    assert not caplog.messages
    assert names.sort_slices(str(tmp_path), numbered(4, 8, 6)) == numbered(4, 6, 8)
    assert "steps of 2" in caplog.text


def test_given_step_is_not_stretched_to_a_later_number():
    with pytest.raises(DataError, match=r"rise by 2, but 's5\.tif' is not among them"):
        names.sort_slices("a", numbered(2, 4, 5), step=2)


def test_separate_images_are_sorted_naturally():
    assert names.sort_slices("a", paths("b10 b9 a"), images=True) == paths("a b9 b10")


@pytest.mark.parametrize(
    ("text", "numbers"),
    [("a-3 a-4", [3, 4]), ("a-3 a0 a3", [-3, 0, 3]), ("only", [0]), ("1_5 2_6", [1, 2])],
)
def test_hyphen_is_a_minus_only_if_some_names_lack_it(text, numbers):
    assert names.number_parts("a", paths(text)) == dict(zip(paths(text), numbers, strict=True))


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
        (["120000_SE", "120010_BSE"], "not numbered alike"),
    ],
)
def test_times_of_several_detectors_are_refused(times, reason):
    with pytest.raises(DataError, match=reason):
        names.number_slices("a", timed(*times))


def test_century_is_not_taken_for_a_day():
    stamps = names.parse_timestamps(["23-05-2021_10-57.tif", "23-05-2021_11-01.tif"])
    assert [stamp.time for stamp in stamps] == [datetime(2021, 5, 23, 10, 57), datetime(2021, 5, 23, 11, 1)]


@pytest.mark.parametrize(
    ("text", "numbers"),
    [
        ("r7_2_5_1 r7_4_6_2 r7_6_7_4", [5, 6, 7]),
        ("r1_1 r1_2 r2_3", [1, 2, 3]),
        ("a1.5_07.dm4 a1.5_08.dm4", [7, 8]),
    ],
)
def test_slice_number_is_the_most_regular_one(text, numbers):
    assert list(names.number_parts("a", paths(text)).values()) == numbers


def test_missing_slices_are_listed_but_not_without_end():
    with pytest.raises(DataError, match=r"number 21, 22, .* and \d+ more; .*`repair: true`"):
        names.sort_slices("a", numbered(*range(21), 35))


@pytest.mark.parametrize(
    ("text", "advice"),
    [("a1 a2 overview", "'a*.tif'"), ("a1 a2 all", "'a{z}.tif'"), ("a1 a2 b1 b2", "'a*.tif' or 'b*.tif'")],
)
def test_advice_selects_one_stack(text, advice):
    with pytest.raises(DataError, match=re.escape(advice)):
        names.number_parts("a", paths(text))


def test_much_longer_interval_than_usual_gets_a_warning(caplog, tmp_path):
    files = timed(120000, 120010, 120023, 120033)
    assert names.number_slices(str(tmp_path), files[::-1]) == dict(zip(files, range(4), strict=True))
    assert not caplog.messages
    names.number_slices(str(tmp_path), timed(120000, 120010, 120035, 120045))
    assert "missing before '20210520_120035.tif'" in caplog.text
