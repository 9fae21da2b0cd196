"""A backward pass in Python, because PyTorch's own asks the CUDA driver for its streams."""

from collections import Counter
from typing import Any

import torch
from torch import Tensor


@torch.no_grad()
def backward(loss: Tensor) -> None:
    """Accumulate the gradients of a scalar, by calling each node of its graph after all that feed it."""
    root: Any = loss.grad_fn
    waiting, ready = _consumers(root), [root]
    gradients = {root: {loss.output_nr: torch.ones_like(loss)}}
    while ready:
        node = ready.pop()
        known = gradients.pop(node, {})
        results = node(*map(known.get, range(len(node._input_metadata)))) if known else ()
        results = results if isinstance(results, tuple) else (results,)
        for (source, slot), gradient in zip(node.next_functions, results, strict=False):
            if source is not None and gradient is not None:
                like, sums = source._input_metadata[slot], gradients.setdefault(source, {})
                fitted = gradient.sum_to_size(like.shape).to(like.dtype)
                sums[slot] = sums[slot] + fitted if slot in sums else fitted
        for source in _sources(node):
            waiting[source] -= 1
            if not waiting[source]:
                ready.append(source)


def _consumers(root: Any) -> Counter[Any]:
    """Return how often the result of each node of a graph is used."""
    counts, unvisited = Counter[Any](), [root]
    while unvisited:
        for source in _sources(unvisited.pop()):
            counts[source] += 1
            if counts[source] == 1:
                unvisited.append(source)
    return counts


def _sources(node: Any) -> list[Any]:
    return [source for source, _ in node.next_functions if source is not None]
