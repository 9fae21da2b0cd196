"""Equalise brightness and contrast across the slices of a volume.

* Brightness and contrast are the mean and standard deviation in a grid of cells, excluding padding and
  outliers, and are interpolated between cell centres.
* Every slice is brought to the volume's median. A cell that deviates from the same cell in nearby slices is
  brought to their median. This removes jumps, drift and the shading of single slices, but keeps structures
  that span several slices.
* *Resin* is the featureless medium around the specimen. A slice with much resin is measured as one cell, in
  its tissue. A slice of plain resin stays as it is.
* The *levels* of a slice are an array (2, rows, columns) with the brightness and the contrast of its cells.
"""

import warnings
from collections.abc import Iterator
from math import ceil
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, relative_to
from emdiffuse.imaging.fill import MIN_RUN_LENGTH, fill_mask
from emdiffuse.imaging.sampling import MIN_TISSUE_FRACTION, ContrastMap
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import SourceView
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.stores.grids import whole_box
from emdiffuse.stores.intensity import cast_to, firm_threshold

MAX_CELLS_PER_SIDE = 16
"""Maximum number of cells along a side of a slice."""
MIN_CELL_SIDE = 128
"""Minimum side of a cell, in pixels: wide enough for tissue to average out."""
CLIP_PERCENTILES = (0.5, 99.5)
"""Percentiles at which values are clipped, to ignore particles."""
MAX_SAMPLES_PER_SIDE = 256
"""Maximum number of pixels sampled along a side of a cell."""
NEIGHBOUR_SLICES = 5
"""Number of slices on each side that a cell is compared with."""
TISSUE_VARIATION = 0.15
"""Deviations up to this fraction of the contrast are attributed to tissue and kept."""
MAX_RESIN_STRUCTURE = 0.15
"""Fraction of the strongest structure in the volume below which a slice is plain resin."""
BAND_PIXELS = 2**22
"""Number of pixels of a slice that are measured or adjusted at a time."""
Levels = NDArray[np.float64]


class BrightnessAdjustment(NamedTuple):
    """The mapping ``(value - mean) * gain + target`` for each cell (rows, columns) of a slice."""

    mean: Levels
    gain: Levels
    target: Levels


class EqualisedSource(SourceView):
    """A view of a volume with equalised slices; creating it measures every slice.

    `wrap` keeps the volume as `_source`, and takes over its attributes. `block` is the shape (z, y, x) that
    is decoded at once, and `valid` is the box (y, x) above the microscope's data bar.
    """

    def __init__(self, source: Source, threads: int, journal: Journal = NO_JOURNAL) -> None:
        self.wrap(source)
        self.evened = True
        self.block = (1, *source.block[1:])
        present = [z for z in range(source.shape[0]) if z not in source.missing]

        def measure(numbers: range) -> Iterator[tuple[Levels, float]]:
            return (self._measure_levels(present[n]) for n in numbers)

        label = f"measure the brightness of {source.name}"
        rows = journal.map("levels", measure, len(present), label, "slice", threads=threads)
        measured, structure = (np.array(column) for column in zip(*rows, strict=True))
        measured[structure < MAX_RESIN_STRUCTURE * structure.max()] = np.nan
        self.adjustments = dict(zip(present, slice_adjustments(measured), strict=True))

    def _read_with_fill(self, z: int, box: Box) -> tuple[NDArray[Any], NDArray[np.bool_]]:
        """Return a box (y, x) of a slice, and the mask of its padding and its data bar."""
        # Padding is recognised by runs of equal values, so a margin is read that holds a whole run.
        around = tuple(slice(max(side.start - MIN_RUN_LENGTH, 0), side.stop + MIN_RUN_LENGTH) for side in box)
        values = self._source.plane(z, *around)
        unchanged = np.ones(values.shape, np.bool_)
        rows = max(self.valid[0].stop - around[0].start, 0)
        unchanged[:rows] = fill_mask(values[:rows])
        return values[relative_to(box, around)], unchanged[relative_to(box, around)]

    def _measure_levels(self, z: int) -> tuple[Levels, float]:
        """Measure a slice's levels and strongest structure on a grid of pixels, which is read in bands."""
        height, width = (side.stop for side in self.valid)
        max_samples = MAX_CELLS_PER_SIDE * MAX_SAMPLES_PER_SIDE
        row_step = ceil(height / max_samples)
        column_step = ceil(width / max_samples)
        min_band_height = max(self.block[1], BAND_PIXELS // width)
        band_height = ceil(min_band_height / row_step) * row_step  # so that each band starts on the grid
        samples = []
        for top in range(0, height, band_height):
            parts = self._read_with_fill(z, (slice(top, min(top + band_height, height)), slice(0, width)))
            values, padding = (part[::row_step, ::column_step] for part in parts)
            samples.append(np.where(padding, np.nan, values))
        grid = np.concatenate(samples)

        # If much of the slice is resin, measure its tissue as one cell.
        survey = ContrastMap.of(grid[None], 0, whole_box(grid.shape))
        measured = cell_levels(grid, (height, width))
        tissue = survey.tissue(survey.highest)
        if tissue.any() and (
            tissue.sum() < MIN_TISSUE_FRACTION * np.isfinite(survey.contrast).sum()
            or np.isnan(measured).all()
        ):
            pixels = grid[survey.pixels(survey.inner(tissue))]
            measured[:] = cell_levels(pixels[np.isfinite(pixels)][None], (1, 1))
        return measured, float(np.nan_to_num(survey.contrast).max())

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        """Return equalised slices; padding, blank slices and the data bar are unchanged."""
        planes = []
        band = max(BAND_PIXELS // max(x.stop - x.start, 1), 1)
        for z in range(z0, z1):
            plane, unchanged = self._read_with_fill(z, (y, x))
            adjustment = self.adjustments.get(z)
            if adjustment is not None and not np.isnan(adjustment.mean).any():
                for top in range(0, len(plane), band):
                    part = plane[top : top + band]
                    box = (slice(y.start + top, y.start + top + len(part)), x)
                    mean, gain, target = (_interpolate_cells(cells, self.valid, box) for cells in adjustment)
                    adjusted = cast_to((part - mean) * gain + target, self.dtype)
                    np.copyto(part, adjusted, where=~unchanged[top : top + band])
            planes.append(plane)
        return np.stack(planes)


def cell_levels(values: NDArray[Any], size: tuple[int, int]) -> Levels:
    """Return the mean and contrast (2, rows, columns) of cells, from samples of a slice of `size` pixels.

    Padding among the samples is NaN, and so are the levels of empty cells.
    """
    rows, columns = (min(max(side // MIN_CELL_SIDE, 1), MAX_CELLS_PER_SIDE) for side in size)
    if np.isfinite(values).any():
        values = np.clip(values, *np.nanpercentile(values, CLIP_PERCENTILES))
    moments = np.full((2, rows, columns), np.nan)
    for row, cell_row in enumerate(np.array_split(values, rows)):
        for column, part in enumerate(np.array_split(cell_row, columns, 1)):
            known = part[np.isfinite(part)]
            if 2 * known.size > part.size:
                moments[:, row, column] = known.mean(), known.std()
    return moments


def slice_adjustments(measured: Levels) -> list[BrightnessAdjustment]:
    """Return the adjustment of each slice, given all levels (slices, 2, rows, columns)."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", RuntimeWarning)  # slices and parts that are empty
        mean = measured[:, 0]
        contrast = np.maximum(measured[:, 1], np.finfo(np.float32).tiny)
        per_slice = np.nanmedian(measured, axis=(2, 3), keepdims=True)  # (slices, 2, 1, 1)
        slice_mean = per_slice[:, 0]
        slice_contrast = per_slice[:, 1]
        typical_mean, typical_contrast = np.nanmedian(per_slice, axis=0)

        # Shading is how a cell's brightness ([:, 0]) and contrast ([:, 1]) differ from those of its slice.
        shading = np.stack([(mean - slice_mean) / slice_contrast, np.log(contrast / slice_contrast)], axis=1)

        # Only the shading that nearby slices do not have is removed. `firm_threshold` sets a small excess to
        # 0.
        windows = [slice(max(z - NEIGHBOUR_SLICES, 0), z + NEIGHBOUR_SLICES + 1) for z in range(len(shading))]
        medians = [np.nanmedian(shading[window], 0) for window in windows]
        own_shading = shading - np.stack(medians)
        excess = firm_threshold(own_shading, TISSUE_VARIATION)

        # Bring each slice to the typical levels, and fill empty cells with the median of their slice.
        gain = typical_contrast / slice_contrast * np.exp(-excess[:, 1])
        target = typical_mean + (shading[:, 0] - excess[:, 0]) * typical_contrast
        return [
            BrightnessAdjustment(*(np.where(np.isnan(part), np.nanmedian(part), part) for part in adjustment))
            for adjustment in zip(mean, gain, target, strict=True)
        ]


def _interpolate_cells(cells: Levels, image_box: Box, box: Box) -> Levels:
    """Interpolate linearly between the centres of an image's cells, at the pixels of a box (y, x)."""
    for axis in (1, 0):
        count = cells.shape[axis]
        side = box[axis]
        # Convert pixel centres to cell coordinates, and split these into a cell's index and a fraction.
        positions = (np.arange(side.start, side.stop) + 0.5) * count / image_box[axis].stop - 0.5
        first, weight = np.divmod(np.expand_dims(positions.clip(0, count - 1), 1 - axis), 1)
        before, after = (cells.take(first.ravel().astype(int) + n, axis, mode="clip") for n in (0, 1))
        cells = before + weight * (after - before)
    return cells
