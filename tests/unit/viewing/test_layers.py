"""The layers of a source, and the search for the raw data behind a result."""

import shutil
from pathlib import Path

import direct_project
import numpy as np
import pytest
import tifffile
from helpers import write_volume

import emdiffuse
from emdiffuse.config.reading import Reading
from emdiffuse.enhance.lazy import Scan
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.viewing import layers
from emdiffuse.writers import write
from emdiffuse.writers.output_image import OutputImage

VOXELS = np.random.default_rng(0).integers(0, 256, (3, 8, 10), np.uint8)


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    return write_volume(tmp_path_factory.mktemp("layers") / "a.ome.zarr", VOXELS, (30, 10, 10))


@pytest.mark.parametrize(
    ("settings", "kind", "scale"),
    [
        (Enhancement(None), layers.StoredLevel, (30, 10, 10)),
        (Enhancement(None, voxel_size=(40, 8, 8), override=True), Scan, (40, 8, 8)),
        (Enhancement(None, reading=Reading(crop="z=1:3")), Scan, (30, 10, 10)),
    ],
)
def test_store_is_shown_as_stored_unless_the_user_changes_it(store, settings, kind, scale):
    (layer,) = layers.source_layers(store, settings)
    assert ([type(level) for level in layer["data"]], layer["scale"], layer["visible"]) == (
        [kind],
        scale,
        True,
    )


def shown(layer):
    return np.asarray(layer["data"][0][:])


@pytest.mark.parametrize("name", ["result.ome.zarr", "result.tif"])
def test_result_is_shown_with_its_raw_file_for_as_long_as_that_exists(name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    slices = VOXELS.astype(np.float32)
    slices[:, 0] = np.nan
    tifffile.imwrite("a.tif", slices, photometric="minisblack")
    emdiffuse.restore("a.tif", "linear", voxel_size=(30, 10, 10), nan="mask").save(name)
    restored, raw, *_ = layers.layers_with_raw(name)
    assert (raw["name"], raw["visible"], raw["scale"]) == ("raw", False, restored["scale"])
    np.testing.assert_array_equal(shown(raw)[::3], slices)

    Path("a.tif").unlink()
    assert "raw" not in [layer["name"] for layer in layers.layers_with_raw(name)]


def test_result_of_a_project_is_shown_with_its_store_once_the_raw_files_are_gone(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    slices = np.array([direct_project.scan(z) for z in (0, 2, 4)], np.float32)
    slices[:, :4] = np.nan
    Path("stack").mkdir()
    for z, image in enumerate(slices):
        tifffile.imwrite(direct_project.file_of(z), image)
    direct_project.run(nan="mask")
    shutil.rmtree("stack")
    _, raw, *_ = layers.layers_with_raw(direct_project.RESTORED)
    assert raw["scale"] == (20, 10, 10)
    np.testing.assert_array_equal(shown(raw), slices)


def test_volume_without_a_voxel_size_is_measured_in_pixels():
    geometry = layers.scan_geometry(emdiffuse.open(VOXELS, factor=3))
    assert (geometry["scale"], geometry["units"]) == ((3, 1, 1), ("pixel",) * 3)


@pytest.mark.parametrize(("crop", "widths"), [(None, [600, 300]), ("x=0:100", [100])])
def test_coarser_levels_are_shown_unless_a_crop_refers_to_one(crop, widths, tmp_path):
    write(tmp_path / "a.ome.zarr", OutputImage(np.tile(VOXELS, (1, 1, 60)), (30, 10, 10)))
    settings = Enhancement(None, voxel_size=(30, 10, 10), reading=Reading(crop=crop))
    (layer,) = layers.source_layers(tmp_path / "a.ome.zarr", settings)
    assert [level.shape[-1] for level in layer["data"]][:2] == widths
