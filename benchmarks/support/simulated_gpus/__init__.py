"""Simulated GPUs: tensors that claim to be on a device, with their values in main memory.

PyTorch's own fake tensors have no values, so no training or restoration could run on them to its end. These
have, and they round and fail as those of a real device do; see `nvidia` and `apple`. Nothing here imports
emdiffuse, so that earlier versions can run on the same cards.
"""

from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Any
from unittest.mock import patch

import torch
import torch._dynamo  # noqa: F401 (reads at import what is replaced here)

from . import apple, nvidia
from .cards import Card
from .usage import Usage


@contextmanager
def simulated(*cards: Card, dry: bool = False) -> Iterator[Usage]:
    """Make PyTorch find these cards of one maker, and run on them; yield what they were asked to do.

    The cards work in this thread and in those of pools. With `dry`, convolutions on an NVIDIA card return
    zeros, which is enough for counting.
    """
    usage, submit = Usage(), ThreadPoolExecutor.submit
    with ExitStack() as stack:
        if cards[0].kind == "cuda":
            in_thread = stack.enter_context(nvidia.installed(cards, usage, dry))
        else:
            in_thread = stack.enter_context(apple.installed(usage))

        def carried(pool: ThreadPoolExecutor, work: Any, /, *arguments: Any, **options: Any) -> Future[Any]:
            return submit(pool, _within, in_thread, lambda: work(*arguments, **options))

        stack.enter_context(patch.object(ThreadPoolExecutor, "submit", carried))
        stack.enter_context(patch.object(torch, "Generator", _Generator))
        stack.enter_context(patch.object(torch.accelerator, "current_stream", _Stream))
        stack.enter_context(patch("torch.__future__.get_overwrite_module_params_on_conversion", lambda: True))
        stack.enter_context(in_thread())
        yield usage


def _within(context: Callable[[], AbstractContextManager[object]], work: Callable[[], Any]) -> Any:
    with context():
        return work()


class _Generator(torch.Generator):
    """A generator of any device, which draws on the CPU."""

    def __new__(cls, device: object = "cpu") -> _Generator:
        return super().__new__(cls, "cpu")  # type: ignore[call-arg]


class _Stream:
    """A stream, of which optimizers ask whether it records a graph."""

    def is_capturing(self) -> bool:
        return False
