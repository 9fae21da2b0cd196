"""Volumes in memory and their plans, which need neither a store nor a model."""

from fractions import Fraction
from pathlib import Path

import numpy as np
import torch
from helpers import volume_facts

from emdiffuse.config import Sampler, Tiling
from emdiffuse.core.slice_grid import ImageStack
from emdiffuse.core.tiles import tile_support
from emdiffuse.decision.steps import Denoise, FillGaps
from emdiffuse.imaging.cell_grid import CellGrid
from emdiffuse.imaging.measures import CellMeasures
from emdiffuse.restoration.output.assembly import TileValues
from emdiffuse.restoration.plans.grids import output_intensity, slice_grid
from emdiffuse.restoration.plans.plan import Plan
from emdiffuse.stores.array import create_array
from emdiffuse.stores.facts import RestoredMetadata
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.stores.tissue import TissueMask
from emdiffuse.stores.volume import Volume

RANGE = {"low": 20.0, "high": 220.0}
"""The intensity v is (v - 120) / 100 in network units."""
MODEL = stage_provenance("model", "m", {})
DENOISING = {"denoiser": "emdiffuse-n", "denoising": Denoise("noisy")}
"""The fields of a plan with a denoising step."""


def tissue(*shape):
    """Return random bytes from 60 to 179."""
    return np.random.default_rng(0).integers(60, 180, shape, np.uint8)


def volume_of(values, spacing=40, pixel=10, **facts):
    metadata = volume_facts(values, (spacing, pixel, pixel), **{"intensity": RANGE} | facts)
    return Volume(Path("a.ome.zarr"), values, (spacing, pixel, pixel), metadata)


def mask_of(cells, cell=(1, 4, 4)):
    return TissueMask(np.asarray(cells, bool), cell, stage_provenance("mask", "a", {}))


def plan_for(volume, images=False, scale=1, sampler=None, facts=None, denoising=None, filling=None, **fields):
    """Return a plan without corrections. Its tiles of 32 pixels begin every 16, and blend over 8."""
    slices, height, width = volume.array.shape
    grid = ImageStack(slices) if images else slice_grid(volume)
    made = stage_provenance("restore", "a", {}, volume.made, MODEL)
    metadata = {
        "made": made,
        "factor": grid.factor,
        "sampler": Sampler(**{"steps": 1, "empty": "restore"} | (sampler or {})),
        "intensity": output_intensity(volume.intensity, grid),
    }
    usual = {
        "steps": (*[denoising] * bool(denoising), *[filling or FillGaps()] * (not images)),
        "input": volume.path,
        "model": Path("m"),
        "thickness": Fraction(volume.facts.thickness),
        "slices": slices,
        "missing": volume.facts.missing,
        "shape": (grid.length, scale * height, scale * width),
        "tiling": Tiling(tile=32, halo=4, blend=8),
        "reliable": 0.05,
        "restored_by": made,
        "facts": RestoredMetadata(**metadata | (facts or {})),
    }
    return Plan(images=images, scale=scale, **usual | fields)


class GivenStatistics:
    """The statistics of cells of 256 pixels, from measures (z, row, column); all others are NaN."""

    def __init__(self, shape, **measures):
        self.shape = shape
        self.grid = CellGrid((slice(0, 256 * shape[1]), slice(0, 256 * shape[2])))
        self.values = np.float32(
            [np.broadcast_to(measures.get(name, np.nan), shape) for name in CellMeasures._fields]
        )
        self.reads = []

    def read(self, zs, cells):
        self.reads.append((zs, tuple(cells)))
        return CellMeasures(*self.values[:, zs.start : zs.stop, *cells])


def with_stores(plan, folder, shard=(4, 16, 32)):
    """Return the plan in a folder, in which level 0 of its outputs is empty and has tiny shards."""
    plan = plan.but(folder=folder)
    for name in plan.outputs:
        dtype = "float32" if name == "uncertainty" else "uint8"
        create_array(
            plan.restored / name / "0", plan.shape, dtype, chunk=shard, attributes={"hash": plan.hash}
        )
    return plan


def windowed(plan, intensities, tile):
    """Return a tile of a result, whose uncertainty is a tenth of its intensities."""
    box = tile_support(plan.grid, tile)
    window = np.outer(plan.grid.y.window(tile.row), plan.grid.x.window(tile.column))
    quantities = [intensities[box] / 100 - 1.2, intensities[box] / 1000][: len(plan.quantities)]
    return TileValues(box, torch.from_numpy(np.float32(quantities * window)))
