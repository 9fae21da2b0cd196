"""Measure how well each slice of a stack resembles the preceding ones.

`odd_slices` uses these measurements to find blank, repeated, inverted and magnified slices.

* A *thumbnail* is a binned slice (y, x). Its *texture* is the thumbnail after a band-pass filter.
* *Padding* is the area without data, which is filled with a constant value.
* *Cells* are the rectangles of a coarse grid over a thumbnail. The contrast is measured in each of them.
* Two slices of the same tissue have a peak in their phase correlation, which is negative if one of them is
  inverted. The *height* of a peak is in standard deviations of the correlation surface.
"""

from collections import deque
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import ArrayLike, NDArray

from emdiffuse.imaging.fill import fill_mask
from emdiffuse.imaging.medians import median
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
from emdiffuse.runtime.threads import map_in_threads

MAX_LAG = 3
"""Number of preceding slices that a slice is compared with, enough to skip two defective ones in a row."""
MIN_CELL_SIDE = 24
"""Minimum side of a contrast cell, in pixels."""
MAX_CELLS_PER_SIDE = 8
"""Maximum number of cells along a side."""
MAX_PADDING_FRACTION = 0.5
"""Fraction of padding above which a cell is empty."""
MAX_EQUAL_FRACTION = 0.3
"""If this fraction of the pixels equal the pixel above them, constant areas are chance, and not padding."""
COARSE_SIGMA = 6.0
"""Smoothing that leaves only the coarse structure of a thumbnail, in its pixels."""

MAD_TO_DEVIATION = 1.5
"""Approximate ratio of the standard deviation of a Gaussian to its median absolute deviation."""
TEXTURE_CLIP = 3
"""Standard deviations at which a texture is clipped, so that holes and folds do not dominate it."""
CONTRAST_PERCENTILES = (20, 80)
"""Percentiles of a cell's intensities whose difference is its contrast."""
MAX_SHIFT_DIVISOR = 3
"""Shifts are searched up to the side of the area with data, divided by this number."""
SMALL_SHIFT_DIVISOR = 8
"""A shift is small up to the side of the searched range of shifts, divided by this number."""

SlicePair = tuple[int, int]
"""The numbers of an earlier and a later slice."""


class SliceFeatures(NamedTuple):
    """What is needed of a slice's thumbnail to compare it with others.

    * texture: the band-passed thumbnail.
    * spectrum: the Fourier transform of the texture.
    * contrast: the contrast of each cell (rows, columns).
    * extent: the side of the part that is not padding, as a fraction of the thumbnail's side.
    * thumbnail: the thumbnail minus its `median`, with 0 in the `padding`.
    * coarse: the strongly smoothed thumbnail, which has hardly any noise, with a mean of 0.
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
    def is_usable(self) -> bool:
        """Whether the slice shows enough to be compared."""
        return self.extent * min(self.texture.shape) >= 2 * MIN_CELL_SIDE and bool(self.contrast.any())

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
    level = float(median(thumbnail[~padding]))
    # The edge of the padding is the same in every slice, and must not make them look alike.
    thumbnail = np.where(padding, 0, thumbnail - level)

    # The band-pass filter is a difference of Gaussians.
    fine, broad = (_blur_without_padding(thumbnail, padding, sigma) for sigma in BAND_PASS_SIGMAS)
    texture = fine - broad
    spread = MAD_TO_DEVIATION * float(median(np.abs(texture[~padding]))) or 1.0
    texture = np.clip(texture, -TEXTURE_CLIP * spread, TEXTURE_CLIP * spread) / spread

    extent = float(np.sqrt(1 - padding.mean()))
    spectrum = windowed_spectrum(texture, taper=0.5)
    contrast = _cell_contrasts(fine, padding)
    coarse = gaussian_blur(thumbnail, COARSE_SIGMA)
    coarse -= coarse.mean(dtype=np.float64)
    return SliceFeatures(texture, spectrum, contrast, extent, thumbnail, padding, level, coarse)


def _blur_without_padding(thumbnail: Image, padding: Mask, sigma: float) -> Image:
    """Smooth a thumbnail whose padding is 0 by normalised convolution, so that the padding has no effect."""
    weight = (~padding).astype(np.float32)
    return weight * gaussian_blur(thumbnail, sigma) / (gaussian_blur(weight, sigma) + 1e-6)


def _padding(thumbnail: Image) -> Mask:
    """Return the mask of the padding.

    An image with very few grey levels has constant areas by chance, so it is taken to have no padding.
    """
    padding = dilate(fill_mask(thumbnail), 1)  # binning mixes the padding into the adjacent pixels
    equals_above = (thumbnail == np.roll(thumbnail, 1, axis=0))[~padding]
    if equals_above.size and equals_above.mean() < MAX_EQUAL_FRACTION:
        return padding
    return np.zeros_like(padding)


def _cell_contrasts(image: Image, padding: Mask) -> NDArray[np.float64]:
    """Return the contrast in a grid of cells; 0 in those that are mostly padding."""
    rows, columns = (min(max(n // MIN_CELL_SIDE, 1), MAX_CELLS_PER_SIDE) for n in image.shape)
    height = image.shape[0] // rows
    width = image.shape[1] // columns

    def split_into_cells(plane: NDArray[Any]) -> NDArray[Any]:
        """Return every second pixel of each cell, as (row, y, column, x)."""
        cells = plane[: rows * height, : columns * width].reshape(rows, height, columns, width)
        return cells[:, ::2, :, ::2]

    low, high = np.percentile(split_into_cells(image), CONTRAST_PERCENTILES, axis=(1, 3))
    padding_fraction = split_into_cells(padding).mean(axis=(1, 3))
    return np.where(padding_fraction > MAX_PADDING_FRACTION, 0.0, high - low)


class SliceComparison(NamedTuple):
    """The comparison of a slice with the preceding ones. The mappings are keyed by pairs of slice numbers.

    * contrast: the contrast of each cell (rows, columns).
    * heights: the heights of the positive and the negative peak of the phase correlation.
    * differences: 1 minus the absolute correlation of the texture with that of the slice directly before.
    * margin_change: the area that is padding in only one of these two slices, relative to the area with data.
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


def compare_slices(thumbnails: Mapping[int, Image]) -> Iterator[SliceComparison]:
    """Yield the comparison of each numbered thumbnail with the last `MAX_LAG` usable ones before it."""

    def with_predecessors() -> Iterator[tuple[int, SliceFeatures, dict[int, SliceFeatures]]]:
        recent: deque[tuple[int, SliceFeatures]] = deque(maxlen=MAX_LAG)
        for z, features in zip(thumbnails, map_in_threads(slice_features, thumbnails.values()), strict=True):
            yield z, features, dict(recent)
            if features.is_usable:
                recent.append((z, features))

    return map_in_threads(lambda task: _compare_slice(*task), with_predecessors())


def _compare_slice(z: int, current: SliceFeatures, preceding: dict[int, SliceFeatures]) -> SliceComparison:
    if not current.is_usable:
        return SliceComparison(current.contrast, heights={}, differences={})

    correlations: dict[SlicePair, float] = {}
    heights: dict[SlicePair, tuple[float, float]] = {}
    differences: dict[SlicePair, float] = {}
    margin_change = 0.0
    for earlier_z, earlier in preceding.items():
        pair = (earlier_z, z)
        correlations[pair] = overlap_correlation(earlier.coarse, current.coarse)
        extent = max(earlier.extent, current.extent)
        surface = correlation_z_scores(earlier.spectrum, current.spectrum, extent)
        heights[pair] = peak_heights(surface)
        if earlier_z == z - 1:
            shift = integer_peak(np.abs(surface))
            differences[pair] = 1 - abs(overlap_correlation(earlier.texture, current.texture, shift))
            margin_change = covered_fraction(earlier.padding != current.padding) / current.extent**2
    return SliceComparison(
        contrast=current.contrast,
        heights=heights,
        differences=differences,
        margin_change=margin_change,
        median=current.median,
        deviation=current.deviation,
        correlations=correlations,
    )


def correlation_z_scores(fixed: Spectrum, moving: Spectrum, extent: float) -> Image:
    """Return the phase correlation surface (y, x) in standard deviations, with zero shift at its centre.

    `extent` is the side of the area with data, as a fraction of the thumbnail's side. It limits the shifts.
    """
    max_shifts = np.divide(fixed.shape, MAX_SHIFT_DIVISOR / extent)
    surface = crop_to_radii(phase_correlation(fixed, moving, band=None), max_shifts)
    return np.asarray(surface / (surface.std() + 1e-12), np.float32)


def peak_heights(surface: Image) -> tuple[float, float]:
    """Return the heights of the positive and of the negative peak. Peaks at large shifts are scaled down."""
    small_shifts = crop_to_radii(surface, np.divide(surface.shape, SMALL_SHIFT_DIVISOR))

    def height(sign: int) -> float:
        return float(max(np.max(sign * small_shifts), np.max(sign * surface) / LARGE_SHIFT_PENALTY))

    return height(sign=1), height(sign=-1)


def overlap_correlation(fixed: Image, moving: Image, shift: ArrayLike = (0, 0)) -> float:
    """Return the correlation of two zero-mean textures where they overlap at an integer shift (y, x)."""
    dy, dx = np.asarray(shift)
    a = fixed[_overlap(-dy), _overlap(-dx)].astype(np.float64).ravel()
    b = moving[_overlap(dy), _overlap(dx)].astype(np.float64).ravel()
    # The operator `@` would start the threads of BLAS, which cost far more than such short sums.
    product, power_a, power_b = (np.einsum("i,i", *pair) for pair in ((a, b), (a, a), (b, b)))
    return float(product / (np.sqrt(power_a * power_b) + 1e-12))


def _overlap(shift: int) -> slice:
    """Return the range of an axis without its first `shift` pixels, or its last ones if `shift` < 0."""
    return slice(shift, None) if shift >= 0 else slice(0, shift)


def coarse_correlation(first: SliceFeatures, second: SliceFeatures) -> float:
    """Return the correlation of two slices' coarse structure, at the shift of their negative peak."""
    surface = correlation_z_scores(first.spectrum, second.spectrum, max(first.extent, second.extent))
    shift = integer_peak(-surface)
    return overlap_correlation(first.coarse, second.coarse, shift)
