"""Measure statistics, such as noise and contrast, in a grid of cells on each slice of a volume.

A *cell* is a rectangle of pixels in one slice. Its *measures* are the fields of `CellMeasures`. A box of
cells is indexed by (z, row, column) of the grid, not by pixels.

The module `record` decides when they are measured, and where they are stored.
"""

import warnings
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from itertools import compress
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, intersect, overlapping_cells, relative_to, shape_of
from emdiffuse.imaging.cell_grid import CellGrid
from emdiffuse.imaging.measures import UNMEASURED, CellMeasures, Values, measure_cell
from emdiffuse.imaging.noise import Spectra
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.runtime.computing_pool import map_in_processes
from emdiffuse.runtime.threads import MAX_THREADS, ThreadSafeCache, map_in_threads
from emdiffuse.stores.array import SHARD_SHAPE

POLARITY_STRIDE = 7
"""In a wide slice, the contrast polarity is measured only in every n-th cell, since it is costly and is
averaged over many cells anyway."""
MIN_TISSUE_FRACTION = 0.1
"""Smallest fraction of tissue for which a cell counts as tissue."""


class CellStack(NamedTuple):
    """The pixels of the cell at a `place` (row, column) in some slices.

    `wanted` lists the slices to measure, and says for each whether its polarity is measured too.
    """

    place: tuple[int, int]
    images: dict[int, NDArray[Any]]
    wanted: dict[int, bool]

    def measure(self) -> dict[tuple[int, ...], Values]:
        """Return the measures by their (z, row, column)."""
        # Each thread needs a slice and its two neighbours.
        spectra: ThreadSafeCache[Spectra] = ThreadSafeCache(MAX_THREADS + 3)

        def measure(z: int) -> tuple[tuple[int, ...], Values]:
            return (z, *self.place), _measure_with_neighbours(self.images, spectra, z, self.wanted[z])

        return dict(map_in_threads(measure, self.wanted))


class CellStatistics(ABC):
    """The statistics of a volume in a grid of cells (z, row, column).

    * valid: rows and columns of the image, without a data bar.
    * missing: slices that are not measured.
    """

    def __init__(self, voxels: Voxels, valid: Box, missing: Collection[int]) -> None:
        self.voxels = voxels
        self.grid = CellGrid(valid)
        self.missing = frozenset(missing)
        self.shape = (voxels.shape[0], *self.grid.shape)

    def read(self, zs: range, cells: Box | None = None) -> CellMeasures:
        """Return the measures (z, row, column) of a range of slices, in the given cells or in all."""
        box = (slice(zs.start, zs.stop), *(cells or self.grid.whole))
        return CellMeasures(*np.moveaxis(self._values(box), -1, 0))

    def curves(self) -> CellMeasures:
        """Return each slice's mean tissue fraction, and the medians of the other measures in its tissue."""
        slabs = []
        for start in range(0, self.shape[0], SHARD_SHAPE[0]):  # in slabs of consecutive slices
            cells = self.read(range(start, min(start + SHARD_SHAPE[0], self.shape[0])))
            has_tissue = cells.tissue >= MIN_TISSUE_FRACTION
            # In a slice without any tissue, all cells are included.
            included = has_tissue | ~has_tissue.any(axis=(1, 2), keepdims=True)
            with warnings.catch_warnings(action="ignore", category=RuntimeWarning):  # missing slices are NaN
                measures = np.where(included, cells, np.nan)  # (measure, z, row, column)
                medians = CellMeasures(*np.nanmedian(measures, axis=(2, 3)))
            slabs.append(medians._replace(tissue=np.nan_to_num(cells.tissue).mean(axis=(1, 2))))
        return CellMeasures(*np.concatenate(slabs, axis=1))

    @abstractmethod
    def _values(self, box: Box) -> Values:
        """Return the measures (z, row, column, measure) of a box of cells."""

    def _read_in_groups(self, box: Box, group_shape: Sequence[int], read: Callable[[Box], Values]) -> Values:
        """Return the measures of a box of cells, calling `read` once for each group of a fixed grid."""
        values = nan_measures(box)
        for _, cells in overlapping_cells(box, group_shape, self.shape):
            overlap = intersect(cells, box)
            values[relative_to(overlap, box)] = read(overlap)
        return values

    def _compared(self, zs: slice) -> range:
        """Return the slices that are needed to measure a range of slices: one more on each side."""
        return range(max(zs.start - 1, 0), min(zs.stop + 1, self.shape[0]))

    def _measure(
        self, box: Box, group_shape: Sequence[int], selected: NDArray[np.bool_] | None = None
    ) -> Values:
        """Measure the `selected` cells of a box, or all; the pixels of a group of cells are read at once."""
        values = nan_measures(box)
        wanted = np.ones(shape_of(box), np.bool_) if selected is None else selected
        groups = (intersect(cells, box) for _, cells in overlapping_cells(box, group_shape, self.shape))
        stacks = (stack for group in groups for stack in self._stacks(group, wanted[relative_to(group, box)]))
        corner = [side.start for side in box]
        for measured in map_in_processes(CellStack.measure, stacks):
            for index, measures in measured.items():
                values[*np.subtract(index, corner)] = measures
        return values

    def _stacks(self, box: Box, selected: NDArray[np.bool_]) -> Iterator[CellStack]:
        """Read the pixels of a box of cells, and yield them cell by cell."""
        zs = self._compared(box[0])
        area = self.grid.pixels(box[1:])
        pixels = self.voxels[(slice(zs.start, zs.stop), *area)]
        for row, column in np.ndindex(shape_of(box[1:])):
            index = (box[1].start + row, box[2].start + column)
            cell = relative_to(self.grid.box(*index), area)
            # A view would keep the pixels of this group in memory while the next one is read.
            copied = pixels[:, *cell].copy()
            images = {z: image for z, image in zip(zs, copied, strict=True) if z not in self.missing}
            chosen = compress(range(box[0].start, box[0].stop), selected[:, row, column])
            yield CellStack(
                index, images, {z: self._measures_polarity(z, *index) for z in chosen if z in images}
            )

    def _measures_polarity(self, z: int, row: int, column: int) -> bool:
        """Return whether polarity is measured in a cell; slices with few cells use a shorter stride."""
        _, rows, columns = self.shape
        # The chosen cells are staggered from row to row, and from slice to slice.
        return (z + 2 * row + column) % min(rows * columns, POLARITY_STRIDE) == 0


def nan_measures(box: Box) -> Values:
    """Return an array of NaN for the measures of a box of cells."""
    return np.full((*shape_of(box), len(UNMEASURED)), np.nan, np.float32)


@np.errstate(all="ignore")  # floating-point images may hold any value
def _measure_with_neighbours(
    images: dict[int, NDArray[Any]], spectra: ThreadSafeCache[Spectra], z: int, with_polarity: bool
) -> Values:
    """Measure a cell of slice z against the adjacent slices; `spectra` caches the spectra by slice."""
    nearby = {n: spectra.get(n, partial(Spectra, images[n])) for n in (z - 1, z, z + 1) if n in images}
    return np.array(measure_cell(nearby[z], nearby.get(z - 1), nearby.get(z + 1), with_polarity), np.float32)
