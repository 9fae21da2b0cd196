"""Options mean what the keywords of Python mean, and those that contradict each other are refused."""

import json
from pathlib import Path

import numpy as np
import pytest
import tifffile
from project_stages import run

import emdiffuse
from emdiffuse.runtime.errors import ConfigError


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    "settings",
    [
        {"factor": 3, "thickness": 1, "crop": "z=1:5,x=0:32"},
        {"voxel_size": "20,10,10", "instrument": "sbf-sem", "align": False, "without": 2},
    ],
    ids=["factor", "instrument"],
)
def test_options_give_the_same_voxels_as_keywords(settings, specimen):
    tifffile.imwrite("a.tif", specimen[:5, :40, :40])
    settings = settings | {"denoise_first": False}
    options = [f"--{key.replace('_', '-')}={value}" for key, value in settings.items()]
    run("enhance", "a.tif", "b.tif", "--model", "linear", *options)
    np.testing.assert_array_equal(tifffile.imread("b.tif"), emdiffuse.restore("a.tif", "linear", **settings))


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("enhance a.tif --format mrc", "also name the output"),
        ("enhance a.tif --out b --format mrc", "several files take neither"),
        ("enhance a.tif --out b --uncertainty u.tif", "several files take neither"),
        ("align a.tif b.tif c.tif --without 2", "these are two images"),
        ("export linear b.pt2 --no-labels", "do not apply to a model"),
        ("export a.tif b.tif --range 1,9", "add `--bits 8`"),
        ("export a.tif b.tif --bits 12", "neither 8 nor 16"),
    ],
)
def test_option_that_does_not_suit_the_rest_of_the_command_is_refused(line, problem):
    with pytest.raises(ConfigError, match=problem):
        run(*line.split())


def test_export_counts_a_voxel_size_in_pixels_on_request(specimen):
    tifffile.imwrite("a.tif", specimen[:5, :40, :40])
    run("export", "a.tif", "b.tif", "--voxel-size", "1,2,2px")
    assert tifffile.imread("b.tif").shape == (5, 20, 20)


def test_export_scales_the_given_range_to_the_given_bits():
    tifffile.imwrite("a.tif", np.tile(np.uint16([900, 1000, 1200, 2000, 2100]), (4, 1)))
    run(
        "export", "a.tif", "b.tif", "--format", "TIFF", "--bits", 8, "--range", "1000,2000", "--crop", "y=0:2"
    )
    np.testing.assert_array_equal(
        tifffile.imread("b.tif"), np.uint8([[0, 0, 255 / 5, 255, 255]] * 2), strict=True
    )


def test_check_and_watch_write_where_they_are_told(specimen, monkeypatch):
    monkeypatch.setattr("time.sleep", lambda seconds: None)
    Path("in").mkdir()
    tifffile.imwrite("in/a.tif", specimen[:9:3, :48, :48], photometric="minisblack")
    options = ["--model", "linear", "--factor", 3]
    said = run("check", "in/a.tif", *options, "--out", "picture.png", "--json", "numbers.json")
    assert json.loads(Path("numbers.json").read_bytes())["sentence"] in said and Path("picture.png").exists()
    run("watch", "in", "--out", "out", "--once", "--settle", 0, *options)
    assert tifffile.imread("out/a.tif").shape == (7, 48, 48)
