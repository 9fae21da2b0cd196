"""Simulate what a microscope does to slices, for training, benchmarks and simulated datasets.

Slices are first averaged over their thickness (`imaging.slabs`) and only then disturbed, because a thick
slice is scanned once: its noise does not average out. Each slice is disturbed on its own, in this order:

1. *Warp*, a smooth displacement, like that of a section that was stretched or aligned imperfectly.
2. A change of *contrast* about the slice's mean.
3. A *jump* of the brightness of the whole slice, and *flicker*, a smooth change of brightness within it.
4. Gaussian *noise*, white or correlated between neighbouring pixels.

Slices are (N, S, H, W): S slices of each of N volumes. *Network units* are intensities scaled to [-1, 1].
`Draws` gives random numbers whose first axis is N: ``draws.uniform()`` is (N,), and ``draws.normal(a, b)`` is
(N, a, b). `python -m benchmarks real_stacks` measures real stacks in the same terms.
"""

from math import log
from typing import Any, NamedTuple

import numpy as np
import torch
import torch.nn.functional as F
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.config.datasets import Disturbances
from emdiffuse.core.process import Draws
from emdiffuse.models.filters import reproducible_gaussian

NODE_SPACING = 8
"""Spacing of the grid of Gaussians whose sum is a smooth field, in pixels."""
NODE_MARGIN = 96
"""Distance by which that grid extends beyond the slice, in pixels."""
FLICKER_WIDTH = 20
"""Sigma of the Gaussian that smooths the flicker of simulated datasets, in pixels."""
WARP_WIDTH = 32
"""Sigma of the Gaussian that smooths their warp, in pixels."""
TISSUE_CONTRAST = 0.5
"""Typical standard deviation of tissue in network units."""
COARSE_GRAIN_FRACTION = 0.2
"""Fraction of the training examples with thick slices that get a coarse grain."""
COARSE_GRAIN_SIGMAS = (0.7, 1.4)
"""Sigmas of the Gaussians between which the width of that grain varies, in pixels."""


class DisturbanceStrengths(NamedTuple):
    """The strength of each disturbance in N volumes, as tensors (N,) or numbers.

    * noise, jump, flicker: standard deviations, in the units of the slices.
    * correlation_y, correlation_x: of the noise in adjacent pixels, at most 0.7.
    * contrast: the standard deviation of the logarithm of the gain.
    * warp: the RMS displacement along each axis, in pixels.
    * flicker_width, warp_width: the sigmas of the Gaussians that smooth the fields, from 6 to 48 pixels.
    """

    noise: Tensor | float
    correlation_y: Tensor | float
    correlation_x: Tensor | float
    jump: Tensor | float
    flicker: Tensor | float
    flicker_width: Tensor | float
    contrast: Tensor | float
    warp: Tensor | float
    warp_width: Tensor | float


def disturb_slice(
    image: NDArray[Any], settings: Disturbances, unit: float, number: int
) -> NDArray[np.float32]:
    """Return a slice (y, x) with simulated disturbances.

    * unit: the intensity by which the noise and the flicker of the settings are multiplied.
    * number: the index of the slice in its stack, which seeds the random numbers.
    """
    strengths = DisturbanceStrengths(
        noise=unit * settings.noise,
        correlation_y=0,
        correlation_x=settings.correlation,
        jump=0,
        flicker=unit * settings.flicker,
        flicker_width=FLICKER_WIDTH,
        contrast=settings.contrast,
        warp=settings.warp,
        warp_width=WARP_WIDTH,
    )
    seed = int(np.random.SeedSequence([settings.seed, number]).generate_state(1)[0])
    slices = torch.from_numpy(image.astype(np.float32))[None, None]
    return _disturb(slices, strengths, Draws(seed, count=1))[0, 0].numpy()


def disturb_gaps(
    condition: Tensor, thickness: Tensor, draws: Draws, stated: Disturbances | None = None
) -> Tensor:
    """Add random disturbances to the measured slices around gaps, for training.

    * condition: (N, 4, H, W), the two slices before and the two after each gap, in network units.
    * thickness: (N,), the thickness of these slices; 0 for thin ones.
    * stated: the disturbances of a stack. If given, those drawn are about as strong; otherwise they vary as
      widely as those of real stacks, and some thick slices get a coarse grain.

    At the end of a volume, the outer slice is a copy of the inner one. It is still a copy in the result.
    """
    if stated:
        slices = _disturb(condition, _similar_strengths(stated, draws), draws)
    else:
        slices = _disturb(condition, _random_strengths(draws, thickness > 0), draws)
        slices = slices + _coarse_grain(slices, thickness > 0, draws)
    return _repeat_end_slices(slices, condition)


def _coarse_grain(like: Tensor, thick: Tensor, draws: Draws) -> Tensor:
    """Return noise that is a few pixels wide, as in a block face, for some examples with `thick` slices."""
    is_grainy = thick & (draws.uniform() < COARSE_GRAIN_FRACTION)
    strength = is_grainy * TISSUE_CONTRAST * (0.1 + 0.3 * draws.uniform())
    white = draws.normal(*like.shape[1:])
    fine, coarse = (reproducible_gaussian(white, sigma) for sigma in COARSE_GRAIN_SIGMAS)
    grain = torch.lerp(fine, coarse, draws.uniform(1, 1, 1))
    return strength.view(-1, 1, 1, 1) * grain / grain.std((1, 2, 3), keepdim=True)


def _repeat_end_slices(slices: Tensor, condition: Tensor) -> Tensor:
    """Copy a disturbed inner slice to the outer one beside it, wherever they are equal in `condition`."""
    for outer, inner in ((0, 1), (3, 2)):
        repeated = (condition[:, outer] == condition[:, inner]).all((1, 2), keepdim=True)
        slices[:, outer] = torch.where(repeated, slices[:, inner], slices[:, outer])
    return slices


def _similar_strengths(stated: Disturbances, draws: Draws) -> DisturbanceStrengths:
    """Draw disturbances in network units, from 0.7 to 1.3 times as strong as those of a stack."""

    def vary(strength: float) -> Tensor:
        return strength * (0.7 + 0.6 * draws.uniform())

    # Noise and flicker are stated as fractions of the intensity range, which is 2 in network units.
    return DisturbanceStrengths(
        noise=vary(2 * stated.noise),
        correlation_y=vary(0),
        correlation_x=vary(stated.correlation).clamp(max=0.7),
        jump=vary(0),
        flicker=vary(2 * stated.flicker),
        flicker_width=vary(FLICKER_WIDTH),
        contrast=vary(stated.contrast),
        warp=vary(stated.warp),
        warp_width=vary(WARP_WIDTH),
    )


def _random_strengths(draws: Draws, thick: Tensor) -> DisturbanceStrengths:
    """Draw the disturbances of training examples in network units; `thick` (N,) says which have thick slices.

    Many examples stay undisturbed, or get noise alone: a network that always expects flicker and warps
    mistakes real changes of the tissue for them. Thin slices mostly come from FIB-SEM, which is steadier, and
    are disturbed less often.
    """
    # Choose the examples that get noise, and among them those that may also get the other disturbances.
    disturbed = draws.uniform() < torch.where(thick, 0.7, 0.35)
    unsteady = disturbed & (draws.uniform() < 0.6)

    def sometimes(probability: float, highest: float, among: Tensor = unsteady) -> Tensor:
        """Draw strengths up to `highest` for a random fraction of the examples `among`; others get 0."""
        return (among & (draws.uniform() < probability)) * highest * draws.uniform()

    def log_uniform(lowest: float, highest: float) -> Tensor:
        return lowest * torch.exp(draws.uniform() * log(highest / lowest))

    # Strengths of noise, jump and flicker are drawn relative to the contrast of tissue.
    heavy = draws.uniform() < 0.2
    noise = disturbed * torch.where(heavy, log_uniform(0.3, 1.2), log_uniform(0.1, 0.4))
    along_scan = sometimes(probability=0.35, highest=0.65, among=disturbed)  # correlation of the noise
    return DisturbanceStrengths(
        noise=TISSUE_CONTRAST * noise,
        correlation_y=along_scan * sometimes(probability=0.5, highest=1.0, among=disturbed),
        correlation_x=along_scan,
        jump=TISSUE_CONTRAST * sometimes(probability=0.35, highest=0.3),
        flicker=TISSUE_CONTRAST * sometimes(probability=0.6, highest=0.25),
        flicker_width=log_uniform(8, 40),
        contrast=sometimes(probability=0.35, highest=0.08),
        warp=sometimes(probability=0.4, highest=1.3),
        warp_width=log_uniform(12, 48),
    )


def _disturb(slices: Tensor, strengths: DisturbanceStrengths, draws: Draws) -> Tensor:
    """Return slices (N, S, H, W) as a microscope would record them."""
    count, height, width = slices.shape[1:]
    noise, along_y, along_x, jump, flicker, flicker_width, contrast, warp, warp_width = (
        torch.as_tensor(strength).view(-1, 1, 1, 1) for strength in strengths
    )

    # Warp the slices.
    shifts = [warp * _smooth_field(slices, warp_width, draws) for _ in "yx"]
    slices = torch.where(warp > 0, _warp_slices(slices, *shifts), slices)

    # Change their contrast and brightness.
    gain = torch.expm1(contrast * draws.normal(count, 1, 1))
    slices = slices + gain * (slices - slices.mean((2, 3), keepdim=True))
    slices = slices + jump * draws.normal(count, 1, 1)
    slices = slices + flicker * _smooth_field(slices, flicker_width, draws)

    # Add noise, correlated along x and then, by transposing it, along y. Each filter removes two pixels.
    white = draws.normal(count, height + 2, width + 2)
    return slices + noise * _correlate_noise(_correlate_noise(white, along_x).mT, along_y).mT


def _smooth_field(like: Tensor, sigma: Tensor, draws: Draws) -> Tensor:
    """Return a smooth random field of unit variance for each slice; `sigma` (N, 1, 1, 1) is in pixels."""

    def gaussians(side: int) -> Tensor:
        """Return the weights (N, 1, pixel, node) along one axis; their squares sum to 1 for each pixel."""
        nodes = torch.arange(-NODE_MARGIN, side + NODE_MARGIN, NODE_SPACING, device=like.device)
        distances = torch.arange(side, device=like.device)[:, None] - nodes
        weights = torch.exp(-0.5 * (distances / sigma).square().clamp(max=60))
        return F.normalize(weights, dim=-1)

    # Draw one value per node of a coarse grid, and spread these over the pixels:
    # (y, nodes along y) @ (nodes along y, nodes along x) @ (nodes along x, x).
    rows, columns = (gaussians(side) for side in like.shape[2:])
    return rows @ draws.normal(like.shape[1], rows.shape[-1], columns.shape[-1]) @ columns.mT


def _warp_slices(slices: Tensor, shift_y: Tensor, shift_x: Tensor) -> Tensor:
    """Resample slices at displaced positions, by cubic interpolation."""
    height, width = slices.shape[2:]
    y = torch.arange(height, device=slices.device)[:, None] + shift_y
    x = torch.arange(width, device=slices.device) + shift_x
    # `grid_sample` takes positions as (x, y), scaled so that the edges of the image are at -1 and 1.
    grid = torch.stack([(2 * x + 1) / width - 1, (2 * y + 1) / height - 1], -1).flatten(0, 1)
    images = slices.flatten(0, 1)[:, None]  # (N * S, 1, H, W)
    return F.grid_sample(images, grid, "bicubic", "reflection", align_corners=False).view_as(slices)


def _correlate_noise(white: Tensor, correlation: Tensor) -> Tensor:
    """Filter white noise along x with (a, 1, a), which shortens it by two pixels and keeps its variance.

    The correlation of adjacent pixels is then 2 a / (1 + 2 a^2).
    """
    a = correlation / (1 + (1 - 2 * correlation.square()).sqrt())
    return (white[..., 1:-1] + a * (white[..., :-2] + white[..., 2:])) / (1 + 2 * a.square()).sqrt()
