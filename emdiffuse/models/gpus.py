"""Assign different GPUs to the restorations and training runs on a workstation."""

from __future__ import annotations

import itertools
import os
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import torch

from emdiffuse.models.devices import usable_gpus
from emdiffuse.runtime.files.locks import lock_file

SLOTS_PER_GPU = 16
"""Number of worker slots on one GPU. If all are taken, a process uses its preferred GPU without a slot."""


@contextmanager
def claimed_devices(device: str, processes: int, worker: int = 1) -> Iterator[list[str]]:
    """Yield the device of each process; "auto" becomes a different GPU for each, if there are enough.

    A worker, counted from 1, takes the GPU with the fewest workers, and among equals the one with its own
    number, or the next.
    """
    usable = usable_gpus() if device == "auto" and torch.cuda.device_count() > 1 else []
    if len(usable) < processes:
        yield [device] * processes
        return
    first = (worker - 1) % len(usable)
    remaining = usable[first:] + usable[:first]
    claimed = []
    with ExitStack() as locks:
        for _ in range(processes):
            number = _claim_gpu(remaining, locks)
            remaining.remove(number)
            claimed.append(f"cuda:{number}")
        yield claimed


def _claim_gpu(numbers: list[int], locks: ExitStack) -> int:
    """Lock the first free worker slot of these GPUs, and return the number of its GPU."""
    visible = os.environ.get("CUDA_VISIBLE_DEVICES", "").replace("/", "_").split(",")
    for slot, number in itertools.product(range(SLOTS_PER_GPU), numbers):
        name = visible[number] if number < len(visible) and visible[number] else number
        with suppress(OSError):  # it is in use
            locks.enter_context(
                lock_file(Path(tempfile.gettempdir(), f"emdiffuse-gpu-{name}-{slot}"), "GPUs")
            )
            return number
    return numbers[0]
