"""Tell the consecutive slices of a volume from images of unrelated fields."""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.sampling import central_windows
from emdiffuse.readers.base import Source

COMPARED = 5
"""Number of pairs of consecutive slices that are compared."""
WINDOW = 512
"""Side of their window in the tissue, in pixels."""
RELATED = 1.5
"""Similarity above which two images show the same field; that of unrelated ones is 1.0 to 1.3."""


def are_unrelated(stack: Source) -> bool:
    """Return whether most of some pairs of consecutive slices have no structure in common."""
    stack.look_for_data_bar()
    windows = central_windows(stack.voxels, range(stack.shape[0] - 1), WINDOW, COMPARED, stack.valid)
    similarities = [similarity(*stack.read(z, z + 2, y, x)) for z, y, x in windows]
    return bool(windows) and float(np.median(similarities)) < RELATED


def similarity(first: NDArray[Any], second: NDArray[Any]) -> float:
    """Return the highest correlation of two images at any shift, relative to that expected by chance.

    The spectrum is whitened, so that shading and data bars count little, and limited to low frequencies, so
    that noise does not hide the structure. Blank images count as similar.
    """
    taper = np.outer(*map(np.hanning, first.shape))
    spectra = [np.fft.rfft2((image - image.mean()) * taper) for image in (first, second)]
    cross = spectra[0] * spectra[1].conj()
    frequency = np.hypot(np.fft.fftfreq(len(first))[:, None], np.fft.rfftfreq(first.shape[1]))
    surface = np.fft.irfft2(cross / (np.abs(cross) + 1e-12) * (frequency < 0.2), first.shape)
    chance = surface.std() * np.sqrt(2 * np.log(surface.size))
    return float(surface.max() / chance) if chance > 0 else np.inf
