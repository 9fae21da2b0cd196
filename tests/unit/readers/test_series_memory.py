"""Reading a folder of slices keeps none of them in memory."""

import gc
import tracemalloc

import numpy as np
import pytest
import tifffile
from PIL import Image

from emdiffuse.readers import open_source

WRITERS = {
    "plain.tif": tifffile.imwrite,
    "compressed.tif": lambda path, plane: tifffile.imwrite(path, plane, compression="zlib"),
    "picture.png": lambda path, plane: Image.fromarray(plane).save(path, compress_level=0),
    "picture.bmp": lambda path, plane: Image.fromarray(plane).save(path),
}


@pytest.mark.parametrize("name", WRITERS)
def test_slices_are_freed_without_garbage_collection(tmp_path, name):
    """The command line collects garbage rarely."""
    planes = np.random.default_rng(0).integers(0, 255, (8, 384, 384), np.uint8)
    for z, plane in enumerate(planes):
        WRITERS[name](tmp_path / name.replace(".", f"_{z}."), plane)
    source, side = open_source(str(tmp_path)), slice(0, 384)
    source.read(0, 1, side, side)
    gc.disable()
    tracemalloc.start()
    try:
        for z in range(8):
            assert np.array_equal(source.read(z, z + 1, side, side)[0], planes[z])
        blocks = [trace.size for trace in tracemalloc.take_snapshot().traces]
    finally:
        tracemalloc.stop()
        gc.enable()
    # a block larger than all slices is Python's table of interned strings, which may grow at any time
    assert sum(size for size in blocks if size <= planes.nbytes) < planes.nbytes / 2
