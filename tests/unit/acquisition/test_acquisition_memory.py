"""Bounded memory of acquisition, independent of the size of the volume."""

import os
import subprocess
import sys

import mrcfile
import numpy as np
import pytest
import tifffile

# a separate process: a peak never falls, and a forked child's includes its parent's memory
ACQUIRE = """
import sys
from pathlib import Path
from emdiffuse.stores import array
from emdiffuse.acquisition.conversion import streaming
from emdiffuse.acquisition.acquire import acquire
streaming.MAX_SLAB_BYTES = 2**20
array.shard_shape.__defaults__ = (array.CHUNK_SHAPE, (32, 128, 128))  # small volumes of many shards
for source in sys.argv[1:]:
    acquire(source, (40, 4, 4), Path(source).with_suffix(".ome.zarr"), "a", workers=1)
    status = Path("/proc/self/status").read_text().split()
    print(int(status[status.index("VmHWM:") + 1]) / 1024)
"""


def written(folder, form, values):
    if form == "mrc":
        mrcfile.write(folder / "a.mrc", values.astype(np.int16))
        return folder / "a.mrc"
    tifffile.imwrite(folder / "a.tif", values, photometric="minisblack")
    return folder / "a.tif"


@pytest.mark.slow
@pytest.mark.parametrize("form", ["tiff", pytest.param("mrc", marks=pytest.mark.exhaustive)])
def test_peak_memory_does_not_grow_with_the_volume(tmp_path, form):
    """The larger volume has five times the voxels: 32 MiB more, or 64 MiB as 16-bit MRC."""
    sources = []
    for name, shape in (("small", (32, 512, 512)), ("large", (40, 1024, 1024))):
        (tmp_path / name).mkdir()
        values = np.random.default_rng(0).integers(0, 4, shape, np.uint8)
        sources.append(written(tmp_path / name, form, values))
    done = subprocess.run(
        [sys.executable, "-c", ACQUIRE, *sources],
        capture_output=True,
        text=True,
        check=True,
        env={**os.environ, "MALLOC_MMAP_THRESHOLD_": "1048576"},  # what is freed is given back at once
    )
    small, large = map(float, done.stdout.split())
    assert large - small < 16, (small, large)
