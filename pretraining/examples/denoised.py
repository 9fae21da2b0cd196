"""Gaps between slices as a network sees them behind a denoiser, for the key `augmentation.denoiser`."""

import torch
from torch import Tensor

from emdiffuse.config.shipped import model_folder
from emdiffuse.core.process import Draws
from emdiffuse.decision.decision import are_distant
from emdiffuse.models.inference import load_cached_model
from emdiffuse.restoration.corrections.denoising import fuse_tensors

CLEAN_DENOISED_FRACTION = 0.4
"""Fraction of the undisturbed gaps that are denoised."""
NOISY_DENOISED_FRACTION = 0.8
"""Fraction of the disturbed gaps that are denoised."""
PARTIAL_DENOISING_FRACTION = 0.15
"""Fraction of the denoised gaps in which only some slices are denoised."""


def denoise_some_gaps(slices: Tensor, clean: Tensor, factors: Tensor, denoiser: str, draws: Draws) -> Tensor:
    """Denoise a random subset of gaps, and return the condition (N, 8, H, W): slices, then what was removed.

    This imitates the denoising step of a restoration. That step mistakes some fine tissue for noise and
    misses some noise, and users can force or forbid it. So any gap may be denoised or not, which makes the
    network insensitive to that decision.

    * slices, clean: (N, 4, H, W), the real slices with and without disturbances.
    * factors: (N,), their anisotropy factors.
    * denoiser: name or folder of the denoising model.
    """
    denoise_draw, partial_draw = draws.uniform(2).T
    is_clean = (slices == clean).flatten(1).all(1)
    chosen = denoise_draw < torch.where(is_clean, CLEAN_DENOISED_FRACTION, NOISY_DENOISED_FRACTION)
    # In a partly denoised gap, each slice is skipped with a probability of one half: (N, 4).
    is_skipped = (partial_draw < PARTIAL_DENOISING_FRACTION)[:, None] & (draws.uniform(slices.shape[1]) < 0.5)
    model = load_cached_model(model_folder(denoiser), str(slices.device))
    denoised = slices.clone()
    for gap in chosen.nonzero().flatten().tolist():
        stack = slices[gap]
        distinct = [z for z in range(len(stack)) if z == 0 or not stack[z].equal(stack[z - 1])]
        is_alone = are_distant(float(factors[gap]))
        for z in distinct:
            # `fuse_tensors` denoises the first slice of its input with the help of the others.
            nearest_first = [z] if is_alone else sorted(distinct, key=lambda n: abs(n - z))
            result = stack[z] if is_skipped[gap, z] else fuse_tensors(model, stack[nearest_first]).denoised
            # Also fill all later slices, so that a repeated slice stays a copy; distinct ones overwrite this.
            denoised[gap, z:] = result
    return torch.cat([denoised, slices - denoised], 1)
