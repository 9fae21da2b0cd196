"""The outputs of `check` get the right names and stamps, and do not replace those of other data."""

import json
import logging
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import numpy as np
import pytest
import tifffile
from helpers import write_volume
from PIL import Image

from emdiffuse.config import Restoration, Tiling
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import model_folder
from emdiffuse.enhance import check_files
from emdiffuse.enhance.results import is_result
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.runtime.errors import ConfigError, DataError, OutputError
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.runtime.files.manifest import CHECKSUM_PLACEHOLDER
from emdiffuse.runtime.progress import logger


@dataclass
class Result:
    over_shipped: Any = None
    pixel_size: Any = None
    conclusion: str = "It helps."

    def __str__(self):
        return self.conclusion

    def save(self, path):
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.new("L", (int(self.pixel_size or 1), 2)).save(path)

    def as_json(self):
        return {"gain": 1.5}


@pytest.fixture
def stub(monkeypatch):
    """Return a function that replaces a name in the module by a mock."""

    def install(name, result=None, **options):
        mock = Mock(return_value=result, **options)
        monkeypatch.setattr(check_files, name, mock)
        return mock

    return install


@pytest.fixture
def log(caplog):
    caplog.set_level(logging.INFO, logger.name)
    return caplog


@pytest.fixture
def run(stub, tmp_path, monkeypatch):
    """Return a function that checks files in a folder with a.tif and b.tif, and returns the answers."""
    monkeypatch.chdir(tmp_path)
    save_scan("a.tif", 1)
    save_scan("b.tif", 2)

    def restored(source, settings):
        files = [Path(name) for name in ([source] if isinstance(source, str) else source)]
        return Mock(command=None, scan=Mock(source=Mock(files=files, with_file_names=str)))

    stub("Restored", side_effect=restored)
    stub("check", Result())

    def run(*sources, frames=False, **options):
        answers = []
        check_files.check_files(
            sources, Enhancement(None, reading=Reading(frames=frames)), answers.append, **options
        )
        return answers

    return run


def save_scan(name, seed):
    tifffile.imwrite(name, np.random.default_rng(seed).integers(0, 255, (8, 9), np.uint8))


def test_picture_and_numbers_are_stamped_and_replaced_by_a_repeated_check(run):
    for _ in range(2):
        assert run("a.tif", figures=Path("a.json")) == ["It helps.\nPicture: a.check.png"]
    assert sorted(path.name for path in Path().iterdir()) == ["a.check.png", "a.json", "a.tif", "b.tif"]
    numbers = json.loads(Path("a.json").read_bytes())
    assert (numbers["program"], numbers["gain"]) == (PROGRAM, 1.5)
    assert "result-of:" in numbers["stamp"] and CHECKSUM_PLACEHOLDER not in numbers["stamp"]
    assert is_result(Path("a.check.png"))
    assert CHECKSUM_PLACEHOLDER.encode() not in Path("a.check.png").read_bytes()


def test_outputs_of_other_content_under_the_same_name_are_kept(run):
    run("a.tif", figures=Path("a.json"))
    save_scan("a.tif", 3)
    run("a.tif", figures=Path("a.json"))
    assert sorted(path.suffix for path in Path().glob("*earlier*")) == [".json", ".png"]


def test_picture_without_a_stamp_is_kept(run, stub):
    stub("require_replaceable_file")
    Result().save(Path("a.check.png"))
    run("a.tif")
    assert len(list(Path().glob("*earlier*.png"))) == 1


def test_several_files_get_one_picture_each_and_frames_one_together(run):
    expected = [f"It helps.\nPicture: {Path('out', name)}.check.png\n" for name in "ab"]
    assert run("a.tif", "b.tif", out=Path("out")) == expected
    assert run("a.tif", "b.tif", frames=True) == ["It helps.\nPicture: a.check.png"]
    assert check_files.Restored.call_args.args[0] == ("a.tif", "b.tif")
    run("b.tif", frames=True)
    assert check_files.Restored.call_args.args[0] == "b.tif"


def test_second_scan_is_passed_on_and_counts_as_an_input(run, stub):
    guard = stub("require_replaceable_file")
    run("a.tif", second_scan="b.tif", out=Path("picture.PNG"))
    assert check_files.check.call_args.args[1] == "b.tif"
    assert guard.call_args.args[:2] == (Path("picture.PNG"), ["a.tif", "b.tif"])


@pytest.mark.parametrize(
    ("sources", "options", "message"),
    [
        (["a.tif", "b.tif"], {"second_scan": "c.tif"}, "belongs to one image"),
        (["a.tif", "b.tif"], {"out": Path("x.png")}, "several files need a folder"),
        (["a.tif"], {"out": Path("x.pdf")}, r"written as \.png"),
        (["a.tif"], {"figures": Path("x.png")}, r"written as \.json"),
    ],
)
def test_unsuitable_outputs_are_refused(sources, options, message, run):
    with pytest.raises(ConfigError, match=message):
        run(*sources, **options)


def test_picture_of_a_url_goes_into_the_working_folder():
    assert check_files._default_folder("s3://bucket/scans/a.tif") == Path()


@pytest.fixture
def check_dataset(tmp_path):
    """Return a function that checks a dataset of a project, and returns the saved result."""
    store = write_volume(tmp_path / "scan.ome.zarr", np.ones((2, 8, 9), np.uint8), (24, 4, 4))
    restoration = Restoration(dataset="scan", model="mine", tiling=Tiling(tile=128))

    def run():
        check_files.check_dataset(store, model_folder("linear"), restoration, tmp_path / "check.json", "cpu")
        return json.loads((tmp_path / "check.json").read_bytes())

    return run


@pytest.mark.parametrize(("outcome", "warnings"), [("worse", ["scan by 'mine': Worse."]), ("better", [])])
def test_dataset_is_checked_once_and_a_losing_model_is_named(
    outcome, warnings, check_dataset, stub, log, tmp_path
):
    checked = stub("check_volume", Result(Mock(outcome=outcome)))
    stub("verdict_against_shipped", "Worse.")
    stub("require_replaceable_file")
    saved = check_dataset()
    assert (saved["dataset"], saved["model"], saved["gain"]) == ("scan", "mine", 1.5)
    assert log.messages == ["It helps.", *warnings]
    request = checked.call_args.args[1].request
    assert (request.device, request.tiling) == ("cpu", Tiling(tile=128))
    with Image.open(tmp_path / "check.png") as picture:
        assert picture.width == 4  # the pixel size
    assert check_dataset() == saved and checked.call_count == 1
    assert "already checked" in log.messages[-1]


def test_too_little_data_is_recorded_as_not_tested(check_dataset, stub, log):
    stub("check_volume", side_effect=DataError("too small"))
    saved = check_dataset()
    assert (saved["kind"], saved["sentence"], log.messages) == (
        "none",
        "Not tested: too small.",
        ["too small"],
    )


@pytest.mark.parametrize("name", ["check.json", "check.png"])
def test_check_of_a_dataset_keeps_foreign_files(name, check_dataset, stub, tmp_path):
    stub("check_volume", Result())
    (tmp_path / name).write_text("my notes")
    with pytest.raises(OutputError, match=name):
        check_dataset()
