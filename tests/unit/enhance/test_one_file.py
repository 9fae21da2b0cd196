"""The restoration of one file names its outputs, and records how it was made."""

import hashlib
from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest
import simulated
import tifffile

import emdiffuse
from emdiffuse.config import Sampler
from emdiffuse.config.reading import Crop, Reading
from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance import one_file
from emdiffuse.enhance.results import is_result
from emdiffuse.enhance.settings import Enhancement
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
