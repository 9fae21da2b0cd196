"""Peak memory of each stage of a restoration, for a volume and one with eight times the voxels.

    python -m benchmarks memory

The volumes are synthetic, and are restored by `linear`, so the network's own memory is left out. Each stage
runs in a separate process, whose peak the kernel reports (VmHWM), and is compared with the plan's estimate.
"""

import json
from pathlib import Path
from typing import Any

import numpy as np

from benchmarks.support.data import temporary_folder, write_volume
from benchmarks.support.tables import Table
from benchmarks.support.timing import in_new_process, peak_memory
from emdiffuse.config.shipped import model_folder
from emdiffuse.restoration.plans.plan import read_plan

SIZES = {"small": (22, 2048), "large": (44, 4096)}
SETTINGS = {"dataset": "a", "model": "m", "tiling": {"fit": True}}


def run_stage(stage: str, plan: Path, *others: Any) -> float:
    """Run a stage as its command does; return the peak memory of this process in MiB.

    Each stage imports only what it needs, because libraries count towards the peak.
    """
    from emdiffuse.runtime.allocator import keep_freed_memory

    keep_freed_memory()
    if stage == "plan":
        from emdiffuse.config import Restoration
        from emdiffuse.restoration.planning.planner import make_plan

        volume, model = others
        make_plan(volume, model, Restoration.model_validate(SETTINGS), plan)
    elif stage == "restore":
        import torch

        from emdiffuse.restoration.running.worker import restore

        torch.set_num_threads(1)
        restore(read_plan(plan), 1, 1, "cpu")
    else:
        from emdiffuse.restoration.output.stitch import pyramid, stitch

        if stage == "stitch":
            stitch(read_plan(plan), 1, 1)
        else:
            pyramid(read_plan(plan))
    return peak_memory()


def make_model(folder: Path) -> Path:
    """Write a model of the default size with fresh weights."""
    import torch

    from emdiffuse.models.description import DefaultSampler, ModelDescription
    from emdiffuse.models.networks.build import build_network
    from emdiffuse.models.networks.weights import save_model
    from emdiffuse.models.specs import NativeSpec

    torch.manual_seed(0)
    network = NativeSpec(channels=32, multipliers=(1, 2, 4), blocks=2, residual_scale=0.2)
    sampler = DefaultSampler(name="unipc", steps=8)
    description = ModelDescription(task="vemdiffuse-i", factors=(6,), network=network, sampler=sampler)
    save_model(folder, build_network(network), description)
    return folder


def make_volume(path: Path, shape: tuple[int, int, int]) -> Path:
    """Write a volume of noise."""
    return write_volume(path, np.random.default_rng(0).integers(0, 256, shape, np.uint8), (60, 10, 10))


def measure(folder: Path, slices: int, side: int, model: Path) -> dict[str, float]:
    """Return the peak of every stage, in MiB, for a volume of a given number of slices and pixels a side."""
    volume, path = make_volume(folder / "a.ome.zarr", (slices, side, side)), folder / "plan.json"
    peaks = {"plan": in_new_process(run_stage, "plan", path, volume, model)}
    return peaks | {
        stage: in_new_process(run_stage, stage, path) for stage in ("restore", "stitch", "pyramid")
    }


def main() -> None:
    with temporary_folder() as folder:
        model = model_folder("linear")
        small, large = (measure(folder / name, slices, side, model) for name, (slices, side) in SIZES.items())
        planned = json.loads((folder / "large/plan.json").read_text(encoding="utf-8"))["memory_mb"]
    table = Table("stage", "small (MiB)", "large (MiB)", "growth", "plan's estimate (MB)")
    for stage in small:
        table.row(
            stage,
            round(small[stage]),
            round(large[stage]),
            f"{large[stage] / small[stage] - 1:+.1%}",
            planned.get(stage),
        )
