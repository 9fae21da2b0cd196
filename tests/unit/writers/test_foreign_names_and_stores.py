"""A format is written under any name, and a store is exported whatever its axes are."""

import h5py
import numpy as np
import pytest
import zarr

from emdiffuse.readers import open_source
from emdiffuse.runtime.errors import DataError, OutputError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.writers import VolumeFormat, write
from emdiffuse.writers.export import export_volume
from emdiffuse.writers.output_image import OutputImage

VALUES = np.random.default_rng(0).integers(1, 250, (6, 20, 24), np.uint8)
NANOMETERS = {"z": 40, "y": 10, "x": 12}


@pytest.fixture
def source(tmp_path):
    write(tmp_path / "source.tif", OutputImage(VALUES, (40, 10, 10)))
    return tmp_path / "source.tif"


@pytest.mark.parametrize(
    ("format", "name"),
    [
        (VolumeFormat.hdf5, "a"),
        (VolumeFormat.tiff, "a.h5"),
        (VolumeFormat.tiff, "a.png"),
        (VolumeFormat.mrc, "a.tif"),
    ],
)
def test_named_format_is_written_and_replaced_under_any_name(tmp_path, source, format, name):
    for _ in range(2):
        export_volume(source, tmp_path / name, format, labels=False)
        manifest = Manifest(tmp_path / name)
        assert manifest.is_ours and manifest.first_changed_file() is None
    assert h5py.is_hdf5(tmp_path / name) == (format is VolumeFormat.hdf5)


def test_labels_in_an_hdf5_file_of_another_name_are_kept(tmp_path, source):
    out = tmp_path / "a.he5"
    export_volume(source, out, VolumeFormat.hdf5, labels=False)
    with h5py.File(out, "r+") as file:
        file["labels"] = VALUES > 100
    export_volume(source, out, VolumeFormat.hdf5, labels=False)
    with pytest.raises(OutputError, match="labels"):
        export_volume(source, out, VolumeFormat.tiff, labels=False)
    with h5py.File(out) as file:
        assert set(file) == {"raw", "labels"}


def save_store(path, values, axes):
    """Write values (z, y, x) as an OME-Zarr 0.4 with two levels; other axes have the length 1."""
    kinds = {"t": {"type": "time"}, "c": {"type": "channel"}}
    space = {"type": "space", "unit": "nanometer"}
    stored = np.einsum(f"tczyx->{axes}", values[None, None])
    group = zarr.open_group(path, mode="w", zarr_format=2)
    levels = []
    for number in range(2):
        steps = [2**number if axis in "yx" else 1 for axis in axes]
        group.create_array(str(number), data=stored[tuple(slice(None, None, step) for step in steps)].copy())
        scale = [NANOMETERS.get(axis, 1) * step for axis, step in zip(axes, steps, strict=True)]
        levels.append({"path": str(number), "coordinateTransformations": [{"type": "scale", "scale": scale}]})
    described = [{"name": axis, **kinds.get(axis, space)} for axis in axes]
    group.attrs["multiscales"] = [{"version": "0.4", "axes": described, "datasets": levels}]


@pytest.mark.each_value_once
@pytest.mark.parametrize("axes", ["zyx", "yzx", "tczyx", "xyzc", "xy"])
@pytest.mark.parametrize("name", ["a.tif", "a.ome.zarr"])
def test_store_is_exported_with_its_voxels_and_sizes(tmp_path, axes, name):
    values = VALUES if "z" in axes else VALUES[:1]
    save_store(tmp_path / "in.ome.zarr", values, axes)
    export_volume(tmp_path / "in.ome.zarr", tmp_path / name)
    exported = open_source(tmp_path / name)
    np.testing.assert_array_equal(exported.read(0, len(values)), values)
    assert exported.stated_size[1:] == pytest.approx((10, 12))
    assert "z" not in axes or exported.stated_size[0] == pytest.approx(40)


def test_store_with_two_channels_asks_for_one(tmp_path):
    save_store(tmp_path / "in.ome.zarr", VALUES, "czyx")
    zarr.open_group(tmp_path / "in.ome.zarr").create_array(
        "0", data=np.stack([VALUES, ~VALUES]), overwrite=True
    )
    with pytest.raises(DataError, match="channel"):
        export_volume(tmp_path / "in.ome.zarr", tmp_path / "a.tif")
