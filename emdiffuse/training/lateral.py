"""Average the training errors along z, for models that are trained on lateral planes.

*Lateral planes* are side views of a volume that a pretrained model has restored (`patches.lateral`). Their
detail along z is only that model's guess, so errors are averaged over one slice spacing before they count.

In a stored patch, z is the vertical axis. Every second step transposes its whole batch, so that the network
learns fine detail in both directions.
"""

from typing import NamedTuple

import torch
from torch import Tensor

from emdiffuse.config import Model
from emdiffuse.patches.cut import PatchStore


class SliceAxis(NamedTuple):
    """The z axis in lateral planes: the slice spacing in pixels, and whether z is horizontal."""

    spacing: int
    transposed: bool = False

    def as_measured(self, estimate: Tensor, truth: Tensor) -> Tensor:
        """Return an estimate (..., H, W) whose errors are averaged along z, over a slice spacing."""
        truth = truth.nan_to_num(0.0)
        errors = (estimate - truth).mT if self.transposed else estimate - truth
        # Apply a box filter one slice spacing wide, normalised so that it also holds at the edges.
        rows = torch.arange(errors.shape[-2], device=errors.device)
        distances = (rows[:, None] - rows).abs()  # (H, H)
        # The weight of a row is the fraction of it that the box covers.
        weights = (self.spacing / 2 + 0.5 - distances).clamp(0, 1).to(errors.dtype)
        errors = (weights / weights.sum(dim=1, keepdim=True)) @ errors
        return truth + (errors.mT if self.transposed else errors)


def slice_axis(patches: PatchStore, model: Model | None = None, step: int = 0) -> SliceAxis | None:
    """Return the z axis in the patches of a store, or None if they are not lateral planes.

    Given a `model` and a `step`, it refers to that step's training examples, which may be transposed.
    """
    if patches.facts.lateral is None:
        return None
    transposed = model is not None and model.augmentation.transposition and step % 2 == 1
    return SliceAxis(patches.facts.lateral.spacing, transposed)
