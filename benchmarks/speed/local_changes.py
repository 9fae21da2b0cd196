"""The cost of running a project on SLURM again after a local change, relative to its first run.

    tests/cluster/cluster.sh start
    python -m benchmarks local_changes FOLDER --slices 2000 --side 512

The slices are simulated, noisy and thick. Block-face images need no alignment, whereas serial
sections are shifted. `emdiffuse init` sets up a project for each, and `snakemake --profile profiles/slurm`
runs it to the report. The changes are then made one after the other, each followed by the same command.

The CPU time includes every process of every job, and Snakemake's main process. At the end, all levels of the
result are compared with those of a new project, which takes as long as the first run.

On a small machine, `--extrapolate` saves most of the first run. Only two of its slabs are then restored, and
their time is scaled up, without the start of the jobs. The other slabs are filled with copies of the slices,
so there is no comparison. All other stages, and all later runs, are measured in full.
"""

import resource
import shutil
import subprocess
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import chdir
from itertools import filterfalse
from math import prod
from pathlib import Path
from typing import Annotated, Any, Literal

import numpy as np
import tifffile
import torch
import yaml

from benchmarks.support.data import simulated_volume, tissue, to_uint8
from benchmarks.support.slurm_jobs import Monitor
from benchmarks.support.tables import Table
from benchmarks.support.timing import timed
from emdiffuse.models.inference import RestorationModel
from emdiffuse.restoration.planning.plan import Plan, kept_slabs, read_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.stores.array import Array
from emdiffuse.stores.volume import open_volume

NOISE = 8
"""Standard deviation of the noise, in grey levels."""
SHIFT = 6
"""Largest shift of a section, in pixels."""
MAIN_PROCESS = "main process"
APPENDED = 0.05
"""Share by which the stack grows."""
SAMPLE_SECONDS = 2.0
Instrument = Literal["sbf-sem", "serial-sections"]
Change = Literal["left-out", "replaced", "masked", "appended"]


class Project:
    """A stack in the folder ``raw``, and its project in the folder ``run`` beside it."""

    def __init__(self, folder: Path, instrument: Instrument, slices: int, side: int, factor: int) -> None:
        self.folder = folder
        self.instrument = instrument
        self.slices = slices
        self.side = side
        self.factor = factor
        self.run = folder / "run"
        (folder / "raw").mkdir(parents=True)
        for number in range(slices):
            self.scan(number)
        command = ["emdiffuse", "init", "run", "--raw", "raw", "--instrument", instrument, "--yes"]
        command += ["--voxel-size", f"{10 * factor},10,10", "--partition", "cpu"]
        subprocess.run(command, cwd=folder, check=True, capture_output=True)
        (profile,) = self.run.glob("profiles/slurm/*.yaml")
        without_gpus = profile.read_text(encoding="utf-8").replace("gpu: 1", "gpu: 0")
        profile.write_text(without_gpus, encoding="utf-8")  # those of the test cluster are only names

    def scan(self, number: int, attempt: int = 0) -> None:
        """Write a slice; another attempt has other noise."""
        zs = range(self.factor * number, self.factor * (number + 1))
        image = np.pad(tissue(zs, *simulated_volume().shape[1:]).mean(0), (0, self.side), "reflect")
        if self.instrument == "serial-sections":
            y, x = np.random.default_rng(number).integers(SHIFT + 1, size=2)
            image = image[y:, x:]
        noisy = np.random.default_rng([number, attempt]).normal(image[: self.side, : self.side], NOISE)
        tifffile.imwrite(self.folder / "raw" / f"slice_{number:05}.tif", to_uint8(noisy))

    def change(self, change: Change) -> None:
        """Make one change, each at another position in the stack."""
        if change == "left-out":
            self._configure(without=[self.slices // 2])
        elif change == "replaced":
            self.scan(self.slices // 4, attempt=1)
        elif change == "masked":
            mask = np.zeros((self.slices, self.side, self.side), np.uint8)
            mask[3 * self.slices // 4, :, self.side // 2 : self.side // 2 + 8] = 1
            self._set_mask(mask)
        else:
            self._append(round(APPENDED * self.slices))

    def _append(self, count: int) -> None:
        for number in range(self.slices, self.slices + count):
            self.scan(number)
        self.slices += count
        if (self.folder / "damage.tif").exists():
            self._set_mask(np.pad(tifffile.imread(self.folder / "damage.tif"), ((0, count), (0, 0), (0, 0))))

    def _set_mask(self, mask: np.ndarray[Any, Any]) -> None:
        tifffile.imwrite(self.folder / "damage.tif", mask, photometric="minisblack", compression="zlib")
        self._configure(damage_mask=str(self.folder / "damage.tif"))

    def _configure(self, **keys: object) -> None:
        file = self.run / "config.yaml"
        configuration = yaml.safe_load(file.read_text(encoding="utf-8"))
        (dataset,) = configuration["datasets"].values()
        dataset.update(keys)
        file.write_text(yaml.safe_dump(configuration), encoding="utf-8")


def run_workflow(run: Path, *options: str) -> dict[str, float]:
    """Run a project; return the CPU seconds of each stage."""
    monitor = Monitor(run)
    log = run.parent / "snakemake.log"
    before = _seconds_of_children()
    command = ["snakemake", "--profile", "profiles/slurm", *options]
    with log.open("ab") as file, subprocess.Popen(command, cwd=run, stdout=file, stderr=file) as workflow:
        while workflow.poll() is None:
            monitor.sample()
            time.sleep(SAMPLE_SECONDS)
    if workflow.returncode:
        raise RuntimeError(f"the run failed; see {log}")
    stages = {stage: sum(usage.seconds.values()) for stage, usage in monitor.stages.items()}
    stages[MAIN_PROCESS] = _seconds_of_children() - before
    return stages


def run_extrapolated(run: Path) -> dict[str, float]:
    """Run a project, but restore only a sample of its slabs; return the CPU seconds of each stage."""
    seconds = Counter(run_workflow(run, "--until", "plan"))
    with chdir(run):
        plan = plan_of(Path())
        restoring = _seconds_to_restore(plan)
        _fill_with_slices(plan)
    seconds.update(run_workflow(run))
    return {**seconds, "restore": restoring}


def _seconds_to_restore(plan: Plan) -> float:
    """Restore two slabs in the middle of a volume, and return the CPU time that all would take."""
    result = Array(plan.finest_level)
    workers = max(result.grid[0] // 2, 1)
    keep_freed_memory()
    torch.set_num_threads(1)
    model = RestorationModel.load(plan.model)
    with timed() as elapsed:
        restore(plan, (workers + 1) // 2, workers, model=model)
    return elapsed.cpu * prod(result.grid) / len(list(result.written()))


def _fill_with_slices(plan: Plan) -> None:
    """Write the missing shards of a result from the nearest slices of its input."""
    slices = open_volume(plan.input).array
    result = Array(plan.finest_level)
    for index in filterfalse(result.exists, np.ndindex(*result.grid)):
        zs, *sides = result.box(index)
        sources = np.arange(zs.start, zs.stop) * plan.slices // plan.shape[0]
        slab = slices[(slice(sources[0], sources[-1] + 1), *sides)]
        result[result.box(index)] = slab[sources - sources[0]]


def plan_of(run: Path) -> Plan:
    """Return the plan of the only restoration of a project."""
    (path,) = run.glob("results/restored/*/*/plan.json")
    return read_plan(path)


def _seconds_of_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def kept_percent(run: Path) -> int:
    """Return the percentage of the slabs that the latest run has kept."""
    plan = plan_of(run)
    return 100 * len(kept_slabs(plan)) // Array(plan.finest_level).grid[0]


def differing_shards(run: Path) -> int:
    """Run a copy of a project from the beginning, and count the shards of the result that differ."""
    new = run.with_name("new")
    shutil.copytree(run, new, ignore=shutil.ignore_patterns("results", "experiments", "logs", ".snakemake"))
    run_workflow(new)
    shards = "results/restored/*/*/restored.ome.zarr/*/*/c/*/*/*"
    ours, theirs = ({file.relative_to(folder) for file in folder.glob(shards)} for folder in (run, new))
    different = [name for name in ours & theirs if (run / name).read_bytes() != (new / name).read_bytes()]
    return len(ours ^ theirs) + len(different)


def main(
    folder: Path,
    *,
    slices: Annotated[int, "number of slices before the changes"] = 2000,
    side: Annotated[int, "height and width of a slice"] = 512,
    factor: Annotated[int, "thickness of a slice, in pixels"] = 4,
    instruments: Annotated[Sequence[Instrument], "one project each"] = ("sbf-sem", "serial-sections"),
    changes: Annotated[Sequence[Change], "in this order"] = ("left-out", "replaced", "masked", "appended"),
    no_comparison: Annotated[bool, "omit the comparison with a new project"] = False,
    extrapolate: Annotated[bool, "restore only a sample in the first run"] = False,
) -> None:
    for instrument in instruments:
        project = Project(folder.resolve() / instrument, instrument, slices, side, factor)
        title = f"{instrument}, {slices} x {side} x {side}"
        first = run_extrapolated(project.run) if extrapolate else run_workflow(project.run)
        table = Table(title, "CPU (s)", "% of the first run", "% of the slabs kept", *first)
        table.row("first run", round(sum(first.values())), None, None, *map(round, first.values()))
        for change in changes:
            project.change(change)
            second = run_workflow(project.run)
            seconds = sum(second.values())
            percent = 100 * seconds / sum(first.values())
            stages = [round(second.get(stage, 0)) for stage in first]
            table.row(change, round(seconds), f"{percent:.1f}", kept_percent(project.run), *stages)
        if not (no_comparison or extrapolate):
            print(f"\nShards that differ from those of a new project: {differing_shards(project.run)}")
        shutil.rmtree(project.folder)
