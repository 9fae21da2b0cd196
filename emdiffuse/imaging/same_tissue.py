"""Measure how brightness and contrast change between two slices, on the tissue that both show.

The histogram of a slice also changes with its content, as where a specimen begins in resin. Slices are
therefore compared cell by cell. A cell in which a structure appears, or which charges, disagrees with the
others and is left out. The scatter of the remaining cells gives the standard error of the result.

A *cell* is a square region of a slice, and consists of small *blocks* of pixels. Its statistics are those of
the means of its blocks, which have less noise than single pixels.
"""

from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.medians import median

BLOCK_SIZE = 4
"""Side of the blocks that are averaged to suppress noise, in pixels."""
BLOCK_ROWS_PER_CELL = 4
"""Number of rows of blocks that are measured in a cell."""
MIN_CELLS = 8
"""Number of cells that must show the same tissue in both slices."""
MIN_CELL_FRACTION = 0.5
"""Fraction of the usable cells that must show the same tissue in both slices."""
MAX_CONTRAST_CHANGE = 1.6
"""Factor by which the contrast of a cell may change before it counts as showing something else."""
GAIN_AGREEMENT_FACTOR = 1.3
"""Factor within which the changes of contrast and noise must agree to count as a change of detector gain."""
OUTLIER_SIGMAS = 2.5
"""Deviation from the other cells at which a cell is left out, in standard deviations."""
MIN_STRUCTURE_TO_NOISE = 3.0
"""Variance of the structure, relative to that of the noise, from which its contrast can be measured."""
CELLS_PER_STRUCTURE = 2
"""Number of cells whose contrast changes together, because one structure spans them."""
Values = NDArray[np.float64]


class BlockStatistics(NamedTuple):
    """Statistics of the blocks in each cell of a slice; NaN in cells with padding.

    `variance` includes the variance of the `noise`.
    """

    mean: Values
    variance: Values
    noise: Values

    def where(self, chosen: NDArray[np.bool_]) -> BlockStatistics:
        """Return some of the cells."""
        return BlockStatistics(*(values[chosen] for values in self))

    @property
    def usable(self) -> NDArray[np.bool_]:
        """Which cells show an image."""
        return np.isfinite(self.variance) & (self.variance > 0) & (self.noise > 0)

    @property
    def contrast(self) -> float:
        """The standard deviation of the blocks within their cells; NaN if no cell is usable."""
        usable = self.usable
        return float(np.sqrt(self.variance[usable].mean())) if usable.any() else np.nan


class IntensityChange(NamedTuple):
    """How the same tissue differs from one slice to the next.

    * before, after: its mean intensity in the first and in the second slice.
    * gain: the factor by which its contrast changes.
    * level_error: the standard error of `after`, in intensities.
    * gain_error: the standard error of `gain`, as a fraction of it.
    """

    before: float
    after: float
    gain: float
    level_error: float
    gain_error: float


def measure_cells(plane: NDArray[Any], padding: NDArray[np.bool_], step: int) -> Values:
    """Return the `BlockStatistics` (3, cells) of an image (y, x), from every `step`-th row of blocks."""
    side = BLOCK_SIZE * BLOCK_ROWS_PER_CELL * step
    rows, columns = (length // side for length in plane.shape)

    def sampled(image: NDArray[Any]) -> NDArray[Any]:
        """Return the sampled blocks of an image, as an array with six axes.

        These are (y in block, x in block, cell row, cell column, block row in cell, block column in cell).
        """
        # The first four axes divide y, and the last three x. Of every `step` rows of blocks, the first is
        # kept.
        shape = (rows, BLOCK_ROWS_PER_CELL, step, BLOCK_SIZE, columns, BLOCK_ROWS_PER_CELL * step, BLOCK_SIZE)
        bands = image[: rows * side, : columns * side].reshape(shape)[:, :, 0]
        return bands.transpose(2, 5, 0, 3, 1, 4)

    block_axes = (2, 3)
    with np.errstate(all="ignore"):
        pixels = sampled(plane).astype(np.float64, "C")
        blocks = pixels.mean((0, 1))
        mean = blocks.mean(block_axes)
        variance = blocks.var(block_axes)
        # The diagonal difference of 2 x 2 pixels has four times the noise variance of a pixel, and the mean
        # of a block has that variance divided by its number of pixels.
        diagonal = pixels[0, 0] - pixels[0, 1] - pixels[1, 0] + pixels[1, 1]
        noise = np.mean(diagonal**2, block_axes) / (4 * BLOCK_SIZE**2)
    cells = np.stack([mean, variance, noise])
    if padding.any():
        cells[:, sampled(padding).any((0, 1, 4, 5))] = np.nan
    return cells.reshape(len(cells), -1)


def measure_intensity_change(first: BlockStatistics, second: BlockStatistics) -> IntensityChange | None:
    """Return how the same tissue differs in two slices; None if they have too little in common."""
    if len(first.mean) != len(second.mean):
        return None

    # Keep the cells that are imaged in both slices.
    usable = first.usable & second.usable
    min_cells = max(MIN_CELLS, MIN_CELL_FRACTION * usable.sum())
    if usable.sum() < min_cells:
        return None
    first = first.where(usable)
    second = second.where(usable)

    # Keep the cells whose change of contrast is close to the typical one.
    rough_gain = _rough_gain(first, second)
    contrast_ratio = np.sqrt(second.variance / first.variance) / rough_gain
    alike = (contrast_ratio < MAX_CONTRAST_CHANGE) & (contrast_ratio > 1 / MAX_CONTRAST_CHANGE)
    if alike.sum() < min_cells:
        return None
    first = first.where(alike)
    second = second.where(alike)

    # Keep the cells whose change of brightness is close to the median, and measure the change in them.
    agreeing = _inlier_cells(first, second, rough_gain)
    first = first.where(agreeing)
    second = second.where(agreeing)
    gain, gain_error = _contrast_gain(first, second)
    level_error = np.std(second.mean - gain * first.mean, ddof=1) / np.sqrt(len(first.mean))
    return IntensityChange(
        float(first.mean.mean()), float(second.mean.mean()), gain, float(level_error), gain_error
    )


def _rough_gain(first: BlockStatistics, second: BlockStatistics) -> float:
    """Return the median ratio of the cells' contrasts, as a first estimate of the gain.

    A change of detector gain scales the noise too. If the noise does not follow, the content has changed
    instead, and the result is 1.
    """
    contrast_ratio = float(np.sqrt(median(second.variance / first.variance)))
    noise_ratio = float(np.sqrt(median(second.noise / first.noise)))
    if 1 / GAIN_AGREEMENT_FACTOR < contrast_ratio / noise_ratio < GAIN_AGREEMENT_FACTOR:
        return contrast_ratio
    return 1.0


def _inlier_cells(first: BlockStatistics, second: BlockStatistics, gain: float) -> NDArray[np.bool_]:
    """Return which cells change in brightness by about the median.

    Cells with more contrast may deviate more.
    """
    difference = second.mean - gain * first.mean
    contrast = np.sqrt(np.minimum(second.variance, gain**2 * first.variance))
    # The edge of a growing structure has more contrast than tissue, but must not gain tolerance from that.
    tissue_contrast = np.average(contrast, weights=contrast)
    deviation = np.abs(difference - median(difference)) / np.minimum(contrast, tissue_contrast)
    # 1.4826 converts a median absolute deviation to a standard deviation.
    return np.asarray(deviation <= OUTLIER_SIGMAS * 1.4826 * median(deviation))


def _contrast_gain(first: BlockStatistics, second: BlockStatistics) -> tuple[float, float]:
    """Return the ratio of the contrasts without the noise, and its relative error; 1 in plain resin."""
    # Each cell contributes its variance without the noise, plus its squared distance from the common mean.
    before, after = (
        cells.variance - cells.noise + (cells.mean - cells.mean.mean()) ** 2 for cells in (first, second)
    )
    if (
        before.sum() < MIN_STRUCTURE_TO_NOISE * first.noise.sum()
        or after.sum() < MIN_STRUCTURE_TO_NOISE * second.noise.sum()
    ):
        return 1.0, 0.0
    ratio = after.sum() / before.sum()
    ratio_error = np.sqrt(CELLS_PER_STRUCTURE * np.sum((after - ratio * before) ** 2)) / after.sum()
    # The gain is the square root of the ratio of variances, which halves the relative error.
    return float(np.sqrt(ratio)), float(ratio_error / 2)
