"""How long a fast GPU would wait for the host, by the number of cores.

    python -m benchmarks gpu_wait [--slices 10] [--side 1024]

`vemdiffuse` restores a volume on a simulated A100. The host's CPU time is measured: all that is spent outside
PyTorch, plus a modelled 10 microseconds per launch. The time on the card is that of `gpu_launches`. Reading
and writing run in threads beside the network, so the card waits if the cores together need longer than it
does. Contention for Python's interpreter lock is left out.
"""

from math import prod
from unittest.mock import patch

from benchmarks.speed.throughput import FACTOR, Stopwatch, tissue
from benchmarks.support.data import temporary_folder, write_volume
from benchmarks.support.simulated_gpus import simulated
from benchmarks.support.simulated_gpus.cards import A100
from benchmarks.support.simulated_gpus.usage import LAUNCH
from benchmarks.support.tables import Table
from benchmarks.support.timing import timed
from emdiffuse.config import Restoration
from emdiffuse.config.shipped import model_folder
from emdiffuse.models.inference import RestorationModel
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.running import inference, regions
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.allocator import keep_freed_memory

CORES = (1, 2, 4, 6, 8)
SAMPLER = {"hide_annotations": True, "even": True, "denoise_first": False}


def measure(slices: int, side: int) -> tuple[float, float]:
    """Return the nanoseconds per output voxel on the card and on the host."""
    keys = {"dataset": "a", "model": "m", "sampler": SAMPLER, "tiling": {"fit": True}}
    values, model = tissue(range(0, slices * FACTOR, FACTOR), side, side), model_folder("vemdiffuse")
    with temporary_folder() as folder, simulated(A100, dry=True) as usage:
        volume = write_volume(folder / "a.ome.zarr", values, (10 * FACTOR, 10, 10))
        plan = make_plan(volume, model, Restoration.model_validate(keys), folder / "out" / "plan.json")
        loaded, stopwatch = RestorationModel.load(model, "cuda"), Stopwatch()
        usage.reset()
        with timed() as elapsed, stopwatch:
            restore(plan, 1, 1, model=loaded)
    host = elapsed.cpu - stopwatch.seconds.total() - stopwatch.overhead()
    host += LAUNCH * (usage.launches + usage.copies)
    return 1e9 * usage.seconds / prod(plan.shape), 1e9 * host / prod(plan.shape)


def main(*, slices: int = 10, side: int = 1024) -> None:
    keep_freed_memory()
    one_thread = patch.object(inference, "GPU_THREADS", (1, 1))  # the stopwatch sees only its own
    with one_thread, patch.object(regions, "CHECKPOINT_SECONDS", float("inf")):
        measure(5, 96)  # loads modules
        card, host = measure(slices, side)
    table = Table("card (ns)", "host (ns)", *(f"wait with {cores} cores" for cores in CORES))
    table.row(card, host, *(f"{max(1 - card * cores / host, 0):.0%}" for cores in CORES))
