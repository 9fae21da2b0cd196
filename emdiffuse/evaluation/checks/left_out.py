"""Leave out slices that were measured, restore them from the others, and compare.

Conventions
-----------
* A *window* is a rectangle in one slice. That slice is left out, and so is every second slice around it; the
  others are *kept*. The gaps between kept slices are thus twice as wide as those that the model is to fill.
  The model and the interpolations all estimate the window from the same kept slices.
* Errors are mean squared differences from the measured slice, in squared grey levels. Its noise is part of
  each error, but is independent of both estimates; `gaps` explains the consequences.
* The model is given the kept slices as a volume with twice the slice spacing (`metrics.left_out`).
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import product, takewhile
from math import ceil
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import slice_around
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.baselines import interpolate
from emdiffuse.evaluation.checks.section import RestoredSection
from emdiffuse.evaluation.methods import available_baselines
from emdiffuse.evaluation.metrics.left_out import ERROR_BLOCK_SIDE, error_block_means, leave_out_grids
from emdiffuse.evaluation.metrics.structures import membrane_overlap
from emdiffuse.imaging.fill import with_mean_for_nan
from emdiffuse.imaging.noise import haar_noise
from emdiffuse.imaging.tuning import best_sigmas
from emdiffuse.imaging.warping import gaussian_blur
from emdiffuse.restoration.planning.probes import ProbeWindow
from emdiffuse.restoration.plans.grids import slice_grid
from emdiffuse.stores.volume import Volume

KEPT_PER_SIDE = 4
"""Kept slices on each side of the left-out one."""
IGNORED_BORDER = 16
"""Pixels at the sides of a window that are not compared, because the network sees nothing beyond them."""
MIN_QUARTER_BLOCKS = 3
"""Minimum number of blocks along each side of a quarter of a window."""
MAX_SMOOTHING_SIGMA = 2.8
"""Largest sigma of the smoothing, in pixels; more would lower the error only by erasing the tissue."""
SIDE_VIEW_DEPTH = 96
"""Height of a side view, in voxels."""
SIDE_VIEW_ROWS = 64
"""Number of rows around a side view that the methods are given."""
SECTION_NEIGHBOURS = 3
"""Number of slices on each side that are restored with a measured slice."""
Image = NDArray[np.float32]
StackRestorer = Callable[[NDArray[Any], SliceGrid, slice], NDArray[Any]]
"""A function that restores the kept slices (z, y, x) on a grid, and returns the requested output slices."""


@dataclass(frozen=True)
class LeftOutSlice:
    """A left-out slice beside its estimates.

    * window: the part of the slice that is compared.
    * images: the measured slice, and its estimates by method (y, x); ``restored`` is the model's.
    * errors: mean squared error of each method in blocks of `ERROR_BLOCK_SIDE` pixels (rows, columns).
    * overlaps: overlap of each method's membranes with those of the measured slice, in percent.
    * contrast: variance of the measured slice in the same blocks, about the mean of the window.
    * noise: standard deviation of the measured slice's noise.
    * smoothing: the interpolation and the sigma of the Gaussian that make up the method ``smoothed``.
    """

    window: ProbeWindow
    measured: Image
    images: dict[str, Image]
    errors: dict[str, NDArray[np.float64]]
    overlaps: dict[str, float]
    contrast: NDArray[np.float64]
    noise: float
    smoothing: tuple[str, float]

    def parts(self) -> Iterator[tuple[ProbeWindow, tuple[slice, slice]]]:
        """Yield each quarter of the window, with its index into the arrays of blocks, such as `errors`.

        A small window is not divided.
        """
        along_y, along_x = (
            _halves(blocks, pixels)
            for blocks, pixels in zip(self.contrast.shape, self.measured.shape, strict=True)
        )
        for (rows, y), (columns, x) in product(along_y, along_x):
            yield self.window.part(y, x), (rows, columns)


def compare_with_interpolation(volume: Volume, restore: StackRestorer, window: ProbeWindow) -> LeftOutSlice:
    """Leave out the slice of a window, and compare its restoration with plain and smoothed interpolation."""
    # Keep the slices at the distances 1, 3, 5, ... before and after the window.
    earlier, later = (
        _consecutive_slices(range(window.z + sign, window.z + 2 * KEPT_PER_SIDE * sign, 2 * sign), volume)
        for sign in (-1, 1)
    )
    kept = with_mean_for_nan(np.stack([window._replace(z=z).read(volume) for z in sorted(earlier + later)]))
    grid, full_grid = leave_out_grids(slice_grid(volume), len(kept))

    # Fill the gap, and average each estimate over the thickness of the left-out slice.
    # `grid` holds only the kept slices, and `full_grid` also the left-out ones between them.
    left_out_index = 2 * len(earlier) - 1
    first, weights = full_grid.integration_weights(left_out_index)
    z_range = range(first, first + len(weights))
    _, *baselines = available_baselines("vemdiffuse-i", grid.thick)  # without the nearest slice
    estimates = {name: interpolate(kept, grid, z_range, name) for name in baselines}
    estimates["restored"] = restore(kept, grid, slice(z_range.start, z_range.stop))
    images = {name: np.tensordot(weights, slices, 1).astype(np.float32) for name, slices in estimates.items()}

    # Tune the smoothing of the interpolations against the slice; on noisy stacks it gains about 1 dB.
    inner = _compared_range(window.y, volume.valid[0]), _compared_range(window.x, volume.valid[1])
    measured = with_mean_for_nan(window.read(volume))[inner].astype(np.float32)

    def error(kind: str, sigma: float) -> float:
        return float(np.mean((_optional_blur(images[kind], sigma)[inner] - measured) ** 2))

    tuned = [(kind, best_sigmas(partial(error, kind), largest=MAX_SMOOTHING_SIGMA)[0]) for kind in baselines]
    kind, sigma = min(tuned, key=lambda smoothing: error(*smoothing))
    images["smoothed"] = _optional_blur(images[kind], sigma)

    # Score all of them away from the edges of the window.
    images = {name: image[inner] for name, image in images.items()}
    errors = {name: error_block_means((image - measured) ** 2) for name, image in images.items()}
    sign = -1 if volume.intensity.invert else 1  # membranes must be dark
    overlaps = {name: 100 * membrane_overlap(sign * image, sign * measured) for name, image in images.items()}
    contrast = error_block_means((measured - measured.mean()) ** 2)
    noise = float(haar_noise(measured))
    return LeftOutSlice(
        window.part(*inner), measured, images, errors, overlaps, contrast, noise, (kind, sigma)
    )


def side_view(
    volume: Volume, restore: StackRestorer, left_out: LeftOutSlice, baseline: str
) -> dict[str, Image]:
    """Return the xz plane through a tested slice: as measured (``input``), interpolated, and restored."""
    z, y, x = left_out.window
    strip = ProbeWindow(z, slice_around((y.start + y.stop) // 2, SIDE_VIEW_ROWS, y), x)
    slices_per_side = ceil(SIDE_VIEW_DEPTH / 2 / slice_grid(volume).factor)
    slices, grid, _ = read_surrounding_slices(volume, strip, slices_per_side)
    z_range = range(grid.length)
    kind, sigma = left_out.smoothing if baseline == "smoothed" else (baseline, 0)
    sigma /= 2  # it was tuned on gaps that are twice as wide
    interpolated = interpolate(slices.astype(np.float32), grid, z_range, kind)
    volumes = {
        "input": interpolate(slices, grid, z_range, "nearest"),
        baseline: np.stack([_optional_blur(plane, sigma) for plane in interpolated]),
        "restored": restore(slices, grid, slice(0, grid.length)),
    }
    middle_row = slices.shape[1] // 2
    return {name: values[:, middle_row].astype(np.float32) for name, values in volumes.items()}


def group_sections(volume: Volume, windows: Iterable[ProbeWindow]) -> list[list[ProbeWindow]]:
    """Group the windows that lie closely above one another, as in a small stack, and drop repeated ones."""
    groups: list[list[ProbeWindow]] = []
    for window in sorted(set(windows), key=lambda window: (window.y, window.x, window.z)):
        above = _consecutive_slices(range(window.z, window.z - SECTION_NEIGHBOURS - 1, -1), volume)
        if groups and groups[-1][-1] in (window._replace(z=z) for z in above):
            groups[-1].append(window)
        else:
            groups.append([window])
    return groups


def restore_sections(
    volume: Volume, restore: StackRestorer, group: Sequence[ProbeWindow]
) -> list[RestoredSection]:
    """Restore the slices around some windows at their real spacing, and average the result over each."""
    slices, grid, top = read_surrounding_slices(volume, group[0], SECTION_NEIGHBOURS, group[-1].z)
    if len(slices) == 1:  # both neighbours are missing, so there is no gap to test
        return [RestoredSection(group[0], slices[0], slices[0])]
    start, _ = grid.integration_weights(top)
    last, last_weights = grid.integration_weights(top + group[-1].z - group[0].z)
    restored = restore(slices, grid, slice(start, last + len(last_weights)))

    def section(window: ProbeWindow) -> RestoredSection:
        index = top + window.z - group[0].z
        first, weights = grid.integration_weights(index)
        within = restored[first - start :][: len(weights)]
        return RestoredSection(window, slices[index], np.tensordot(weights, within, 1))

    return [section(window) for window in group]


def read_surrounding_slices(
    volume: Volume, window: ProbeWindow, radius: int, last_z: int | None = None
) -> tuple[NDArray[Any], SliceGrid, int]:
    """Read a window in its slice, or from there to `last_z`, and in up to `radius` slices on each side.

    Returns the slices (z, y, x), their grid, and the index of the window's own slice among them.
    """
    z, y, x = window
    # Go outwards in both directions, until a slice is missing or the volume ends.
    first = _consecutive_slices(range(z, z - radius - 1, -1), volume)[-1]
    last = _consecutive_slices(range(z, (last_z or z) + radius + 1), volume)[-1]
    slices = with_mean_for_nan(volume.array[(slice(first, last + 1), y, x)])
    volume_grid = slice_grid(volume)
    return slices, SliceGrid(len(slices), volume_grid.factor, thickness=volume_grid.thickness), z - first


def _optional_blur(image: Image, sigma: float) -> Image:
    return gaussian_blur(image, sigma) if sigma else image


def _halves(block_count: int, pixel_count: int) -> list[tuple[slice, slice]]:
    """Return the blocks and the pixels of each half of a side, or of the whole if it is short."""
    if block_count < 2 * MIN_QUARTER_BLOCKS:
        return [(slice(block_count), slice(0, pixel_count))]
    half = block_count // 2
    middle = half * ERROR_BLOCK_SIDE
    return [(slice(half), slice(0, middle)), (slice(half, block_count), slice(middle, pixel_count))]


def _consecutive_slices(numbers: range, volume: Volume) -> list[int]:
    """Return the given slice numbers, up to the first one that the volume lacks."""
    count = volume.array.shape[0]
    missing = volume.facts.missing
    return list(takewhile(lambda z: 0 <= z < count and z not in missing, numbers))


def _compared_range(side: slice, whole: slice) -> slice:
    """Return the range of a window's side that is compared: all but its border, except at an image edge."""
    length = side.stop - side.start
    if length <= 4 * IGNORED_BORDER:
        return slice(0, length)
    start = IGNORED_BORDER if side.start > whole.start else 0
    stop = length - IGNORED_BORDER if side.stop < whole.stop else length
    return slice(start, stop)
