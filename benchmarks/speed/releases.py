"""CPU time of everyday jobs beside that of another installation, and the share of it that is serial.

    python -m benchmarks releases VOLUME.tif SECTIONS.tif OTHER/bin/python [--jobs stack] [--sizes small]

VOLUME is isotropic, and gives a block face, a stack and images, all with added noise. SECTIONS are real, at
an anisotropy factor of 5. Both are mirrored to the size that a job needs.

* CPU time is that of whole processes on one thread. Both installations run at once on the same core, because
  the speed of a shared machine varies. Compile the bytecode of both first.
* The serial share is the main thread's part of the CPU time with two threads, without the heavy imports.
* The wall time of a folder is measured on all cores, and needs a quiet machine.
"""

import os
import shlex
import subprocess
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Annotated, Literal, NamedTuple

import numpy as np
import tifffile

from benchmarks.support.data import Images, temporary_folder, to_uint8
from benchmarks.support.tables import Table
from benchmarks.support.timing import timed

Size = Literal["small", "large"]
SIGMA, FACTOR = 12, 5
SHAPES = {
    "small": {"sections": (15, 256, 256), "stack": (16, 256, 256), "image": (1, 1024, 1024), "files": (20,)},
    "large": {"sections": (20, 480, 480), "stack": (40, 512, 512), "image": (1, 3072, 3072), "files": (200,)},
}

COMMAND = "from emdiffuse.cli import run_program; run_program()"
SNAKEMAKE = "from snakemake.cli import main; main()"
WITH_SERIAL_SHARE = """
import pathlib, time, cv2, scipy.fft, scipy.ndimage, tensorstore, tifffile, torch
import emdiffuse.cli, emdiffuse.enhance.command, emdiffuse.enhance.lazy, emdiffuse.enhance.one_file
main_thread, all_threads = time.thread_time(), time.process_time()
try:
    {script}
finally:
    share = (time.thread_time() - main_thread) / (time.process_time() - all_threads)
    pathlib.Path("share").write_text(str(share))
"""


class Job(NamedTuple):
    """A line of Python with its arguments, which reads `data` as `in.tif` or as the folder `in`.

    `preparation` is a command of emdiffuse that runs first, and is not timed.
    """

    data: str
    script: str
    arguments: str = ""
    preparation: str = ""


def command(data: str, arguments: str) -> Job:
    return Job(data, COMMAND, arguments)


def python(data: str, keywords: str, use: str) -> Job:
    return Job(data, f"import emdiffuse; emdiffuse.restore('in.tif', {keywords}){use}")


def project(data: str, raw: str, options: str = "") -> Job:
    arguments = f"--profile profiles/local --cores 1 {options}"
    return Job(data, SNAKEMAKE, arguments, preparation=f"init . --raw {raw}")


SECTIONS = "in.tif --instrument serial-sections --voxel-size 30,6,6"
BLOCK_FACE = "in.tif --instrument sbf-sem --voxel-size 50,10,10"
STACK = "in.tif --instrument fib-sem --voxel-size 10,10,10"
SECTIONS_KEYWORDS = "instrument='serial-sections', voxel_size=(30, 6, 6)"
STACK_KEYWORDS = "instrument='fib-sem', voxel_size=(10, 10, 10)"
JOBS = {
    "sections": command("sections", f"enhance {SECTIONS}"),
    "sections-python": python("sections", SECTIONS_KEYWORDS, ".save('out.tif')"),
    "sections-project": project("sections", SECTIONS),
    "stack": command("stack", f"enhance {STACK}"),
    "stack-python": python("stack", STACK_KEYWORDS, ".save('out.tif')"),
    "stack-project": project("stack", STACK),
    "block-face": command("block face", f"enhance {BLOCK_FACE}"),
    "image": command("image", "enhance in.tif"),
    "super-resolution": command("coarse image", "enhance in.tif --model emdiffuse-r"),
    "region": python("sections", SECTIONS_KEYWORDS, "[32, :256, :256]"),
    "dask": python("sections", SECTIONS_KEYWORDS, ".dask.mean().compute(scheduler='synchronous')"),
    "check": command("sections", f"check {SECTIONS}"),
    "align": command("sections", "align in.tif out.tif --voxel-size 30,6,6"),
    "export": command("sections", "export in.tif out.ome.zarr"),
    "dry-run": project("sections", SECTIONS, "--dry-run"),
    "folder": command("files", "enhance in --out out"),
}
SHARED_AMONG_THREADS = ("sections", "sections-python", "stack", "stack-python")


def main(
    volume: Path,
    sections: Path,
    other: Path,
    *,
    jobs: Annotated[Sequence[str], ", ".join(JOBS)] = tuple(JOBS),
    sizes: Sequence[Size] = ("small", "large"),
) -> None:
    table = Table("job", "input", "measure", "other", "this", "this / other")
    pythons = [other.absolute(), Path(sys.executable)]
    for size in sizes:
        inputs = make_inputs(tifffile.imread(volume), tifffile.imread(sections), size)
        for name in jobs:
            values = inputs[JOBS[name].data]
            for measure, (before, now) in compare(name, values, pythons):
                table.row(name, " x ".join(map(str, values.shape)), measure, before, now, now / before)


def make_inputs(volume: Images, sections: Images, size: Size) -> dict[str, Images]:
    """Return the slices of each kind of data."""
    random = np.random.default_rng(0)
    shapes = SHAPES[size]
    slices, height, width = shapes["sections"]
    thin = mirrored(volume, (FACTOR * slices, height, width))
    image = mirrored(volume, shapes["image"])
    clean = {
        "block face": thin.reshape(slices, FACTOR, height, width).mean(1),
        "stack": mirrored(volume, shapes["stack"]),
        "image": image,
        "coarse image": image[:, ::2, ::2],
        "files": mirrored(volume, (*shapes["files"], 256, 256)),
    }
    noisy = {name: to_uint8(random.normal(values, SIGMA)) for name, values in clean.items()}
    return noisy | {"sections": mirrored(sections, shapes["sections"])}


def mirrored(volume: Images, shape: Sequence[int]) -> Images:
    """Crop or mirror a volume to a shape."""
    cropped = volume[tuple(slice(length) for length in shape)]
    lacking = np.subtract(shape, cropped.shape)
    return np.pad(cropped, [(0, length) for length in lacking], mode="reflect")


def compare(name: str, values: Images, pythons: Sequence[Path]) -> Iterator[tuple[str, list[float]]]:
    """Yield each measure that applies to a job, and its value for each installation."""
    job = JOBS[name]
    one_core = [max(os.sched_getaffinity(0))]
    with ThreadPoolExecutor(initializer=partial(os.sched_setaffinity, 0, one_core)) as pool:
        yield "CPU time (s)", list(pool.map(partial(cpu_time, job, values), pythons))
    if name in SHARED_AMONG_THREADS:
        yield "serial share (%)", [serial_share(job, values, python) for python in pythons]
    if job.data == "files":
        yield "wall time (s)", [wall_time(job, values, python) for python in pythons]


def cpu_time(job: Job, values: Images, python: Path) -> float:
    with prepared_folder(job, values, python) as folder:
        return run(python, job, folder, threads=1)


def serial_share(job: Job, values: Images, python: Path) -> float:
    measuring = job._replace(script=WITH_SERIAL_SHARE.format(script=job.script))
    with prepared_folder(job, values, python) as folder:
        run(python, measuring, folder, threads=2)
        return 100 * float((folder / "share").read_text(encoding="utf-8"))


def wall_time(job: Job, values: Images, python: Path) -> float:
    with prepared_folder(job, values, python) as folder, timed() as elapsed:
        run(python, job, folder, threads=len(os.sched_getaffinity(0)))
    return elapsed.wall


@contextmanager
def prepared_folder(job: Job, values: Images, python: Path) -> Iterator[Path]:
    """Yield a temporary folder in which a job can run."""
    is_folder = job.data == "files"
    files = {f"in/{n}.tif": image for n, image in enumerate(values)} if is_folder else {"in.tif": values}
    with temporary_folder() as folder:
        for name, content in files.items():
            (folder / name).parent.mkdir(exist_ok=True)
            tifffile.imwrite(folder / name, content.squeeze(), photometric="minisblack")
        if job.preparation:
            run(python, command(job.data, job.preparation), folder, threads=1)
        yield folder


def run(python: Path, job: Job, folder: Path, threads: int) -> float:
    """Run a job without a GPU, and return the CPU seconds of all its processes."""
    arguments = [str(python), "-c", job.script, *shlex.split(job.arguments)]
    environment = os.environ | {"OMP_NUM_THREADS": str(threads), "CUDA_VISIBLE_DEVICES": ""}
    with (
        (folder / "log").open("wb") as log,
        subprocess.Popen(arguments, cwd=folder, env=environment, stdout=log, stderr=log) as process,
    ):
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        sys.exit((folder / "log").read_text(encoding="utf-8"))
    return usage.ru_utime + usage.ru_stime
