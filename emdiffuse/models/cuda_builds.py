"""Find the build of PyTorch that suits an NVIDIA GPU and its driver.

The generations are those of PyTorch's support matrix (RELEASE.md), and the drivers those that NVIDIA requires
for each major version of CUDA.
"""

import re
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

from emdiffuse.runtime import machine

DEVICE_FILE = Path("/dev/nvidiactl")
"""Exists where NVIDIA's driver is loaded, also in a container that lacks its libraries."""
DRIVER_FILE = Path("/proc/driver/nvidia/version")
ComputeCapability = tuple[int, int]
"""The compute capability (major, minor) of a GPU, which identifies its generation."""


class TorchBuild(NamedTuple):
    """A CUDA build of PyTorch.

    * cuda: how the versions of CUDA begin whose builds suit the same GPUs and drivers.
    * driver: the oldest major version of the driver that it runs on.
    * oldest, newest: the range of compute capabilities that it supports.
    """

    name: str
    cuda: str
    driver: int
    oldest: ComputeCapability
    newest: ComputeCapability


TORCH_BUILDS = (
    TorchBuild("cu132", cuda="13.", driver=580, oldest=(7, 5), newest=(99, 0)),  # no upper limit
    TorchBuild("cu126", cuda="12.6", driver=525, oldest=(5, 0), newest=(9, 0)),
)
"""The builds that can be recommended, in the order of preference."""


class GpuInfo(NamedTuple):
    """An NVIDIA GPU and the version of its driver. Unknown fields are empty or None."""

    name: str = ""
    capability: ComputeCapability | None = None
    driver: str = ""

    def __str__(self) -> str:
        capability = "compute capability {}.{}, ".format(*self.capability) if self.capability else ""
        return f"{self.name or 'NVIDIA GPU'} ({capability}driver {self.driver or 'of unknown version'})"

    def remedy(self, installed_cuda: str | None) -> str:
        """Return advice for when the installed PyTorch, built for `installed_cuda`, cannot use this GPU."""
        capability = self.capability
        builds = [
            option
            for option in TORCH_BUILDS
            if not capability or option.oldest <= capability <= option.newest
        ]
        if not builds:
            return "no build of PyTorch supports it any longer, so use another GPU"

        # Prefer a build that the present driver supports. An unknown driver is assumed to be recent enough.
        driver = int(self.driver.partition(".")[0] or TORCH_BUILDS[0].driver)
        build = next((option for option in builds if option.driver <= driver), builds[-1])
        packages = "torch torchvision" if find_spec("torchvision") else "torch"
        index = f"https://download.pytorch.org/whl/{build.name}"
        command = f"pip install --force-reinstall {packages} --index-url {index}"
        install = f"install the build {build.name} with `{command}`"

        # Advise to update the driver, to install the build, or both.
        is_installed = (installed_cuda or "").startswith(build.cuda)
        if driver < build.driver:
            update = f"have the driver updated to {build.driver} or later"
            return update if is_installed else f"{update}, and {install}"
        if is_installed:
            return "the build should suit it, so check `nvidia-smi` there, and start a container with `--nv`"
        return install


def query_first_gpu() -> GpuInfo | None:
    """Return the first GPU of this machine as its driver describes it, which needs no PyTorch."""
    names = machine.gpu_names()
    if not (names or DEVICE_FILE.exists()):
        return None
    # Old drivers do not know this field.
    capability = re.match(r"(\d+)\.(\d)\b", _query_nvidia_smi("compute_cap"))
    return GpuInfo(
        names[0] if names else "",
        (int(capability[1]), int(capability[2])) if capability else None,
        driver_version(),
    )


def driver_version() -> str:
    """Return the version of NVIDIA's driver, or "" if it is unknown."""
    text = _query_nvidia_smi("driver_version")
    if not text and DRIVER_FILE.exists():
        text = DRIVER_FILE.read_text(encoding="utf-8", errors="replace")
    match = re.search(r"\b\d{3}(?:\.\d+)+", text)
    return match[0] if match else ""


def _query_nvidia_smi(field: str) -> str:
    return machine.command_output("nvidia-smi", f"--query-gpu={field}", "--format=csv,noheader") or ""
