"""Measure the cells of a volume. `record` says when that is done, and where the measures are kept."""

from __future__ import annotations

import warnings
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, cells_in, intersect, relative_to, shape_of
from emdiffuse.imaging.cell_grid import CellGrid
from emdiffuse.imaging.measures import UNMEASURED, Measures, Values, measure_cell
from emdiffuse.imaging.noise import Spectra
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.runtime.threads import Memo
from emdiffuse.stores.array import SHARD

POLARITY_EVERY = 7
"""Of a wide slice, one in so many cells gets a polarity, which is costly and is pooled widely."""
LEAST_TISSUE = 0.1
"""Fraction of tissue from which a cell counts as showing some."""


class Record(ABC):
    """The record of the `valid` part of some voxels, of which some slices are `missing`."""

    def __init__(self, voxels: Voxels, valid: Box, missing: Collection[int]) -> None:
        self.voxels = voxels
        self.grid = CellGrid(valid)
        self.missing = frozenset(missing)
        self.shape = (voxels.shape[0], *self.grid.shape)

    def read(self, zs: range, cells: Box | None = None) -> Measures:
        """Return the measures (z, row, column) of some cells in some slices, or of all their cells."""
        box = (slice(zs.start, zs.stop), *(cells or self.grid.whole))
        return Measures(*np.moveaxis(self._values(box), -1, 0))

    def curves(self) -> Measures:
        """Return the mean tissue of each slice, and the medians of the other measures in its tissue."""
        slabs = []
        for start in range(0, self.shape[0], SHARD[0]):
            cells = self.read(range(start, min(start + SHARD[0], self.shape[0])))
            has_tissue = cells.tissue >= LEAST_TISSUE
            counted = has_tissue | ~has_tissue.any((1, 2), keepdims=True)
            with warnings.catch_warnings(action="ignore", category=RuntimeWarning):  # of missing slices
                medians = Measures(*np.nanmedian(np.where(counted, cells, np.nan), (2, 3)))
            slabs.append(medians._replace(tissue=np.nan_to_num(cells.tissue).mean((1, 2))))
        return Measures(*np.concatenate(slabs, 1))

    @abstractmethod
    def _values(self, box: Box) -> Values:
        """Return the measures (z, row, column, measure) of a box of cells."""

    def _in_groups(self, box: Box, group: Sequence[int], read: Callable[[Box], Values]) -> Values:
        """Return the measures of a box of cells, which are read in the groups of a fixed grid."""
        values = unmeasured(box)
        for _, cells in cells_in(box, group, self.shape):
            common = intersect(cells, box)
            values[relative_to(common, box)] = read(common)
        return values

    def _compared(self, zs: slice) -> range:
        """Return some slices and the two that adjoin them."""
        return range(max(zs.start - 1, 0), min(zs.stop + 1, self.shape[0]))

    def _measure(self, box: Box, wanted: NDArray[np.bool_] | None = None) -> Values:
        """Read a box of cells at once, and measure all of them, or those that are `wanted`."""
        values = unmeasured(box)
        zs = self._compared(box[0])
        area = self.grid.pixels(box[1:])
        pixels = self.voxels[(slice(zs.start, zs.stop), *area)]
        for row, column in np.ndindex(shape_of(box[1:])):
            index = (box[1].start + row, box[2].start + column)
            cell = relative_to(self.grid.box(*index), area)
            images = {z: image[cell] for z, image in zip(zs, pixels, strict=True) if z not in self.missing}
            spectra: Memo[Spectra] = Memo(3)
            for n, z in enumerate(range(box[0].start, box[0].stop)):
                if z in images and (wanted is None or wanted[n, row, column]):
                    values[n, row, column] = _measure_among(images, spectra, z, self._has_polarity(z, *index))
        return values

    def _has_polarity(self, z: int, row: int, column: int) -> bool:
        """Return whether it is the turn of a cell, which comes sooner if there are few."""
        _, rows, columns = self.shape
        return (z + 2 * row + column) % min(rows * columns, POLARITY_EVERY) == 0


def unmeasured(box: Box) -> Values:
    """Return the values of a box of cells before they are measured."""
    return np.full((*shape_of(box), len(UNMEASURED)), np.nan, np.float32)


@np.errstate(all="ignore")  # floating-point images may hold any value
def _measure_among(
    images: dict[int, NDArray[Any]], spectra: Memo[Spectra], z: int, with_polarity: bool
) -> Values:
    """Measure one of the images of a cell; the `spectra` of each are computed once."""
    nearby = {n: spectra.get(n, partial(Spectra, images[n])) for n in (z - 1, z, z + 1) if n in images}
    return np.array(measure_cell(nearby[z], nearby.get(z - 1), nearby.get(z + 1), with_polarity), np.float32)
