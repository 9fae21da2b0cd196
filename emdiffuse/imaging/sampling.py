"""Choose the windows in which a statistic of a volume is measured, so that they lie in the tissue.

* A window is (z, y, x): a slice, and ranges of its rows and columns. It depends on nothing but the voxels.
* A window stays at its default position if that is mostly tissue. Otherwise it moves into the tissue of its
  slice, and shrinks if the tissue is small. Slices without tissue are replaced by others.
* A slice is divided into a grid of *cells*, and a *survey* (`ContrastMap`) holds their contrast and noise.
* The *noise* of a cell is its diagonal Haar detail at a scale of 2 pixels. Its *contrast* is the detail at 8
  pixels minus that noise. Tissue has contrast, whereas shading, stripes, padding and plain resin have none.
* Contrast is judged against the highest in the sampled slices, so that faint tissue is still tissue if there
  is nothing else. Where nothing stands out from the noise, everything but padding counts as tissue.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from math import prod
from typing import Any

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, bounding_box, central_slice, intersect, shape_of
from emdiffuse.imaging.fill import fill_mask
from emdiffuse.imaging.voxels import Voxels

TissueWindow = tuple[int, slice, slice]
Position = tuple[float, float]
"""A relative position (y, x), from 0 to 1."""

CELL_SIZE = 32
"""Side of the part of a cell that is measured, in pixels."""
MAX_CELLS_PER_AXIS = 64
"""Largest number of cells along an axis."""
MAX_FILL_FRACTION = 0.125
"""Fraction of fill above which a cell is padding."""
MIN_CONTRAST_TO_NOISE = 0.8
"""Ratio of contrast to noise that resin with white noise rarely reaches."""
CLEAR_CONTRAST_TO_NOISE = 2.0
"""Ratio of contrast to noise that resin rarely reaches even with correlated noise."""
MIN_RELATIVE_CONTRAST = 0.1
"""Fraction of the highest contrast below which a cell is never tissue."""
CLEAR_RELATIVE_CONTRAST = 0.25
"""Fraction of the highest contrast above which a cell is always tissue."""
MIN_TISSUE_FRACTION = 0.7
"""Fraction of tissue with which a window stays at its default position."""
TARGET_TISSUE_FRACTION = 0.9
"""Fraction of tissue at which a window stops shrinking."""
MIN_RELATIVE_AREA = 0.1
"""Fraction of the area of the largest window below which a window is dropped."""
SMALL_SLICE_PIXELS = 2**20
"""Number of pixels up to which a slice is always measured as a whole."""
MAX_READ_PIXELS = 2**25
"""Largest number of pixels that are read at once."""
FIELD_SLICE_COUNT = 5
"""Number of slices that locate the tissue of a volume."""
MAX_EXAMINED_VOXELS = 2**28
"""Number of voxels up to which all slices are examined for the outline of the tissue."""
SMALL_REGION_FRACTION = 0.4
"""Fraction of a slice up to which the box around the tissue is used instead of the slice."""
PLASTIC_NUMBER = 1.32471795724474602596
"""Root of x^3 = x + 1: its powers spread points evenly over a plane (Roberts 2018, the R2 sequence)."""


def tissue_windows(
    array: Voxels, slices: Sequence[int], side: int, count: int, valid: Box | None = None
) -> list[TissueWindow]:
    """Return windows that are spread over the tissue of some slices, in the order of their slices.

    * slices: the indices of the slices to choose from.
    * side: the largest side of a window, in pixels.
    * count: the largest number of windows.
    * valid: the box (y, x) that the windows must lie in; by default, the whole slice.
    """
    return _choose_windows(array, spread_positions(slices, count), side, count, valid)


def central_windows(
    array: Voxels, slices: Sequence[int], side: int, count: int, valid: Box | None = None
) -> list[TissueWindow]:
    """Return windows at the centre of the tissue, in up to `count` slices from the first to the last.

    The parameters are those of `tissue_windows`.
    """
    # The denser slices are spares for those without tissue; the dictionary removes duplicates in order.
    chosen = dict.fromkeys([*_evenly_spaced(slices, count), *_evenly_spaced(slices, 3 * count)])
    return _choose_windows(array, [(z, (0.5, 0.5)) for z in chosen], side, count, valid, central=True)


def tissue_field(array: Voxels, side: int, valid: Box | None = None) -> Box:
    """Return one window (y, x) for all slices, of at most `side` pixels: the centre of the tissue."""
    area = valid or _whole_slice(array)
    windows = central_windows(array, range(array.shape[0]), side, FIELD_SLICE_COUNT, area)
    boxes = [window[1:] for window in windows]
    centre = _centred_box(area, side)
    # Keep the centre of the slice if it is tissue in one of the inner slices, or in all that have a window.
    if centre in boxes[1:-1] or all(box == centre for box in boxes):
        return centre
    box = bounding_box(boxes)
    if max(shape_of(box)) > side:
        box = max(boxes, key=lambda candidate: prod(shape_of(candidate)))
    return _centred_box(expand_by_one_cell(box, area), side)


def tissue_region(array: Voxels, valid: Box | None = None) -> Box:
    """Return the box (y, x) around the tissue of all slices, or the whole slice if that is not much larger.

    Of a volume of more than `MAX_EXAMINED_VOXELS` voxels, only some slices are examined.
    """
    area = valid or _whole_slice(array)
    depth = array.shape[0]
    pixels = prod(shape_of(area))
    slice_count = max(MAX_EXAMINED_VOXELS // pixels, FIELD_SLICE_COUNT)

    # The middle slice is often enough to show that the tissue is large.
    for slices in ([depth // 2], _evenly_spaced(range(depth), slice_count)):
        surveys = [ContrastMap.of(array, z, area) for z in slices]
        highest = max(survey.highest for survey in surveys)
        boxes = [box for survey in surveys if highest > 0 and (box := survey.bounds(highest))]
        if boxes and prod(shape_of(bounding_box(boxes))) > SMALL_REGION_FRACTION * pixels:
            return area
    return bounding_box(boxes) if boxes and min(shape_of(bounding_box(boxes))) >= 2 * CELL_SIZE else area


def tissue_mask(image: NDArray[Any]) -> NDArray[np.bool_]:
    """Return the pixels of an image (y, x) that lie in its tissue, or all of them if none stands out."""
    survey = ContrastMap.of(image[None], 0, _whole_slice(image[None]))
    if not np.isfinite(survey.highest):
        return survey.pixels(np.ones_like(survey.noise, np.bool_))
    return survey.pixels(survey.tissue(survey.highest))


def expand_by_one_cell(box: Box, area: Box) -> Box:
    """Expand a box (y, x) by one cell within an area, so that it includes the edge of the tissue."""
    return intersect(tuple(slice(side.start - CELL_SIZE, side.stop + CELL_SIZE) for side in box), area)


def spread_positions(slices: Sequence[int], count: int) -> list[tuple[int, Position]]:
    """Return candidates for windows, each as a slice and a relative position in it.

    The first `count` are spread evenly over the stack. Twice as many spares follow, at depths in between.
    """
    depths = [(n + offset) / count for offset in (0.5, 0.0, 0.25) for n in range(count)] if slices else []
    candidates = []
    for number, depth in enumerate(depths, 1):
        position = ((0.5 + number / PLASTIC_NUMBER) % 1, (0.5 + number / PLASTIC_NUMBER**2) % 1)
        candidates.append((slices[int(depth * len(slices))], position))
    return candidates


def _place_windows(surveys: Sequence[tuple[int, Position, Box, ContrastMap]]) -> list[TissueWindow]:
    """Return a window in the tissue of each measured slice, without tiny and repeated ones.

    Each entry holds a slice index, a relative position, the default box, and the contrast of the cells.
    """
    if not surveys:
        return []
    highest = max(survey.highest for *_, survey in surveys)
    placed = [
        (z, survey.place(default_box, position, highest)) for z, position, default_box, survey in surveys
    ]
    in_tissue = [(z, box) for z, box in placed if box]
    largest = max((prod(shape_of(box)) for _, box in in_tissue), default=0)
    windows: list[TissueWindow] = []
    for z, box in in_tissue:
        window = (z, box[0], box[1])
        is_speck = prod(shape_of(box)) < MIN_RELATIVE_AREA * largest
        if not is_speck and window not in windows:
            windows.append(window)
    return windows


def _choose_windows(
    array: Voxels,
    candidates: list[tuple[int, Position]],
    side: int,
    count: int,
    valid: Box | None,
    central: bool = False,
) -> list[TissueWindow]:
    """Return windows for the first `count` candidates that have tissue."""
    area = valid or _whole_slice(array)
    slice_surveys: dict[int, ContrastMap] = {}

    def survey_candidate(z: int, position: Position) -> tuple[int, Position, Box, ContrastMap]:
        shifted = tuple(
            _range_at_fraction(span, side, fraction) for span, fraction in zip(area, position, strict=True)
        )
        default_box = _centred_box(area, side) if central else shifted
        # A large slice is surveyed as a whole only if the default box is not clearly tissue.
        if prod(shape_of(area)) > SMALL_SLICE_PIXELS:
            local = ContrastMap.of(array, z, default_box)
            if local.is_plainly_tissue:
                return z, position, default_box, local
        if z not in slice_surveys:
            slice_surveys[z] = ContrastMap.of(array, z, area)
        return z, position, default_box, slice_surveys[z]

    # The spare candidates are only read if some of the first have no tissue.
    surveys = [survey_candidate(*candidate) for candidate in candidates[:count]]
    windows = _place_windows(surveys)
    if surveys and len(windows) < count and len(candidates) > count:
        surveys += [survey_candidate(*candidate) for candidate in candidates[count:]]
        windows = _place_windows(surveys)[:count]
    return sorted(windows, key=lambda window: (window[0], window[1].start, window[2].start))


def _whole_slice(array: Voxels) -> Box:
    return tuple(slice(0, length) for length in array.shape[1:])


def _centred_box(area: Box, side: int) -> Box:
    return tuple(central_slice(span.stop - span.start, side, span.start) for span in area)


def _evenly_spaced(slices: Sequence[int], count: int) -> list[int]:
    """Return up to `count` slices from the first to the last."""
    return [slices[index] for index in np.linspace(0, len(slices) - 1, min(count, len(slices)), dtype=int)]


def _range_at_fraction(area: slice, side: int, fraction: float) -> slice:
    """Return a range of at most `side` pixels; `fraction` slides it from the start (0) to the end (1)."""
    length = area.stop - area.start
    start = area.start + round(fraction * max(length - side, 0))
    return slice(start, start + min(side, length))


@dataclass(frozen=True)
class ContrastMap:
    """The contrast and the noise in the cells of a part of a slice.

    * edges: the borders of the cells along y and along x, in pixels.
    * contrast, noise: (rows, columns); the contrast of padding is NaN.
    """

    edges: list[NDArray[np.intp]]
    contrast: NDArray[np.float64]
    noise: NDArray[np.float64]

    @classmethod
    def of(cls, array: Voxels, z: int, area: Box) -> ContrastMap:
        """Measure an area (y, x) of a slice."""
        counts = np.clip(np.array(shape_of(area)) // CELL_SIZE, 1, MAX_CELLS_PER_AXIS)
        edges = [
            np.linspace(s.start, s.stop, n + 1, dtype=np.intp) for s, n in zip(area, counts, strict=True)
        ]
        mosaic = _read_cell_centres(array, z, edges)
        cell_shape = (counts[0], len(mosaic) // counts[0], counts[1], -1)  # (row, y, column, x)
        fill_fraction = fill_mask(mosaic).reshape(cell_shape).mean((1, 3))
        if min(mosaic.shape) < CELL_SIZE:  # too small to tell tissue from resin
            return cls(edges, np.where(fill_fraction < 0.5, 1.0, np.nan), np.zeros(counts))
        has_content = fill_fraction <= MAX_FILL_FRACTION
        coarse, fine = (
            _local_median(_diagonal_detail(mosaic.reshape(cell_shape), block), has_content)
            for block in (8, 2)
        )
        return cls(edges, coarse - fine, fine)

    @property
    def highest(self) -> float:
        """The highest contrast that stands out from the noise; minus infinity if there is none."""
        stands_out = self.contrast > MIN_CONTRAST_TO_NOISE * self.noise
        return float(self.contrast.max(initial=-np.inf, where=stands_out))

    @property
    def is_plainly_tissue(self) -> bool:
        """Whether nearly all cells are tissue, whatever the rest of the slice shows."""
        return bool(np.mean(self.contrast > CLEAR_CONTRAST_TO_NOISE * self.noise) >= TARGET_TISSUE_FRACTION)

    def tissue(self, highest: float) -> NDArray[np.bool_]:
        """Return which cells are tissue, given the highest contrast of the volume."""
        threshold = np.clip(
            CLEAR_CONTRAST_TO_NOISE * self.noise,
            MIN_RELATIVE_CONTRAST * highest,
            CLEAR_RELATIVE_CONTRAST * highest,
        )
        tissue = self.contrast > threshold
        # Pale cytoplasm counts if it lies among tissue.
        enclosed = ~np.isnan(self.contrast) & (_neighbourhoods(tissue, padding_value=False).mean(-1) > 0.5)
        return np.asarray(tissue | enclosed)

    def inner(self, tissue: NDArray[np.bool_]) -> NDArray[np.bool_]:
        """Return the cells of tissue that do not touch resin, unless they are too few."""
        inner = tissue & _neighbourhoods(tissue | np.isnan(self.contrast), padding_value=True).all(-1)
        return inner if inner.sum() >= tissue.sum() / 4 else tissue

    def pixels(self, cells: NDArray[np.bool_]) -> NDArray[np.bool_]:
        """Enlarge a mask of cells to the pixels of the area."""
        return cells.repeat(np.diff(self.edges[0]), 0).repeat(np.diff(self.edges[1]), 1)

    def bounds(self, highest: float) -> Box | None:
        """Return the rows and columns that enclose the tissue, if there is any."""
        cells = np.nonzero(self.tissue(highest))
        if not cells[0].size:
            return None
        sides = zip(self.edges, cells, strict=True)
        return tuple(
            slice(int(edges[indices.min()]), int(edges[indices.max() + 1])) for edges, indices in sides
        )

    def place(self, default_box: Box, position: Position, highest: float) -> Box | None:
        """Return the box (y, x) of a window in the tissue, or None if there is no tissue.

        * default_box: is kept if it is mostly tissue.
        * position: chooses among equally good boxes.
        * highest: the highest contrast of the volume.
        """
        tissue = self.tissue(highest)
        if not tissue.any():
            return None
        rows, columns = (
            np.diff(np.clip(edges, span.start, span.stop)).astype(int)
            for edges, span in zip(self.edges, default_box, strict=True)
        )

        # `rows` and `columns` count the pixels of each cell that lie in the default box.
        if rows @ tissue @ columns >= MIN_TISSUE_FRACTION * rows.sum() * columns.sum():
            return default_box

        # Move the window to where most tissue is, and shrink it to fit.
        tissue = self.inner(tissue)
        sides = list(zip(self.edges, shape_of(default_box), strict=True))
        shape_in_cells = [
            min(int(np.ceil(side / np.diff(edges).mean())), len(edges) - 1) for edges, side in sides
        ]
        cells = _shrink_to_tissue(tissue, _box_with_most_tissue(tissue, shape_in_cells, position))
        return tuple(
            central_slice(int(edges[span.stop] - edges[span.start]), side, int(edges[span.start]))
            for (edges, side), span in zip(sides, cells, strict=True)
        )


def _read_cell_centres(array: Voxels, z: int, edges: list[NDArray[np.intp]]) -> NDArray[np.float32]:
    """Return the central pixels of all cells as one image; a large slice is read in bands."""
    rows, columns = (
        [np.r_[central_slice(b - a, CELL_SIZE, a)] for a, b in pairwise(lines)] for lines in edges
    )
    x = np.concatenate(columns)
    bands = []
    rows_per_band = max(MAX_READ_PIXELS // int((edges[0][1] - edges[0][0]) * np.ptp(edges[1])), 1)
    for first in range(0, len(rows), rows_per_band):
        y = np.concatenate(rows[first : first + rows_per_band])
        box = (slice(z, z + 1), *(slice(int(lines[0]), int(lines[-1]) + 1) for lines in (y, x)))
        bands.append(np.asarray(array[box])[0].take(y - y[0], 0).take(x - x[0], 1))
    centres = np.concatenate(bands).astype(np.float32)
    return centres if np.isfinite(centres).all() else np.nan_to_num(centres, posinf=0, neginf=0)


def _diagonal_detail(cells: NDArray[Any], block: int) -> NDArray[np.float64]:
    """Return the mean absolute diagonal Haar detail (row, column) of cells (row, y, column, x).

    The pixels are first summed in squares of side `block`. For white noise, the result does not depend on it.
    """
    rows = np.sum([cells[:, y::block] for y in range(block)], 0)
    sums = np.sum([rows[..., x::block] for x in range(block)], 0, dtype=np.float64)
    return np.asarray(np.abs(np.diff(np.diff(sums, axis=1), axis=3)).mean((1, 3)) / block)


def _neighbourhoods(cells: NDArray[Any], padding_value: Any) -> NDArray[Any]:
    """Return the values (y, x, 9) of each cell and its neighbours."""
    return sliding_window_view(np.pad(cells, 1, constant_values=padding_value), (3, 3)).reshape(
        *cells.shape, 9
    )


def _local_median(values: NDArray[np.float64], content: NDArray[np.bool_]) -> NDArray[np.float64]:
    """Return the median of the cells with content around each, which ignores specks; NaN for padding."""
    ordered = np.sort(_neighbourhoods(np.where(content, values, np.nan), np.nan))
    middle = (np.isfinite(ordered).sum(-1, keepdims=True) - 1) // 2
    return np.where(content, np.take_along_axis(ordered, middle, -1)[..., 0], np.nan)


def _box_with_most_tissue(tissue: NDArray[np.bool_], shape: Sequence[int], position: Position) -> Box:
    """Return a box of cells with the most tissue; `position` chooses among those that have nearly as much."""
    amounts = sliding_window_view(tissue, shape).sum((2, 3))
    corners = np.argwhere(amounts >= 0.95 * amounts.max())
    target = corners.min(0) + np.multiply(position, np.ptp(corners, axis=0))
    corner = corners[np.argmin(((corners - target) ** 2).sum(1))]
    return tuple(slice(start, start + length) for start, length in zip(corner, shape, strict=True))


def _shrink_to_tissue(tissue: NDArray[np.bool_], box: Box) -> Box:
    """Remove the emptiest edge of a box of cells until nearly all of it is tissue."""
    while tissue[box].mean() < TARGET_TISSUE_FRACTION:
        y, x = box
        inside = tissue[box]
        smaller = [
            (inside[0].mean(), (slice(y.start + 1, y.stop), x)),
            (inside[-1].mean(), (slice(y.start, y.stop - 1), x)),
            (inside[:, 0].mean(), (y, slice(x.start + 1, x.stop))),
            (inside[:, -1].mean(), (y, slice(x.start, x.stop - 1))),
        ]
        candidates = [(fraction, trimmed) for fraction, trimmed in smaller if tissue[trimmed].any()]
        _, box = min(candidates, key=lambda candidate: candidate[0])
    return box
