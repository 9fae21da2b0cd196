"""Reduce the noise of one detector's image (y, x) with other detectors that recorded the same scan.

The result keeps the contrast of one detector, the *primary* one; the others are *secondary*. The images are
split into frequency *bands* (differences of Gaussians), and each band is averaged with inverse-variance
weights. Wherever a secondary detector differs from the primary one by more than noise in any band, it is
ignored in all bands, and the primary image is smoothed to a similar noise level instead. A constant shift
between the detectors, as from a slower amplifier, is corrected first.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise

import numpy as np
from numpy.typing import NDArray
from scipy import ndimage

from emdiffuse.acquisition.frames.contrast import (
    high_pass,
    mean_product,
    predict_from_nearby_rows,
    relative_gain,
)
from emdiffuse.imaging.noise import EPSILON, laplacian_noise_variance
from emdiffuse.imaging.phase_correlation import phase_correlation, subpixel_peak, windowed_spectrum
from emdiffuse.imaging.resampling import CUBIC_TAP_OFFSETS, keys_weights
from emdiffuse.imaging.warping import Image, correlation

BAND_SIGMAS = (1.0, 2.0, 4.0)
"""Sigmas, in pixels, of the Gaussians between the bands. Coarser structure is the primary detector's."""
WINDOW_SIGMA = 5.0
"""Sigma, in pixels, of the window in which detectors are compared."""
TRUNCATE = 3.0
"""Radius of the Gaussian filters in sigmas; `HALO` must cover it."""
FEATURE_WINDOW_SIGMAS = (2.0, 2.0, 3.0)
"""Sigmas of the windows, per band, in which small features are looked for."""
MIN_EXCESS_ENERGY = 2.5
"""Energy of the difference between detectors, relative to its noise, at which the weight starts to fall."""
MAX_EXCESS_ENERGY = 4.0
"""The relative energy at which the weight reaches zero."""
DISAGREEMENT_RADIUS = 3
"""Distance in pixels by which a disagreement is widened."""
MIN_OFFSET = 0.2
"""Offset between detectors, in pixels, below which it is not corrected."""
MAX_OFFSET = 8
"""Offset, in pixels, beyond which a detector is not used."""
HALO = int(TRUNCATE * (BAND_SIGMAS[-1] + WINDOW_SIGMA)) + MAX_OFFSET + 2
"""Distance in pixels beyond which a pixel has no influence on the result."""
MIN_CORRELATION = 0.25
"""Smallest correlation, in the coarsest band, of a detector that is used."""
MIN_ROW_CORRELATION = 0.03
"""Correlation of pixels with the rows a few pixels away, above which an image shows more than noise."""
MIN_RELATIVE_CORRELATION = 0.8
"""Fraction of the best correlation from which a patch shows the same contrast in both detectors."""
NOISE_MARGIN = 1.3
"""Factor by which the noise of a band may exceed its prediction from the finest detail."""
MAX_PRIMARY_NOISE_FRACTION = 0.98
"""Largest fraction of the difference that is the primary detector's noise, so that weights stay finite."""


@dataclass(frozen=True)
class DetectorMatch:
    """How a secondary detector relates to the primary one.

    * offset: the shift (y, x) from a pixel of the primary detector to the same point in the secondary one.
    * gain: its contrast relative to the primary detector; negative if it is inverted.
    * primary_noise: the noise variance of the primary detector in each band.
    * difference_noise: the noise variance of the difference between the two in each band.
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


def _frequency_bands(image: Image) -> list[Image]:
    """Return the bands of an image, from the finest to the coarsest."""
    blurred = [_blur(image, sigma) for sigma in BAND_SIGMAS]
    return [fine - coarse for fine, coarse in pairwise([image, *blurred])]


def shows_structure(patches: Sequence[Image]) -> bool:
    """Return whether a detector recorded more than noise."""
    details = (high_pass(patch) for patch in patches)
    correlations = [correlation(patch, predict_from_nearby_rows(patch)) for patch in details]
    return bool(np.mean(correlations) > MIN_ROW_CORRELATION)


def match_detector(
    primary: Sequence[Image], secondary: Sequence[Image], align: bool = True
) -> DetectorMatch | None:
    """Compare the same patches of two detectors; return None if their contrast agrees in too few."""
    # Register the secondary detector, and crop the margin that its offset leaves unknown.
    offset = _find_offset(primary, secondary) if align else (0.0, 0.0)
    margin = int(np.ceil(np.abs(offset).max()))
    if margin > MAX_OFFSET:
        return None
    inner = (slice(margin, -margin or None),) * 2
    pairs = [(a[inner], _shift_image(b, offset)[inner]) for a, b in zip(primary, secondary, strict=True)]

    # Keep the patches that correlate best in the coarsest band. The contrast may be inverted.
    agreement = np.array(
        [correlation(_frequency_bands(first)[-1], _frequency_bands(second)[-1]) for first, second in pairs]
    )
    agreement *= np.sign(agreement.sum())
    best = np.quantile(agreement, 0.75)
    if best < MIN_CORRELATION:
        return None
    pairs = [
        pair for pair, score in zip(pairs, agreement, strict=True) if score >= MIN_RELATIVE_CORRELATION * best
    ]

    # At the same gain, the variance that a detector does not share is its noise.
    gain = float(np.median([relative_gain(second, first) for first, second in pairs]))
    variances = [_independent_variances(first, second / gain) for first, second in pairs]
    primary_variance, secondary_variance = np.median(variances, axis=0).T

    # Detail that only the primary detector resolves is unshared too, but is not noise. Noise has a similar
    # spectrum in both detectors, so its ratio at the highest frequencies bounds that in each band.
    ratio = np.median(
        [laplacian_noise_variance(first) / laplacian_noise_variance(second / gain) for first, second in pairs]
    )
    difference = np.maximum(primary_variance + secondary_variance, EPSILON)
    bounded_variance = np.minimum(primary_variance, NOISE_MARGIN * ratio * secondary_variance)
    primary_noise = np.clip(bounded_variance, 0, MAX_PRIMARY_NOISE_FRACTION * difference)
    return DetectorMatch(offset, gain, primary_noise, difference)


def _find_offset(primary: Sequence[Image], secondary: Sequence[Image]) -> tuple[float, float]:
    """Return the offset of two detectors, whatever the sign of their contrast; 0 if it is negligible."""
    fixed, moving = (windowed_spectrum(np.stack(patches), taper=0.5) for patches in (primary, secondary))
    surface = phase_correlation(fixed, moving, band=(1.0, 4.0)).sum(0)
    offset = subpixel_peak(np.abs(surface))
    y, x = np.where(np.abs(offset) < MIN_OFFSET, 0.0, offset).tolist()
    return y, x


def _shift_image(image: Image, offset: Sequence[float]) -> Image:
    """Sample an image at an offset (y, x) from each pixel, by cubic interpolation."""
    for axis, distance in enumerate(offset):
        if distance:
            # Build a centred kernel that is 0 except for the four cubic weights around the offset.
            whole, fraction = divmod(distance, 1)
            weights = np.zeros(2 * (abs(int(whole)) + 2) + 1)
            weights[len(weights) // 2 + int(whole) + CUBIC_TAP_OFFSETS] = keys_weights(np.array(fraction))
            image = ndimage.correlate1d(image, weights, axis, mode="nearest")
    return image


def _independent_variances(first: Image, second: Image) -> list[tuple[float, float]]:
    """Return, for each band, the variance of each image that the other does not share."""
    bands = zip(_frequency_bands(first), _frequency_bands(second), strict=True)
    return [(mean_product(a, a - b), mean_product(b, b - a)) for a, b in bands]


def fuse_detectors(primary: Image, secondaries: Sequence[Image], matches: Sequence[DetectorMatch]) -> Image:
    """Return the primary image with less noise. It stays unchanged near NaN."""
    corrections = np.zeros((len(BAND_SIGMAS), *primary.shape))
    weights = np.ones_like(corrections)
    disagreement = np.ones_like(primary)
    for image, match in zip(secondaries, matches, strict=True):
        # The secondary detector counts only where it differs by no more than noise.
        differences = _frequency_bands(_shift_image(image, match.offset) / match.gain - primary)
        agreement = _agreement_map(differences, match)
        disagreement = np.minimum(disagreement, 1 - agreement)

        # In each band, the local Wiener gain of the difference gives an inverse-variance weight.
        for band, difference in enumerate(differences):
            energy = np.maximum(_blur(difference**2, WINDOW_SIGMA), match.difference_noise[band])
            wiener_gain = agreement * match.primary_noise[band] / energy
            weight = np.nan_to_num(wiener_gain / (1 - wiener_gain))
            corrections[band] += weight * np.nan_to_num(difference)
            weights[band] += weight

    # Take the weighted mean, and filter the primary image where no other detector agrees with it.
    fused = primary + (corrections / weights).sum(0)
    if matches:
        fused = fused - disagreement * _excess_noise(primary, matches)
    return np.asarray(fused, np.float32)


def _excess_noise(primary: Image, matches: Sequence[DetectorMatch]) -> Image:
    """Estimate the noise that the primary image has beyond that of the fused one, with a local Wiener filter.

    A denoiser would mistake a small patch of stronger noise for structure, and keep it.
    """
    noise = matches[0].primary_noise
    # Fusion would divide the noise's amplitude by the root of the total weight. So at most the fraction
    # 1 - 1 / sqrt(weight) of each band is removed.
    weight = 1 + sum(match.weights for match in matches)
    excess = np.zeros_like(primary)
    for band, variance, limit in zip(_frequency_bands(primary), noise, 1 - weight**-0.5, strict=True):
        energy = _blur(band**2, FEATURE_WINDOW_SIGMAS[-1]) + EPSILON
        excess += np.nan_to_num(band * np.minimum(variance / energy, limit))
    return excess


def _agreement_map(differences: Sequence[Image], match: DetectorMatch) -> Image:
    """Return a map that falls from 1 to 0 around what only one of two detectors shows."""
    bands = zip(differences, FEATURE_WINDOW_SIGMAS, match.difference_noise, strict=True)
    excesses = [_blur(np.nan_to_num(band) ** 2, window) / noise for band, window, noise in bands]
    # The worst band decides, also for the pixels around it.
    excess = ndimage.maximum_filter(np.max(excesses, axis=0), 2 * DISAGREEMENT_RADIUS + 1)
    agreement = (MAX_EXCESS_ENERGY - excess) / (MAX_EXCESS_ENERGY - MIN_EXCESS_ENERGY)
    return np.asarray(np.clip(agreement, 0, 1), np.float32)
