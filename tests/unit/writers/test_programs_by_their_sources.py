"""Our files meet what other programs demand, by their own readers, sources or specifications.

Each file is exported from a TIFF in micrometers, and is read without our own readers.
"""

import ast
import json
import struct

import h5py
import numpy as np
import pytest
import tifffile
from numcodecs import get_codec

from emdiffuse.writers import VolumeFormat
from emdiffuse.writers.export import export_volume

VALUES = np.random.default_rng(0).integers(0, 256, (5, 70, 140), np.uint8)
SIZE, ORIGIN = (57, 9, 9), (114, 90, 45)
"""In nanometers; in floating point, 0.057 * 1000 is less than 57."""


@pytest.fixture
def exported(tmp_path):
    def export(name, format=None):
        metadata = {
            "axes": "ZYX",
            "unit": "um",
            "spacing": 0.057,
            "zorigin": -2,
            "yorigin": -10,
            "xorigin": -5,
        }
        tifffile.imwrite(
            tmp_path / "a.tif", VALUES, imagej=True, resolution=(1 / 0.009,) * 2, metadata=metadata
        )
        export_volume(tmp_path / "a.tif", tmp_path / name, format)
        return tmp_path / name

    return export


def test_mrc_for_imod_and_chimera(exported):
    """See bio3d.colorado.edu/imod/doc/mrc_format.txt, and `map_data/src/mrc/mrc_format.py` of ChimeraX."""
    content = exported("a.mrc").read_bytes()

    def field(offset, layout):
        return struct.unpack_from(f"<{layout}", content, offset)

    assert field(12, "i") == (6,), "the programs disagree on the sign of bytes, but not of this mode"
    assert field(64, "3i") == (1, 2, 3) and field(52, "3f") == (90, 90, 90)
    assert content[208:212] == b"MAP ", "without it, ChimeraX ignores the origin"
    assert content[152:156] != b"IMOD", "with this stamp, flags would decide the sign of the origin"
    np.testing.assert_allclose(np.divide(field(40, "3f"), field(28, "3i"))[::-1], np.multiply(SIZE, 10), 1e-6)
    np.testing.assert_allclose(field(196, "3f")[::-1], np.multiply(ORIGIN, 10), 1e-6)
    voxels = np.frombuffer(content, "<u2", offset=1024 + field(92, "i")[0]).reshape(field(0, "3i")[::-1])
    np.testing.assert_array_equal(voxels[:, ::-1], VALUES)  # the first row is the bottom one
    assert field(76, "3f") == pytest.approx((VALUES.min(), VALUES.max(), VALUES.mean()))


def test_hdf5_for_ilastik(exported):
    """Its `opStreamingH5N5Reader.py` gives `axistags` to vigra, which evaluates them as Python."""
    with h5py.File(exported("a.h5")) as file:
        data = file["raw"]
        axes = ast.literal_eval(data.attrs["axistags"])["axes"]
        assert data.chunks, "ilastik warns of large datasets without them"
    assert [(axis["key"], axis["typeFlags"]) for axis in axes] == [(key, 2) for key in "zyx"]  # 2 is space
    assert all(axis.keys() <= {"key", "typeFlags", "resolution", "description"} for axis in axes)


def test_hdf5_for_gunpowder(exported):
    """Its `nodes/hdf5like_source_base.py` turns two attributes into a `Coordinate`, which holds integers."""
    with h5py.File(exported("a.h5")) as file:
        attributes = file["raw"].attrs
        assert tuple(map(int, attributes["resolution"])) == SIZE
        assert tuple(map(int, attributes["offset"])) == ORIGIN


def test_hdf5_for_pytorch_3dunet(exported):
    from pytorch3dunet.datasets.hdf5 import StandardHDF5Dataset

    patches = {"name": "SliceBuilder", "patch_shape": VALUES.shape, "stride_shape": VALUES.shape}
    ((patch, _),) = StandardHDF5Dataset(str(exported("a.h5")), "test", patches, {"raw": []})
    np.testing.assert_array_equal(patch, VALUES)


def test_precomputed_for_webknossos(exported):
    """Its `PrecomputedExplorer.scala` takes the first scale for the finest, and truncates the ratios."""
    info = json.loads((exported("a.precomputed") / "info").read_bytes())
    finest = info["scales"][0]
    assert info["data_type"] in ("uint8", "uint16", "uint32", "uint64", "float32")
    assert finest["size"][::-1] == list(VALUES.shape) and finest["voxel_offset"][::-1] == [2, 10, 5]
    assert finest["resolution"][::-1] == pytest.approx(SIZE)
    ratios = [np.divide(scale["resolution"], finest["resolution"]).astype(int) for scale in info["scales"]]
    np.testing.assert_array_equal(ratios, [(1, 1, 1), (2, 2, 1), (4, 4, 1)])


def test_old_ome_zarr_for_bigdataviewer(exported):
    """Fiji's viewer reads it with n5-zarr, whose `ZarrCompressor.java` knows Blosc with these keys."""
    folder = exported("a.zarr", VolumeFormat.ome_zarr_old)
    (image,) = json.loads((folder / ".zattrs").read_bytes())["multiscales"]
    finest = image["datasets"][0]
    array = json.loads((folder / finest["path"] / ".zarray").read_bytes())
    assert image["version"] == "0.4" and [axis["name"] for axis in image["axes"]] == list("zyx")
    assert finest["coordinateTransformations"][0]["scale"] == pytest.approx(SIZE)
    assert array["compressor"].keys() == {"id", "cname", "clevel", "shuffle", "blocksize"}
    assert (array["order"], array["filters"]) == ("C", None)
    first = folder / finest["path"] / array["dimension_separator"].join("000")
    chunk = np.frombuffer(get_codec(array["compressor"]).decode(first.read_bytes()), array["dtype"])
    np.testing.assert_array_equal(chunk.reshape(array["chunks"]), VALUES[..., :128])
