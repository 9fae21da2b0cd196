"""Which datasets a call finds in untidy folders, and which options change that."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import simulated
import tifffile
from scipy.ndimage import gaussian_filter
from typer.testing import CliRunner

from emdiffuse.acquisition.discovery import (
    DiscoveryOptions,
    InputDataset,
    find_datasets,
    find_single_source,
    with_distinct_names,
)
from emdiffuse.acquisition.pairs.purpose import PairSearch
from emdiffuse.cli import app
from emdiffuse.config import Sampler
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import model_ref
from emdiffuse.decision.request import Request
from emdiffuse.runtime.errors import ConfigError, DataError

pytestmark = pytest.mark.usefixtures("_in_empty_folder")
NO_OPTIONS = DiscoveryOptions()
VOLUME = DiscoveryOptions(kind="volume", explicit=True, canvas=True)


@pytest.fixture
def _in_empty_folder(tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(tmp_path)
    caplog.set_level("INFO")


def save(name, values, **keys):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    tifffile.imwrite(name, values, photometric="minisblack", **keys)
    return str(name)


def slices(folder, side=64, count=3):
    """Save consecutive slices."""
    return [save(f"{folder}/s{z}.tif", simulated.tissue()[z, :side, :side]) for z in range(count)]


def fields(folder, side=64):
    """Save numbered images of unrelated fields."""
    images = np.random.default_rng(0).integers(1, 255, (3, side, side), np.uint8)
    return [save(f"{folder}/s{number}.tif", image) for number, image in enumerate(images)]


def stacks(*names):
    return [save(name, simulated.tissue()[:3, :16, :16]) for name in names]


def sources(*paths, options=NO_OPTIONS, **changes):
    return [dataset.source for dataset in find_datasets(paths, replace(options, **changes))]


@pytest.mark.parametrize(
    ("keys", "is_volume", "is_explicit"),
    [
        ({}, False, False),
        ({"voxel_size": (5, 5, 5)}, False, False),
        ({"voxel_size": (None, 5, 5)}, False, False),
        ({"reading": Reading(crop={"y": [0, 9]})}, False, False),
        ({"model": model_ref("vemdiffuse"), "model_named": False}, False, False),
        ({"voxel_size": (30, 5, 5)}, True, False),
        ({"factor": 3}, True, False),
        ({"reading": Reading(crop={"z": [0, 9]})}, True, False),
        ({"reading": Reading(without=(2,))}, True, False),
        ({"reading": Reading(positions=(0, 5, 20))}, True, False),
        ({"brightness": True}, True, False),
        ({"align": True}, True, False),
        ({"repair": True}, True, False),
        ({"thickness": 1.0}, True, False),
        ({"sampler": Sampler(neighbours=True)}, True, False),
        ({"instrument": "fib-sem"}, True, True),
        ({"model": model_ref("vemdiffuse")}, True, True),
    ],
)
def test_options_declare_or_imply_a_volume(keys, is_volume, is_explicit):
    options = DiscoveryOptions.from_request(Request(**{"model": None} | keys))
    assert (options.kind == "volume", options.explicit) == (is_volume, is_explicit)
    assert options.canvas == (is_explicit or "align" in keys)


@pytest.mark.parametrize("results", [None, "one", "each"])
@pytest.mark.parametrize(("noise", "size", "count"), [(900, 10, 1), (900, None, 3), (0, 10, 3)])
def test_cubic_voxels_make_a_stack_unless_clean_images_are_unrelated(noise, size, count, results):
    images = gaussian_filter(np.random.default_rng(1).normal(0, 100, (3, 64, 64)), (0, 1.5, 1.5))
    for z, image in enumerate(np.random.default_rng(0).normal(images, noise)):
        save(f"raw/s{z}.tif", image.astype(np.float32))
    options = DiscoveryOptions.from_request(Request(None, voxel_size=size and (size,) * 3), results)
    assert len(sources("raw", options=options)) == count


@pytest.mark.parametrize(
    ("model", "neighbours", "any_names", "uses_neighbours"),
    [
        ("emdiffuse-n", None, True, True),
        ("emdiffuse-n", False, True, False),
        ("emdiffuse-r", None, True, False),
        ("vemdiffuse", None, False, True),
    ],
)
def test_model_decides_whether_names_and_neighbours_matter(model, neighbours, any_names, uses_neighbours):
    options = DiscoveryOptions.from_request(Request(model_ref(model), Sampler(neighbours=neighbours)))
    assert (options.any_names, options.uses_neighbours) == (any_names, uses_neighbours)


def test_options_of_a_request_say_how_its_files_are_opened():
    reading = Reading(channel=1)
    options = DiscoveryOptions.from_request(Request(None, reading=reading, repair=True), "each")
    assert (options.reading, options.repair, options.results) == (reading, True, "each")


def test_slices_are_one_stack_however_they_are_named(caplog):
    files = slices("raw")
    save("raw/.hidden.tif", np.ones((8, 8), np.uint8))
    Path("raw/notes.txt").touch()
    for paths, source, root in (["raw"], "raw", "raw"), (["raw/s*.tif"], "raw/s*.tif", "raw"):
        [dataset] = find_datasets(paths, NO_OPTIONS)
        assert (dataset.source, dataset.root, dataset.opened.shape) == (source, Path(root), (3, 64, 64))
    [expanded] = find_datasets(files, NO_OPTIONS)
    assert expanded.opened.shape == (3, 64, 64) and "its 3 files are taken as one stack" in caplog.text


def test_unrelated_fields_are_separate_unless_something_declares_a_stack(caplog):
    files = fields("raw")
    assert sources("raw") == files and "cannot tell" in caplog.text
    assert sources("raw", kind="volume") == ["raw"]
    assert sources("raw/s*.tif") == ["raw/s*.tif"]
    assert sources("raw", results="one") == files
    assert sources("raw", results="one", kind="volume") == ["raw"]
    assert find_single_source(["raw/s*.tif"], NO_OPTIONS) == "raw/s*.tif"
    with pytest.raises(ConfigError, match=r"3 datasets.*--out"):
        find_single_source(["raw"], NO_OPTIONS)


def test_fields_that_are_too_small_to_compare_are_one_stack():
    fields("raw", side=32)
    assert sources("raw") == ["raw"]


def test_slices_with_a_result_for_each_get_advice_only_if_neighbours_would_help(caplog):
    files = slices("raw")
    assert sources("raw", results="each", uses_neighbours=False) == files
    assert sources("raw", results="each", kind="images") == files
    assert "consecutive slices" not in caplog.text
    assert sources("raw", results="each") == files and "look like consecutive slices" in caplog.text
    assert sources("raw", results="each", kind="volume") == ["raw"]


def test_part_of_a_declared_series_is_refused():
    some = slices("raw", side=16, count=13)[8:12]
    with pytest.raises(DataError, match="these are only some"):
        sources(*some, options=VOLUME)
    assert sources(*some) == some


def test_numbered_volumes_with_a_result_for_each_stay_apart(caplog):
    files = stacks("raw/part1.tif", "raw/part2.tif")
    assert sources(*files, options=VOLUME, results="each") == files
    assert "each of these files is taken as a volume" in caplog.text


def test_subfolders_count_only_if_the_folder_has_no_images_of_its_own(caplog):
    slices("raw/b/scan", side=16)
    stacks("raw/a/cell.tif", "raw/.trash/cell.tif")
    Path("raw/empty/deeper").mkdir(parents=True)
    found = find_datasets(["raw"], NO_OPTIONS)
    assert [(each.source, each.subfolders()) for each in found] == [("raw/a", ()), ("raw/b/scan", ("b",))]
    assert caplog.text.count("the data are taken from") == 1 and "2 subfolders (a" in caplog.text
    assert sources("raw/*") == ["raw/a", "raw/b/scan", "raw/empty"]

    stacks("raw/overview.tif")
    assert sources("raw") == ["raw"] and "skipped, because raw has images of its own" in caplog.text


def test_own_results_are_no_inputs():
    slices("raw/specimen", side=16)
    save("raw/restored/cell.tif", np.ones((8, 8), np.uint8), software="emdiffuse")
    assert sources("raw") == ["raw/specimen"]


def test_files_of_several_folders_are_grouped_by_folder():
    files = [*slices("a", side=16), *slices("b", side=24)]
    found = find_datasets(files, NO_OPTIONS)
    assert [(each.root, each.opened.shape) for each in found] == [
        (Path("a"), (3, 16, 16)),
        (Path("b"), (3, 24, 24)),
    ]


@pytest.mark.parametrize("path", ["https://example.invalid/cell.zarr", "gone.tif", "gone/*.tif"])
def test_what_cannot_be_listed_is_left_to_its_reader(path):
    assert sources(path) == [path]


def test_single_source_refuses_several():
    stacks("raw/a/cell.tif", "raw/b/cell.tif")
    assert find_single_source(["raw/a"], NO_OPTIONS) == "raw/a"
    with pytest.raises(ConfigError, match=r"^raw: these are 2 datasets"):
        find_single_source(["raw"], NO_OPTIONS)
    with pytest.raises(ConfigError, match=r"^2 paths: these are 2 datasets"):
        find_single_source(["raw/a", "raw/b"], NO_OPTIONS)


def test_only_datasets_whose_names_clash_are_told_apart_by_their_folders():
    datasets = [InputDataset.from_source(path) for path in ("x/a/cell.tif", "x/b/c/Cell.tif", "y/other.tif")]
    renamed = with_distinct_names(datasets, [["cell"], ["Cell"], ["other"]])
    assert [dataset.subfolders() for dataset in renamed] == [("a",), ("b", "c"), ()]
    assert with_distinct_names(datasets, [["a"], ["b"], ["c"]]) == datasets


def test_dataset_outside_its_root_has_no_subfolders():
    dataset = InputDataset.from_source("raw/a/*.tif", Path("raw"))
    assert (
        dataset.subfolders(Path("raw/a/b/c.tif")) == ("a", "b") and dataset.subfolders(Path("x/c.tif")) == ()
    )


def test_frames_and_numbered_patterns_are_left_to_their_reader():
    files = slices("raw", side=16)
    assert sources(*files, reading=Reading(frames=True)) == files
    assert find_datasets(["raw/s{z}.tif"], NO_OPTIONS)[0].opened is None


def test_stack_lists_its_files_only_if_each_is_a_slice():
    files = slices("raw", side=16)
    assert find_datasets(["raw"], NO_OPTIONS)[0].slices == tuple(map(Path, files))
    stacks("one/cell.tif")
    assert find_datasets(["one"], NO_OPTIONS)[0].slices == ()


def test_single_file_keeps_its_name_unless_its_folder_is_declared_a_volume(caplog):
    files = stacks("raw/cell.tif")
    assert sources("raw", results="each") == files
    assert sources("raw", options=VOLUME, results="each") == ["raw"]
    assert not caplog.text


def test_store_in_a_folder_is_a_dataset_and_an_archive_counts_only_alone():
    Path("raw").mkdir()
    Path("raw/cell.zarr.zip").touch()
    assert sources("raw") == ["raw/cell.zarr.zip"]
    Path("raw/cell.zarr").mkdir()
    Path("raw/cell.zarr/zarr.json").write_bytes(b"{}")
    assert sources("raw") == ["raw/cell.zarr"]


@pytest.mark.parametrize(
    ("save_files", "options", "is_refused"),
    [
        (slices, {}, True),
        (slices, {"kind": "images"}, False),
        (slices, {"kind": "volume", "results": "each"}, False),
        (slices, {"kind": "volume", "results": "each", "explicit": True}, True),
        (fields, {"kind": "volume"}, False),
        (fields, {"canvas": True}, True),
    ],
)
def test_slices_that_do_not_open_are_refused_unless_they_may_be_separate(save_files, options, is_refused):
    files = save_files("raw")
    save(files[1], tifffile.imread(files[1]).astype(np.float32))
    if is_refused:
        with pytest.raises(DataError, match=r"s1\.tif"):
            sources("raw", **options)
    else:
        assert sources("raw", **options) == files


def test_series_with_a_damaged_file_is_refused_only_if_it_is_meant_as_one_stack(caplog):
    files = slices("raw", side=16)
    Path(files[1]).write_bytes(b"no image")
    for options in ({"kind": "volume"}, {"any_names": True}):
        with pytest.raises(DataError, match=r"s1\.tif"):
            sources("raw", **options)
    assert sources("raw") == files and not caplog.text.count("s1.tif")
    assert sources("raw", kind="volume", results="each") == files and "s1.tif" in caplog.text


def test_files_of_different_sizes_get_advice_on_a_canvas(caplog):
    files = slices("raw", side=16)
    save(files[1], simulated.tissue()[1, :17, :16])
    assert sources("raw") == files and "the files differ in size" in caplog.text


def test_only_file_of_a_folder_must_open():
    Path("raw").mkdir()
    Path("raw/cell.tif").write_bytes(b"no image")
    with pytest.raises(DataError, match="not a readable TIFF"):
        sources("raw")


@pytest.mark.parametrize(
    ("options", "is_stack"),
    [({}, False), ({"any_names": True}, True), ({"any_names": True, "explicit": True}, False)],
)
def test_denoiser_may_stack_files_of_any_names(options, is_stack):
    files = [save(f"raw/{name}.tif", simulated.tissue()[0, :16, :16]) for name in ("cell", "tissue")]
    assert sources("raw", **options) == (["raw"] if is_stack else files)


def test_gap_in_the_numbers_is_filled_only_on_request():
    Path(slices("raw", side=16, count=4)[2]).unlink()
    assert find_datasets(["raw"], DiscoveryOptions(repair=True))[0].opened.missing == (2,)


def test_volumes_that_form_no_stack_get_no_advice_to_stack_them(caplog):
    files = [save(f"raw/part{n}.tif", np.ones((2, 8 + n, 8), np.uint8)) for n in (1, 2)]
    assert sources(*files, options=VOLUME, results="each") == files
    assert sources(*stacks(*files), results="each") == files
    assert "taken as a volume" not in caplog.text


def test_folder_of_pairs_is_one_dataset_if_the_command_can_use_it():
    for role in ("noisy", "clean"):
        save(f"raw/{role}/a.tif", np.ones((8, 8), np.uint8))
    [dataset] = find_datasets(["raw"], DiscoveryOptions(pairs=PairSearch()))
    assert (dataset.source, len(dataset.pairs[0].pairs)) == ("raw", 1)


def test_one_common_name_is_a_clash():
    datasets = [InputDataset.from_source(path) for path in ("x/a/s*.tif", "x/b/s*.tif")]
    renamed = with_distinct_names(datasets, [["s1", "s2"], ["s2", "s3"]])
    assert renamed[0].root == renamed[1].root


@pytest.mark.parametrize(("depth", "is_found"), [(3, True), (12, False)])
def test_search_ends_at_some_depth(depth, is_found):
    folder = "raw" + "/d" * depth
    stacks(f"{folder}/cell.tif")
    assert sources("raw") == [folder if is_found else "raw"]


def test_output_beside_the_folder_of_its_input_is_skipped():
    slices("raw/scans", side=16)
    CliRunner().invoke(app, ["export", "raw/scans", "raw/cell.tif"], catch_exceptions=False)
    assert Path("raw/cell.tif").exists() and sources("raw") == ["raw/scans"]
