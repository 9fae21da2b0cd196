"""Measure how brightness and contrast change between two slices, on the tissue that both show.

The histogram of a slice also changes with its content, as where a specimen begins in resin. Slices are
therefore compared cell by cell. A cell in which a structure appears, or which charges, disagrees with the
others and is left out. The scatter of the remaining cells gives the standard error of the result.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.medians import median

BLOCK, BLOCKS = 4, 4
"""Side of the blocks that are averaged to suppress noise, in pixels, and rows of blocks in a cell."""
FEWEST_CELLS, SMALLEST_SHARE = 8, 0.5
"""Number and fraction of the cells that must show the same tissue in both slices."""
OTHER_CONTENT = 1.6
"""Factor by which the contrast of a cell changes if it shows something else."""
LIKE_THE_NOISE = 1.3
"""Factor within which contrast and noise change alike if the gain of the detector has changed."""
OUTLIER = 2.5
"""Deviation from the other cells at which a cell is left out, in standard deviations."""
VISIBLE = 3.0
"""Variance of the structure, relative to that of the noise, from which its contrast can be measured."""
CELLS_PER_STRUCTURE = 2
"""Number of cells whose contrast changes together, because one structure spans them."""
Values = NDArray[np.float64]


class Cells(NamedTuple):
    """Statistics of the blocks in each cell of a slice; NaN in cells with padding.

    `variance` includes the variance of the `noise`.
    """

    mean: Values
    variance: Values
    noise: Values

    def where(self, chosen: NDArray[np.bool_]) -> Cells:
        """Return some of the cells."""
        return Cells(*(values[chosen] for values in self))

    @property
    def usable(self) -> NDArray[np.bool_]:
        """Which cells show an image."""
        return np.isfinite(self.variance) & (self.variance > 0) & (self.noise > 0)

    @property
    def contrast(self) -> float:
        """The standard deviation of the blocks within their cells; NaN if no cell is usable."""
        usable = self.usable
        return float(np.sqrt(self.variance[usable].mean())) if usable.any() else np.nan


class Change(NamedTuple):
    """How the same tissue differs from one slice to the next.

    Its mean goes from `before` to `after`, and its contrast is multiplied by `gain`. The standard error of
    `after` is in intensities, and that of `gain` is a fraction of it.
    """

    before: float
    after: float
    gain: float
    level_error: float
    gain_error: float


def measure_cells(plane: NDArray[Any], padding: NDArray[np.bool_], step: int) -> Values:
    """Return the fields of `Cells` (3, cells) of an image (y, x), from every `step`-th row of blocks."""
    side = BLOCK * BLOCKS * step
    rows, columns = (length // side for length in plane.shape)

    def sampled(image: NDArray[Any]) -> NDArray[Any]:
        """Return the axes (y in a block, x in a block, row, column, row of blocks, column of blocks)."""
        shape = (rows, BLOCKS, step, BLOCK, columns, BLOCKS * step, BLOCK)
        bands = image[: rows * side, : columns * side].reshape(shape)[:, :, 0]
        return bands.transpose(2, 5, 0, 3, 1, 4)

    within = (2, 3)
    with np.errstate(all="ignore"):
        pixels = sampled(plane).astype(np.float64, "C")
        blocks = pixels.mean((0, 1))
        mean = blocks.mean(within)
        variance = blocks.var(within)
        diagonal = pixels[0, 0] - pixels[0, 1] - pixels[1, 0] + pixels[1, 1]
        noise = np.mean(diagonal**2, within) / (4 * BLOCK**2)
    cells = np.stack([mean, variance, noise])
    if padding.any():
        cells[:, sampled(padding).any((0, 1, 4, 5))] = np.nan
    return cells.reshape(len(cells), -1)


def change_between(first: Cells, second: Cells) -> Change | None:
    """Return how the same tissue differs in two slices; None if they have too little in common."""
    if len(first.mean) != len(second.mean):
        return None
    usable = first.usable & second.usable
    needed = max(FEWEST_CELLS, SMALLEST_SHARE * usable.sum())
    if usable.sum() < needed:
        return None
    first = first.where(usable)
    second = second.where(usable)

    rough_gain = _rough_gain(first, second)
    contrast_ratio = np.sqrt(second.variance / first.variance) / rough_gain
    alike = (contrast_ratio < OTHER_CONTENT) & (contrast_ratio > 1 / OTHER_CONTENT)
    if alike.sum() < needed:
        return None
    first = first.where(alike)
    second = second.where(alike)

    agreeing = _agreeing(first, second, rough_gain)
    first = first.where(agreeing)
    second = second.where(agreeing)
    gain, gain_error = _gain(first, second)
    level_error = np.std(second.mean - gain * first.mean, ddof=1) / np.sqrt(len(first.mean))
    return Change(float(first.mean.mean()), float(second.mean.mean()), gain, float(level_error), gain_error)


def _rough_gain(first: Cells, second: Cells) -> float:
    """Return the usual ratio of the contrasts, or 1 if the noise shows that the content has changed."""
    of_contrast = float(np.sqrt(median(second.variance / first.variance)))
    of_noise = float(np.sqrt(median(second.noise / first.noise)))
    if 1 / LIKE_THE_NOISE < of_contrast / of_noise < LIKE_THE_NOISE:
        return of_contrast
    return 1.0


def _agreeing(first: Cells, second: Cells, gain: float) -> NDArray[np.bool_]:
    """Return which cells change their brightness as most do; those with more contrast may deviate more."""
    difference = second.mean - gain * first.mean
    contrast = np.sqrt(np.minimum(second.variance, gain**2 * first.variance))
    # The edge of a growing structure has more contrast than tissue, but must not be excused by it.
    of_tissue = np.average(contrast, weights=contrast)
    deviation = np.abs(difference - median(difference)) / np.minimum(contrast, of_tissue)
    return np.asarray(deviation <= OUTLIER * 1.4826 * median(deviation))


def _gain(first: Cells, second: Cells) -> tuple[float, float]:
    """Return the ratio of the contrasts without the noise, and its relative error; 1 in plain resin."""
    before, after = (
        cells.variance - cells.noise + (cells.mean - cells.mean.mean()) ** 2 for cells in (first, second)
    )
    if before.sum() < VISIBLE * first.noise.sum() or after.sum() < VISIBLE * second.noise.sum():
        return 1.0, 0.0
    ratio = after.sum() / before.sum()
    ratio_error = np.sqrt(CELLS_PER_STRUCTURE * np.sum((after - ratio * before) ** 2)) / after.sum()
    return float(np.sqrt(ratio)), float(ratio_error / 2)
