"""Bounded memory: a worker's need depends on blocks and tiles, not on the volume."""

import json
import subprocess
import sys

import numpy as np
import pytest
from helpers import write_volume

from emdiffuse.config import Restoration
from emdiffuse.config.shipped import model_folder
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.plans.footprint import LIBRARY_MB
from emdiffuse.stores.array import Array

# A separate process, because the peak never falls. It runs the small volume first, then the large one.
STAGE = """
import json, math, sys
from pathlib import Path
from emdiffuse.config import Restoration
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.output.stitch import pyramid, stitch
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.stores.array import Array

def peak():
    status = Path("/proc/self/status").read_text().split()
    return int(status[status.index("VmHWM:") + 1]) * 1024 / 1e6

stage, settings, *paths = sys.argv[1:]
if stage == "restore":
    import torch
    from emdiffuse.restoration.running.worker import restore
    torch.set_num_threads(1)
if stage != "plan":
    keep_freed_memory()  # as the commands do
peaks = [peak()]
for path in map(Path, paths):
    plan = read_plan(path)
    if stage == "plan":
        make_plan(plan.input, plan.model, Restoration.model_validate_json(settings), path)
    elif stage == "restore":
        restore(plan, 1, math.prod(Array(plan.restored / "restored/0").grid), "cpu")  # the first shard
    elif stage == "stitch":
        stitch(plan, 1, 1)
    else:
        pyramid(plan)
    peaks.append(peak())
print(json.dumps(peaks))
"""
SETTINGS = {
    "dataset": "a",
    "model": "m",
    "sampler": {"steps": 1},
    "tiling": {"tile": 128, "halo": 16, "blend": 16, "block": [1, 2, 2]},
}


@pytest.mark.slow
@pytest.mark.parametrize("stage", ["plan", "restore", "stitch", "pyramid"])
def test_peak_memory_is_bounded_and_within_the_estimate(stage, specimen, tmp_path):
    """The larger volume is four times the smaller, and the peak may grow by a third of its float32 excess.

    A restored shard also holds the tiles that reach into its neighbours, so both of its volumes have some.
    """
    paths, sizes = [], []
    for slices, width in ((22, 1024), (43, 2048)) if stage == "restore" else ((11, 512), (22, 1024)):
        values = np.tile(specimen[:slices], (1, 3, 12))[:, :512, :width]
        volume = write_volume(tmp_path / f"{slices}.ome.zarr", values, (60, 10, 10))
        paths.append(tmp_path / str(slices) / "plan.json")
        plan = make_plan(volume, model_folder("linear"), Restoration.model_validate(SETTINGS), paths[-1])
        sizes.append(4 * np.prod(plan.shape) / 1e6)
        if stage in ("stitch", "pyramid"):  # stand in for the previous stage
            array = Array(plan.restored / "restored" / "0")
            for box in array.boxes():
                array[box] = np.ones((), array.dtype)
    command = [sys.executable, "-c", STAGE, stage, json.dumps(SETTINGS), *paths]
    imported, small, large = json.loads(subprocess.check_output(command).splitlines()[-1])
    assert large - small < (sizes[1] - sizes[0]) / 3
    if stage != "plan":
        assert large - imported < plan.memory_mb[stage] - LIBRARY_MB[stage]
        assert large < plan.memory_mb[stage]
