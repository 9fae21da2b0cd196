"""The restoration of one file names its outputs, and records how it was made."""

import hashlib
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest
import simulated
import tifffile
from exhaustive import marked
from PIL import Image, ImageDraw

import emdiffuse
from emdiffuse.config import Sampler
from emdiffuse.config.reading import Crop, Reading
from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance import one_file
from emdiffuse.enhance.results import is_result
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.readers import open_source
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.writers import VolumeFormat

SAMPLES = Enhancement(None, Sampler(samples=2))


@pytest.mark.parametrize(
    ("output", "format", "given", "expected"),
    [
        ("a.mrc", None, None, (Path("a.uncertainty.mrc"), VolumeFormat.mrc)),
        ("a.png", None, None, (Path("a.png.uncertainty.tif"), VolumeFormat.tiff)),
        ("a", None, None, (Path("a_uncertainty"), VolumeFormat.tiff_slices)),
        ("a.ome.zarr", None, None, None),
        ("a.dat", VolumeFormat.mrc, Path("u.dat"), (Path("u.dat"), VolumeFormat.mrc)),
        ("a.mrc", None, Path("u.tif"), (Path("u.tif"), VolumeFormat.tiff)),
    ],
)
def test_uncertainty_goes_beside_the_output_in_a_format_for_floats(output, format, given, expected):
    assert one_file.outputs_for(Path(output), format, given, SAMPLES).get("uncertainty") == expected


@pytest.mark.parametrize(
    ("images", "scale", "reading", "expected"),
    [
        (True, 1, Reading(crop=Crop(z=(1, 3))), True),
        (True, 1, Reading(crop=Crop(y=(1, 3))), False),
        (True, 1, Reading(crop=Crop(x=(1, 3))), False),
        (True, 1, Reading(square_pixels=True), False),
        (True, 2, Reading(), False),
        (False, 1, Reading(), False),
    ],
)
def test_tags_of_the_microscope_stay_valid_only_on_the_same_pixels(images, scale, reading, expected):
    assert one_file.keeps_pixels(Mock(images=images, scale=scale), reading) is expected


VALUES = simulated.tissue()[:9:3, :32, :40]


@pytest.fixture
def stack(tmp_path):
    tifffile.imwrite(tmp_path / "in.tif", VALUES, photometric="minisblack")
    return tmp_path / "in.tif"


def test_file_for_the_uncertainty_turns_on_its_estimate(stack, tmp_path):
    settings = Enhancement(model_ref("vemdiffuse"), voxel_size=(30, 10, 10))
    one_file.enhance(stack, tmp_path / "a.tif", settings, tmp_path / "u.tif")
    restored, spread = (emdiffuse.open(tmp_path / name) for name in ("a.tif", "u.tif"))
    assert (spread.shape, spread.voxel_size) == (restored.shape, restored.voxel_size)
    assert spread.dtype == np.float32 and spread[1].min() > 0
    assert "uncertainty of data" in Manifest(tmp_path / "u.tif").history
    assert "uncertainty of data" not in Manifest(tmp_path / "a.tif").history


@pytest.mark.parametrize("name", ["a.tif", "a.mrc", "a.ome.zarr"])
def test_result_has_only_the_geometry_that_is_known(name, stack, tmp_path):
    one_file.enhance(stack, tmp_path / name, Enhancement(model_ref("linear"), factor=3))
    result = emdiffuse.open(tmp_path / name)
    np.testing.assert_array_equal(result[::3], VALUES)
    assert result.voxel_size is None and is_result(tmp_path / name)


def test_history_names_the_source_by_its_checksum(stack, tmp_path):
    one_file.enhance(stack, tmp_path / "a.tif", Enhancement(model_ref("linear"), Sampler(seed=7), factor=3))
    history = Manifest(tmp_path / "a.tif").history
    assert f"in.tif SHA-256 {hashlib.sha256(stack.read_bytes()).hexdigest()}" in history
    assert '"seed":7' in history


def with_data_bar_and_stripes(image):
    striped = image + np.random.default_rng(0).normal(0, 12, image.shape[1])
    return np.pad(striped.clip(0, 255).astype(np.uint8), ((0, 24), (0, 0)))


def with_lettering(image):
    picture = Image.fromarray(image)
    ImageDraw.Draw(picture).text((10, 10), "500 nm", fill=255, font_size=20)
    return np.asarray(picture)


SMALL_IMAGES = {
    "plain": (np.asarray, "a.tif", {}),
    "16 bits as MRC": (lambda image: image * np.uint16(200), "a.mrc", {"uncertainty": True}),
    "few counts": (lambda image: image // 40, "a.tif", {}),
    "lettering": (with_lettering, "a.png", {}),
    "canvas": (lambda image: np.pad(image[:60, :60], ((0, 70), (0, 600))), "a.tif", {}),
    "stripes": (with_data_bar_and_stripes, "a.tif", {"repair": "stripes", "data_bar": 24}),
    "enlarged crop": (np.asarray, "a.ome.tif", {"model": "emdiffuse-r", "crop": "y=8:72,x=16:80"}),
    "mask": (np.asarray, "a.tif", {"tissue_mask": np.tri(128, dtype=bool)}),
    "samples": (np.asarray, "a.tif", {"samples": 2, "steps": 2}),
}


@pytest.mark.parametrize("case", marked(list(SMALL_IMAGES), 4))
def test_small_image_in_memory_gives_the_files_and_warnings_of_a_stored_run(
    tmp_path, monkeypatch, caplog, case
):
    alter, name, settings = SMALL_IMAGES[case]
    image = simulated.with_noise(simulated.tissue()[30, :128, :128], 12).clip(0, 255).astype(np.uint8)
    calibration = {"resolution": (1e6, 1e6), "resolutionunit": "CENTIMETER"}
    tifffile.imwrite(tmp_path / "scan.tif", alter(image), **calibration)

    def run(folder):
        restored = emdiffuse.restore(tmp_path / "scan.tif", **settings)
        caplog.clear()
        restored.save(tmp_path / folder / name)
        outputs = {}
        for file in (tmp_path / folder).iterdir():
            source = open_source(file)
            outputs[file.name] = source.read(0, 1), source.voxel_size, source.start, Manifest(file).history
        return outputs, [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]

    in_memory = run("first")
    monkeypatch.setattr(one_file, "MAX_PIXELS_IN_MEMORY", 0)
    np.testing.assert_equal(in_memory, run("second"))


@pytest.mark.slow
def test_small_image_is_restored_without_loading_tensorstore(specimen, tmp_path):
    tifffile.imwrite(tmp_path / "a.tif", specimen[0])
    command = [sys.executable, "-X", "importtime", "-m", "emdiffuse.cli", "enhance", tmp_path / "a.tif"]
    process = subprocess.run(command, capture_output=True, text=True, check=True)
    imported = {line.split()[-1] for line in process.stderr.splitlines() if line.startswith("import time")}
    assert "tifffile" in imported and "tensorstore" not in imported
