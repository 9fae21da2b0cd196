"""Give the workers of a restoration different GPUs of a workstation."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import torch

from emdiffuse.models.devices import unusable
from emdiffuse.runtime.files.locks import lock_file


@contextmanager
def claimed_device(device: str, worker: int) -> Iterator[str]:
    """Yield the device of a worker, counted from 1; "auto" becomes one of several GPUs, if there are any.

    Each worker prefers the GPU with its own number. If a worker of another restoration holds that one, it
    takes the next free GPU; if none is free, it shares its own.
    """
    count = torch.cuda.device_count() if device == "auto" and torch.cuda.is_available() else 0
    usable = [number for number in range(count) if count > 1 and unusable(number) is None]
    if not usable:
        yield device
        return
    first = (worker - 1) % len(usable)
    visible = os.environ.get("CUDA_VISIBLE_DEVICES", "").replace("/", "_").split(",")
    with ExitStack() as held:
        for number in usable[first:] + usable[:first]:
            name = visible[number] if number < len(visible) and visible[number] else number
            with suppress(OSError):  # it is in use
                held.enter_context(lock_file(Path(tempfile.gettempdir(), f"emdiffuse-gpu-{name}"), "GPUs"))
                break
        else:
            number = usable[first]
        yield f"cuda:{number}"
