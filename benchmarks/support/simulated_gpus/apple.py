"""Apple GPUs. Their tensors only claim to be on MPS, for which builds for other systems have no dispatch.

They fail when mixed with tensors of the CPU, as NumPy arrays, and in float64. They also fail where a real
device has been reported to end the process or to compute wrongly: when two threads use it at once (PyTorch
issues 197805 and 167541), and when it inverts matrices that are not contiguous (165850).
"""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any
from unittest.mock import patch

import torch
from torch import Tensor
from torch.overrides import TorchFunctionMode

from .nested import tree_leaves, tree_map_only
from .usage import Usage

MPS = torch.device("mps", 0)
MIXING = {"index", "index_put", "index_put_", "_index_put_impl_", "copy_"}
"""Operations that also take tensors of the CPU."""


class Queue:
    """The device's one command queue."""

    def __init__(self, usage: Usage) -> None:
        self.usage, self._busy, self._threads = usage, threading.RLock(), set[int]()

    @contextmanager
    def used(self) -> Iterator[None]:
        """Occupy the queue, and fail if another thread does."""
        if not self._busy.acquire(blocking=False):
            raise AssertionError("two threads use MPS at once")
        try:
            self._threads.add(threading.get_ident())
            if len(self._threads) > 1:
                time.sleep(1e-4)  # lets the others run, so that a race is not left to chance
            yield
        finally:
            self._busy.release()


class MpsTensor(Tensor):
    """A tensor that claims to be on MPS, whose values are `held` in main memory."""

    held: Tensor
    queue: Queue
    __torch_function__ = torch._C._disabled_torch_function_impl  # type: ignore[assignment]
    device, is_mps, is_cpu = MPS, True, False

    @staticmethod
    def __new__(cls, held: Tensor) -> Any:
        if held.dtype in (torch.float64, torch.complex128):
            raise TypeError("the MPS framework doesn't support float64")
        made = Tensor._make_subclass(cls, held.detach())
        made.held = held.detach()
        return made

    def __reduce_ex__(self, protocol: Any) -> Any:
        return self.held.clone().__reduce_ex__(protocol)

    @classmethod
    def __torch_dispatch__(cls, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:  # type: ignore[override]
        name = func._schema.name.removeprefix("aten::")
        tensors = [each for each in tree_leaves((args, kwargs)) if isinstance(each, Tensor)]
        given = {id(each.held): each for each in tensors if isinstance(each, cls)}
        if name not in MIXING and any(each.ndim and not isinstance(each, cls) for each in tensors):
            raise RuntimeError(f"Expected all tensors to be on the same device, but {name} has mps and cpu")
        if name.startswith("linalg_inv") and not args[0].is_contiguous():
            raise AssertionError("MPS inverts matrices wrongly that are not contiguous")
        args, kwargs = tree_map_only(cls, lambda each: each.held, (args, kwargs or {}))
        if func.is_view:
            result = func(*args, **kwargs)
        else:
            with cls.queue.used():
                result = func(*args, **kwargs)
            cls.queue.usage.launch(name)
        # an operation in place returns its own argument
        return tree_map_only(Tensor, lambda t: given[id(t)] if id(t) in given else cls(t), result)


class Placement(TorchFunctionMode):
    """Creates tensors on the device, and moves them."""

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs, name = dict(kwargs or {}), getattr(func, "__name__", "")
        first = args[0] if args else None
        if isinstance(first, Tensor) and name in ("to", "cpu"):
            return _moved(*args, **({"device": "cpu"} if name == "cpu" else kwargs))
        if isinstance(first, MpsTensor) and name in ("numpy", "__array__"):
            raise TypeError("can't convert mps device type tensor to numpy")
        if isinstance(first, MpsTensor) and name == "tolist":
            return _moved(first.detach(), "cpu").tolist()
        if torch.device(kwargs.get("device") or "cpu").type != "mps":
            return func(*args, **kwargs)
        if isinstance(first, MpsTensor):
            return func(*args, **kwargs | {"device": None})
        with MpsTensor.queue.used():
            return MpsTensor(func(*args, **kwargs | {"device": "cpu"}))


def _moved(tensor: Tensor, *args: Any, **kwargs: Any) -> Tensor:
    """Do the work of `Tensor.to`."""
    if args and isinstance(args[0], Tensor):
        args = (args[0].device, args[0].dtype)
    kwargs.pop("copy", None)
    device, dtype, non_blocking, layout = torch._C._nn._parse_to(*args, **kwargs)
    changes: Any = {key: value for key, value in (("dtype", dtype), ("memory_format", layout)) if value}
    if device is None or device.type == tensor.device.type:
        return Tensor.to(tensor, **changes) if changes else tensor
    assert not (tensor.requires_grad and torch.is_grad_enabled()), "gradients of copies are not simulated"
    # the memory may be read after it was freed, or before it was written
    assert not non_blocking, f"a copy from {tensor.device} to {device} is not waited for"
    with MpsTensor.queue.used():
        copy = (tensor.held if isinstance(tensor, MpsTensor) else tensor).clone().to(**changes)
    MpsTensor.queue.usage.copy(copy, down=device.type != "mps")
    return MpsTensor(copy) if device.type == "mps" else copy


class Autocast(torch.autocast):
    """Mixed precision of any device, computed on the CPU."""

    def __init__(self, kind: str, dtype: torch.dtype | None = None, enabled: bool = True) -> None:
        super().__init__("cpu", dtype=dtype or torch.bfloat16, enabled=enabled)


@contextmanager
def installed(usage: Usage) -> Iterator[Callable[[], AbstractContextManager[object]]]:
    """Make PyTorch find an Apple GPU; yield the context in which a thread can use it."""
    with (
        patch.object(MpsTensor, "queue", Queue(usage), create=True),
        patch("torch.backends.mps.is_available", lambda: True),
        patch("torch.cuda.is_available", lambda: False),
        patch("torch.autocast", Autocast),
    ):
        yield Placement
