"""Describe a slice by its thumbnail, and compare it with the preceding ones; see `odd_slices`."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import NamedTuple

import numpy as np
from numpy.typing import ArrayLike, NDArray

from emdiffuse.imaging.fill import fill_mask
from emdiffuse.imaging.morphology import Mask, covered_fraction, dilate
from emdiffuse.imaging.phase_correlation import (
    BAND_PASS_SIGMAS,
    LARGE_SHIFT_PENALTY,
    Spectrum,
    crop_to_radii,
    integer_peak,
    phase_correlation,
    windowed_spectrum,
)
from emdiffuse.imaging.warping import Image, gaussian_blur

MAX_LAG = 3
"""Number of preceding slices that a slice is compared with; bridges two odd slices in a row."""
MIN_CELL_SIDE = 24
"""Minimum side of a contrast cell, in pixels."""
MAX_CELLS_PER_SIDE = 8
"""Maximum number of cells along a side."""
MAX_PADDING_FRACTION = 0.5
"""Fraction of padding above which a cell is empty."""
MAX_EQUAL_FRACTION = 0.3
"""Fraction of equal adjacent pixels above which runs of one value are chance, and not padding."""
COARSE_SIGMA = 6.0
"""Smoothing that leaves only the coarse structure of a thumbnail, in its pixels."""

SlicePair = tuple[int, int]


class SliceFeatures(NamedTuple):
    """What is needed of a slice's thumbnail to compare it with others.

    * texture: the band-passed thumbnail.
    * spectrum: the Fourier transform of the texture.
    * contrast: the contrast of each cell (rows, columns).
    * extent: the side of the part that is not padding, as a fraction of the thumbnail's side.
    * thumbnail: the thumbnail minus its `median`, with 0 in the `padding`.
    * coarse: its coarse structure, which includes hardly any noise, with a mean of 0.
    """

    texture: Image
    spectrum: Spectrum
    contrast: NDArray[np.float64]
    extent: float
    thumbnail: Image
    padding: Mask
    median: float
    coarse: Image

    @property
    def deviation(self) -> float:
        """The standard deviation of the thumbnail without its padding."""
        return float(np.std(self.thumbnail, dtype=np.float64, where=~self.padding))

    @property
    def coarse_deviation(self) -> float:
        """The standard deviation of the coarse structure without the padding."""
        return float(np.std(self.coarse, dtype=np.float64, where=~self.padding))


def slice_features(thumbnail: Image) -> SliceFeatures:
    """Compute the features of a thumbnail (y, x)."""
    padding = _padding(thumbnail)
    median = float(np.median(thumbnail[~padding]))
    # The edge of the padding is the same in every slice, and must not make them look alike.
    thumbnail = np.where(padding, 0, thumbnail - median)
    weight = (~padding).astype(np.float32)
    fine, broad = (
        weight * gaussian_blur(thumbnail, sigma) / (gaussian_blur(weight, sigma) + 1e-6)
        for sigma in BAND_PASS_SIGMAS
    )
    texture = fine - broad
    spread = 1.5 * float(np.median(np.abs(texture[~padding]))) or 1.0
    texture = np.clip(texture, -3 * spread, 3 * spread) / spread  # holes and folds must not dominate
    extent = float(np.sqrt(1 - padding.mean()))
    spectrum = windowed_spectrum(texture, taper=0.5)
    contrast = _cell_contrasts(fine, padding)
    coarse = gaussian_blur(thumbnail, COARSE_SIGMA)
    coarse -= coarse.mean(dtype=np.float64)
    return SliceFeatures(texture, spectrum, contrast, extent, thumbnail, padding, median, coarse)


def _padding(thumbnail: Image) -> Mask:
    """Return the pixels without data; none in an image of a few counts, whose values are equal by chance."""
    padding = dilate(fill_mask(thumbnail), 1)  # binning mixes it into the adjacent pixels
    equal = (thumbnail == np.roll(thumbnail, 1, 0))[~padding]
    return padding if equal.size and equal.mean() < MAX_EQUAL_FRACTION else np.zeros_like(padding)


def _cell_contrasts(image: Image, padding: Mask) -> NDArray[np.float64]:
    """Return the contrast in a grid of cells; 0 in those that are mostly padding."""
    rows, columns = (min(max(n // MIN_CELL_SIDE, 1), MAX_CELLS_PER_SIDE) for n in image.shape)
    height = image.shape[0] // rows
    width = image.shape[1] // columns
    cells, padded = (
        part[: rows * height, : columns * width].reshape(rows, height, columns, width)[:, ::2, :, ::2]
        for part in (image, padding)
    )
    low, high = np.percentile(cells, (20, 80), axis=(1, 3))
    return np.where(padded.mean((1, 3)) > MAX_PADDING_FRACTION, 0.0, high - low)


class SliceComparison(NamedTuple):
    """The comparison of a slice with the preceding ones. The mappings are keyed by pairs of slice numbers.

    * contrast: the contrast of each cell (rows, columns).
    * heights: the heights of the positive and the negative peak of the phase correlation.
    * differences: 1 minus the absolute correlation with the slice directly before.
    * margin_change: the area by which the padding differs from the slice before, relative to the tissue.
    * median, deviation: the median and standard deviation of the intensities, without the padding.
    * correlations: the correlations of the coarse structure, without a shift.
    """

    contrast: NDArray[np.float64]
    heights: dict[SlicePair, tuple[float, float]]
    differences: dict[SlicePair, float]
    margin_change: float = 0.0
    median: float = 0.0
    deviation: float = np.inf
    correlations: Mapping[SlicePair, float] = {}


class SliceComparer:
    """Compares each slice that it is given with the preceding ones."""

    def __init__(self) -> None:
        self._recent: deque[tuple[int, SliceFeatures]] = deque(maxlen=MAX_LAG)

    def compare(self, z: int, current: SliceFeatures) -> SliceComparison:
        """Compare the next slice."""
        compared = SliceComparison(current.contrast, {}, {})
        if current.extent * min(current.texture.shape) < 2 * MIN_CELL_SIDE or not current.contrast.any():
            return compared
        correlations = {
            (n, z): overlap_correlation(other.coarse, current.coarse) for n, other in self._recent
        }
        compared = compared._replace(
            median=current.median, deviation=current.deviation, correlations=correlations
        )
        for earlier_z, earlier in self._recent:
            surface = correlation_z_scores(
                earlier.spectrum, current.spectrum, max(earlier.extent, current.extent)
            )
            compared.heights[earlier_z, z] = peak_heights(surface)
            if earlier_z == z - 1:
                shift = integer_peak(np.abs(surface))
                correlation = overlap_correlation(earlier.texture, current.texture, shift)
                compared.differences[z - 1, z] = 1 - abs(correlation)
                changed = covered_fraction(earlier.padding != current.padding)
                compared = compared._replace(margin_change=changed / current.extent**2)
        self._recent.append((z, current))
        return compared


def correlation_z_scores(fixed: Spectrum, moving: Spectrum, extent: float) -> Image:
    """Return the phase correlation for shifts of up to a third of the tissue, in standard deviations."""
    surface = crop_to_radii(phase_correlation(fixed, moving, band=None), np.divide(fixed.shape, 3 / extent))
    return np.asarray(surface / (surface.std() + 1e-12), np.float32)


def peak_heights(surface: Image) -> tuple[float, float]:
    """Return the heights of the positive and of the negative peak."""
    near = crop_to_radii(surface, np.divide(surface.shape, 8))
    same, opposite = (
        float(max(np.max(sign * near), np.max(sign * surface) / LARGE_SHIFT_PENALTY)) for sign in (1, -1)
    )
    return same, opposite


def overlap_correlation(fixed: Image, moving: Image, shift: ArrayLike = (0, 0)) -> float:
    """Return the correlation of two zero-mean textures where they overlap at an integer shift (y, x)."""
    overlaps = (
        texture[tuple(slice(max(d, 0), min(d, 0) or None) for d in sign * np.asarray(shift))]
        for texture, sign in ((fixed, -1), (moving, 1))
    )
    a, b = (part.astype(np.float64).ravel() for part in overlaps)
    return float(a @ b) / (float(np.linalg.norm(a) * np.linalg.norm(b)) + 1e-12)


def coarse_correlation(first: SliceFeatures, second: SliceFeatures) -> float:
    """Return the correlation of two slices' coarse structure, at the shift where one looks inverted."""
    shift = integer_peak(
        -correlation_z_scores(first.spectrum, second.spectrum, max(first.extent, second.extent))
    )
    return overlap_correlation(first.coarse, second.coarse, shift)
