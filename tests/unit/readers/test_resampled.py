"""Any region of a resampled source equals the same region of the whole, bit for bit."""

import numpy as np
import pytest

from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source
from emdiffuse.readers.resampled import SquarePixelSource
from emdiffuse.registration.stacks.aligned_source import AlignedSource
from emdiffuse.stores.transforms import SliceTransforms, rigid_matrix
from emdiffuse.writers.views import resample_voxels

SIZE = (100, 140)


def aligned(source):
    matrices = np.stack([rigid_matrix(SIZE, (0.3 * z, 1.7), 2.5 * z) for z in range(4)])
    bends = np.random.default_rng(0).normal(0, 1, (4, 2, 3, 3)).astype(np.float32)
    return AlignedSource(
        source, SliceTransforms(size=SIZE, matrices=matrices, bends=bends, order=(0, 1, 2, 3))
    ).voxels


VIEWS = {
    "square rows": lambda source: SquarePixelSource(source, (8, 7.3, 4)).voxels,
    "square columns": lambda source: SquarePixelSource(source, (8, 4, 5.1)).voxels,
    "coarser": lambda source: resample_voxels(source.voxels, (1.6, 3.0, 9.7)),
    "finer": lambda source: resample_voxels(source.voxels, (0.3, 1.0, 0.8)),
    "aligned": aligned,
}


@pytest.mark.parametrize("view", VIEWS)
def test_region_equals_the_whole(tmp_path, view):
    rng = np.random.default_rng(0)
    values = rng.normal(100, 30, (4, *SIZE)).astype(np.float32)
    values[1, 70:80, 90:120] = np.nan
    np.save(tmp_path / "a.npy", values)
    voxels = VIEWS[view](open_source(str(tmp_path / "a.npy"), reading=Reading(nan="mask")))
    whole = voxels[tuple(slice(0, n) for n in voxels.shape)]
    assert 0 < np.isnan(whole).mean() < 0.1
    for _ in range(12):
        box = tuple(slice(*sorted(rng.choice(n + 1, 2, replace=False).tolist())) for n in voxels.shape)
        np.testing.assert_array_equal(voxels[box], whole[box])
