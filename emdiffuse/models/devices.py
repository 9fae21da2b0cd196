"""The device that a network runs on: whether PyTorch can use it, and its memory.

Conventions
-----------
* A GPU is used only if the installed PyTorch has kernels for its generation ("compute capability").
* A SLURM job that was given no GPU takes none by itself, although most sites let it see those of its node.
* A GPU is *busy* if it cannot be opened, because it is full, or in exclusive mode and taken.
* One thread at a time runs networks on a GPU (`device_lock`).
* On an Apple GPU, only the networks run; all other work stays on the CPU (`RestorationModel.working_device`).
  Two threads that use such a GPU at once crash the process (PyTorch issue 197805), and it has no float64.
* Sizes are in bytes. Free memory includes what PyTorch's allocator has reserved but does not use.
"""

import os
import re
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import cache
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.core.devices import to_device
from emdiffuse.models.cuda_builds import GpuInfo, driver_version, query_first_gpu
from emdiffuse.runtime.errors import AccessError, ConfigError
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.slurm.site import query_site
from emdiffuse.runtime.status import REPEAT_IN_WORKFLOW_LOG

_OUT_OF_MEMORY_PATTERN = re.compile(
    r"out of memory|ALLOC_FAILED|INTERNAL_ERROR_DEVICE_ALLOCATION", re.IGNORECASE
)
"""Messages with which the CUDA libraries and Metal report a failed allocation."""
_CUDNN_FAILURE_PATTERN = re.compile(
    r"unable to find an engine|valid cuDNN algorithm|cuDNN (error|version)|CUDNN_STATUS"
)
"""Messages with which cuDNN reports a failure."""
GPU_VARIABLES = ("CUDA_VISIBLE_DEVICES", "SLURM_JOB_GPUS", "SLURM_STEP_GPUS")
"""Environment variables that list the GPUs allocated to a job."""
_warned: set[str | None] = set()
_GPU_LOCK = threading.RLock()


def resolve_device(device: str) -> str:
    """Resolve "auto", "gpu", a GPU's number or PyTorch's name to a usable device, or raise `ConfigError`."""
    asked = device = device.lower()
    has_apple_gpu = torch.backends.mps.is_available()
    if device == "auto":
        return _first_gpu() or ("mps" if has_apple_gpu else _cpu_instead_of_gpu())
    gpu_kind = "mps" if has_apple_gpu else "cuda"
    if device == "gpu":
        device = _first_gpu() or gpu_kind
    elif device.isdecimal():
        device = f"{gpu_kind}:{int(device)}"
    kind, _, number = device.partition(":")
    if kind not in ("cpu", "cuda", "mps") or (number and not number.isdecimal()):
        raise ConfigError(f"--device: there is no device '{device}'; give auto, cpu, gpu, cuda:0 or mps")
    index = int(number or 0)
    if kind == "cuda":
        _require_nvidia_gpu(asked, index)
    if kind == "mps" and (index > 0 or not has_apple_gpu):
        available = "it has one Apple GPU" if has_apple_gpu else "PyTorch finds no Apple GPU"
        raise ConfigError(
            f"--device: there is no '{device}' on this machine: {available}; use `--device auto`"
        )
    return device if kind == "cuda" else kind


def _require_nvidia_gpu(device: str, number: int) -> None:
    count = _gpu_count()
    if number >= count:
        available = f"GPUs are numbered from 0 to {count - 1}" if count else "PyTorch finds no CUDA GPU"
        raise ConfigError(
            f"--device: there is no '{device}' on this machine: {available}; use `--device auto`"
        )
    if reason := _explain_failing_gpu(number):
        raise ConfigError(f"--device: {reason}; or use `--device cpu`")


def usable_gpus() -> list[int]:
    """Return the numbers of the NVIDIA GPUs that PyTorch can use."""
    if _sees_gpus_of_others():
        return []
    return [number for number in range(_gpu_count()) if explain_unusable_gpu(number) is None]


def _sees_gpus_of_others() -> bool:
    is_without_gpu = "SLURM_JOB_ID" in os.environ and os.environ.keys().isdisjoint(GPU_VARIABLES)
    return is_without_gpu and _gpu_count() > 0 and _slurm_lists_gpus()


@cache
def _slurm_lists_gpus() -> bool:
    return query_site().has_gpus


def _gpu_count() -> int:
    return torch.cuda.device_count() if torch.cuda.is_available() else 0


def _first_gpu() -> str | None:
    """Return the first NVIDIA GPU that this process can use now."""
    for number in usable_gpus():
        if explain_busy_gpu(number) is None:
            return f"cuda:{number}" if number else "cuda"
    return None


def _cpu_instead_of_gpu() -> str:
    """Return "cpu", and log once why a GPU that is there cannot be used."""
    reason = _explain_missing_gpu()
    if reason is not None and reason not in _warned:
        _warned.add(reason)
        logger.warning(
            "running without a GPU: %s", reason, extra=REPEAT_IN_WORKFLOW_LOG if _holds_real_gpu() else None
        )
    return "cpu"


def require_usable_gpu() -> None:
    """Raise `AccessError` if this job holds NVIDIA GPUs, of which PyTorch cannot use any."""
    if not usable_gpus() and _holds_real_gpu():
        reason = _explain_missing_gpu()
        raise AccessError(f"{reason}; to compute on the CPU instead, set the resource unusable_gpu to warn")


def _explain_missing_gpu() -> str | None:
    if _sees_gpus_of_others():
        return "this SLURM job was given none; request one with `--gpus=1`"
    return _explain_failing_gpu(0) if _gpu_count() else _explain_invisible_gpu()


def _explain_failing_gpu(number: int) -> str | None:
    return explain_unusable_gpu(number) or explain_busy_gpu(number)


def explain_busy_gpu(number: int) -> str | None:
    """Open an NVIDIA GPU for this process, and return an explanation if it is busy or full.

    A card in exclusive mode then admits no other process, so only one that will compute on it may ask.
    """
    try:
        torch.cuda.mem_get_info(number)
    except RuntimeError as error:
        cause = str(error).partition("\n")[0]
        if "busy or unavailable" in cause or ran_out_of_memory(error):
            return f'GPU {number} cannot be opened ("{cause}"); wait for the programs that `nvidia-smi` lists'
    return None


def _was_given_a_gpu() -> bool:
    if os.environ.get("CUDA_VISIBLE_DEVICES") == "":
        return False
    return any(os.environ.get(name) for name in GPU_VARIABLES)


def _holds_real_gpu() -> bool:
    """Return whether the job was given a GPU that exists; SLURM may also allocate merely nominal ones."""
    return bool(_gpu_count()) or (_was_given_a_gpu() and query_first_gpu() is not None)


def _explain_invisible_gpu() -> str | None:
    """Explain why PyTorch sees no GPU although the job was allocated one; otherwise return None."""
    if not _was_given_a_gpu():
        return None
    if card := query_first_gpu():
        return _unusable_gpu_message(card)
    return "this job was given a GPU, but no driver of NVIDIA answers; check `nvidia-smi` there"


def _unusable_gpu_message(card: GpuInfo) -> str:
    return f"PyTorch {torch.__version__} cannot use the {card}; {card.remedy(torch.version.cuda)}"


def explain_unusable_gpu(number: int) -> str | None:
    """Explain why PyTorch cannot use an NVIDIA GPU, and how to fix it; return None if it can."""
    # PyTorch lists its kernels by names such as "sm_86", which is machine code for compute capability 8.6,
    # and "compute_90", which is intermediate code for 9.0.
    architectures = [
        re.fullmatch(r"(sm|compute)_(\d+)(\d)[a-z]*", name) for name in torch.cuda.get_arch_list()
    ]
    major, minor = torch.cuda.get_device_capability(number)
    for architecture in architectures:
        if architecture is None:
            continue
        capability = int(architecture[2]), int(architecture[3])
        # Machine code runs on its own generation, and intermediate code also on all later ones.
        is_intermediate = architecture[1] == "compute"
        if capability <= (major, minor) and (is_intermediate or capability[0] == major):
            return None
    if not any(architectures):  # another vendor's GPU
        return None
    return _unusable_gpu_message(
        GpuInfo(torch.cuda.get_device_name(number), (major, minor), driver_version())
    )


def device_lock(device: torch.device) -> AbstractContextManager[object]:
    """Return the lock that a thread holds while it runs a network on a GPU; a CPU needs none."""
    return nullcontext() if device.type == "cpu" else _GPU_LOCK


def pin_if_cuda(tensor: Tensor, device: torch.device) -> Tensor:
    """Return a tensor in pinned memory, for asynchronous copies to an NVIDIA GPU; else unchanged."""
    return tensor.pin_memory() if device.type == "cuda" else tensor


def upload(array: NDArray[Any], device: torch.device) -> Tensor:
    """Copy an array to a device, without waiting for the work that an NVIDIA GPU has queued."""
    tensor = torch.from_numpy(np.require(array, requirements=["C", "W"]))  # contiguous and writable
    return to_device(pin_if_cuda(tensor, device), device)


def free_memory(device: torch.device) -> int:
    """Return the free memory of an NVIDIA GPU; 0 for other devices, which share that of the machine."""
    if device.type != "cuda":
        return 0
    free, _ = torch.cuda.mem_get_info(device)
    return free + torch.cuda.memory_reserved(device) - torch.cuda.memory_allocated(device)


def total_memory(device: torch.device) -> int:
    """Return the memory of an NVIDIA GPU, whether it is free or not; 0 for other devices."""
    return int(torch.cuda.mem_get_info(device)[1]) if device.type == "cuda" else 0


class DeviceError(AccessError):
    """A GPU that ran out of memory or whose cuDNN failed; `original` is the first line of PyTorch's error."""

    def __init__(self, error: RuntimeError, remedy: str) -> None:
        self.original = str(error).partition("\n")[0]
        self.out_of_memory = ran_out_of_memory(error)
        super().__init__(
            f"the GPU ran out of memory; {remedy}, end other programs that use it, or use `--device cpu`"
            if self.out_of_memory
            else f'the GPU failed with "{self.original}"; usually another cuDNN in LD_LIBRARY_PATH hides the '
            "one of PyTorch, so unload CUDA modules and run `emdiffuse doctor`; a full GPU can also cause it"
        )


@contextmanager
def translate_device_errors(remedy: str = "use smaller tiles") -> Iterator[None]:
    """Turn the failures of a GPU that a user can remedy into a `DeviceError`."""
    try:
        yield
    except RuntimeError as error:
        if may_be_out_of_memory(error):
            raise DeviceError(error, remedy) from None
        raise


def may_be_out_of_memory(error: BaseException) -> bool:
    """Return whether an error may mean that a device is out of memory; cuDNN only reports a failure."""
    return ran_out_of_memory(error) or _CUDNN_FAILURE_PATTERN.search(str(error)) is not None


def ran_out_of_memory(error: BaseException) -> bool:
    """Return whether an error of PyTorch means that the memory of a device is full."""
    if isinstance(error, torch.OutOfMemoryError):
        return True
    return isinstance(error, RuntimeError) and _OUT_OF_MEMORY_PATTERN.search(str(error)) is not None
