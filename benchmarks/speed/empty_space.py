"""CPU time of the whole chain for a little tissue on a blank canvas or in resin, against full tissue.

    python -m benchmarks empty_space --model vemdiffuse

A square of simulated tissue takes 2.4 % of each slice. It lies on zeros, or in noisy resin with a tissue mask
at a sixteenth of the resolution. All stages from the TIFF file to the finished pyramid run in this process on
one thread, with the settings that `init` writes, so starting jobs does not count. Times are per output voxel.
"""

from math import prod, sqrt
from pathlib import Path
from typing import Annotated, Any

import numpy as np
import tifffile
import torch

from benchmarks.support.data import FACTOR, Images, temporary_folder, tissue, to_uint8
from benchmarks.support.tables import Table
from benchmarks.support.timing import cpu_seconds
from emdiffuse.acquisition.acquire import acquire
from emdiffuse.config import Alignment, Restoration
from emdiffuse.config.shipped import model_folder
from emdiffuse.registration.register import register
from emdiffuse.restoration.output.stitch import pyramid, stitch
from emdiffuse.restoration.planning.plan import read_plan
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.allocator import keep_freed_memory

TISSUE, MASK_BINNING = 0.024, 16
SETTINGS = {"dataset": "a", "model": "m", "sampler": {"hide_annotations": True}, "tiling": {"fit": True}}


def slices_of_tissue(slices: int, side: int) -> Images:
    """Return thin slices of simulated tissue."""
    return tissue(range(0, slices * FACTOR, FACTOR), side, side)


def embedded(ground: Images) -> tuple[Images, Images]:
    """Put tissue into a stack, away from its centre; return the stack and a coarse mask of the tissue."""
    slices, side, _ = ground.shape
    length, start = round(side * sqrt(TISSUE)), round(0.3 * side)
    inside = np.zeros((side, side), np.bool_)
    inside[start : start + length, start : start + length] = True
    ground[:, inside] = slices_of_tissue(slices, length).reshape(slices, -1)
    return ground, inside[::MASK_BINNING, ::MASK_BINNING]


def measure(values: Images, mask: Any, model: str, folder: Path) -> dict[str, float]:
    """Return the nanoseconds per output voxel of each stage."""
    raw, acquired, registered, plan = (folder / name for name in ("a.tif", "a.zarr", "b.zarr", "plan.json"))
    tifffile.imwrite(raw, values, photometric="minisblack")
    settings = Restoration.model_validate(SETTINGS)
    stages = {
        "acquire": lambda: acquire(str(raw), (10 * FACTOR, 10, 10), acquired, "a"),
        "register": lambda: register(acquired, Alignment(), registered, folder / "q.json", folder / "q.png"),
        "plan": lambda: make_plan(registered, model_folder(model), settings, plan, tissue_mask=mask),
        "restore": lambda: restore(read_plan(plan), 1, 1),
        "stitch": lambda: stitch(read_plan(plan), 1, 1),
        "pyramid": lambda: pyramid(read_plan(plan)),
    }
    seconds = {name: cpu_seconds(stage) for name, stage in stages.items()}
    return {name: 1e9 * cpu / prod(read_plan(plan).shape) for name, cpu in seconds.items()}


def main(
    *,
    model: str = "vemdiffuse",
    slices: int = 12,
    side: Annotated[int, "of the slices, in pixels"] = 6144,
    full_side: Annotated[int | None, "a smaller side for the full tissue, which takes longest"] = None,
) -> None:
    keep_freed_memory()
    torch.set_num_threads(1)
    with temporary_folder() as folder:  # imports and first calls
        measure(slices_of_tissue(4, 256), None, model, folder)
    noise = 4 * np.random.default_rng(0).standard_normal((slices, side, side), np.float32)
    cases = {
        "full tissue": (slices_of_tissue(slices, full_side or side), None),
        "on a blank canvas": (embedded(np.zeros((slices, side, side), np.uint8))[0], None),
        "in resin, with a mask": embedded(to_uint8(noise + 150)),
    }
    table, totals = Table(), []
    for name, (values, mask) in cases.items():
        with temporary_folder() as folder:
            stages = measure(values, mask, model, folder)
        totals.append(sum(stages.values()))
        table.named_row(
            {"ns per voxel": name, **stages, "total": totals[-1], "ratio": totals[-1] / totals[0]}
        )
