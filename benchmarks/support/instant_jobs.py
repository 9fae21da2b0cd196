"""Run the jobs of a project in this process, on a simulated A100 whose networks answer at once.

emdiffuse is imported only after `use_checkout`, so that any version can be measured.
"""

import gc
import io
import multiprocessing
import os
import re
import shlex
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, chdir, contextmanager, nullcontext, redirect_stderr
from importlib import import_module
from math import prod
from pathlib import Path
from tempfile import mkdtemp
from typing import Any
from unittest.mock import patch

import numpy as np
import psutil
import tifffile
import torch
from torch import Tensor
from torch._C import _DisableTorchDispatch
from torch.overrides import TorchFunctionMode
from torch.utils._pytree import tree_leaves, tree_map_only

from benchmarks.support.simulated_gpus import simulated
from benchmarks.support.simulated_gpus.cards import A100
from benchmarks.support.simulated_gpus.nvidia import CudaTensor, Kernels
from benchmarks.support.simulated_gpus.usage import LAUNCH, Usage
from benchmarks.support.timing import cpu_seconds, timed

SNAKEFILE = Path("workflow", "Snakefile")
Seconds = dict[str, float]
Job = list[str]
"""A command of the workflow, without the program and its global options."""
LONG_JOBS = ("acquire", "register", "restore", "stitch", "export-result")
CARD_JOBS = ("check-dataset", "restore")
"""The jobs that use a card if their machine has one."""
UNTIL_EXIT = ExitStack()
ANSWERS: dict[object, tuple[Any, Usage]] = {}
"""The result and the cost of each network for each shape of its input."""


def use_checkout(checkout: Path) -> None:
    """Make this process import emdiffuse from a checkout, with the two threads of a small job."""
    sys.path.insert(0, str(checkout))
    os.environ.update(PYTHONPATH=str(checkout), OMP_NUM_THREADS="2")
    torch.set_num_threads(1)
    gc.set_threshold(100_000)  # as the command does; a full collection would add half a second to some job


def planned_jobs(checkout: Path, project: Path) -> list[Job]:
    """Return the jobs that Snakemake would run for a project, in their order, without the report."""
    options = ["--configfile", "config.yaml", "--cores", "1", "--dry-run", "--printshellcmds"]
    options += ["--set-scatter", "restore=1", "stitch=1"]
    command = [sys.executable, "-m", "snakemake", "--snakefile", str(checkout / SNAKEFILE), *options]
    run = subprocess.run(command, cwd=project, capture_output=True, text=True, check=False)
    lines = re.findall(r"emdiffuse --log \S+ --job \S+ --threads \d+ (.*)", run.stdout + run.stderr)
    if not lines:
        raise RuntimeError(run.stdout + run.stderr)
    return [shlex.split(line) for line in lines if not line.startswith("report")]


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
                cost = Usage()
                with usage.simulating(), Kernels(A100, cost, dry=True):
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


class CardCalls(TorchFunctionMode):
    """Counts the whole of each call on the card's tensors as simulation.

    Reaching the simulated kernel alone takes 30 to 120 microseconds, where a real call takes 6. Calls that
    do not concern the card therefore bypass the simulation.
    """

    def __init__(self, usage: Usage) -> None:
        super().__init__()
        self.usage = usage

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        with self.usage.simulating():
            if any(map(_is_on_card, tree_leaves((args, kwargs)))):
                return func(*args, **kwargs)
        with nullcontext() if func in (Tensor.pin_memory, Tensor.is_pinned) else _DisableTorchDispatch():
            return func(*args, **kwargs)


def _is_on_card(argument: object) -> bool:
    """Return whether an argument is a tensor on the card, or names the card."""
    if isinstance(argument, torch.device | str):
        return str(argument).startswith("cuda")
    return isinstance(argument, CudaTensor)


@contextmanager
def counting_card_calls(usage: Usage) -> Iterator[None]:
    """Apply `CardCalls` to this thread and to those of pools, which read and assemble the tiles."""
    submit = ThreadPoolExecutor.submit

    def counted(work: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
        with CardCalls(usage):
            return work(*arguments, **options)

    def submit_counted(pool: ThreadPoolExecutor, /, *arguments: Any, **options: Any) -> Future[Any]:
        return submit(pool, counted, *arguments, **options)

    with patch.object(ThreadPoolExecutor, "submit", submit_counted), CardCalls(usage):
        yield


def run_job(job: Job, project: Path) -> None:
    """Run a job in the folder of its project."""
    with chdir(project), redirect_stderr(io.StringIO()):
        import_module("emdiffuse.cli").app(job, standalone_mode=False)


def time_job(job: Job, project: Path) -> Seconds:
    """Return the CPU time of a job; for `restore`, also that of the feeding thread, and the card's time."""
    if job[0] not in CARD_JOBS:
        return {job[0]: cpu_seconds(lambda: run_job(job, project))}

    # A helper process would take over shards, and neither its time nor its launches would be counted.
    alone = patch("emdiffuse.restoration.running.worker.MIN_SHARDS_PER_WORKER", sys.maxsize)
    with alone, instant_card() as usage, counting_card_calls(usage), timed() as elapsed:
        start = time.thread_time()
        run_job(job, project)
        feeding = time.thread_time() - start
    # The simulation's own time gives way to what a real card would ask of the host.
    launching = LAUNCH * (usage.launches + usage.copies)
    host = elapsed.cpu - sum(usage.overhead.values()) + launching
    if job[0] != "restore":
        return {job[0]: host}
    return {
        "restore": host,
        "feeding thread": feeding - usage.overhead[threading.get_ident()] + launching,
        "card": usage.seconds,
    }


def time_copy(project: Path) -> float:
    """Return the CPU time of copying as many voxels as a project's input has, in shards that are full."""
    arrays = import_module("emdiffuse.stores.array")
    values = tifffile.imread(project / "raw.tif")
    source = arrays.create_image_array(project / "shard" / "0", arrays.SHARD_SHAPE, values.dtype)
    source[source.box((0, 0, 0))] = np.resize(values, arrays.SHARD_SHAPE)

    def copy() -> None:
        target = arrays.create_image_array(Path(mkdtemp(dir=project), "0"), source.shape, source.dtype)
        for box in target.boxes():
            target[box] = source[box]

    return cpu_seconds(copy, repeats=3) * values.size / prod(arrays.SHARD_SHAPE)


def time_projects(checkout: Path, projects: list[Path], barrier: threading.Barrier) -> list[Seconds]:
    """Return the times of the jobs of some projects, which all have the configuration of the last.

    The processes at the `barrier` share a core and keep in step, so that its changing speed affects all.
    """
    use_cores(1)
    use_checkout(checkout)
    jobs = planned_jobs(checkout, projects[-1])
    results = []
    for project in projects:
        seconds: Seconds = {}
        for job in jobs:
            if job[0] in LONG_JOBS:
                barrier.wait()
            for name, value in time_job(job, project).items():
                seconds[name] = seconds.get(name, 0) + value
        barrier.wait()
        results.append(seconds | {"plain copy": time_copy(project)})
    return results


def use_cores(count: int) -> None:
    """Confine all threads of this process to the first cores that its parent may use."""
    usable = sorted(os.sched_getaffinity(os.getppid()))[:count]
    for thread in psutil.Process().threads():
        os.sched_setaffinity(thread.id, usable)


def load_model(folder: Path, *options: object) -> Any:
    """Load a model onto the instant card, which a helper process first has to install."""
    if multiprocessing.parent_process():
        UNTIL_EXIT.enter_context(instant_card())
    return import_module("emdiffuse.models.inference").RestorationModel.load(folder, "cuda")


def restoring_speed(plan: Path, project: Path, cores: int) -> float:
    """Return the share of a plan that its job restores per second on some cores, after its start."""
    use_cores(cores)
    shutil.rmtree(project / plan.parent / "restored.ome.zarr/restored/0/c", ignore_errors=True)
    reports: list[tuple[float, float]] = []
    with (
        instant_card(),
        patch("emdiffuse.restoration.running.worker._load_model", load_model),
        import_module("emdiffuse.runtime.progress").observe_progress(
            lambda label, share, left: reports.append((share, time.monotonic()))
        ),
    ):
        run_job(["--threads", str(cores), "restore", str(plan)], project)
    start, end = np.interp((0.3, 0.7), *np.transpose(reports))
    return float(0.4 / (end - start))
