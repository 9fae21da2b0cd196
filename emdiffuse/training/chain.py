"""Gaps as a restoration gives them to a network: some of them denoised, beside what was removed.

The denoising step takes some fine tissue for noise and misses some noise, and users force or forbid it. So
any gap may be denoised or not, which leaves the network indifferent to where that step draws the line.
"""

from __future__ import annotations

from functools import cache

import torch
from torch import Tensor

from emdiffuse.config.shipped import model_folder
from emdiffuse.core.process import Draws
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.microscope import coarse_grain
from emdiffuse.restoration.corrections.denoising import fuse_tensors

CLEAN, NOISY = 0.25, 0.6
"""Shares of the undisturbed and of the disturbed gaps that are denoised."""
WITH_NEIGHBOURS, IN_PART = 0.5, 0.15
"""Shares of these whose slices are denoised together, and in which only some slices are denoised."""


def behind_denoiser(slices: Tensor, clean: Tensor, denoiser: str, draws: Draws) -> Tensor:
    """Return the condition (N, 8, H, W) of gaps, given their slices with and without disturbances."""
    slices = coarse_grain(slices, draws)
    chosen, together, in_part = draws.uniform(3).T
    chosen = chosen < torch.where((slices == clean).flatten(1).all(1), CLEAN, NOISY)
    spared = (in_part < IN_PART)[:, None] & (draws.uniform(slices.shape[1]) < 0.5)
    model, denoised = _model(denoiser, slices.device), slices.clone()
    for gap in chosen.nonzero().flatten().tolist():
        stack = slices[gap]
        distinct = [z for z in range(len(stack)) if not z or not stack[z].equal(stack[z - 1])]
        for z in distinct:  # the later ones overwrite, so that a repeated slice stays a copy
            others = sorted(distinct, key=lambda n: abs(n - z)) if together[gap] < WITH_NEIGHBOURS else [z]
            denoised[gap, z:] = stack[z] if spared[gap, z] else fuse_tensors(model, stack[others]).denoised
    return torch.cat([denoised, slices - denoised], 1)


@cache
def _model(name: str, device: torch.device) -> RestorationModel:
    return RestorationModel.load(model_folder(name), str(device))
