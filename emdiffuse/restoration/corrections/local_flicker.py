"""Remove the flicker of a part of a slice, such as that of one stitched tile.

*Flicker* is the jump in brightness and contrast from one slice to the next. Scaling each slice to [-1, 1]
(*network units*) by its matched intensity range removes the flicker of the slice as a whole; see
`intensities.matched_ranges`. Here, the same method finds what is left in each *cell*, a square of
`imaging.cell_grid`. The correction is a gain and an offset in network units, which are interpolated between
the centres of the cells.

The network never sees this flicker. It is put back into the result to the extent that slices must stay as
they were measured.
"""

from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.intensities.slice_flicker import (
    FLICKER_RADIUS,
    STD_PER_RANGE,
    LinearMap,
    SliceChanges,
    flicker_correction,
)
from emdiffuse.core.boxes import Box
from emdiffuse.imaging.cell_grid import CellGrid
from emdiffuse.imaging.measures import CellMeasures
from emdiffuse.restoration.plans.plan import Plan
from emdiffuse.runtime.threads import ThreadSafeCache
from emdiffuse.stores.cells import CellStatistics
from emdiffuse.stores.intensity import IntensityScaling, to_network_units
from emdiffuse.stores.record import StoredCellStatistics, cell_statistics
from emdiffuse.stores.volume import Volume

CONTEXT_SLICES = FLICKER_RADIUS + 1
"""Number of slices on each side that the flicker of a slice depends on."""
SLAB_DEPTH = 16
"""Number of slices of a stored volume that are solved at once, which takes little longer than one."""
_SOLUTION_CACHE: WeakKeyDictionary[CellStatistics, ThreadSafeCache[LinearMap]] = WeakKeyDictionary()


class LocalFlicker(NamedTuple):
    """The correction of the flicker in some cells of a slice.

    * cells: the rows and columns of the grid that are covered.
    * gain, offset: the linear map that removes the flicker from each cell, (row, column).
    """

    grid: CellGrid
    cells: Box
    gain: NDArray[np.float32]
    offset: NDArray[np.float32]

    def correction(self, values: NDArray[Any], rows: NDArray[Any], columns: NDArray[Any]) -> NDArray[Any]:
        """Return what must be added to the values at some rows and columns of the slice."""
        gain_minus_one, offset = self._at_pixels(rows, columns)
        gain_minus_one *= values
        gain_minus_one += offset
        return gain_minus_one

    def inverse(self, rows: NDArray[Any], columns: NDArray[Any]) -> NDArray[np.float32]:
        """Return a factor and an offset (2, y, x) that give what must be added to undo the correction."""
        gain_minus_one, offset = self._at_pixels(rows, columns)
        return np.asarray(np.stack([gain_minus_one, offset]) / -(1 + gain_minus_one))

    def _at_pixels(self, *positions: NDArray[Any]) -> list[NDArray[np.float32]]:
        """Return the gain minus one, and the offset, interpolated to some rows and columns."""
        return [
            self.grid.interpolate(values, self.cells, *positions) for values in (self.gain - 1, self.offset)
        ]


def local_flicker(plan: Plan, volume: Volume, z: int, yx_box: Box) -> LocalFlicker | None:
    """Return the flicker around a box (y, x) of slice z, or None if there is none.

    The volume must have the intensity ranges that scale it for the network.
    """
    if not (plan.by_cell and volume.intensity.matched):
        return None
    statistics = cell_statistics(volume)
    cells = statistics.grid.cells(yx_box, margin=1)

    # Solve for a slab of slices at once, and cache it. A slice gets exactly the same result in any range of
    # slices that includes its context. Without stored statistics, every further slice would have to be
    # measured, so the slab is a single slice.
    depth = SLAB_DEPTH if isinstance(statistics, StoredCellStatistics) else 1
    first = z // depth * depth
    zs = range(max(first - CONTEXT_SLICES, 0), min(first + depth + CONTEXT_SLICES, statistics.shape[0]))
    solutions = _SOLUTION_CACHE.setdefault(statistics, ThreadSafeCache(256))
    key = (zs, *((side.start, side.stop) for side in cells))
    mapping = solutions.get(key, lambda: _solve_flicker(volume, zs, cells))
    gain, offset = (values[..., z - zs.start].astype(np.float32) for values in mapping)
    if (gain == 1).all() and not offset.any():
        return None
    return LocalFlicker(statistics.grid, cells, gain, offset)


def _solve_flicker(volume: Volume, zs: range, cells: Box) -> LinearMap:
    """Return the mapping (row, column, z) that removes the flicker from some cells of some slices."""
    measures = cell_statistics(volume).read(zs, cells)
    earlier = volume.intensity.at(max(n - 1, zs.start) for n in zs)
    changes = _in_network_units(measures, earlier, volume.intensity.at(zs))
    structure = np.moveaxis(measures.contrast.astype(np.float64), 0, -1)
    # The contrast is given in network units, in which the range of a slice has a width of 2.
    return flicker_correction(changes, np.array(2 * STD_PER_RANGE), structure)


def _in_network_units(
    measures: CellMeasures, earlier: IntensityScaling, own: IntensityScaling
) -> SliceChanges:
    """Return the changes (row, column, z) between consecutive slices that remain after scaling.

    `own` is the scaling of each slice, and `earlier` that of the slice before it.
    """
    before = to_network_units(measures.before, earlier)
    after = to_network_units(measures.after, own)
    gain = measures.gain * earlier.span / own.span
    # The fields of `SliceChanges`, as (field, z, row, column).
    changes = np.stack([before, after, gain, 2 * measures.level_error / own.span, measures.gain_error])

    # Assume no change where none was measured, and in the first slice.
    level = np.nan_to_num(to_network_units(measures.brightness, own))
    no_change = np.stack(np.broadcast_arrays(level, level, 1, 0, 0))
    is_known = np.isfinite(changes).all(0)
    is_known[0] = False
    return SliceChanges(*np.moveaxis(np.where(is_known, changes, no_change), 1, -1))
