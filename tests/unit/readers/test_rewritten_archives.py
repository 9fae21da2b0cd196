"""In a ZIP file that zarr-python has written, the last entry of a name counts."""

import numpy as np
import pytest
import zarr

from emdiffuse.readers import open_source
from emdiffuse.runtime.errors import DataError

pytestmark = pytest.mark.filterwarnings("ignore:Duplicate name")
VOLUME = np.random.default_rng(0).integers(1, 255, (8, 16, 16)).astype(np.uint8)


def write_archive(file, written=slice(None), **layout):
    """Write ones, overwrite them with the volume, and then set an attribute of the group and of the array."""
    with zarr.storage.ZipStore(file, mode="w") as store:
        group = zarr.open_group(store, mode="w", zarr_format=layout.pop("version", 3))
        array = group.create_array("raw", shape=VOLUME.shape, dtype=VOLUME.dtype, chunks=(4, 8, 8), **layout)
        array[written] = 1
        array[written] = VOLUME[written]
        group.attrs["stain"] = array.attrs["stain"] = "osmium"
    return str(file)


@pytest.mark.each_value_once
@pytest.mark.parametrize("layout", [{}, {"version": 2}, {"shards": (4, 16, 16)}], ids=str)
@pytest.mark.parametrize("inside", ["", "/raw"])
def test_last_entries_are_read(tmp_path, layout, inside):
    archive = write_archive(tmp_path / "a.zarr.zip", **layout)
    np.testing.assert_array_equal(open_source(archive + inside).read(0, 8), VOLUME)


def test_missing_chunk_is_refused(tmp_path):
    archive = write_archive(tmp_path / "a.zarr.zip", written=slice(4))
    with pytest.raises(DataError, match="`missing_chunks"):
        open_source(archive).read(0, 8)
