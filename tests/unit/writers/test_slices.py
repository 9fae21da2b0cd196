"""A folder of numbered TIFFs reads back as the same volume, and is replaced like any other output."""

from pathlib import Path

import numpy as np
import pytest
from helpers import write_volume

from emdiffuse.config.shipped import model_folder
from emdiffuse.enhance.one_file import enhance
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.readers import open_source
from emdiffuse.runtime.errors import OutputError
from emdiffuse.runtime.files.replacing import overwrite_option
from emdiffuse.writers.export import export_volume


def volume(path, depth=11, dtype=np.uint8):
    values = np.random.default_rng(0).integers(200, size=(depth, 32, 48)).astype(dtype)
    return write_volume(path, values, (30, 10, 10)), values


@pytest.mark.parametrize("dtype", [np.uint8, np.int16])
def test_slices_keep_voxels_and_voxel_size(tmp_path, dtype):
    source, values = volume(tmp_path / "a.ome.zarr", dtype=dtype)
    export_volume(source, tmp_path / "out")
    result = open_source(tmp_path / "out")
    assert len(result.files) == 11 and result.voxel_size == pytest.approx((30, 10, 10))
    np.testing.assert_array_equal(result.read(0, 11), values)


def test_slices_replace_only_their_earlier_version(tmp_path):
    (source, _), out = volume(tmp_path / "a.ome.zarr", 4), tmp_path / "out"
    export_volume(source, out)
    export_volume(source, out, voxel_size=(60, 10, 10))
    assert len(list(out.glob("*.tif"))) == 2
    with pytest.raises(OutputError, match="another file; move it"), overwrite_option(False):
        export_volume(volume(tmp_path / "b.ome.zarr")[0], out)
    Path(out, "slice_0001_labels.tif").touch()
    with pytest.raises(OutputError, match="slice_0001_labels"):
        export_volume(source, out)


def test_enhance_writes_slices(tmp_path):
    enhance(volume(tmp_path / "a.ome.zarr", 3)[0], tmp_path / "out", Enhancement(model_folder("linear")))
    result = open_source(tmp_path / "out")
    assert result.shape[0] == 7 and result.voxel_size == pytest.approx((10, 10, 10))
