"""Measure what the workers of a restoration have written, or discard it so that they start again.

The stage "restore" writes the shards (files of voxels) of level 0, the full resolution. The stages "stitch"
and "pyramid" add the coarser levels. A *slab* is a layer of shards along z.
"""

import time
from math import ceil, prod
from pathlib import Path
from typing import NamedTuple

import numpy as np

from emdiffuse.restoration.plans.plan import Plan, kept_slabs
from emdiffuse.restoration.plans.successor import begin_successor
from emdiffuse.restoration.running.shards import OutputShards
from emdiffuse.runtime.files.moving import remove
from emdiffuse.stores.array import Array, slab_depth
from emdiffuse.stores.provenance import discard_provenance


class RestorationProgress(NamedTuple):
    """The progress of an unfinished restoration.

    * stage: "restore" or "stitch".
    * fraction: the finished fraction of that stage.
    * seconds_left: the estimated time until the stage ends, if it is known.
    * is_active: whether anything was written recently.
    """

    stage: str
    fraction: float
    seconds_left: float | None
    is_active: bool


def measure_progress(plan: Plan, window_seconds: float) -> RestorationProgress:
    """Measure the progress of a restoration, and its speed over the last `window_seconds` seconds."""
    now = time.time()
    array = Array(plan.finest_level)
    written = array.written()
    work = np.ones(array.grid)
    if plan.skipped or kept_slabs(plan):
        work += OutputShards(plan).work  # blank and kept shards hardly count

    # While level 0 is incomplete, weight each shard by its work.
    if len(written) < work.size:
        # The speed is measured since the start of the window, or since planning if that was later.
        since = max(now - window_seconds, (plan.folder / "plan.json").stat().st_mtime)
        done = float(sum(work[index] for index in written))
        total = float(work.sum())
        recent = float(sum(work[index] for index, mtime in written.items() if mtime > since))
        seconds_left = (total - done) * max(now - since, 1.0) / recent if recent else None
        return RestorationProgress("restore", done / total, seconds_left, recent > 0)

    # Afterwards, count the shards of the coarser levels.
    levels = [Array(level) for level in _coarse_levels(plan) if (level / "zarr.json").exists()]
    times = [mtime for level in levels for mtime in level.written().values()]
    fraction = len(times) / max(sum(prod(level.grid) for level in levels), 1)
    return RestorationProgress("stitch", fraction, None, max(times, default=now) > now - window_seconds)


def describe_kept(plan: Plan) -> str:
    """Describe how much a plan has kept of an earlier result; empty if it restores the whole volume."""
    kept = len(kept_slabs(plan))
    total = ceil(plan.shape[0] / slab_depth(plan.shape))
    return f"{100 * kept // total} % kept from the earlier result" if kept else ""


def discard_chunks(plan: Plan, stage: str = "restore") -> None:
    """Remove the voxels that a stage writes, and later ones; what users have added stays.

    `pyramid` builds the coarser levels itself if they are missing, so it needs no `stitch` workers for that.
    If all voxels are to be computed again, a finished result keeps them, and gets an empty successor.
    """
    if stage == "restore":
        begin_successor(plan)
    discard_provenance(plan.restored / "zarr.json")
    # Zarr keeps the voxels of an array in its folder "c".
    folders = [level / "c" for level in _coarse_levels(plan)]
    if stage != "pyramid":
        plan.remove_markers("stitch")
    if stage == "restore":
        plan.remove_markers("restore")
        folders += [plan.work, *(plan.restored / name / "0" / "c" for name in plan.outputs)]
    for chunks in folders:
        remove(chunks)


def _coarse_levels(plan: Plan) -> list[Path]:
    return [level for name in plan.outputs for level in plan.restored.glob(f"{name}/[1-9]*")]
