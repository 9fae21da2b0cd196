"""CPU time of `enhance` beside that of another installation, and how much their results differ.

    python -m benchmarks releases VOLUME.tif OTHER/bin/python [--side 1024] [--slices 24] [--repeats 2]

An isotropic volume is mirrored to the size that each stack needs. Both installations restore it from one TIFF
to another, on one thread and in float32. They run at once, and exchange their cores every second, because
the speed of each core of a shared machine varies. A time is that of the whole process, averaged over the
repeats. The last row is a folder of 200 small images instead of one TIFF.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import numpy as np
import tifffile

from benchmarks.support.data import Images, temporary_folder, to_uint8
from benchmarks.support.tables import Table

SIGMA = 12
INTO_FOLDER = "--out restored"


def main(volume: Path, other: Path, *, side: int = 1024, slices: int = 24, repeats: int = 2) -> None:
    table = Table("stack", "other (s)", "this (s)", "times as fast", "RMS difference (grey levels)")
    pythons = [other.absolute(), Path(sys.executable)]
    for name, values, options in stacks(tifffile.imread(volume), side, slices):
        run = partial(enhance, values=values, options=options)
        seconds = np.zeros((repeats, len(pythons)))
        for repeat in range(repeats):
            with ThreadPoolExecutor() as pool:
                seconds[repeat], results = zip(*pool.map(run, pythons, range(2)), strict=True)
        before, now = seconds.mean(0)
        difference = np.subtract(results[0], results[1], dtype=np.float32)
        table.row(name, f"{before:.1f}", f"{now:.1f}", before / now, np.sqrt(np.mean(difference**2)))


def stacks(volume: Images, side: int, slices: int) -> Iterator[tuple[str, Images, str]]:
    """Yield the name of each stack, its slices, and the options that describe it."""
    random = np.random.default_rng(0)
    volume = volume[: 8 * slices, :side, :side]
    lacking = np.subtract((8 * slices, side, side), volume.shape)
    volume = np.pad(volume, [(0, length) for length in lacking], mode="symmetric")

    thick = [volume[np.arange(9 * z, 9 * z + 9) // 2].mean(0) for z in range(slices)]
    noisy = to_uint8(random.normal(thick, SIGMA))
    yield "noisy thick slices, factor 4.5", noisy, "--instrument sbf-sem --voxel-size 45,10,10"
    yield "clean slices, factor 8", volume[::8], "--instrument fib-sem --voxel-size 80,10,10"
    noisy = to_uint8(random.normal(volume[:slices], SIGMA))
    yield "a noisy isotropic stack", noisy, "--instrument fib-sem --voxel-size 10,10,10"
    images = volume[random.integers(len(volume), size=200), :256, :256]
    yield "200 images of 256 pixels", to_uint8(random.normal(images, SIGMA)), INTO_FOLDER


def take_turns(pid: int, turn: int) -> None:
    """Move a process to the next core at every full second, until it ends."""
    cores = sorted(os.sched_getaffinity(0))
    while not os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT):
        os.sched_setaffinity(pid, [cores[(int(time.time()) + turn) % len(cores)]])
        time.sleep(1 - time.time() % 1)


def enhance(python: Path, turn: int, values: Images, options: str) -> tuple[float, Images]:
    """Return the CPU seconds that an installation takes for a stack, and its result."""
    is_folder = options == INTO_FOLDER
    paths = "images" if is_folder else "in.tif restored/out.tif"
    command = f"-m emdiffuse.cli --threads 1 enhance {paths} --device cpu {options}"
    files = {f"images/{n}.tif": image for n, image in enumerate(values)} if is_folder else {"in.tif": values}
    with temporary_folder() as folder, (folder / "log").open("wb") as log:
        (folder / "images").mkdir()
        for name, content in files.items():
            tifffile.imwrite(folder / name, content, photometric="minisblack")
        with subprocess.Popen([python, *command.split()], cwd=folder, stdout=log, stderr=log) as process:
            take_turns(process.pid, turn)
            _, status, usage = os.wait4(process.pid, 0)
        if status:
            sys.exit((folder / "log").read_text(encoding="utf-8"))
        return usage.ru_utime + usage.ru_stime, tifffile.imread(sorted(folder.glob("restored/*.tif")))
