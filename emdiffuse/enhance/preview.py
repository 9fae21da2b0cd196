"""A picture of what was restored, for a notebook: scan and result side by side, with a scale bar."""

import io
from typing import Any

from numpy.typing import NDArray

from emdiffuse.core.boxes import downscale_box, slice_around
from emdiffuse.enhance.arrays import LazyArray
from emdiffuse.imaging.figures import display_range, draw_panel, draw_scale_bar
from emdiffuse.restoration.plans.plan import Plan

PREVIEW_SIDE = 256
"""Largest side of the region that is shown, in restored pixels."""
PANEL_INCHES = 3.2
"""Width of each of the two panels."""
DPI = 100


def preview(plan: Plan, scan: LazyArray, restored: LazyArray, title: str) -> bytes:
    """Return a PNG of the middle region: the nearest measured slice, and the result."""
    # Show the middle slice of the middle gap between measured slices, and the middle of one tile.
    gap = plan.grid.z.gaps // 2
    generated = plan.grid.z.restored(gap)
    z = (generated.start + generated.stop) // 2
    y, x = (_central_tile(axis.starts, axis.tile, axis.length) for axis in (plan.grid.y, plan.grid.x))
    result = restored[y, x] if restored.ndim == 2 else restored[z, y, x]

    # Read the same region of the scan, whose pixels are `plan.scale` times as large.
    sides = downscale_box((y, x), plan.scale)
    nearest = plan.grid.z.nearest(z)
    image = scan[sides] if scan.ndim == 2 else scan[(nearest, *sides)]
    pixel = None if restored.voxel_size is None else restored.voxel_size[-1]
    return _draw(image, result, title, pixel)


def _central_tile(starts: tuple[int, ...], tile: int, length: int) -> slice:
    """Return the range to show along an axis: the middle of its most central tile.

    The image is restored in tiles of size `tile` that begin at `starts`. A region within one tile needs only
    one evaluation of the network.
    """
    centre = min((start + tile // 2 for start in starts), key=lambda centre: abs(centre - length // 2))
    return slice_around(centre, PREVIEW_SIDE, slice(0, length))


def _draw(scan: NDArray[Any], result: NDArray[Any], title: str, pixel: float | None) -> bytes:
    """Return a region before and after as a PNG; pixels of the result have this size in nanometers."""
    from matplotlib.figure import Figure

    height, width = result.shape
    figure = Figure((2 * PANEL_INCHES, PANEL_INCHES * height / width + 0.3), dpi=DPI, layout="constrained")
    for axis, name, image in zip(figure.subplots(1, 2), ("scan", title), (scan, result), strict=True):
        style: dict[str, Any] = (
            {"cmap": "magma"} if name == "uncertainty" else {"limits": display_range(scan)}
        )
        draw_panel(axis, image, name, extent=(0, width, height, 0), **style)
    draw_scale_bar(axis, width, pixel)
    file = io.BytesIO()
    figure.savefig(file, format="png")
    return file.getvalue()
