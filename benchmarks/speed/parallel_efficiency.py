"""Efficiency of two single-threaded workers on the two cores of an idle machine.

    python -m benchmarks parallel_efficiency

Each worker is a process with the threads of a workflow worker. They load the model and warm up; then, from a
common start, each restores its share of the same volume. The efficiency is the time of one worker for all
blocks over twice the time of two workers for half of them each; both are measured alternately in one run.
"""

import multiprocessing
from multiprocessing.synchronize import Barrier
from pathlib import Path

import torch

from benchmarks.speed.memory import make_model, make_volume
from benchmarks.support.data import temporary_folder
from benchmarks.support.tables import Table
from benchmarks.support.timing import timed
from emdiffuse.config import Restoration
from emdiffuse.core.tiles import Tile
from emdiffuse.models.inference import RestorationModel
from emdiffuse.restoration.planning.plan import open_input, read_plan
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.running.engine import Engine
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.allocator import keep_freed_memory

SETTINGS = {"dataset": "a", "model": "m", "sampler": {"steps": 4}, "tiling": {"block": [1, 1, 1]}}


def work(path: Path, worker: int, workers: int, ready: Barrier) -> None:
    """Restore a share, from a common start."""

    keep_freed_memory()
    torch.set_num_threads(1)
    plan = read_plan(path)
    model = RestorationModel.load(plan.model)
    warm_up = Engine(lambda: model)
    next(warm_up.compute(plan, open_input(plan), [Tile(0, 0, 0)], lambda tiles: None))
    ready.wait()
    restore(read_plan(path), worker, workers, "cpu", model)
    ready.wait()


def measure(path: Path, workers: int) -> float:
    """Return the seconds until a number of workers are done."""
    context = multiprocessing.get_context("spawn")
    ready = context.Barrier(workers + 1)
    processes = [context.Process(target=work, args=(path, n + 1, workers, ready)) for n in range(workers)]
    for process in processes:
        process.start()
    ready.wait()
    with timed() as elapsed:
        ready.wait()
    for process in processes:
        process.join()
    return elapsed.wall


def main(*, repeats: int = 3, side: int = 640) -> None:

    table = Table("one worker (s)", "two workers (s)", "efficiency")
    with temporary_folder() as folder:
        volume, model = make_volume(folder / "a.ome.zarr", (3, side, side)), make_model(folder / "model")
        for repeat in range(repeats):
            times = []
            for workers in (1, 2):
                plan = folder / f"{repeat}-{workers}" / "plan.json"
                make_plan(volume, model, Restoration.model_validate(SETTINGS), plan)
                times.append(measure(plan, workers))
            table.row(*times, times[0] / (2 * times[1]))
