"""The outputs of `check` get the right names and stamps, and do not replace those of other data."""

import json
import logging
from pathlib import Path

import numpy as np
import pytest
import simulated
import tifffile
from blank_figures import draw_empty_figure
from helpers import write_volume

from emdiffuse.config import Restoration
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import model_folder, model_ref
from emdiffuse.enhance import check_files
from emdiffuse.enhance.results import is_result
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.runtime.errors import ConfigError, OutputError
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.runtime.files.manifest import CHECKSUM_PLACEHOLDER
from emdiffuse.runtime.progress import logger


class Result:
    """Stands for the outcome of a check, which takes the networks seconds."""

    def __str__(self):
        return "It helps."

    def save(self, path):
        path.parent.mkdir(parents=True, exist_ok=True)
        draw_empty_figure(path)

    def as_json(self):
        return {"gain": 1.5}


@pytest.fixture
def log(caplog):
    caplog.set_level(logging.INFO, logger.name)
    return caplog


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Return a function that checks files in a folder with a.tif and b.tif, and returns the answers."""
    monkeypatch.chdir(tmp_path)
    save_scan("a.tif", 1)
    save_scan("b.tif", 2)

    monkeypatch.setattr(check_files, "check", lambda restored, second_scan: Result())

    def run(*sources, frames=False, **options):
        answers = []
        settings = Enhancement(model_ref("emdiffuse-n"), reading=Reading(frames=frames))
        check_files.check_files(sources, settings, answers.append, **options)
        return answers

    return run


def save_scan(name, seed):
    tifffile.imwrite(name, np.random.default_rng(seed).integers(0, 255, (32, 32), np.uint8))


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


def test_several_files_get_one_picture_each_in_the_same_subfolders(run):
    for seed, folder in enumerate(("in/control", "in/treated")):
        Path(folder).mkdir(parents=True)
        save_scan(f"{folder}/a.tif", seed)
    answers = run("in/control/a.tif", "in/treated/a.tif", out=Path("out"), figures=Path("numbers"))
    for folder, answer in zip(("control", "treated"), answers, strict=True):
        picture = Path("out", folder, "a.check.png")
        assert (
            str(picture) in answer and picture.exists() and Path("numbers", folder, "a.check.json").exists()
        )


def test_frames_are_checked_together_under_the_name_of_the_first(run, specimen):
    for seed, name in enumerate(("a.tif", "b.tif")):
        tifffile.imwrite(name, simulated.with_noise(specimen[0, :64, :64], 8, seed))
    (answer,) = run("a.tif", "b.tif", frames=True)
    assert answer.endswith("a.check.png")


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


def check_dataset(folder, values):
    """Check a dataset of a project, and return the saved result."""
    store = write_volume(folder / "scan.ome.zarr", values, (30, 10, 10))
    restoration = Restoration(dataset="scan", model="mine")
    check_files.check_dataset(store, model_folder("linear"), restoration, folder / "check.json", "cpu")
    return json.loads((folder / "check.json").read_bytes())


def test_dataset_is_checked_once(specimen, tmp_path, log):
    saved = check_dataset(tmp_path, specimen[:9:3, :48, :48])
    assert (saved["dataset"], saved["model"]) == ("scan", "mine") and (tmp_path / "check.png").exists()
    assert check_dataset(tmp_path, specimen[:9:3, :48, :48]) == saved
    assert "already checked" in log.messages[-1]


def test_check_of_a_dataset_treats_particles_as_its_restoration_does(specimen, tmp_path):
    image = specimen[:1, :96, :96] + np.random.default_rng(0).normal(0, 8, (1, 96, 96)).astype(np.float32)
    image[0, 46:49, 46:49] = 5000
    store = write_volume(tmp_path / "scan.ome.zarr", image, (10, 10, 10))
    restoration = Restoration(dataset="scan", model="mine")
    for particles in ("keep", "restore"):
        out = tmp_path / f"{particles}.json"
        reading = Reading(particles=particles)
        check_files.check_dataset(store, model_folder("emdiffuse-n"), restoration, out, reading=reading)
    assert (tmp_path / "keep.json").read_bytes() != (tmp_path / "restore.json").read_bytes()


def test_too_little_data_is_recorded_as_not_tested(specimen, tmp_path):
    saved = check_dataset(tmp_path, specimen[:2, :8, :8])
    assert saved["kind"] == "none" and saved["sentence"].startswith("Not tested")


@pytest.mark.parametrize("name", ["check.json", "check.png"])
def test_check_of_a_dataset_keeps_foreign_files(name, specimen, tmp_path):
    (tmp_path / name).write_text("my notes")
    with pytest.raises(OutputError, match=name):
        check_dataset(tmp_path, specimen[:9:3, :48, :48])
