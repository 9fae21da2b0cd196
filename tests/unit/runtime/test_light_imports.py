"""Our replacements for libraries that are slow to import agree with those libraries."""

import json

import numpy as np
import pytest
import zarr
from scipy import ndimage
from zarr.codecs import BloscCodec, Crc32cCodec

from emdiffuse.imaging.morphology import binary_closing, connected_components, remove_specks
from emdiffuse.stores.array import create_array


@pytest.mark.parametrize("density", [0.02, 0.2, 0.4, 0.6, 0.95])
def test_morphology_agrees_with_scipy(density):
    mask = np.random.default_rng(0).random((60, 70)) < density
    labels, _ = ndimage.label(mask, np.ones((3, 3)))
    expected = [(box, (labels[box] == n).tolist()) for n, box in enumerate(ndimage.find_objects(labels), 1)]
    assert sorted((box, pixels.tolist()) for box, pixels in connected_components(mask, 1)) == sorted(expected)
    closed = ndimage.binary_closing(np.pad(mask, 4, mode="edge"), np.ones((5, 5)))[4:-4, 4:-4]
    assert np.array_equal(binary_closing(mask, 2), closed)
    assert np.array_equal(remove_specks(mask), ndimage.binary_opening(mask, np.ones((2, 2))))


@pytest.mark.parametrize("dtype", ["bool", "u1", ">u2", "i8", "f2", "f4"])
@pytest.mark.parametrize(("shard", "axes"), [(None, None), ((4, 6), ("y", "x"))])
def test_array_metadata_agree_with_zarr_python(tmp_path, dtype, shard, axes):
    common = {"shape": (9, 7), "dtype": dtype, "attributes": {"unit": "µm"}}
    shuffle = "shuffle" if np.dtype(dtype).itemsize > 1 else "noshuffle"
    compressors = [BloscCodec(cname="zstd", clevel=1, shuffle=shuffle), Crc32cCodec()]
    create_array(tmp_path / "a", chunk=(2, 3), shard=shard, axes=axes, **common)
    zarr.create_array(
        tmp_path / "b", chunks=(2, 3), shards=shard, dimension_names=axes, compressors=compressors, **common
    )
    ours, theirs = (json.loads((tmp_path / name / "zarr.json").read_text()) for name in "ab")
    assert ours == theirs
