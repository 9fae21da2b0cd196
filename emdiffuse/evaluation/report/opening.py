"""The pictures with which a specimen is introduced: a measured slice beside the results, and side views.

They come from the specimen's own input and results alone, so that they can be handed over.
"""

from bisect import bisect_left
from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, central_slice, downscale_box
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.report.pictures import (
    MAX_REGION_SIDE,
    WEBP_QUALITIES,
    Qualities,
    RestorationView,
    display_limits,
    encode_webp_within_budget,
    scale_bar_fields,
    to_gray,
)
from emdiffuse.evaluation.report.viewer import MAX_VIEWER_SLICES


class Extent(NamedTuple):
    """The largest region that is shown, in pixels of the result."""

    depth: int
    height: int
    width: int

    def for_width(self, width: int) -> Extent:
        """Return the region of a narrower picture that is no taller on the page, where it is enlarged."""
        enlargement = min(max(self.width / width, 1), MAX_ENLARGEMENT)
        return Extent(int(self.depth / enlargement), int(self.height / enlargement), self.width)


MAX_ENLARGEMENT = 3
"""The most by which the style sheet enlarges a picture."""
FULL_SIZE = Extent(176, MAX_REGION_SIDE, MAX_REGION_SIDE)
THUMBNAIL_SIZE = Extent(36, 96, 128)
THUMBNAIL_QUALITIES = (75,)
"""One quality saves the search for the best, which every run would repeat for every specimen."""


def opening_pictures(
    views: Sequence[RestorationView],
    is_stack: bool,
    extent: Extent,
    budget: int,
    qualities: Qualities = WEBP_QUALITIES,
) -> dict[str, Any]:
    """Return the same region of the input and of each result, at the same contrast, within `budget` bytes.

    The first view sets the region. The lists ``tops`` (xy) and ``sides`` (xz) begin with the input.
    """
    first = views[0]
    extent = extent.for_width(first.restored.array.shape[2])
    window = tuple(
        central_slice(side.stop - side.start, limit // first.scale, side.start)
        for side, limit in zip(downscale_box(first.box[1:], first.scale), extent[1:], strict=True)
    )
    rows, columns = window
    z = first.grid.beside(first.middle[0])[0]
    sources = [(first, "input"), *((view, "restored") for view in views)]
    tops = [_read(view, name, [z], window)[0] for view, name in sources]
    width = tops[0].shape[1]

    sides = []
    aspect = None
    slices = _slices_from_the_side(first, extent.depth) if is_stack or not first.images else range(0)
    if len(slices) > 1:
        row = central_slice(rows.stop - rows.start, 1, rows.start)
        sides = [_read(view, name, slices, (row, columns))[:, 0] for view, name in sources]
        aspect = width / (len(sides[0]) * _slice_spacing(first))

    limits = display_limits(tops[0])
    pictures = encode_webp_within_budget(
        [to_gray(plane, *limits) for plane in tops + sides], budget, qualities
    )
    return {
        "tops": pictures[: len(tops)],
        "sides": pictures[len(tops) :],
        "width": width,
        "side_aspect": aspect,
        "bar": scale_bar_fields(width, first.pixel_size),
        "slice": z,
        "is_cropped": tops[0].shape != first.restored.array.shape[1:],
        "is_unchanged": all(np.array_equal(top, tops[0]) for top in tops),
    }


def new_slice_pictures(view: RestorationView, budget: int) -> dict[str, Any] | None:
    """Return the new slice in the middle of a gap between its two measured neighbours; None without gaps."""
    grid = view.grid
    z = view.middle[0]
    if not isinstance(grid, SliceGrid) or not grid.gaps:
        return None
    gap = grid.gap_of(z)
    if z not in grid.generated(gap):
        return None
    neighbours = grid.bounding_slices[gap : gap + 2]
    window = view.box[1:]
    before, after = (np.nan_to_num(view.input.array[slice(n, n + 1), *window][0]) for n in neighbours)
    limits = display_limits(np.stack([before, after]))
    planes = [before, view.plane("restored", 0), after]
    width = before.shape[1]
    return {
        "tops": encode_webp_within_budget([to_gray(plane, *limits) for plane in planes], budget),
        "width": width,
        "bar": scale_bar_fields(width, view.pixel_size),
        "slice": z,
        "neighbours": neighbours,
    }


def _read(view: RestorationView, name: str, slices: Sequence[int], window: Box) -> NDArray[np.float32]:
    """Return a method from the first to the last of some measured slices, in a window of the input."""
    first, last = (min(round(view.grid.centre(z)), view.grid.length - 1) for z in (slices[0], slices[-1]))
    enlarged = (slice(side.start * view.scale, side.stop * view.scale) for side in window)
    return view.read(name, (slice(first, last + 1), *enlarged))


def _slice_spacing(view: RestorationView) -> float:
    """Return the distance between the slices of a result in pixels; 1 if that is unknown."""
    return max(view.restored.voxel_size[0] / view.voxel, 1)


def _slices_from_the_side(view: RestorationView, depth: int) -> range:
    """Return the measured slices around the middle that lie within a depth, which is given in pixels."""
    count = int(depth / _slice_spacing(view))
    shown = view.slices(min(count, MAX_VIEWER_SLICES) if view.images else count)  # an excerpt has no more
    ends = max(shown.start, view.box[0].start), min(shown.stop, view.box[0].stop)
    return range(*(bisect_left(range(view.grid.slices), end, key=view.grid.centre) for end in ends))
