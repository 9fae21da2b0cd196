"""System programs and real data that some tests need. Without them, those tests are skipped."""

import os
import shutil
import subprocess
from importlib.util import find_spec
from pathlib import Path
from typing import NoReturn

import pytest

CLUSTER = Path(__file__).parents[1] / "cluster" / "cluster.sh"
NOT_RUNNING = 3
"""Exit code of `cluster.sh status` when there is no cluster."""
COMMANDS = {
    "Xvfb": ("Xvfb",),
    "Chromium": ("chromium", "chromium-browser", "google-chrome", "google-chrome-stable"),
    "SLURM": ("sbatch",),
    "Java": ("javac",),
}
IMAGEJ = Path("/usr/share/java/ij.jar")
DATA = "EMDIFFUSE_DATA"
HISTORY = "the git history"
REMEDIES = {
    "Xvfb": "apt-get install xvfb",
    "Chromium": "apt-get install chromium",
    "SLURM": "apt-get install slurm-wlm slurmdbd munge mariadb-server && make slurm-start",
    "Java": "apt-get install default-jdk-headless",
    "ImageJ": "apt-get install libij-java",
    "debootstrap": "apt-get install debootstrap",
    "micromamba": "install micromamba as its manual describes",
    "pylibCZIrw": "apt-get install cmake g++ libeigen3-dev libzstd-dev && make czi",
    "a CUDA build of PyTorch": "make env TORCH=cu132",
    HISTORY: "git fetch --unshallow, in a clone",
    DATA: f"export {DATA}=FOLDER, with the real data that CONTRIBUTING.md lists",
}


def cluster_status() -> int:
    """Return the exit code of `cluster.sh status`."""
    return subprocess.run([CLUSTER, "status"], capture_output=True).returncode


def find(program: str) -> str | None:
    """Return the path of a program or a library. SLURM counts only if the test cluster has been started."""
    if program == "ImageJ":
        return str(IMAGEJ) if IMAGEJ.exists() else None
    if program == "pylibCZIrw":
        return spec.origin if (spec := find_spec(program)) else None
    path = next(filter(None, map(shutil.which, COMMANDS[program])), None)
    return None if path and program == "SLURM" and cluster_status() == NOT_RUNNING else path


def require(program: str) -> str:
    """Return the path of a program, or report that it is missing."""
    return find(program) or report_missing(program)


def report_missing(need: str) -> NoReturn:
    """Skip the test that lacks something; in CI, fail it instead."""
    if os.environ.get("CI", "").lower() in ("true", "1"):
        pytest.fail(f"{need} is missing: {REMEDIES[need]}", pytrace=False)
    pytest.skip(f"{need} is missing")


def real_data() -> Path:
    """Return the folder of real EM data, or skip the test: the data are not part of the repository."""
    if not os.environ.get(DATA):
        pytest.skip(f"{DATA} is missing")
    return Path(os.environ[DATA]).resolve(strict=True)


def advice(needs: list[str]) -> str:
    """Return a line that says how to get some programs or the real data."""
    remedies = "; ".join(REMEDIES[need] for need in needs)
    return f"Tests that need {' or '.join(needs)} did not run. To run them on Debian, as root: {remedies}"
