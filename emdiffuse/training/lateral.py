"""Training on restored lateral planes (`patches.lateral`), with errors averaged as the slices were.

The z axis of the volume runs along the rows of a patch. Every second step transposes its whole batch, so that
the network learns fine detail in both directions.
"""

from __future__ import annotations

from typing import NamedTuple

import torch
from torch import Tensor

from emdiffuse.config import Model
from emdiffuse.patches.cut import PatchStore


class SliceAxis(NamedTuple):
    """The z axis in lateral planes: the slice spacing in pixels, and whether it runs along the columns."""

    spacing: int
    transposed: bool = False

    def as_measured(self, estimate: Tensor, truth: Tensor) -> Tensor:
        """Return an estimate (..., H, W) whose errors are averaged along z, over a slice spacing."""
        truth = truth.nan_to_num(0.0)
        errors = (estimate - truth).mT if self.transposed else estimate - truth
        # Apply a box filter one slice spacing wide, normalised so that it also holds at the edges.
        rows = torch.arange(errors.shape[-2], device=errors.device)
        weights = (self.spacing / 2 + 0.5 - (rows[:, None] - rows).abs()).clamp(0, 1).to(errors.dtype)
        errors = weights / weights.sum(1, keepdim=True) @ errors
        return truth + (errors.mT if self.transposed else errors)


def slice_axis(patches: PatchStore, model: Model | None = None, step: int = 0) -> SliceAxis | None:
    """Return the z axis in the patches of a store, or in a model's examples at a step, if they have one."""
    if patches.facts.lateral is None:
        return None
    transposed = model is not None and model.augmentation.transposition and step % 2 == 1
    return SliceAxis(patches.facts.lateral.spacing, transposed)
