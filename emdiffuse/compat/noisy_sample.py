"""Before revision 2 of a model, a sample of the noise decided whether all slices of a volume are denoised."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

NOISY_THICK = 0.13
"""Noise from which thick slices are no longer kept as measured."""
NOISY_THIN = 0.24
"""The same for thin slices."""
EVENLY = 0.7
"""Share of the threshold that three quarters of the sample must reach."""


def is_noisy_sample(noise: Sequence[float], thick: bool) -> bool:
    """Return whether the `slice_noise_ratio` in some windows is high throughout."""
    threshold = NOISY_THICK if thick else NOISY_THIN
    lower_quartile, median = np.quantile(noise or 0.0, [0.25, 0.5])
    return bool(median > threshold and lower_quartile > EVENLY * threshold)
