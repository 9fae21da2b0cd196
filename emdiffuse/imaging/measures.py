"""Measure one cell of a slice: its tissue, brightness, contrast, noise, sharpness and polarity.

* A *cell* is a square region of a slice. It is cut into *blocks* of `BLOCK` pixels a side.
* Most measures come from the cosine transforms of the blocks, which `Spectra.values` holds as (row, column, y
  frequency, x frequency). Coefficient (0, 0) is `BLOCK` times the mean of a block.
* A block is *imaged* if it contains no padding. Only such blocks are measured, and featureless ones, such as
  plain resin, only if there is too little else.
"""

from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.medians import median
from emdiffuse.imaging.noise import BLOCK, Spectra, noise_power
from emdiffuse.imaging.polarity import membrane_darkness
from emdiffuse.imaging.same_tissue import BlockStatistics, IntensityChange, measure_intensity_change

MIN_STRUCTURE_RATIO = 3.0
"""Ratio of coarse to fine diagonal detail from which blocks show tissue. White noise has 1, and tissue under
as much noise as contrast about 5."""
SMALL_SPECIMEN_FRACTION = 0.4
"""Fraction of tissue in a cell below which only the blocks of tissue are measured."""
MIN_TISSUE_BLOCKS = 9
"""Smallest number of blocks of tissue that are measured without the rest of their cell."""
PART_SIDE_BLOCKS = 8
"""Side of the parts into which a cell is divided to measure its contrast, in blocks.

The median over the parts is hardly affected by shading and seams.
"""
COARSE_FREQUENCY_COUNT = 4
"""Number of a block's lowest frequencies, along each axis, by which its contrast is compared between
slices."""
OUTLIER_FRACTION = 0.005
"""Fraction of the pixels that is ignored at each end of the intensity range, as for whole slices."""
CLIP_CONTRASTS = 5.0
"""Multiple of the contrast to which pixels are clipped before filtering, so that hot ones do not dominate."""
MIN_SHARPNESS_SIDE = 48
"""Side of the smallest cell that has a sharpness, in pixels."""
BAND_NOISE_FRACTION = 0.0313
"""Fraction of the variance of white noise that lies between Gaussians of 1 and 2 pixels."""
Values = NDArray[np.float32]
Mask = NDArray[np.bool_]


class CellMeasures(NamedTuple):
    """The measures of some cells, as arrays of one shape. They are NaN where nothing can be measured.

    * tissue: the fraction of its imaged part in which structure stands out from the noise.
    * brightness, contrast: the mean and the standard deviation, in intensities.
    * noise: the standard deviation of the fine detail that the adjacent slices do not share.
    * grain: the standard deviation of all fine detail.
    * finest: the standard deviation of the finest detail across the rows.
    * sharpness: the contrast of fine structures relative to coarse ones; NaN if noise hides the latter.
    * darkness: the `membrane_darkness`; in a wide slice, only some cells have it.
    * low, high: the range of all imaged pixels, without the fraction `OUTLIER_FRACTION` at either end.
    * before, after, gain, level_error, gain_error: the `IntensityChange` of the same tissue from the
      preceding slice.
    * padding: the value of its padding, if it has any.
    """

    tissue: Values
    brightness: Values
    contrast: Values
    noise: Values
    grain: Values
    finest: Values
    sharpness: Values
    darkness: Values
    low: Values
    high: Values
    before: Values
    after: Values
    gain: Values
    level_error: Values
    gain_error: Values
    padding: Values


UNMEASURED = (np.nan,) * len(CellMeasures._fields)
UNKNOWN_CHANGE = (np.nan,) * len(IntensityChange._fields)


def measure_cell(
    own: Spectra, preceding: Spectra | None, following: Spectra | None, with_polarity: bool
) -> tuple[float, ...]:
    """Return the fields of `CellMeasures` for one cell.

    * own: the spectra of the cell.
    * preceding, following: those of the same cell in the adjacent slices, if there are any.
    * with_polarity: whether to measure the darkness of membranes.
    """
    blank = (*UNMEASURED[:-1], own.padding_value)  # only the last field, the padding, is known
    if not own.imaged.any():
        return blank

    # Choose the blocks to measure.
    structured = _structured_blocks(own)
    blocks = own.tissue_blocks()
    if MIN_TISSUE_BLOCKS <= (blocks & structured).sum() < SMALL_SPECIMEN_FRACTION * blocks.sum():
        blocks = blocks & structured

    # Measure their brightness, contrast and noise.
    brightness, contrast = _brightness_and_contrast(own, blocks)
    if not 0 < contrast < np.inf:
        return blank
    neighbours = [spectra for spectra in (preceding, following) if spectra is not None]
    noise, grain = np.sqrt(noise_power(own, neighbours, blocks))

    # Measure sharpness and polarity in the normalised image.
    scaled = (own.image - brightness) / contrast
    image = scaled.clip(-CLIP_CONTRASTS, CLIP_CONTRASTS).astype(np.float32, copy=False)
    image[own.padding] = 0
    # The highest frequencies along both axes hold mostly noise, and give its variance.
    diagonal = own.values[..., -COARSE_FREQUENCY_COUNT:, -COARSE_FREQUENCY_COUNT:][blocks] / contrast
    sharpness = _sharpness(image, blocks, float(np.mean(diagonal**2)))
    darkness = _darkness(image, blocks) if with_polarity else np.nan
    change = (
        measure_intensity_change(_block_statistics(preceding), _block_statistics(own)) if preceding else None
    )
    return (
        structured[own.imaged].mean(),
        brightness,
        contrast,
        noise,
        grain,
        own.finest_across_rows(blocks),
        sharpness,
        darkness,
        *_intensity_range(own),
        *(change or UNKNOWN_CHANGE),
        own.padding_value,
    )


def _intensity_range(spectra: Spectra) -> tuple[float, float]:
    """Return the lowest and the highest intensity of a cell, without outliers and padding."""
    values = np.sort(spectra.image[::4, ::4][~spectra.padding[::4, ::4]])
    outliers = int(OUTLIER_FRACTION * len(values))
    return values[outliers], values[-1 - outliers]


def _block_statistics(spectra: Spectra) -> BlockStatistics:
    """Return the statistics of the blocks by which slices are compared, from their coarsest frequencies."""
    coarse = (
        spectra.values[..., :COARSE_FREQUENCY_COUNT, :COARSE_FREQUENCY_COUNT]
        .reshape(-1, COARSE_FREQUENCY_COUNT**2)
        .astype(np.float64)
        / BLOCK
    )
    # Column 0 is the mean of each block. The squares of the other columns add up to its coarse variance, and
    # each of them contains the noise power of the finest band.
    variance = np.sum(coarse[:, 1:] ** 2, 1)
    variance[~spectra.imaged.ravel()] = np.nan
    noise = (COARSE_FREQUENCY_COUNT**2 - 1) * spectra.powers[..., 0].ravel() / BLOCK**2
    return BlockStatistics(coarse[:, 0], variance, noise)


def _darkness(image: Values, blocks: Mask) -> float:
    """Return the `membrane_darkness` in the band of rows that holds the most of the given blocks."""
    first = int(np.convolve(blocks.sum(1), np.ones(PART_SIDE_BLOCKS), "valid").argmax())
    tissue = blocks[first : first + PART_SIDE_BLOCKS].repeat(BLOCK, 1).repeat(BLOCK, 0)
    return membrane_darkness(image[first * BLOCK : (first + PART_SIDE_BLOCKS) * BLOCK], tissue)


def _structured_blocks(spectra: Spectra) -> Mask:
    """Return the blocks whose coarse detail exceeds their fine detail, by majority vote of 3 x 3 blocks.

    Only diagonal frequencies are compared, because stripes have none.
    """
    import cv2

    bands = (spectra.values[..., 1:3, 1:3], spectra.values[..., 4:8, 4:8])
    # Take the mean square of each band's coefficients, for every block.
    coarse, fine = (np.einsum("rcyx,rcyx->rc", band, band) / band[0, 0].size for band in bands)
    stands_out = spectra.imaged & (coarse > MIN_STRUCTURE_RATIO * fine)
    return np.asarray(spectra.imaged & (cv2.medianBlur(stands_out.view(np.uint8), 3) > 0))


def _brightness_and_contrast(spectra: Spectra, blocks: Mask) -> tuple[float, float]:
    """Return the mean of some blocks, and the median of their contrasts in the parts of the cell."""
    coefficients = spectra.values[blocks].reshape(-1, BLOCK**2)
    means = coefficients[:, 0].astype(np.float64) / BLOCK
    variances = np.einsum("bc,bc->b", coefficients[:, 1:], coefficients[:, 1:]) / BLOCK**2

    # Give each block the number of its part.
    rows, columns = (np.arange(count) * round(count / PART_SIDE_BLOCKS) // count for count in blocks.shape)
    parts = np.add.outer(rows * len(columns), columns)[blocks]
    brightness = float(means.mean())
    means -= brightness

    # For each part, count the blocks, and sum their means and mean squares. Keep the parts that have at least
    # half as many blocks as the fullest.
    sums = np.stack([np.bincount(parts, weights) for weights in (None, means, variances + means**2)])
    size, total, squares = sums[:, 2 * sums[0] >= sums[0].max()]
    return brightness, float(median(np.sqrt(squares / size - (total / size) ** 2)))


def _sharpness(image: Values, blocks: Mask, noise_variance: float) -> float:
    """Return the ratio of fine contrast, without the noise, to coarse contrast.

    Both are differences of Gaussians: of 1 and 2 pixels, and of 3 and 6.
    """
    import cv2

    if min(image.shape) < MIN_SHARPNESS_SIDE:
        return np.nan
    # The four images have total sigmas of 1, 2, 3 and 6 pixels. Each adds the missing variance to the one
    # before. The sigmas are divided by 2 or 4 where the image has been subsampled by that factor.
    fine = cv2.pyrDown(image)
    medium = cv2.GaussianBlur(fine, (7, 7), np.sqrt(2**2 - 1**2) / 2)
    coarse = cv2.GaussianBlur(medium, (7, 7), np.sqrt(3**2 - 2**2) / 2)[::2, ::2]
    broad = cv2.GaussianBlur(coarse, (9, 9), np.sqrt(6**2 - 3**2) / 4)
    tissue = blocks.repeat(BLOCK // 2, 1).repeat(BLOCK // 2, 0)
    fine_variance = _robust_variance((fine - medium)[tissue])
    coarse_variance = _robust_variance((coarse - broad)[tissue[::2, ::2]])
    noise = BAND_NOISE_FRACTION * noise_variance
    if coarse_variance <= 2 * noise:
        return np.nan
    return float(np.sqrt(max(fine_variance - noise, 0) / coarse_variance))


def _robust_variance(values: NDArray[Any]) -> float:
    """Estimate the variance of values with a mean of zero from their median absolute value."""
    middle = len(values) // 2
    # For a Gaussian, 1.4826 times the median absolute value is the standard deviation.
    return float(1.4826 * np.partition(np.abs(values), middle)[middle]) ** 2
