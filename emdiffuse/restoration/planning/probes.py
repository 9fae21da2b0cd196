"""Choose a few windows that are spread evenly over a volume or a stack of images.

Conventions
-----------
* Windows are (z, y, x): one slice, and a range of rows and columns. They follow from the input alone, so that
  two models are tested on the same voxels.
* They lie in the tissue, not in padding or resin; see `imaging.sampling`.
* With a tissue mask, windows lie within it, and are smaller if the tissue is narrow.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from emdiffuse.core.boxes import round_up_to_multiple
from emdiffuse.core.tiles import TILE_MULTIPLE
from emdiffuse.imaging.fill import fill_mask
from emdiffuse.imaging.sampling import spread_positions, tissue_windows
from emdiffuse.restoration.inputs.conditions import denoising_slices, read_condition
from emdiffuse.stores.tissue import TissueMask
from emdiffuse.stores.volume import Volume

MAX_PADDING_FRACTION = 0.5
"""Fraction of padding above which a window is skipped."""
MIN_WINDOW_SIDE = 48
"""Smallest side of a window within a tissue mask, in pixels."""
MAX_PROBE_SIDE = 192
"""Largest height and width of the `probe_stacks`, in pixels."""


class ProbeWindow(NamedTuple):
    """A part of one slice."""

    z: int
    y: slice
    x: slice

    def __str__(self) -> str:
        return f"slice {self.z} (rows {self.y.start}-{self.y.stop}, columns {self.x.start}-{self.x.stop})"

    def read(self, volume: Volume) -> NDArray[Any]:
        """Return the pixels (y, x) of the window."""
        return volume.array[(slice(self.z, self.z + 1), self.y, self.x)][0]

    def part(self, y: slice, x: slice) -> ProbeWindow:
        """Return a part of the window, given by rows and columns within it."""
        rows, columns = (
            slice(side.start + inner.start, side.start + inner.stop)
            for side, inner in ((self.y, y), (self.x, x))
        )
        return ProbeWindow(self.z, rows, columns)

    def as_json(self) -> dict[str, Any]:
        """Return the position as JSON data."""
        return {"z": self.z, "y": [self.y.start, self.y.stop], "x": [self.x.start, self.x.stop]}


def spread_windows(volume: Volume, slices: Sequence[int], side: int, count: int) -> list[ProbeWindow]:
    """Return up to `count` windows in the tissue, at most `side` pixels wide, ordered by slice."""
    if not volume.tissue_mask:
        return [
            ProbeWindow(*position)
            for position in tissue_windows(volume.array, slices, side, count, volume.valid)
        ]
    windows: list[ProbeWindow] = []
    for window in _windows_in_mask(volume, volume.tissue_mask, slices, side, count):
        if window not in windows and fill_mask(window.read(volume)).mean() < MAX_PADDING_FRACTION:
            windows.append(window)
        if len(windows) == count:
            break
    return sorted(windows, key=lambda window: (window.z, window.y.start, window.x.start))


def _windows_in_mask(
    volume: Volume, tissue: TissueMask, slices: Sequence[int], side: int, count: int
) -> list[ProbeWindow]:
    """Return windows within a mask, of the largest size that fits often enough."""
    marked = tissue.profile(0)  # which slices have tissue
    windows: list[ProbeWindow] = []
    spread = spread_positions([z for z in slices if marked[z]], count)
    while len(windows) < count and side >= MIN_WINDOW_SIDE:
        placed = (_window_in_mask(tissue, z, volume.valid, side, fraction) for z, (fraction, _) in spread)
        windows = [window for window in placed if window]
        side = side // 2
    return windows


def _window_in_mask(
    tissue: TissueMask, z: int, valid: tuple[slice, slice], side: int, fraction: float
) -> ProbeWindow | None:
    """Return a window within the tissue mask of slice z, or None if none fits.

    `fraction`, from 0 to 1, selects it from the list of all positions that fit.
    """
    cell_size = tissue.cell[1]
    shape = [min(side, axis_range.stop) for axis_range in valid]

    # Erode the mask, which is stored in cells, to find the corners at which the whole window is in tissue.
    fits = tissue.cells[tissue.overlapping_cells((slice(z, z + 1), *valid))][0]
    for axis, length in enumerate(shape):
        fits = sliding_window_view(fits, -(-length // cell_size), axis).all(-1)
    corners = np.argwhere(fits)
    if not len(corners):
        return None

    # Convert the chosen corner to pixels, and move the window back if it ends beyond the image.
    corner = corners[int(fraction * len(corners))] * cell_size
    stops = np.minimum(corner + shape, [axis_range.stop for axis_range in valid])
    return ProbeWindow(
        z, *(slice(stop - length, stop) for stop, length in zip(stops.tolist(), shape, strict=True))
    )


def probe_stacks(volume: Volume, count: int) -> list[NDArray[np.float32]]:
    """Return up to `count` stacks (n, y, x): windows of a slice, followed by its `denoising_slices`."""
    usable = [z for z in range(volume.array.shape[0]) if z not in volume.facts.missing]
    stacks = []
    for z, y, x in spread_windows(volume, usable, MAX_PROBE_SIDE, count):
        # Networks need sides that are multiples of `TILE_MULTIPLE`.
        height, width = (round_up_to_multiple(side.stop - side.start, TILE_MULTIPLE) for side in (y, x))
        stacks.append(
            read_condition(volume, denoising_slices(volume, z), (y.start, x.start), (height, width))
        )
    return stacks
