"""Small volumes of white noise that networks see as they are, and settings for patches of 16 pixels."""

from dataclasses import replace

import numpy as np
from helpers import write_pairs, write_volume

from emdiffuse.config import Model
from emdiffuse.patches.origins import TRAINING, PatchOrigin
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.stores.tissue import TissueMask

UNIT_RANGE = {"low": -1.0, "high": 1.0}


def noise(*shape, seed=0):
    return np.random.default_rng(seed).uniform(-1, 1, shape).astype(np.float32)


def stored(folder, values, spacing=10, name="a", **facts):
    """Write a volume with pixels of 10 nm."""
    facts = {"intensity": UNIT_RANGE, **facts}
    return write_volume(folder / f"{name}.ome.zarr", values, (spacing, 10, 10), **facts)


def equal_pairs(folder, values):
    """Write pairs of two equal images, which networks see as these values."""
    return write_pairs(folder / "a.ome.zarr", [(image, image) for image in 125 + 105 * values])


def settings(task="vemdiffuse-i", patches=(), **keys):
    patches = {"size": 16, "validation": 0.25, **dict(patches)}
    factor = 3 if task.startswith("vemdiffuse") else None
    return Model.model_validate(
        {"task": task, "datasets": ["a"], "factor": factor, "patches": patches, **keys}
    )


def origin_at(axis=0, z=0, y=0, x=0, *, dataset=0, factor=3, split=TRAINING, **others):
    return PatchOrigin(dataset, axis, z, y, x, factor, split, **others)


def masked(volume, tissue, cell=(1, 1, 1)):
    """Return a volume in which only the box `tissue`, given in cells, is marked as tissue."""
    cells = np.zeros(np.floor_divide(volume.array.shape, cell), bool)
    cells[tissue] = True
    return replace(volume, tissue_mask=TissueMask(cells, cell, stage_provenance("raw", "mask", {})))


def assert_close(actual, expected, tolerance=1e-5):
    assert np.shape(actual) == np.shape(expected)
    np.testing.assert_allclose(actual, expected, atol=tolerance)


def numbered(shape):
    """Return a volume whose slices have the mean z / 100, and a fine pattern that is the same in all."""
    z, y, x = np.indices(shape)
    return np.float32(z / 100 + 0.1 * (-1) ** (y + x))


def slice_numbers(planes):
    return np.round(100 * planes.mean((1, 2)), 2).tolist()


def corners(source, split):
    return [(grid.kind.axis, *grid.corners) for grid in source.grids(0, split)]
