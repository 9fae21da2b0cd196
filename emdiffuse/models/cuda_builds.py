"""Which build of PyTorch suits an NVIDIA GPU and its driver.

The generations are those of PyTorch's support matrix (RELEASE.md), and the drivers those that NVIDIA requires
for each major version of CUDA.
"""

from __future__ import annotations

import re
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

from emdiffuse.runtime import machine

DEVICE_FILE = Path("/dev/nvidiactl")
"""Exists where NVIDIA's driver is loaded, also in a container that lacks its libraries."""
DRIVER_FILE = Path("/proc/driver/nvidia/version")
Capability = tuple[int, int]


class Build(NamedTuple):
    """A build of PyTorch, with the oldest `driver` and the range of compute capabilities that it runs on."""

    name: str
    driver: int
    oldest: Capability
    newest: Capability


BUILDS = (Build("cu130", 580, (7, 5), (99, 0)), Build("cu126", 525, (5, 0), (9, 0)))
"""In the order of preference."""


class Card(NamedTuple):
    """An NVIDIA GPU and the version of its `driver`; what is unknown is empty or None."""

    name: str = ""
    capability: Capability | None = None
    driver: str = ""

    def __str__(self) -> str:
        capability = "compute capability {}.{}, ".format(*self.capability) if self.capability else ""
        return f"{self.name or 'NVIDIA GPU'} ({capability}driver {self.driver or 'of unknown version'})"

    def remedy(self, installed_cuda: str | None) -> str:
        """Return what to do if the installed PyTorch, built for some version of CUDA, cannot use it."""
        capability = self.capability
        builds = [each for each in BUILDS if not capability or each.oldest <= capability <= each.newest]
        if not builds:
            return "no build of PyTorch supports it any longer, so use another GPU"
        driver = int(self.driver.partition(".")[0] or BUILDS[0].driver)
        build = next((each for each in builds if each.driver <= driver), builds[-1])
        packages = "torch torchvision" if find_spec("torchvision") else "torch"
        index = f"https://download.pytorch.org/whl/{build.name}"
        command = f"pip install --force-reinstall {packages} --index-url {index}"
        install = f"install the build {build.name} with `{command}`"
        is_installed = build.name == f"cu{installed_cuda}".replace(".", "")
        if driver < build.driver:
            return f"have the driver updated to {build.driver} or later" + (
                "" if is_installed else f", and {install}"
            )
        if is_installed:
            return "the build should suit it, so check `nvidia-smi` there, and start a container with `--nv`"
        return install


def card_of_driver() -> Card | None:
    """Return the first GPU of this machine as its driver describes it, which needs no PyTorch."""
    names = machine.gpus()
    if not (names or DEVICE_FILE.exists()):
        return None
    capability = re.match(r"(\d+)\.(\d)\b", _query("compute_cap"))  # old drivers do not know this field
    return Card(
        names[0] if names else "",
        (int(capability[1]), int(capability[2])) if capability else None,
        driver_version(),
    )


def driver_version() -> str:
    """Return the version of NVIDIA's driver, or "" if it is unknown."""
    text = _query("driver_version")
    if not text and DRIVER_FILE.exists():
        text = DRIVER_FILE.read_text(encoding="utf-8", errors="replace")
    return next(iter(re.findall(r"\b\d{3}(?:\.\d+)+", text)), "")


def _query(field: str) -> str:
    return machine.command_output("nvidia-smi", f"--query-gpu={field}", "--format=csv,noheader") or ""
