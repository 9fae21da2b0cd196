"""Choose the windows in which a statistic of a volume is measured, so that they lie in the tissue.

* A window is (z, y, x): a slice, and ranges of its rows and columns. It depends on nothing but the voxels.
* A window stays at its usual position if that is mostly tissue. Otherwise it moves into the tissue of its
  slice, and shrinks if the tissue is small. Slices without tissue are replaced by others.
* Tissue is recognised in cells, by their *contrast*: the diagonal detail between blocks of 8 pixels, less
  that between blocks of 2, which stands for the noise. Shading, stripes, padding and plain resin have none.
* Contrast is judged against the highest in the sampled slices, so that faint tissue is still tissue if there
  is nothing else. Where nothing stands out from the noise, everything but padding counts as tissue.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from math import prod
from typing import Any

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, central_slice, hull, intersect, shape_of
from emdiffuse.imaging.fill import fill
from emdiffuse.imaging.voxels import Voxels

Window = tuple[int, slice, slice]
Position = tuple[float, float]
"""A relative position (y, x), from 0 to 1."""

CELL, MAX_CELLS = 32, 64
"""Side of the part of a cell that is measured, in pixels, and the largest number of cells along an axis."""
PADDED = 0.125
"""Fraction of fill above which a cell is padding."""
VISIBLE, PLAIN = 0.8, 2.0
"""Ratios of contrast to noise that resin rarely reaches, with white and with correlated noise."""
FAINT, STRONG = 0.1, 0.25
"""Fractions of the highest contrast below which a cell is never tissue, and above which it always is."""
MOSTLY, NEARLY_ALL = 0.7, 0.9
"""Fractions of tissue with which a window stays in place, and with which it stops shrinking."""
SPECK = 0.1
"""Fraction of the area of the largest window below which a window is dropped."""
SMALL_SLICE, BAND = 2**20, 2**25
"""Number of pixels up to which a slice is always surveyed, and the most that are read at once."""
FIELD_SLICES = 5
"""Number of slices that locate the tissue of a volume."""
SURVEYED = 2**28
"""Number of voxels up to which all slices outline it."""
SMALL_REGION = 0.4
"""Fraction of a slice up to which the box around the tissue is used instead of the slice."""
PLASTIC = 1.32471795724474602596
"""Root of x^3 = x + 1: its powers spread points evenly over a plane (Roberts 2018, the R2 sequence)."""


def tissue_windows(
    array: Voxels, slices: Sequence[int], side: int, count: int, valid: Box | None = None
) -> list[Window]:
    """Return up to `count` windows of at most `side` pixels, spread over the tissue of some slices.

    They are in the order of their slices, and within the `valid` rows and columns.
    """
    return _in_tissue(array, spread_positions(slices, count), side, count, valid)


def central_windows(
    array: Voxels, slices: Sequence[int], side: int, count: int, valid: Box | None = None
) -> list[Window]:
    """Return windows at the centre of the tissue, in up to `count` slices from the first to the last."""
    chosen = dict.fromkeys([*_evenly(slices, count), *_evenly(slices, 3 * count)])
    return _in_tissue(array, [(z, (0.5, 0.5)) for z in chosen], side, count, valid, central=True)


def tissue_field(array: Voxels, side: int, valid: Box | None = None) -> Box:
    """Return one window (y, x) for all slices, of at most `side` pixels: the centre of the tissue."""
    area = valid or _whole(array)
    boxes = [window[1:] for window in central_windows(array, range(array.shape[0]), side, FIELD_SLICES, area)]
    centre = _centred(area, side)
    if centre in boxes[1:-1] or all(box == centre for box in boxes):
        return centre
    box = hull(boxes)
    if max(shape_of(box)) > side:
        box = max(boxes, key=lambda each: prod(shape_of(each)))
    return _centred(widened(box, area), side)


def tissue_region(array: Voxels, valid: Box | None = None) -> Box:
    """Return the box (y, x) around the tissue of all slices, or the whole slice if that is not much larger.

    Of a volume of more than `SURVEYED` voxels, only some slices are examined.
    """
    area = valid or _whole(array)
    depth = array.shape[0]
    pixels = prod(shape_of(area))
    for slices in ([depth // 2], _evenly(range(depth), max(SURVEYED // pixels, FIELD_SLICES))):
        surveys = [Survey.of(array, z, area) for z in slices]
        highest = max(survey.highest for survey in surveys)
        boxes = [box for survey in surveys if highest > 0 and (box := survey.bounds(highest))]
        if boxes and prod(shape_of(hull(boxes))) > SMALL_REGION * pixels:
            return area
    return hull(boxes) if boxes and min(shape_of(hull(boxes))) >= 2 * CELL else area


def tissue_mask(image: NDArray[Any]) -> NDArray[np.bool_]:
    """Return the pixels of an image (y, x) that lie in its tissue, or all of them if none stands out."""
    survey = Survey.of(image[None], 0, _whole(image[None]))
    tissue = (
        survey.tissue(survey.highest) if np.isfinite(survey.highest) else np.ones_like(survey.noise, np.bool_)
    )
    return survey.pixels(tissue)


def widened(box: Box, area: Box) -> Box:
    """Return a box (y, x) in the tissue with the cells around it, which hold the edge of the tissue."""
    return intersect(tuple(slice(each.start - CELL, each.stop + CELL) for each in box), area)


def spread_positions(slices: Sequence[int], count: int) -> list[tuple[int, Position]]:
    """Return slices and positions in them: `count` through all slices, then twice as many between."""
    depths = [(n + offset) / count for offset in (0.5, 0.0, 0.25) for n in range(count)] if slices else []
    return [
        (slices[int(depth * len(slices))], ((0.5 + number / PLASTIC) % 1, (0.5 + number / PLASTIC**2) % 1))
        for number, depth in enumerate(depths, 1)
    ]


def _placed_windows(surveys: Sequence[tuple[int, Position, Box, Survey]]) -> list[Window]:
    """Return a window in the tissue of each surveyed slice, without mere specks and repeated ones."""
    if not surveys:
        return []
    highest = max(survey.highest for *_, survey in surveys)
    placed = [(z, survey.place(usual, position, highest)) for z, position, usual, survey in surveys]
    in_tissue = [(z, box) for z, box in placed if box]
    largest = max((prod(shape_of(box)) for _, box in in_tissue), default=0)
    windows: list[Window] = []
    for z, box in in_tissue:
        window = (z, box[0], box[1])
        is_speck = prod(shape_of(box)) < SPECK * largest
        if not is_speck and window not in windows:
            windows.append(window)
    return windows


def _in_tissue(
    array: Voxels,
    candidates: list[tuple[int, Position]],
    side: int,
    count: int,
    valid: Box | None,
    central: bool = False,
) -> list[Window]:
    """Return windows for the first `count` candidates that have tissue."""
    area = valid or _whole(array)
    whole: dict[int, Survey] = {}

    def surveyed(z: int, position: Position) -> tuple[int, Position, Box, Survey]:
        shifted = tuple(_part(each, side, share) for each, share in zip(area, position, strict=True))
        usual = _centred(area, side) if central else shifted
        if prod(shape_of(area)) > SMALL_SLICE:
            near = Survey.of(array, z, usual)
            if near.is_plainly_tissue:
                return z, position, usual, near
        if z not in whole:
            whole[z] = Survey.of(array, z, area)
        return z, position, usual, whole[z]

    # The spare candidates are only read if some of the first have no tissue.
    surveys = [surveyed(*candidate) for candidate in candidates[:count]]
    windows = _placed_windows(surveys)
    if surveys and len(windows) < count and len(candidates) > count:
        surveys += [surveyed(*candidate) for candidate in candidates[count:]]
        windows = _placed_windows(surveys)[:count]
    return sorted(windows, key=lambda window: (window[0], window[1].start, window[2].start))


def _whole(array: Voxels) -> Box:
    return tuple(slice(0, length) for length in array.shape[1:])


def _centred(area: Box, side: int) -> Box:
    return tuple(central_slice(each.stop - each.start, side, each.start) for each in area)


def _evenly(slices: Sequence[int], count: int) -> list[int]:
    """Return up to `count` slices from the first to the last."""
    return [slices[index] for index in np.linspace(0, len(slices) - 1, min(count, len(slices)), dtype=int)]


def _part(area: slice, side: int, share: float) -> slice:
    """Return a range of at most `side` pixels, at a share of the way from the first to the last possible."""
    length = area.stop - area.start
    start = area.start + round(share * max(length - side, 0))
    return slice(start, start + min(side, length))


@dataclass(frozen=True)
class Survey:
    """The contrast and noise of the cells (y, x) of a part of a slice, and their `edges` along each axis.

    Padding has a contrast of NaN.
    """

    edges: list[NDArray[np.intp]]
    contrast: NDArray[np.float64]
    noise: NDArray[np.float64]

    @classmethod
    def of(cls, array: Voxels, z: int, area: Box) -> Survey:
        """Measure an area (y, x) of a slice."""
        counts = np.clip(np.array(shape_of(area)) // CELL, 1, MAX_CELLS)
        edges = [
            np.linspace(s.start, s.stop, n + 1, dtype=np.intp) for s, n in zip(area, counts, strict=True)
        ]
        mosaic = _mosaic(array, z, edges)
        cells = (counts[0], len(mosaic) // counts[0], counts[1], -1)
        padded = fill(mosaic).reshape(cells).mean((1, 3))
        if min(mosaic.shape) < CELL:  # too small to tell tissue from resin
            return cls(edges, np.where(padded < 0.5, 1.0, np.nan), np.zeros(counts))
        content = padded <= PADDED
        coarse, fine = (_typical(_detail(mosaic.reshape(cells), block), content) for block in (8, 2))
        return cls(edges, coarse - fine, fine)

    @property
    def highest(self) -> float:
        """The highest contrast that stands out from the noise; minus infinity if there is none."""
        return float(self.contrast.max(initial=-np.inf, where=self.contrast > VISIBLE * self.noise))

    @property
    def is_plainly_tissue(self) -> bool:
        """Whether nearly all cells are tissue, whatever the rest of the slice shows."""
        return bool(np.mean(self.contrast > PLAIN * self.noise) >= NEARLY_ALL)

    def tissue(self, highest: float) -> NDArray[np.bool_]:
        """Return which cells are tissue, given the highest contrast of the volume."""
        tissue = self.contrast > np.clip(PLAIN * self.noise, FAINT * highest, STRONG * highest)
        enclosed = ~np.isnan(self.contrast) & (_around(tissue, False).mean(-1) > 0.5)  # pale cytoplasm
        return np.asarray(tissue | enclosed)

    def inner(self, tissue: NDArray[np.bool_]) -> NDArray[np.bool_]:
        """Return the cells of tissue that do not touch resin, unless they are too few."""
        inner = tissue & _around(tissue | np.isnan(self.contrast), True).all(-1)
        return inner if inner.sum() >= tissue.sum() / 4 else tissue

    def pixels(self, cells: NDArray[np.bool_]) -> NDArray[np.bool_]:
        """Enlarge a mask of cells to the pixels of the area."""
        return cells.repeat(np.diff(self.edges[0]), 0).repeat(np.diff(self.edges[1]), 1)

    def bounds(self, highest: float) -> Box | None:
        """Return the rows and columns that enclose the tissue, if there is any."""
        cells = np.nonzero(self.tissue(highest))
        sides = zip(self.edges, cells, strict=True)
        return tuple(slice(int(e[i.min()]), int(e[i.max() + 1])) for e, i in sides) if cells[0].size else None

    def place(self, usual: Box, position: Position, highest: float) -> Box | None:
        """Return the rows and columns of a window in the tissue, if there is any."""
        tissue = self.tissue(highest)
        if not tissue.any():
            return None
        rows, columns = (
            np.diff(np.clip(edges, each.start, each.stop)).astype(int)
            for edges, each in zip(self.edges, usual, strict=True)
        )
        if rows @ tissue @ columns >= MOSTLY * rows.sum() * columns.sum():
            return usual
        tissue = self.inner(tissue)
        sides = list(zip(self.edges, shape_of(usual), strict=True))
        shape = [min(int(np.ceil(side / np.diff(edges).mean())), len(edges) - 1) for edges, side in sides]
        cells = _shrunk(tissue, _fullest(tissue, shape, position))
        return tuple(
            central_slice(int(edges[each.stop] - edges[each.start]), side, int(edges[each.start]))
            for (edges, side), each in zip(sides, cells, strict=True)
        )


def _mosaic(array: Voxels, z: int, edges: list[NDArray[np.intp]]) -> NDArray[np.float32]:
    """Return the central pixels of all cells as one image; a large slice is read in bands."""
    rows, columns = ([np.r_[central_slice(b - a, CELL, a)] for a, b in pairwise(each)] for each in edges)
    x = np.concatenate(columns)
    bands = []
    at_once = max(BAND // int((edges[0][1] - edges[0][0]) * np.ptp(edges[1])), 1)
    for first in range(0, len(rows), at_once):
        y = np.concatenate(rows[first : first + at_once])
        box = (slice(z, z + 1), *(slice(int(each[0]), int(each[-1]) + 1) for each in (y, x)))
        bands.append(np.asarray(array[box])[0].take(y - y[0], 0).take(x - x[0], 1))
    return np.nan_to_num(np.concatenate(bands).astype(np.float32), posinf=0, neginf=0)


def _detail(cells: NDArray[Any], block: int) -> NDArray[np.float64]:
    """Return the diagonal detail between the blocks of cells (row, y, column, x).

    For white noise it is the same for all sizes of blocks.
    """
    rows = np.sum([cells[:, y::block] for y in range(block)], 0)
    sums = np.sum([rows[..., x::block] for x in range(block)], 0, dtype=np.float64)
    return np.asarray(np.abs(np.diff(np.diff(sums, axis=1), axis=3)).mean((1, 3)) / block)


def _around(cells: NDArray[Any], beyond: Any) -> NDArray[Any]:
    """Return the values (y, x, 9) of each cell and its neighbours."""
    return sliding_window_view(np.pad(cells, 1, constant_values=beyond), (3, 3)).reshape(*cells.shape, 9)


def _typical(values: NDArray[np.float64], content: NDArray[np.bool_]) -> NDArray[np.float64]:
    """Return the median of the cells with content around each, which ignores specks; NaN for padding."""
    ordered = np.sort(_around(np.where(content, values, np.nan), np.nan))
    middle = (np.isfinite(ordered).sum(-1, keepdims=True) - 1) // 2
    return np.where(content, np.take_along_axis(ordered, middle, -1)[..., 0], np.nan)


def _fullest(tissue: NDArray[np.bool_], shape: Sequence[int], position: Position) -> Box:
    """Return a box of cells with the most tissue; `position` chooses among those that have nearly as much."""
    amounts = sliding_window_view(tissue, shape).sum((2, 3))
    corners = np.argwhere(amounts >= 0.95 * amounts.max())
    wanted = corners.min(0) + np.multiply(position, np.ptp(corners, axis=0))
    corner = corners[np.argmin(((corners - wanted) ** 2).sum(1))]
    return tuple(slice(start, start + length) for start, length in zip(corner, shape, strict=True))


def _shrunk(tissue: NDArray[np.bool_], box: Box) -> Box:
    """Remove the emptiest edge of a box of cells until nearly all of it is tissue."""
    while tissue[box].mean() < NEARLY_ALL:
        (y, x) = box
        inside = tissue[box]
        smaller = [
            (inside[0].mean(), (slice(y.start + 1, y.stop), x)),
            (inside[-1].mean(), (slice(y.start, y.stop - 1), x)),
            (inside[:, 0].mean(), (y, slice(x.start + 1, x.stop))),
            (inside[:, -1].mean(), (y, slice(x.start, x.stop - 1))),
        ]
        box = min((each for each in smaller if tissue[each[1]].any()), key=lambda each: each[0])[1]
    return box
