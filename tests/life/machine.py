"""Run the commands of a walk, kill them, and read their files as other programs do."""

import os
import re
import shlex
import signal
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import h5py
import mrcfile
import numpy as np
import psutil
import tifffile
import zarr

NOTHING = np.zeros((0, 0, 0), np.uint8)


class Violation(Exception):
    """A broken law; the message begins with its name."""


def require(holds, message):
    if not holds:
        raise Violation(message)


class Outcome(NamedTuple):
    """The exit code of a command, and all that it printed."""

    code: int
    output: str

    @property
    def errors(self):
        lines = re.findall(r"(?m)^error: (.*?)(?: \(see .+\))?$", self.output)
        lines = lines or re.findall(r"(?m)^[\w.]*(?:Error|Exception)\b.*\n?.*", self.output)
        return list(dict.fromkeys(lines)) or self.output.strip().splitlines()[-1:]


class Machine:
    """Starts commands in an `environment` of `forked_commands`, and keeps its projects in a `folder`."""

    def __init__(self, folder, environment, is_verbose=False):
        self.folder = folder
        self.environment = environment
        self.is_verbose = is_verbose

    def call(self, command, folder, max_file_bytes=None):
        """Run a command. A limit on the size of files stands in for a full quota."""
        process = self._start(command, folder, max_file_bytes)
        output = process.communicate()[0]
        self.note(f"$ {command}\n{output}")
        return Outcome(process.returncode, output)

    def note(self, text):
        if self.is_verbose:
            print(text, flush=True)

    def kill(self, command, folder, changes):
        """Kill a command with all its jobs, once it has made so many changes to the files of its results."""
        before = times_in(folder / "results")
        process = self._start(command, folder, output=subprocess.DEVNULL)
        changed = set()
        while process.poll() is None and len(changed) < changes:
            time.sleep(0.1)
            # the hidden files of a folder count once
            changed |= {re.sub(r"/\..*", "", file) for file, _ in before ^ times_in(folder / "results")}
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        while any(_lives_in(other, process.pid) for other in psutil.process_iter()):
            time.sleep(0.1)

    def _start(self, command, folder, max_file_bytes=None, output=subprocess.PIPE):
        limit = {"TESTS_MAX_FILE_BYTES": str(max_file_bytes)} if max_file_bytes else {}
        return subprocess.Popen(
            shlex.split(command),
            cwd=folder,
            env=self.environment | limit,
            process_group=0,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            text=True,
        )


def _lives_in(process, group):
    with suppress(psutil.Error, OSError):
        return os.getpgid(process.pid) == group and process.status() != psutil.STATUS_ZOMBIE
    return False


def files_in(*paths):
    """Return the files at or below some paths."""
    below = (Path(parent, name) for path in paths for parent, _, names in os.walk(path) for name in names)
    return sorted([*filter(Path.is_file, paths), *below])


def times_in(folder):
    """Return when each file was written, even while a run works on them."""
    times = set()
    for parent, _, names in os.walk(folder):
        for file in (f"{parent}/{name}" for name in names):
            with suppress(FileNotFoundError):
                times.add((file, os.lstat(file).st_mtime_ns))
    return times


def read(path):
    """Return a volume as other programs read it, or `NOTHING` if they cannot."""
    with suppress(Exception):
        if path.suffix == ".zarr":
            group = zarr.open_group(path, mode="r")
            return group[group.attrs["ome"]["multiscales"][0]["datasets"][0]["path"]][:]
        if path.suffix == ".h5":
            with h5py.File(path) as file:
                return file["raw"][:]
        if path.suffix == ".mrc":
            return mrcfile.read(path)[:, ::-1]
        if path.suffix == ".tif":
            return tifffile.imread(path)
        return np.stack(list(map(tifffile.imread, sorted(path.glob("*.tif")))))
    return NOTHING


def first_piece(path):
    """Return the file with the first slice of an output, if it exists."""
    pieces = (path, path / "0/c/0/0/0", path / "restored/0/c/0/0/0", path / "slice_0000.tif")
    return next(filter(Path.is_file, pieces), None)
