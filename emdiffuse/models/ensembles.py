"""Averages of a network's results over flips and rotations of its input."""

from __future__ import annotations

from collections.abc import Callable

import torch
from torch import Tensor

from emdiffuse.core.process import evaluated

TRANSFORMS = [(rotation, flip) for flip in (False, True) for rotation in range(4)]


def ensemble_mean(network: Callable[[Tensor], Tensor], images: Tensor, count: int) -> Tensor:
    """Return the mean result of a network for the first `count` flips and rotations of images (..., y, x).

    Every flip or rotation of a tile covers the same pixels, with the same grid of strides, so the average
    depends on tiles as little as a single evaluation does.
    """
    total = network(images).float()
    evaluated()
    for rotation, flip in TRANSFORMS[1:count]:
        rotated = torch.rot90(images, rotation, (-2, -1))
        values = network(rotated.flip(-1) if flip else rotated).float()
        evaluated()
        total += torch.rot90(values.flip(-1) if flip else values, -rotation, (-2, -1))
    return total / count if count > 1 else total
