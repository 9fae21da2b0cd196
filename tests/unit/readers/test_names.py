"""Slices by the numbers in their names, as written by microscopes and people."""

from pathlib import Path

import numpy as np
import pytest
import tifffile

from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source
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
    "the same twice": [f"{i:03d}_{i:03d}.tif" for i in TWELVE],
}


@pytest.mark.parametrize("name", NAMES)
def test_slice_counter_is_found_in_file_names(name):
    files = list(map(Path, NAMES[name]))
    assert sort_slices("stack", sorted(files)) == files


@pytest.mark.parametrize("name", ["signs first", "spaces, braces and lines", "other scripts"])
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
