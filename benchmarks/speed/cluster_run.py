"""A facility's whole project on SLURM, during which a node is lost.

    tests/cluster/cluster.sh start
    python -m benchmarks cluster_run FOLDER --gigavoxels 0.3 3
    python -m benchmarks cluster_run FOLDER --gigavoxels 10 --side 4096 --linear

The slices are simulated serial sections, six pixels thick: noisy, shifted and rotated, with resin in a
quarter of the field, and one of them inverted. `emdiffuse init --instrument serial-sections --train` sets up
the project, to which only the uncertainty map is added. `snakemake --profile profiles/slurm` then aligns,
fine-tunes, restores and reports. With `--linear`, the gaps are interpolated instead, so that only the work on
the host is left, and the result is exported to TIFF. A node that restores is killed when a third of the
result is written.

Each stage is compared with `emdiffuse estimate`, and its jobs, which are not grouped, with the time and the
memory that they requested. Regions of a trained model's result are compared with `emdiffuse.restore`, which
starts from the raw slices.

FOLDER needs 6 GB per gigavoxel, or 2.5 with `--linear`; each run is deleted at its end, unless you pass
`--keep`.
"""

import shutil
import subprocess
import time
from collections.abc import Sequence
from contextlib import chdir
from math import ceil, prod
from pathlib import Path
from typing import Annotated

import cv2
import numpy as np
import tifffile
import yaml

import emdiffuse
from benchmarks.support.data import FACTOR, disk_use, simulated_volume, tissue, to_uint8
from benchmarks.support.slurm_jobs import Monitor
from benchmarks.support.tables import Table
from benchmarks.support.timing import timed
from emdiffuse.config import read_config
from emdiffuse.costs.speed import measure_speed
from emdiffuse.project.estimation.estimate import Estimate, StageCost
from emdiffuse.project.rules import PARENT_RULES
from emdiffuse.stores.array import SHARD_SHAPE, Array

CLUSTER = Path(__file__).parents[2] / "tests" / "cluster" / "cluster.sh"
INSTRUMENT, VOXEL_SIZE = "serial-sections", (10 * FACTOR, 10, 10)
NOISE, SHIFT, DEGREES, RESIN = 12, 4, 0.1, 170
"""Standard deviations of the noise, the shifts and the rotations, and the grey level of resin."""
SAMPLE_SECONDS, DOWNTIME = 2.0, 40
"""Time between samples, and seconds for which the killed node stays away."""
RESULT = "results/restored/*/*/restored.ome.zarr"
REGION = (4, 96, 96)
"""Half the shape of a region that is compared."""


def write_slices(folder: Path, gigavoxels: float, side: int) -> None:
    """Write the input of a volume; without a `side`, it is about four times as wide as it is deep."""
    side = side or max(round((4e9 * gigavoxels) ** (1 / 3) / 512), 1) * 512
    count, random = ceil(1e9 * gigavoxels / side**2 / FACTOR), np.random.default_rng(0)
    y, x = np.ogrid[:side, :side]
    in_resin = x < side / 4 + 30 * np.sin(y / 100)
    folder.mkdir(parents=True)
    for number in range(count):
        slab = tissue(range(FACTOR * number, FACTOR * (number + 1)), *simulated_volume().shape[1:]).mean(0)
        image = np.where(in_resin, RESIN, np.pad(slab, (0, side), "reflect")[:side, :side])
        motion = cv2.getRotationMatrix2D((side / 2, side / 2), random.normal(0, DEGREES), 1)
        motion[:, 2] = motion[:, 2] + random.normal(0, SHIFT, 2)
        image = cv2.warpAffine(
            image, motion, image.shape, flags=cv2.INTER_CUBIC, borderMode=cv2.BORDER_REFLECT
        )
        scan = to_uint8(random.normal(image, NOISE))
        tifffile.imwrite(folder / f"slice_{number:05}.tif", ~scan if number == count // 2 else scan)


def create_project(folder: Path, linear: bool) -> Path:
    """Let `init` write a project for the slices in a folder, and ask for an export or the uncertainty."""
    command = ["emdiffuse", "init", "run", "--raw", "raw", "--instrument", INSTRUMENT, "--yes"]
    command += ["--voxel-size", ",".join(map(str, VOXEL_SIZE)), "--partition", "cpu"]
    subprocess.run(command if linear else [*command, "--train"], cwd=folder, check=True, capture_output=True)
    (profile,) = folder.glob("run/profiles/slurm/*.yaml")
    file = folder / "run" / "config.yaml"
    for path, old, new in (
        (file, "# sampler: {uncertainty", "sampler: {uncertainty"),
        (profile, "# gpu: 0", "gpu: 0"),  # those of the test cluster are only names
        (profile, "# resources:\n#   group_minutes: 60", "resources:\n  group_minutes: 0"),
    ):
        path.write_text(path.read_text(encoding="utf-8").replace(old, new), encoding="utf-8")
    if linear:
        datasets = yaml.safe_load(file.read_bytes())["datasets"]
        restorations = [{"dataset": name, "model": "linear"} for name in datasets]
        config = {"datasets": datasets, "restorations": restorations, "export": "tiff"}
        file.write_text(yaml.safe_dump(config), encoding="utf-8")
    return folder / "run"


def written(project: Path) -> float:
    """Return the fraction of the shards that are written."""
    levels = [Array(file.parent) for file in project.glob(f"{RESULT}/restored/0/zarr.json")]
    return len(levels[0].written()) / prod(levels[0].grid) if levels else 0.0


def run_workflow(project: Path) -> tuple[Monitor, int]:
    """Run a project, and kill a node on the way; return the measurements and the peak disk use."""
    monitor, disk, log = Monitor(project), 0, project.parent / "snakemake.log"
    lost, back = None, None
    command = ["snakemake", "--profile", "profiles/slurm"]
    with log.open("wb") as file, subprocess.Popen(command, cwd=project, stdout=file, stderr=file) as workflow:
        while workflow.poll() is None:
            monitor.sample()
            disk = max(disk, sum(disk_use(project / name) for name in ("results", "experiments")))
            if not lost and "restore" in monitor.nodes and written(project) >= 1 / 3:
                lost, back = monitor.nodes["restore"], time.monotonic() + DOWNTIME
                subprocess.run([CLUSTER, "node", lost, "stop"], check=True, capture_output=True)
            if lost and back and time.monotonic() > back:
                subprocess.run([CLUSTER, "node", lost, "start"], check=True, capture_output=True)
                back = None
            time.sleep(SAMPLE_SECONDS)
    if workflow.returncode or not lost:
        raise RuntimeError(f"the run failed, or ended before a node was killed; see {log}")
    return monitor, disk


def differing_voxels(project: Path, regions: int = 4) -> int:
    """Count the voxels of the result and of its map that differ from those computed on demand."""
    (store,), model = project.glob(RESULT), project / "experiments" / "gaps" / "best"
    restored = emdiffuse.restore(
        project.parent / "raw", model, instrument=INSTRUMENT, voxel_size=VOXEL_SIZE, uncertainty=True
    )
    mean, spread = (Array(store / name / "0") for name in ("restored", "uncertainty"))
    generator, count = np.random.default_rng(0), 0
    for _ in range(regions):
        corner = (generator.integers(mean.grid) * SHARD_SHAPE).tolist()
        sides = zip(corner, REGION, mean.shape, strict=True)
        box = tuple(slice(max(at - half, 0), min(at + half, length)) for at, half, length in sides)
        count += int(
            np.count_nonzero((restored[box] != mean[box]) | (restored.uncertainty[box] != spread[box]))
        )
    return count


def print_stages(monitor: Monitor, estimates: dict[str, StageCost], memory: dict[str, int]) -> float:
    """Print what each stage used, and return the CPU seconds of all jobs."""
    times = ("CPU (s)", "estimate", "longest job (min)", "its request")
    table = Table("stage", "jobs", *times, "fullest job (MB)", "estimate", "its request")
    for stage, usage in monitor.stages.items():
        expected = sum(cost.cpu for rule, cost in estimates.items() if PARENT_RULES.get(rule, rule) == stage)
        seconds = (round(sum(usage.seconds.values())), round(expected))
        minutes = (each / 60 for each in max(usage.jobs.values()))
        megabytes = (usage.memory >> 20, memory.get(stage, "-"), usage.requested >> 20)
        table.row(stage, len(usage.jobs), *seconds, *minutes, *megabytes)
    return sum(sum(usage.seconds.values()) for usage in monitor.stages.values())


def measure(folder: Path, gigavoxels: float, side: int, linear: bool) -> None:
    """Print the results of one run."""
    write_slices(folder / "raw", gigavoxels, side)
    project = create_project(folder, linear)
    speed = measure_speed("cpu")
    with chdir(project):
        work = Estimate(read_config(Path("config.yaml")), speed=speed)
        estimates = work.stages()
    with timed() as elapsed:
        monitor, disk = run_workflow(project)
    seconds, costs = (
        print_stages(monitor, estimates, work.memory(work.config.restorations[0])),
        estimates.values(),
    )
    (store,) = project.glob(RESULT)
    table = Table(" x ".join(map(str, Array(store / "restored" / "0").shape)), "measured", "estimate")
    table.row("CPU time (min)", seconds / 60, sum(cost.cpu for cost in costs) / 60)
    table.row("wall time (min)", elapsed.wall / 60, sum(cost.wall for cost in costs) / 60)
    table.row("peak disk use (GB)", disk / 1e9, sum(cost.bytes for cost in costs) / 1e9)
    table.row("time of a core, relative to the reference machine", speed.host)
    if linear:
        (exported,) = project.glob("results/exported/*-linear.tif")
        table.row("exported file (GB)", exported.stat().st_size / 1e9)
    else:
        table.row("voxels in 4 regions that differ from emdiffuse.restore", differing_voxels(project))


def main(
    folder: Path,
    *,
    gigavoxels: Annotated[Sequence[float], "sizes of the restored volumes"] = (0.3, 3.0),
    side: Annotated[int, "pixels along each side of a slice; by default it grows with the volume"] = 0,
    linear: Annotated[bool, "interpolate and export, instead of training"] = False,
    keep: Annotated[bool, "keep the projects, to look at them"] = False,
) -> None:
    for size in gigavoxels:
        run = folder.resolve() / f"{size:g}_gigavoxels"
        measure(run, size, side, linear)
        if not keep:
            shutil.rmtree(run)
