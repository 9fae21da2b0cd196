"""Measure time and memory. CPU time is preferred, because other load on the machine hardly affects it."""

import multiprocessing
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any


@dataclass
class Elapsed:
    """Wall time, and CPU time of all threads of this process, in seconds."""

    wall: float = 0.0
    cpu: float = 0.0


@contextmanager
def timed() -> Iterator[Elapsed]:
    """Measure a block; the times are filled in when it ends."""
    elapsed = Elapsed()
    wall, cpu = time.perf_counter(), time.process_time()
    yield elapsed
    elapsed.wall, elapsed.cpu = time.perf_counter() - wall, time.process_time() - cpu


def cpu_seconds(function: Callable[[], object], repeats: int = 1) -> float:
    """Return the shortest CPU time of several calls."""
    times = []
    for _ in range(repeats):
        with timed() as elapsed:
            function()
        times.append(elapsed.cpu)
    return min(times)


def peak_memory() -> float:
    """Return the peak resident memory of this process in MiB (Linux only).

    Unlike `resource.getrusage`, this does not include the memory of the parent at the time of the fork.
    """
    status = Path("/proc/self/status").read_text(encoding="utf-8").split()
    return int(status[status.index("VmHWM:") + 1]) / 1024


def in_new_process[Result](function: Callable[..., Result], *arguments: Any) -> Result:
    """Call a module-level function in a fresh interpreter, which has its own allocator and peak memory."""
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        return pool.submit(function, *arguments).result()
