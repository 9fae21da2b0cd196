"""The speed of an export with one core and with two, and an export that outlasts its SLURM job.

    python -m benchmarks export FOLDER [--gigavoxels 3] [--formats tiff hdf5] [--beside OTHER_CHECKOUT]
    tests/cluster/cluster.sh start
    python -m benchmarks export FOLDER --cluster

A project in FOLDER interpolates simulated slices, and is kept for the next call. Its result is exported by
whole commands, so imports and checksums count. Each command is confined to as many cores as it has threads,
and its speed-up is over the first number of threads. Wall times need a quiet machine. On a busy one, go by
the serial part, which is the CPU time of the main thread.

With `--cluster`, the project exports its result in jobs of `--minutes`. If the first job is fast enough to
write half the bands, it is paused, as by a stalled file system, so that it reaches its limit on any machine.

FOLDER needs 4 GB per gigavoxel.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from math import ceil, prod
from pathlib import Path
from typing import Annotated, Literal, NamedTuple

import numpy as np
import psutil
import tifffile
import yaml

from benchmarks.support.data import simulated_volume
from benchmarks.support.tables import Table
from benchmarks.support.timing import timed
from emdiffuse.config import layout
from emdiffuse.readers import open_source
from emdiffuse.runtime.journal import MAX_TASKS, record_folders
from emdiffuse.stores.array import Array
from emdiffuse.writers import WRITING_ACTIVITY
from emdiffuse.writers.bands import band_boxes
from emdiffuse.writers.output_image import OutputImage

Format = Literal["tiff", "mrc", "hdf5"]
CHECKOUT = Path(__file__).parents[2]
SIDE, FACTOR = 4096, 12
"""Pixels along each side of a slice, and the anisotropy factor."""
RESULT = layout.restored_store(layout.RESULTS, "stack", "linear")
MEASURED_COMMAND = """
import json, os, sys, time
cores = int(sys.argv[sys.argv.index("--threads") + 1])
os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[:cores])
from benchmarks.support.timing import peak_memory
from emdiffuse.cli import main
try:
    main()
finally:
    print(json.dumps([time.process_time(), time.thread_time(), peak_memory()]))
"""


class Usage(NamedTuple):
    """The seconds of an export on the clock, on all cores and in its main thread, and its sizes."""

    wall: float
    cpu: float
    serial: float
    megabytes: float
    file_bytes: int


def configure(project: Path, export: Format | None = None) -> None:
    """Write a configuration that takes little time apart from the export."""
    dataset = {"source": "../raw", "voxel_size": {"z": 10 * FACTOR, "y": 10, "x": 10}, "auto_correct": False}
    config = {"datasets": {"stack": dataset}, "restorations": [{"dataset": "stack", "model": "linear"}]}
    (project / "config.yaml").write_text(yaml.safe_dump(config | {"export": export}), encoding="utf-8")


def finished_project(folder: Path, gigavoxels: float) -> Path:
    """Return a project with a restored volume, which is made unless the folder has it."""
    project = folder / "project"
    if not project.exists():
        (folder / "raw").mkdir(parents=True, exist_ok=True)
        for z in range(ceil(1e9 * gigavoxels / SIDE**2 / FACTOR) + 1):
            tissue = np.pad(simulated_volume()[z % 64], (0, SIDE), "reflect")[:SIDE, :SIDE]
            tifffile.imwrite(folder / f"raw/{z:04}.tif", tissue)
        options = ["--raw", "raw", "--voxel-size", f"{10 * FACTOR},10,10", "--model", "linear", "--yes"]
        subprocess.run(["emdiffuse", "init", "project", *options], cwd=folder, check=True)
    configure(project)
    command = ["snakemake", str(RESULT / "zarr.json"), "--profile", "profiles/local", "--quiet", "all"]
    subprocess.run(command, cwd=project, check=True)
    return project


def measure(checkout: Path, store: Path, out: Path, threads: int) -> Usage:
    """Export a store with the code of a checkout."""
    arguments = ["--threads", str(threads), "export", str(store), str(out)]
    with timed() as elapsed:
        done = subprocess.run(
            [sys.executable, "-c", MEASURED_COMMAND, *arguments],
            cwd=checkout,
            env=os.environ | {"PYTHONPATH": str(checkout)},
            capture_output=True,
            check=True,
        )
    cpu, serial, megabytes = json.loads(done.stdout)
    usage = Usage(elapsed.wall, cpu, serial, megabytes, out.stat().st_size)
    out.unlink()
    return usage


def compare_speeds(
    store: Path, folder: Path, formats: Sequence[Format], threads: Sequence[int], beside: Path | None
) -> None:
    """Print the cost of each format, with some numbers of threads and in another checkout."""
    voxels = prod(open_source(store).shape)
    times = ("wall (s)", "speed-up", "CPU (ns per voxel)", "serial part")
    table = Table(f"{voxels / 1e9:.1f} gigavoxels", "code", "threads", *times, "memory (MB)", "file (GB)")
    runs = [("this", CHECKOUT, count) for count in threads] + ([("other", beside, 2)] if beside else [])
    for format in formats:
        out = layout.exported_path(folder, "timed", format)
        usages = [measure(checkout, store, out, count) for _, checkout, count in runs]
        for (name, _, count), usage in zip(runs, usages, strict=True):
            is_shared = name == "this" and count > 1  # otherwise, the other threads take turns
            serial = f"{usage.serial / usage.cpu:.0%}" if is_shared else None
            speeds = (usage.wall, usages[0].wall / usage.wall, 1e9 * usage.cpu / voxels, serial)
            sizes = (round(usage.megabytes), usage.file_bytes / 1e9)
            table.row(format, name, count, *speeds, *sizes)


def pause_export(project: Path) -> None:
    """Stop the process that exports in a project. SLURM continues it when it ends the job."""
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            if "export-result" in process.cmdline() and Path(process.cwd()) == project:
                process.suspend()


def export_on_cluster(project: Path, format: Format, minutes: int, table: Table) -> None:
    """Let the project export its result in short jobs, and compare the file with the result."""
    configure(project, format)
    out = layout.exported_path(project / layout.RESULTS, "stack-linear", format)
    own_file = layout.export_folder(project / layout.RESULTS, "stack", "linear") / out.name
    result = Array(project / RESULT / "restored/0")
    tasks = min(len(band_boxes(OutputImage(result))), MAX_TASKS)
    command = ["snakemake", str(layout.export_marker(layout.RESULTS, "stack", "linear"))]
    command += ["--profile", "profiles/slurm", "--retries", "0"]
    command += ["--set-resources", f"export_result:runtime={minutes}", "--set-threads", "export_result=2"]
    log = project / "logs/export_result/stack-linear.log"
    log.unlink(missing_ok=True)
    writes: dict[str, set[int]] = {}  # the times at which each record was written
    is_paused = False
    with timed() as elapsed, subprocess.Popen(command, cwd=project, stderr=subprocess.DEVNULL) as workflow:
        while workflow.poll() is None:
            records = (
                file
                for steps in record_folders(own_file, WRITING_ACTIVITY)
                for file in steps.glob("*/[0-9]*.json")
            )
            with suppress(FileNotFoundError):
                for file in records:
                    writes.setdefault(file.name, set()).add(file.stat().st_mtime_ns)
            if len(writes) > tasks / 2 and not is_paused and count_starts(log) == 1:
                pause_export(project)
                is_paused = True
            time.sleep(0.5)
    if workflow.returncode:
        raise RuntimeError(f"the run failed; see {log}")
    exported = open_source(out).voxels
    differing = sum(int(np.count_nonzero(exported[box] != result[box])) for box in result.boxes())
    repeated = sum(len(times) > 1 for times in writes.values())
    table.row(format, count_starts(log), "yes" if is_paused else "no", elapsed.wall / 60, repeated, differing)
    out.unlink()
    own_file.unlink()


def count_starts(log: Path) -> int:
    """Return how often the command that continues a log has been started."""
    with suppress(FileNotFoundError):
        return log.read_text(encoding="utf-8").count(" on node ")
    return 0


def main(
    folder: Path,
    *,
    gigavoxels: Annotated[float, "size of the restored volume, if it is still to be made"] = 3.0,
    formats: Sequence[Format] = ("tiff", "mrc", "hdf5"),
    threads: Sequence[int] = (1, 2),
    beside: Annotated[Path | None, "another checkout of emdiffuse"] = None,
    store: Annotated[Path | None, "an OME-Zarr to time, instead of the result of the project"] = None,
    cluster: Annotated[bool, "export on the test cluster, instead of timing commands"] = False,
    minutes: Annotated[int, "time limit of the cluster's jobs"] = 1,
) -> None:
    folder = folder.resolve()
    if not cluster:
        store = store or finished_project(folder, gigavoxels) / RESULT
        compare_speeds(store.resolve(), folder, formats, threads, beside.resolve() if beside else None)
        return
    project = finished_project(folder, gigavoxels)
    table = Table("format", "jobs", "paused", "wall (min)", "bands recorded twice", "voxels that differ")
    for format in formats:
        export_on_cluster(project, format, minutes, table)
