"""Compare ways to denoise a stack by their errors, which its neighbouring slices allow to estimate."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import numpy as np
from scipy.ndimage import gaussian_filter

from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.neighbours.bands import Floats
from emdiffuse.models.neighbours.fusion import GAINS
from emdiffuse.models.neighbours.risk import Method, estimate_errors
from emdiffuse.models.neighbours.wiener import WienerFilter
from emdiffuse.restoration.corrections.denoising import fuse, posterior_mean

SIGMAS = (0.4, 0.6, 0.8, 1.1, 1.5, 2.0)
"""Gaussians that are tried, in pixels and in slices."""


def compare_denoisers(stacks: Sequence[Floats], model: RestorationModel) -> dict[str, float] | None:
    """Return the gains in dB over denoising slice by slice: of the volume, and of the best Gaussians.

    The result is None if the slices differ too much to tell their noise from the tissue.
    """
    denoise = partial(posterior_mean, model)
    methods: dict[str, Method] = {
        "alone": lambda stack: denoise(stack[0]),
        "volume": lambda stack: fuse(model, stack).denoised,
        **{f"gaussian_2d {s}": partial(_gaussian, 0.01, s) for s in SIGMAS},
        **{f"gaussian_3d {z} {s}": partial(_gaussian, z, s) for z in SIGMAS for s in SIGMAS},
    }
    filters = [(stack, WienerFilter(stack, denoise(stack[0]))) for stack in stacks]
    estimates = [
        estimate_errors(stack, wiener, methods) for stack, wiener in filters if wiener.gain > GAINS[0]
    ]
    errors = {name: sum(estimate[name] for estimate in estimates) for name in methods}
    if 2 * len(estimates) < len(stacks) or min(errors.values()) <= 0:
        return None
    best = {
        kind: min(error for name, error in errors.items() if name.startswith(kind))
        for kind in ("volume", "gaussian_3d", "gaussian_2d")
    }
    return {kind: round(float(10 * np.log10(errors["alone"] / error)), 2) for kind, error in best.items()}


def _gaussian(along_z: float, in_plane: float, stack: Floats) -> Floats:
    """Return the first slice of a smoothed stack, whose other slices follow in pairs by their distance."""
    distances = (np.arange(len(stack)) + 1) // 2
    centred = stack - stack.mean((1, 2), keepdims=True) + stack[0].mean()
    average = np.average(centred, axis=0, weights=np.exp(-0.5 * (distances / along_z) ** 2))
    return np.asarray(gaussian_filter(average, in_plane))
