"""Run the jobs of a project in this process, on a simulated A100 whose networks answer at once.

emdiffuse is imported only after `use_checkout`, so that any version can be measured.
"""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import chdir, contextmanager, redirect_stderr
from importlib import import_module
from pathlib import Path
from tempfile import mkdtemp
from typing import Any, NamedTuple
from unittest.mock import patch

import torch
from torch import Tensor
from torch.utils._pytree import tree_leaves, tree_map_only

from benchmarks.support.simulated_gpus import simulated
from benchmarks.support.simulated_gpus.cards import A100
from benchmarks.support.simulated_gpus.nvidia import Kernels
from benchmarks.support.simulated_gpus.usage import LAUNCH, Usage
from benchmarks.support.timing import cpu_seconds, timed

SNAKEFILE = Path("workflow", "Snakefile")
Seconds = dict[str, float]
ANSWERS: dict[object, tuple[Any, Usage]] = {}
"""The result and the cost of each network for each shape of its input."""


class Job(NamedTuple):
    """A command of the workflow, without the program and its global options."""

    arguments: list[str]

    @property
    def name(self) -> str:
        """The name of the command."""
        return self.arguments[0]


def use_checkout(checkout: Path) -> None:
    """Make this process import emdiffuse from a checkout, with the two threads of a small job."""
    sys.path.insert(0, str(checkout))
    os.environ.update(PYTHONPATH=str(checkout), OMP_NUM_THREADS="2")
    torch.set_num_threads(1)


def planned_jobs(checkout: Path, project: Path) -> list[Job]:
    """Return the jobs that Snakemake would run for a project, in their order, without the report."""
    options = ["--configfile", "config.yaml", "--cores", "1", "--dry-run", "--printshellcmds"]
    command = [sys.executable, "-m", "snakemake", "--snakefile", str(checkout / SNAKEFILE), *options]
    run = subprocess.run(command, cwd=project, capture_output=True, text=True, check=False)
    lines = re.findall(r"emdiffuse --log \S+ --threads \d+ (.*)", run.stdout + run.stderr)
    if not lines:
        raise RuntimeError(run.stdout + run.stderr)
    return [Job(shlex.split(line)) for line in lines if not line.startswith("report")]


@contextmanager
def instant_card() -> Iterator[Usage]:
    """Simulate a card on which each network runs once for each shape, and then only repeats its answer."""
    model = import_module("emdiffuse.models.inference").RestorationModel

    def instant(method: Callable[..., Any]) -> Callable[..., Any]:
        def answer(self: Any, *arguments: Any) -> Any:
            shapes = [leaf.shape for leaf in tree_leaves(arguments) if isinstance(leaf, Tensor)]
            key = (method, self.directory.name, *shapes)
            if key not in ANSWERS:
                count = shapes[0][0]  # one tile stands for all of a batch
                with usage.simulating(), Kernels(A100, cost := Usage(), dry=True):
                    result = method(self, *tree_map_only(Tensor, lambda t: t[:1], arguments))
                    ANSWERS[key] = tree_map_only(Tensor, lambda t: torch.cat([t] * count), result), cost
                cost.seconds *= count
            result, cost = ANSWERS[key]
            usage.add(cost)
            return result

        return answer

    with (
        simulated(A100, dry=True) as usage,
        patch.multiple(model, call=instant(model.call), restore=instant(model.restore)),
        patch("emdiffuse.restoration.running.regions.CHECKPOINT_SECONDS", float("inf")),
    ):
        yield usage


def run_job(job: Job, project: Path) -> None:
    """Run a job in the folder of its project."""
    with chdir(project):
        import_module("emdiffuse.cli").app(job.arguments, standalone_mode=False)


def time_job(job: Job, project: Path) -> Seconds:
    """Return the CPU time of a job; for `restore`, also that of the feeding thread, and the card's time."""
    if job.name != "restore":
        return {job.name: cpu_seconds(lambda: run_job(job, project))}

    with instant_card() as usage, timed() as elapsed:
        start = time.thread_time()
        run_job(job, project)
        feeding = time.thread_time() - start
    # The simulation's own time gives way to what a real card would ask of the host.
    launching = LAUNCH * (usage.launches + usage.copies)
    return {
        "restore": elapsed.cpu - sum(usage.overhead.values()) + launching,
        "feeding thread": feeding - usage.overhead[threading.get_ident()] + launching,
        "card": usage.seconds,
    }


def time_copy(project: Path) -> float:
    """Return the CPU time of copying a project's converted input, shard by shard."""
    arrays = import_module("emdiffuse.stores.array")
    source = arrays.Array(next(project.glob("results/acquired/*.ome.zarr")) / "0")

    def copy() -> None:
        target = arrays.create_image_array(Path(mkdtemp(dir=project), "0"), source.shape, source.dtype)
        for box in target.boxes():
            target[box] = source[box]

    return cpu_seconds(copy, repeats=3)


def time_projects(checkout: Path, projects: list[Path]) -> list[Seconds]:
    """Return the times of the jobs of some projects, which all have the configuration of the last."""
    use_checkout(checkout)
    jobs = planned_jobs(checkout, projects[-1])
    results = []
    with Path(os.devnull).open("w", encoding="utf-8") as messages, redirect_stderr(messages):
        for project in projects:
            seconds: Seconds = {}
            for job in jobs:
                for name, value in time_job(job, project).items():
                    seconds[name] = seconds.get(name, 0) + value
            results.append(seconds | {"plain copy": time_copy(project)})
    return results
