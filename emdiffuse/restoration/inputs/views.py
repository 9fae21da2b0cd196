"""Show a network its input in the form that it was trained on, and convert its result back.

The shipped networks know dark membranes best, and noise that is correlated along rows. Bright membranes are
therefore inverted for them, and slices that were scanned along their columns are transposed.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

import torch
from torch import Tensor

from emdiffuse.core.batch import Batch
from emdiffuse.models.inference import SampleNoiseSource

RestoreFunction = Callable[[Batch, SampleNoiseSource], tuple[Tensor, Tensor]]
"""Returns the restored slices of a batch and their standard deviation, each (N, D, H, W)."""


class NetworkView(NamedTuple):
    """Whether a network sees a tile with inverted contrast, and whether it sees it transposed."""

    inverted: bool = False
    transposed: bool = False

    def convert_image(self, image: Tensor) -> Tensor:
        """Convert images (..., y, x) to this view, or back."""
        return self.convert_map(-image if self.inverted else image)

    def convert_map(self, values: Tensor) -> Tensor:
        """Convert maps (..., y, x), such as deviations, to this view or back; they are never inverted."""
        return values.mT.contiguous() if self.transposed else values

    def convert_noise(self, white_noise: SampleNoiseSource) -> SampleNoiseSource:
        """Return noise that stays with its voxels in this view."""
        return lambda sample, step: self.convert_map(white_noise(sample, step))


def restore_in_views(
    restore: RestoreFunction, batch: Batch, white_noise: SampleNoiseSource, views: Sequence[NetworkView]
) -> tuple[Tensor, Tensor]:
    """Restore a batch whose tiles each have a view.

    The whole batch is evaluated once for each view that occurs, which is nearly always only one.
    """
    results = {}
    for view in dict.fromkeys(views):
        oriented = batch._replace(condition=view.convert_image(batch.condition))
        restored, deviation = restore(oriented, view.convert_noise(white_noise))
        results[view] = view.convert_image(restored), view.convert_map(deviation)
    if len(results) == 1:
        return results[views[0]]
    restored = torch.stack([results[view][0][n] for n, view in enumerate(views)])
    deviation = torch.stack([results[view][1][n] for n, view in enumerate(views)])
    return restored, deviation
