"""The paths of `enhance` are told apart into inputs and outputs, and one failure does not stop the rest."""

import logging
from pathlib import Path
from unittest.mock import Mock

import pytest

from emdiffuse.acquisition.discovery import InputDataset
from emdiffuse.config.reading import Reading
from emdiffuse.enhance import many_files
from emdiffuse.enhance.many_files import FolderJob, SingleJob
from emdiffuse.enhance.results import output_name
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.runtime.errors import ConfigError, DataError, OutputError
from emdiffuse.runtime.files.replacing import overwrite_option
from emdiffuse.runtime.progress import logger


@pytest.fixture
def stub(monkeypatch):
    """Return a function that replaces a name in the module by a mock."""

    def install(name, result=None, **options):
        mock = Mock(return_value=result, **options)
        monkeypatch.setattr(many_files, name, mock)
        return mock

    return install


@pytest.fixture
def log(caplog):
    caplog.set_level(logging.INFO, logger.name)
    return caplog


@pytest.fixture(autouse=True)
def _files(stub, tmp_path, monkeypatch):
    """Work in a folder in which the files with "done" in their names count as results."""
    monkeypatch.chdir(tmp_path)
    for name in (
        "s1.tif",
        "s2.tif",
        "s3.tif",
        "other.tif",
        "a.png",
        "done1.tif",
        "done2.tif",
        "done.check.png",
    ):
        Path(name).touch()
    Path("folder").mkdir()
    stub("is_result", side_effect=lambda path: "done" in path.name and path.suffix == ".tif")
    stub("is_own_output", side_effect=lambda path: "done" in path.name)


@pytest.mark.parametrize(
    ("paths", "frames", "expected"),
    [
        ("s1.tif a.png", False, True),
        ("s1.tif done1.tif", False, True),
        ("s1.tif s1.tif", False, True),
        ("s1.tif s2.tif new.tif", False, True),
        ("s1.tif s2.tif s3.tif", False, False),
        ("s1.tif s2.tif done1.tif", False, True),
        ("s1.tif done1.tif done2.tif", False, False),
        ("s1.tif s2.tif", True, False),
        ("s1.tif s2.tif new.tif", True, True),
        ("s1.tif done1.tif", True, True),
    ],
)
def test_last_path_is_the_output_unless_it_continues_the_inputs(paths, frames, expected):
    assert many_files._ends_with_output(paths.split(), frames) is expected


def test_ambiguous_last_path_is_refused():
    with pytest.raises(ConfigError, match=r"done1\.tif: this could be a frame"):
        many_files._ends_with_output(["s1.tif", "s2.tif", "done1.tif"], True)
    with pytest.raises(OutputError, match=r"other\.tif: this may be raw data"):
        many_files._ends_with_output(["s1.tif", "other.tif"], False)
    with overwrite_option(True):
        assert many_files._ends_with_output(["s1.tif", "other.tif"], False)


ONE, TWO = [Mock(source="first")], [Mock(source="first"), Mock(source="second")]


@pytest.mark.parametrize(
    ("paths", "datasets", "plain", "expected"),
    [
        ("folder new", TWO, True, FolderJob(TWO, Path("new"))),
        ("folder new", ONE, True, SingleJob("first", Path("new"))),
        ("folder new", TWO, False, SingleJob("whole", Path("new"))),
        ("folder new.tif", TWO, True, SingleJob("whole", Path("new.tif"))),
        ("s1.tif new", TWO, True, SingleJob("whole", Path("new"))),
    ],
)
def test_folder_with_several_datasets_is_restored_into_a_folder(paths, datasets, plain, expected, stub):
    stub("find_datasets", datasets)
    stub("find_single_source", "whole")
    assert many_files.assign_paths(paths.split(), None, Enhancement(None), plain) == expected


@pytest.mark.parametrize(
    ("paths", "out", "depth", "expected"),
    [
        ("s1.tif s2.tif", None, 1, SingleJob(("s1.tif", "s2.tif"), Path("s1_restored.tif"))),
        ("s1.tif done1.tif", Path("new"), 1, SingleJob("s1.tif", Path("new/s1.tif"))),
        ("s1.tif s2.tif", Path("new"), 4, FolderJob(TWO, Path("new"))),
    ],
)
def test_single_frames_give_one_result_named_after_the_first(paths, out, depth, expected, stub):
    stub("find_datasets", TWO)
    opened = stub("open_source", Mock(shape=(depth, 8, 9)))
    settings = Enhancement(None, reading=Reading(frames=True, channel="all", without=(1,)))
    assert many_files.assign_paths(paths.split(), out, settings, True) == expected
    assert not out or opened.call_args.kwargs == {"reading": Reading(channel=0), "images": True}


def test_results_are_skipped_unless_there_is_nothing_else(caplog):
    raw, *done = (InputDataset.from_source(name) for name in ("s1.tif", "done.check.png", "done1.tif"))
    assert many_files.without_results(done) == done and not caplog.messages
    assert many_files.without_results([raw, *done]) == [raw]
    assert [text.partition(": skipped")[0] for text in caplog.messages] == ["done.check.png", "done1.tif"]


def test_failures_are_reported_and_counted_while_the_other_files_are_processed(stub, log):
    reported = stub("report_error")
    with pytest.raises(ConfigError, match=r"^2 of 3 files were not checked"):
        many_files.for_each_file("abc", Mock(side_effect=[DataError("a"), None, DataError("c")]), "checked")
    assert log.messages == ["a (1 of 3)", "b (2 of 3)", "c (3 of 3)"] and reported.call_count == 2


@pytest.mark.parametrize(("dry_run", "model"), [(False, "loaded"), (True, None)])
def test_model_is_loaded_once_for_all_files_and_not_for_a_dry_run(dry_run, model, stub, monkeypatch):
    monkeypatch.setattr(Enhancement, "load_model", Mock(side_effect=["loaded"]))
    stub("enhance", side_effect=lambda source, output, settings, **options: (output, options))
    datasets = [InputDataset.from_source(name) for name in ("s1.tif", "a.png")]
    returned = many_files.enhance_several(datasets, Path("new"), Enhancement(Path("folder")), dry_run)
    assert returned == [
        (Path("new", name), {"model": model, "dry_run": dry_run}) for name in ("s1.tif", "a.png")
    ]


@pytest.mark.parametrize(
    ("source", "name"),
    [("a.ome.zarr", "a_x.ome.zarr"), ("a.JPG", "a_x.png"), ("a.dm4", "a_x.tif"), ("day.1", "day.1_x.tif")],
)
def test_output_keeps_the_name_and_gets_a_format_that_can_be_written(source, name):
    assert output_name(source, "_x") == name


def test_single_path_is_the_input(stub):
    stub("find_single_source", "s1.tif")
    job = many_files.assign_paths(["s1.tif"], None, Enhancement(None), True)
    assert job == SingleJob("s1.tif", Path("s1_restored.tif"))
