"""What a simulated card was asked to do, and how long a roofline model of an A100 would take for it."""

import re
import threading
import time
import weakref
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from math import inf, prod
from pathlib import Path

from torch import Tensor, UntypedStorage

BANDWIDTH, PCIE = 1.2e12, 10e9
"""Bytes per second within the card's memory, and between it and the host."""
RATES = {"half": 130e12, "tf32": 65e12, "float32": 13e12}
"""FLOP/s that narrow convolutions are assumed to reach; the peaks are 312, 156 and 19.5 TFLOP/s."""
SHORTEST_KERNEL, LAUNCH = 3e-6, 10e-6
"""Seconds that a kernel takes at least, and that the host needs to launch a kernel or a copy."""


class Usage:
    """Counts of launches and waits, the operations that ran, and the tensors that left the card.

    A *launch* is an operation that is neither a view nor an allocation; this is a lower bound, as sorts, FFTs
    and inversions take several kernels. A *wait* is a call that returns only when the card has done all its
    work. `seconds` is the modelled time of kernels and copies, and `convolutions` holds their precisions.
    `overhead` holds the CPU seconds that each thread has spent on the simulation itself.

    `held_bytes` is the memory of the tensors that are alive on an NVIDIA card, and `peak_bytes` its maximum.
    Lowering `max_bytes` stands for another program that takes the rest.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()  # a tensor may be freed at any time
        self._storages: weakref.WeakSet[UntypedStorage] = weakref.WeakSet()
        self.held_bytes = 0
        self.max_bytes = inf
        self.reset()

    def reset(self) -> None:
        """Forget everything so far."""
        self.launches = self.copies = self.waits = self.peak_bytes = 0
        self.seconds = 0.0
        self.operations: Counter[str] = Counter()
        self.convolutions: set[str] = set()
        self.downloads: list[Tensor] = []
        self.overhead: defaultdict[int, float] = defaultdict(float)

    @contextmanager
    def simulating(self) -> Iterator[None]:
        """Count this thread's time within a block as overhead; blocks may be nested."""
        thread = threading.get_ident()
        offset = self.overhead[thread] - time.thread_time()
        try:
            yield
        finally:
            self.overhead[thread] = offset + time.thread_time()

    def add(self, other: Usage) -> None:
        """Count the launches, copies, waits and seconds of other work."""
        with self._lock:
            self.launches += other.launches
            self.copies += other.copies
            self.waits += other.waits
            self.seconds += other.seconds

    def launch(self, name: str, moved: int = 0, flops: int = 0, kind: str = "float32") -> None:
        """Count a kernel that reads and writes `moved` bytes."""
        with self._lock:
            self.operations[name] += 1
            self.launches += 1
            if name == "convolution":
                self.convolutions.add(kind)
            self.seconds += max(moved / BANDWIDTH, flops / RATES[kind], SHORTEST_KERNEL)

    def copy(self, tensor: Tensor, down: bool) -> None:
        """Count a copy to the card, or `down` from it; of the latter, shape and type are kept."""
        with self._lock:
            self.copies += 1
            self.seconds += tensor.nbytes / PCIE
            if down:
                self.downloads.append(tensor.to("meta"))

    def hold(self, storage: UntypedStorage) -> None:
        """Count the memory of a tensor, once for all its views, until it is freed."""
        with self._lock:
            if storage not in self._storages:
                self._storages.add(storage)
                self._count_bytes(storage.nbytes())
                weakref.finalize(storage, self._count_bytes, -storage.nbytes())

    def _count_bytes(self, change: int) -> None:
        with self._lock:
            self.held_bytes += change
            self.peak_bytes = max(self.peak_bytes, self.held_bytes)

    def wait(self) -> None:
        """Count a wait."""
        with self._lock:
            self.waits += 1

    def missing_kernels(self, kind: str) -> set[str]:
        """Return the operations that ran although PyTorch has no kernel for them on "cuda" or "mps"."""
        backends = _backends()
        return {
            name
            for name in self.operations.keys() & backends.keys()
            if not name.startswith("_scaled_dot_product")
            and not any(key == kind.upper() or key.startswith("Composite") for key in backends[name])
        }


def size_of(tensor: Tensor) -> int:
    """Return the bytes of a tensor, without its broadcast copies."""
    sides = zip(tensor.shape, tensor.stride(), strict=True)
    return tensor.element_size() * prod(side for side, step in sides if step)


@cache
def _backends() -> dict[str, set[str]]:
    """Return the backends of PyTorch's operations, from the list that it is built from."""
    import torchgen  # type: ignore[import-untyped]

    text = (Path(torchgen.__file__).parent / "packaged/ATen/native/native_functions.yaml").read_text("utf-8")
    overloads, delegates = {}, {}
    for entry in text.split("\n- func: ")[1:]:
        name = entry.partition("(")[0]
        listed = re.search(r"^  dispatch:\n((?:    .*\n?)+)", entry, re.MULTILINE)
        keys = re.findall(r"^    ([\w, ]+):", listed[1], re.MULTILINE) if listed else ["Composite"]
        overloads[name] = {key.strip() for line in keys for key in line.split(",")}
        if delegate := re.search(r"^  structured_delegate: (\S+)", entry, re.MULTILINE):
            delegates[name] = delegate[1]
    backends: dict[str, set[str]] = {}
    for name, own in overloads.items():
        supported = own - {"Composite"} | overloads[delegates[name]] if name in delegates else own
        backends.setdefault(name.partition(".")[0], set()).update(supported)
    return backends
