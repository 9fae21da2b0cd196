"""Reduce the noise of one detector's image (y, x) with other detectors that recorded the same scan.

The result keeps the contrast of the primary detector. In each frequency band, the detectors are averaged with
inverse-variance weights. Wherever the two differ by more than their noise in any band, the secondary detector
is ignored in all bands, and the primary one is smoothed to a similar noise level. A constant offset between
them, as from a slower amplifier, is corrected first.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise

import numpy as np
from numpy.typing import NDArray
from scipy import ndimage

from emdiffuse.acquisition.frames.contrast import detail, mean_product, relative_gain, surroundings
from emdiffuse.imaging.noise import TINY, laplacian_noise_variance
from emdiffuse.imaging.phase_correlation import peak, phase_correlation, spectrum_of
from emdiffuse.imaging.resampling import TAPS, keys_weights
from emdiffuse.imaging.warping import Image, correlation

SCALES = (1.0, 2.0, 4.0)
"""Sigmas, in pixels, of the Gaussians between the bands. Coarser structure is the primary detector's."""
WINDOW = 5.0
"""Sigma, in pixels, of the window in which detectors are compared."""
TRUNCATE = 3.0
"""Radius of the Gaussian filters in sigmas; `HALO` must cover it."""
FEATURE_WINDOWS = (2.0, 2.0, 3.0)
"""Sigmas of the windows, per band, in which small features are looked for."""
MIN_EXCESS, MAX_EXCESS = 2.5, 4.0
"""Energy of the difference, relative to its noise, at which the weight starts to fall and reaches zero."""
SPREAD = 3
"""Distance in pixels by which a disagreement is widened."""
MIN_OFFSET, MAX_OFFSET = 0.2, 8
"""Smallest and largest offset between detectors that is corrected, in pixels."""
HALO = int(TRUNCATE * (SCALES[-1] + WINDOW)) + MAX_OFFSET + 2
"""Distance in pixels beyond which a pixel has no influence on the result."""
LEAST_AGREEMENT = 0.25
"""Smallest correlation, in the coarsest band, of a detector that is used."""
NEARLY_BEST = 0.8
"""Fraction of the best correlation from which a patch shows the same contrast in both detectors."""
NOISE_MARGIN, MAX_PRIMARY_NOISE = 1.3, 0.98
"""Factor by which the noise of a band may exceed its prediction from the finest detail, and the largest
fraction of the difference that is the primary detector's noise, so that the weights stay finite."""


@dataclass(frozen=True)
class Match:
    """A secondary detector's gain, and per band the noise variance of the primary and of their difference.

    `offset` (y, x) leads from a pixel of the primary detector to the same point in the secondary one.
    """

    offset: tuple[float, float]
    gain: float
    primary_noise: NDArray[np.float64]
    difference_noise: NDArray[np.float64]

    @property
    def weights(self) -> NDArray[np.float64]:
        """Weight in each band where the contrast agrees, relative to the primary detector."""
        return self.primary_noise / (self.difference_noise - self.primary_noise)


def _blur(image: Image, sigma: float) -> Image:
    """Filter with SciPy, whose rounding, unlike OpenCV's, does not depend on the size of the array."""
    return np.asarray(ndimage.gaussian_filter(image, sigma, truncate=TRUNCATE))


def _bands(image: Image) -> list[Image]:
    return [fine - coarse for fine, coarse in pairwise([image, *(_blur(image, sigma) for sigma in SCALES)])]


def shows_structure(patches: Sequence[Image]) -> bool:
    """Return whether a detector recorded more than noise."""
    return bool(np.mean([correlation(patch, surroundings(patch)) for patch in map(detail, patches)]) > 0.03)


def match_detector(primary: Sequence[Image], secondary: Sequence[Image], align: bool = True) -> Match | None:
    """Compare the same patches of two detectors; return None if their contrast agrees in too few."""
    # Register the secondary detector, and crop the margin that its offset leaves unknown.
    offset = _find_offset(primary, secondary) if align else (0.0, 0.0)
    margin = int(np.ceil(np.abs(offset).max()))
    if margin > MAX_OFFSET:
        return None
    inner = (slice(margin, -margin or None),) * 2
    pairs = [(a[inner], _shifted(b, offset)[inner]) for a, b in zip(primary, secondary, strict=True)]

    # Keep the patches that correlate best in the coarsest band. The contrast may be inverted.
    agreement = np.array([correlation(_bands(first)[-1], _bands(second)[-1]) for first, second in pairs])
    agreement *= np.sign(agreement.sum())
    best = np.quantile(agreement, 0.75)
    if best < LEAST_AGREEMENT:
        return None
    pairs = [pair for pair, score in zip(pairs, agreement, strict=True) if score >= NEARLY_BEST * best]

    # At the same gain, the variance that a detector does not share is its noise.
    gain = float(np.median([relative_gain(second, first) for first, second in pairs]))
    first, second = np.median([_unshared(first, second / gain) for first, second in pairs], axis=0).T

    # Detail that only the primary detector resolves is unshared too, but is not noise. Noise has a similar
    # spectrum in both detectors, so its ratio at the highest frequencies bounds that in each band.
    ratio = np.median(
        [laplacian_noise_variance(first) / laplacian_noise_variance(second / gain) for first, second in pairs]
    )
    difference = np.maximum(first + second, TINY)
    primary_noise = np.clip(
        np.minimum(first, NOISE_MARGIN * ratio * second), 0, MAX_PRIMARY_NOISE * difference
    )
    return Match(offset, gain, primary_noise, difference)


def _find_offset(primary: Sequence[Image], secondary: Sequence[Image]) -> tuple[float, float]:
    """Return the offset of two detectors, whatever the sign of their contrast; 0 if it is negligible."""
    fixed, moving = (spectrum_of(np.stack(patches), taper=0.5) for patches in (primary, secondary))
    surface = phase_correlation(fixed, moving, band=(1.0, 4.0)).sum(0)
    offset = peak(np.abs(surface))
    y, x = np.where(np.abs(offset) < MIN_OFFSET, 0.0, offset).tolist()
    return y, x


def _shifted(image: Image, offset: Sequence[float]) -> Image:
    """Sample an image at an offset (y, x) from each pixel, by cubic interpolation."""
    for axis, distance in enumerate(offset):
        if distance:
            whole, fraction = divmod(distance, 1)
            weights = np.zeros(2 * (abs(int(whole)) + 2) + 1)
            weights[len(weights) // 2 + int(whole) + TAPS] = keys_weights(np.array(fraction))
            image = ndimage.correlate1d(image, weights, axis, mode="nearest")
    return image


def _unshared(first: Image, second: Image) -> list[tuple[float, float]]:
    """Return, for each band, the variance of each image that the other does not share."""
    bands = zip(_bands(first), _bands(second), strict=True)
    return [(mean_product(a, a - b), mean_product(b, b - a)) for a, b in bands]


def fuse(primary: Image, secondaries: Sequence[Image], matches: Sequence[Match]) -> Image:
    """Return the primary image with less noise. It stays unchanged near NaN."""
    corrections = np.zeros((len(SCALES), *primary.shape))
    weights = np.ones_like(corrections)
    alone = np.ones_like(primary)
    for image, match in zip(secondaries, matches, strict=True):
        # The secondary detector counts only where it differs by no more than noise.
        differences = _bands(_shifted(image, match.offset) / match.gain - primary)
        agreement = _agreement(differences, match)
        alone = np.minimum(alone, 1 - agreement)

        # In each band, the local Wiener gain of the difference gives an inverse-variance weight.
        for band, difference in enumerate(differences):
            energy = np.maximum(_blur(difference**2, WINDOW), match.difference_noise[band])
            wiener_gain = agreement * match.primary_noise[band] / energy
            weight = np.nan_to_num(wiener_gain / (1 - wiener_gain))
            corrections[band] += weight * np.nan_to_num(difference)
            weights[band] += weight

    # Take the weighted mean, and filter the primary image where it is left alone.
    fused = primary + (corrections / weights).sum(0)
    return np.asarray(fused - alone * _excess_noise(primary, matches) if matches else fused, np.float32)


def _excess_noise(primary: Image, matches: Sequence[Match]) -> Image:
    """Estimate the noise that the primary image has beyond that of the fused one, with a local Wiener filter.

    A denoiser would take a small patch of stronger noise for structure, and keep it.
    """
    noise = matches[0].primary_noise
    # Fusion divides the noise's amplitude by the root of the total weight, which limits what is removed.
    weight = 1 + sum(match.weights for match in matches)
    excess = np.zeros_like(primary)
    for band, variance, limit in zip(_bands(primary), noise, 1 - weight**-0.5, strict=True):
        energy = _blur(band**2, FEATURE_WINDOWS[-1]) + TINY
        excess += np.nan_to_num(band * np.minimum(variance / energy, limit))
    return excess


def _agreement(differences: Sequence[Image], match: Match) -> Image:
    """Return a map that falls from 1 to 0 around what only one of two detectors shows."""
    bands = zip(differences, FEATURE_WINDOWS, match.difference_noise, strict=True)
    excesses = [_blur(np.nan_to_num(band) ** 2, window) / noise for band, window, noise in bands]
    # The worst band decides, also for the pixels around it.
    excess = ndimage.maximum_filter(np.max(excesses, axis=0), 2 * SPREAD + 1)
    return np.asarray(np.clip((MAX_EXCESS - excess) / (MAX_EXCESS - MIN_EXCESS), 0, 1), np.float32)
