"""Assign different GPUs to the restorations and training runs on a workstation.

Each GPU has a number of *slots*, which are lock files in the temporary folder. A process holds one slot while
it uses the GPU, so independent programs can see how busy each GPU is.
"""

import itertools
import os
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import torch

from emdiffuse.models.devices import explain_busy_gpu, usable_gpus
from emdiffuse.runtime.files.locks import lock_file

SLOTS_PER_GPU = 16
"""Number of worker slots on one GPU. If all are taken, a process uses its preferred GPU without a slot."""


@contextmanager
def claimed_devices(device: str, processes: int, worker: int = 1) -> Iterator[list[str]]:
    """Yield the device of each process; "auto" becomes a different GPU for each, if there are enough.

    Each process gets the GPU with the fewest workers. To break ties, the GPUs are tried in cyclic order,
    beginning with the first for `worker` 1, with the second for worker 2, and so on.
    """
    usable = usable_gpus() if device in ("auto", "gpu") and torch.cuda.device_count() > 1 else []
    if len(usable) < processes:
        yield [device] * processes
        return
    first = (worker - 1) % len(usable)
    remaining = usable[first:] + usable[:first]
    claimed: list[str] = []
    with ExitStack() as locks:
        while remaining and len(claimed) < processes:
            number = _claim_gpu(remaining, locks)
            remaining.remove(number)
            # A GPU that is meant for another process must not be opened here.
            if processes > 1 or explain_busy_gpu(number) is None:
                claimed.append(f"cuda:{number}")
        yield claimed or [device]


def _claim_gpu(numbers: list[int], locks: ExitStack) -> int:
    """Lock the first free worker slot of these GPUs, and return the number of its GPU."""
    visible = os.environ.get("CUDA_VISIBLE_DEVICES", "").replace("/", "_").split(",")
    # Try slot 0 of all GPUs, then slot 1, and so on, which finds the least busy GPU.
    for slot, number in itertools.product(range(SLOTS_PER_GPU), numbers):
        # PyTorch numbers only the visible GPUs, so name the lock after the identifier that all jobs share.
        name = visible[number] if number < len(visible) and visible[number] else number
        with suppress(OSError):  # another process holds this slot
            locks.enter_context(
                lock_file(Path(tempfile.gettempdir(), f"emdiffuse-gpu-{name}-{slot}"), "GPUs")
            )
            return number
    return numbers[0]
