"""Tell the consecutive slices of a volume from images of unrelated fields of view.

Two images count as related if their phase correlation has a clear peak; see `similarity`.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.sampling import central_windows
from emdiffuse.readers.base import Source

COMPARED_PAIRS = 5
"""Number of pairs of consecutive slices that are compared."""
COMPARISON_WINDOW = 512
"""Side of the window of tissue in which slices are compared, in pixels."""
MIN_COMPARABLE_SIDE = 64
"""Side of the smallest images in which common structure is reliably found."""
MIN_SIMILARITY = 1.5
"""Similarity above which two images show the same field; that of unrelated ones is 1.0 to 1.3."""
BAND_LIMITS = (0.2, 0.07)
"""Frequencies below which images are compared, in cycles per pixel. Heavy noise leaves only the lowest."""
CANNOT_TELL = (
    "we cannot tell whether these files are consecutive slices, since their fields differ or noise hides "
    "what they have in common"
)


def are_unrelated(stack: Source) -> bool:
    """Return whether most sampled pairs of consecutive slices have no structure in common."""
    stack.look_for_data_bar()
    windows = central_windows(
        stack.voxels, range(stack.shape[0] - 1), COMPARISON_WINDOW, COMPARED_PAIRS, stack.valid
    )
    similarities = [similarity(*stack.read(z, z + 2, y, x)) for z, y, x in windows]
    return bool(windows) and float(np.median(similarities)) < MIN_SIMILARITY


def similarity(first: NDArray[Any], second: NDArray[Any]) -> float:
    """Return the highest correlation of two images at any shift, relative to that expected by chance.

    The spectrum is whitened, so that shading and data bars count little, and limited to low frequencies, so
    that noise does not hide the structure. Blank images count as similar.
    """
    # Compute the cross-power spectrum of the tapered images.
    height, width = first.shape
    taper = np.outer(np.hanning(height), np.hanning(width))
    spectra = [np.fft.rfft2((image - image.mean()) * taper) for image in (first, second)]
    cross_power = spectra[0] * spectra[1].conj()
    phases = cross_power / (np.abs(cross_power) + 1e-12)
    frequency = np.hypot(np.fft.fftfreq(height)[:, None], np.fft.rfftfreq(width))
    return max(
        _peak_height(np.fft.irfft2(phases * (frequency < limit), first.shape)) for limit in BAND_LIMITS
    )


def _peak_height(correlation: NDArray[Any]) -> float:
    """Return the maximum, relative to sigma * sqrt(2 ln n), which n Gaussian values reach by chance."""
    chance_peak = correlation.std() * np.sqrt(2 * np.log(correlation.size))
    return float(correlation.max() / chance_peak) if chance_peak > 0 else np.inf
