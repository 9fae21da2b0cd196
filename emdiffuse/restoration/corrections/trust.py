"""Decide from the noise of a volume's slices how far they are trusted, and how much they are denoised.

A model that was trained on disturbed slices (`Description.corrects_slices`) removes noise, flicker and warps
itself, but also a little of the finest texture. `slice_trust` says how much of what it removed is put back.
The denoiser removes strong noise better still, so `denoising` gradually gives it a part. Other models
reproduce the slices, and see them denoised if they are noisier than a threshold.

Noise is relative to the contrast. Clean FIB-SEM measures 0.15 to 0.25, its averaged slices 0.08 to 0.15, and
real serial sections 0.15 or more.
"""

from __future__ import annotations

import numpy as np

from emdiffuse.config import Sampler
from emdiffuse.imaging.noise import row_difference_noise_ratio
from emdiffuse.models.description import Description
from emdiffuse.stores.volume import Volume

DISTRUST = (0.09, 0.16)
"""Range of noise over which the trust in thick slices falls from 1 to 0."""
DENOISE_THICK, DENOISE_THIN = (0.14, 0.34), (0.24, 0.36)
"""Ranges of noise over which the share of the denoised slices rises from 0 to 1.

Light noise is left partly in place, because the network corrects warps less in slices that look clean.
"""
STEPS = 8
"""Shares are rounded to so many steps, so that they hardly depend on which slices were measured."""
NOISY = 1.4
"""Noise, relative to that of the model's training data, from which denoising gains 0.1 dB or more."""


def slice_trust(volume: Volume, description: Description, sampler: Sampler, thick: bool) -> float | None:
    """Return the weight of the measured slices, 0 to 1, or None unless the model is left to correct them."""
    if not (thick and description.corrects_slices) or sampler.consistent:
        return None
    return 0.0 if sampler.consistent is False else 1 - _ramp(volume, DISTRUST)


def denoising(volume: Volume, description: Description, sampler: Sampler, thick: bool) -> float:
    """Return the share of the denoised slices in what the network sees, 0 to 1."""
    if description.corrects_slices and sampler.denoise_first is not False:
        return _ramp(volume, DENOISE_THICK if thick else DENOISE_THIN)
    if description.noise is None or not sampler.denoise_first:
        return 0.0
    return float(row_difference_noise_ratio(volume.array, volume.valid) > NOISY * description.noise)


def _ramp(volume: Volume, ends: tuple[float, float]) -> float:
    """Return where the noise of a volume lies in a range, from 0 to 1."""
    noise = row_difference_noise_ratio(volume.array, volume.valid)
    return round(float(np.interp(noise, ends, (0, STEPS)))) / STEPS
