"""Show a network its input as it has learned it, and turn its result back.

The shipped networks know dark membranes best, and noise that is correlated along rows. Bright membranes are
therefore inverted for them, and slices that were scanned along their columns are transposed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

import torch
from torch import Tensor

from emdiffuse.core.batch import Batch
from emdiffuse.models.inference import WhiteNoise

Restore = Callable[[Batch, WhiteNoise], tuple[Tensor, Tensor]]
"""Returns the restored slices of a batch and their standard deviation, each (N, D, H, W)."""


class View(NamedTuple):
    """How a network sees a tile."""

    inverted: bool = False
    transposed: bool = False

    def of_image(self, image: Tensor) -> Tensor:
        """Turn images (..., y, x) into this view, or back."""
        return self.of_map(-image if self.inverted else image)

    def of_map(self, values: Tensor) -> Tensor:
        """Turn values (..., y, x) whose sign does not follow the contrast into this view, or back."""
        return values.mT.contiguous() if self.transposed else values

    def of_noise(self, white: WhiteNoise) -> WhiteNoise:
        """Return noise that stays with its voxels in this view."""
        return lambda sample, step: self.of_map(white(sample, step))


def restore_in_views(
    restore: Restore, batch: Batch, white: WhiteNoise, views: Sequence[View]
) -> tuple[Tensor, Tensor]:
    """Restore a batch whose tiles each have a view.

    The whole batch is evaluated once for each view that occurs, which is nearly always only one.
    """
    results = {}
    for view in dict.fromkeys(views):
        seen = batch._replace(condition=view.of_image(batch.condition))
        restored, deviation = restore(seen, view.of_noise(white))
        results[view] = view.of_image(restored), view.of_map(deviation)
    if len(results) == 1:
        return results[views[0]]
    restored = torch.stack([results[view][0][n] for n, view in enumerate(views)])
    deviation = torch.stack([results[view][1][n] for n, view in enumerate(views)])
    return restored, deviation
