"""Tell the consecutive slices of a volume from images of unrelated fields of view.

Two images count as related if their phase correlation has a clear peak; see `similarity`.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.noise import median_haar_noise_ratio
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
FINE_LIMIT = 0.2
"""Frequency below which images are compared, in cycles per pixel."""
COARSE_LIMIT = 0.07
"""The same for a second comparison, since heavy noise leaves only the lowest frequencies."""
HEAVY_NOISE_RATIO = 0.5
"""Noise, relative to the contrast of an image, from which it can hide what sections have in common."""
CANNOT_TELL = (
    "we cannot tell whether these files are consecutive slices, since their fields differ or noise hides "
    "what they have in common"
)


def are_unrelated(stack: Source, only_if_clean: bool = False) -> bool:
    """Return whether most sampled pairs of consecutive slices have no structure in common.

    With `only_if_clean`, slices whose noise could hide that structure do not count as unrelated.
    """
    stack.look_for_data_bar()
    windows = central_windows(
        stack.voxels, range(stack.shape[0] - 1), COMPARISON_WINDOW, COMPARED_PAIRS, stack.valid
    )
    pairs = [stack.read(z, z + 2, y, x) for z, y, x in windows]
    if only_if_clean and median_haar_noise_ratio(first for first, _ in pairs) > HEAVY_NOISE_RATIO:
        return False
    return bool(pairs) and float(np.median([similarity(*pair) for pair in pairs])) < MIN_SIMILARITY


def similarity(first: NDArray[Any], second: NDArray[Any]) -> float:
    """Return the highest correlation of two images at any shift, relative to that expected by chance.

    The spectrum is whitened, so that shading and data bars count little, and limited to low frequencies, so
    that noise does not hide the structure. Blank images count as similar.
    """
    height, width = first.shape
    narrow = np.outer(np.hanning(height), np.hanning(width))
    frequency = np.hypot(np.fft.fftfreq(height)[:, None], np.fft.rfftfreq(width))
    phases, wide_phases = (_phase_differences(first, second, taper) for taper in (narrow, np.sqrt(narrow)))

    def peak(phases: NDArray[Any], limit: float) -> float:
        within_limit = phases * (frequency < limit)
        return _peak_height(np.fft.irfft2(within_limit, first.shape))

    # At low frequencies, two similar organelles in the centre can match, and so can the rim of an aperture.
    # So the match must show through both tapers.
    coarse = min(peak(phases, COARSE_LIMIT), peak(wide_phases, COARSE_LIMIT))
    return max(peak(phases, FINE_LIMIT), coarse)


def _phase_differences(first: NDArray[Any], second: NDArray[Any], taper: NDArray[Any]) -> NDArray[Any]:
    """Return the whitened cross-power spectrum of two tapered images."""
    spectra = [np.fft.rfft2((image - image.mean()) * taper) for image in (first, second)]
    cross_power = spectra[0] * spectra[1].conj()
    return np.asarray(cross_power / (np.abs(cross_power) + 1e-12))


def _peak_height(correlation: NDArray[Any]) -> float:
    """Return the maximum, relative to sigma * sqrt(2 ln n), which n Gaussian values reach by chance."""
    chance_peak = correlation.std() * np.sqrt(2 * np.log(correlation.size))
    return float(correlation.max() / chance_peak) if chance_peak > 0 else np.inf
