"""The rows of panels in the picture of a check."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter

from emdiffuse.core.boxes import slice_around
from emdiffuse.evaluation.checks.binned_copy import EnlargedRegion
from emdiffuse.evaluation.checks.drawing import Panel
from emdiffuse.evaluation.checks.left_out import LeftOutSlice
from emdiffuse.evaluation.checks.section import RestoredSection
from emdiffuse.evaluation.methods import label
from emdiffuse.evaluation.metrics.left_out import BLOCK
from emdiffuse.imaging.figures import display_range
from emdiffuse.imaging.resampling import back_projected, block_means
from emdiffuse.restoration.planning.probes import Window
from emdiffuse.runtime.wording import significant

MARKED = 3
"""Number of blocks of a window that are marked, where the restoration differs most from the slice."""
SHOWN = 128
"""Side in pixels of the part of a scan that is shown enlarged."""


def left_out_row(comparison: LeftOutSlice, baseline: str, title: str) -> list[Panel]:
    """Return a left-out slice beside its interpolation, and its restoration under a `title`."""
    errors = comparison.errors["restored"]
    limits = display_range(comparison.measured)
    worst = np.argsort(errors, axis=None)[-MARKED:] if errors.size > MARKED else ()
    blocks = (divmod(int(index), errors.shape[1]) for index in worst)
    marks = [(row * BLOCK, column * BLOCK) for row, column in blocks]
    shown = {
        f"Measured, left out ({position(comparison.window)})": comparison.measured,
        _baseline_title(baseline): comparison.images[baseline],
        title: comparison.images["restored"],
    }
    return [Panel(title, image, limits, marks) for title, image in shown.items()]


def side_row(planes: dict[str, NDArray[Any]], baseline: str, model: str) -> list[Panel]:
    """Return the panels of a `side_view`."""
    titles = ("Side view (z points down), all slices as measured", _baseline_title(baseline), model)
    limits = display_range(planes["input"])
    return [Panel(title, image, limits) for title, image in zip(titles, planes.values(), strict=True)]


def denoised_row(
    title: str, scan: NDArray[Any], restored: NDArray[Any], sigma: float, model: str
) -> list[Panel]:
    """Return a scan beside a Gaussian filter of it, its restoration, and what that removed."""
    limits = display_range(scan)
    return [
        Panel(title, scan, limits),
        Panel(f"Gaussian filter (sigma = {significant(sigma)} pixels)", gaussian_filter(scan, sigma), limits),
        Panel(model, restored, limits),
        _difference("Removed noise", scan - restored),
    ]


def enlarged_row(title: str, region: EnlargedRegion, model: str) -> list[Panel]:
    """Return the worst place of a region beside its back-projection, its result, and what that removed."""
    scale = len(region.restored) // len(region.scan)
    box = tuple(
        slice_around(centre, SHOWN, slice(0, side))
        for centre, side in zip(region.centre, region.scan.shape, strict=True)
    )
    fine_box = tuple(slice(scale * side.start, scale * side.stop) for side in box)
    scan = region.scan[box]
    restored = region.restored[fine_box]
    limits = display_range(scan)
    pixel = np.ones((scale, scale))
    row = [
        Panel(title, np.kron(scan, pixel), limits),
        Panel(label("back_projection"), back_projected(region.scan, scale)[fine_box], limits),
        Panel(model, restored, limits),
        _difference("Removed from the scan", np.kron(scan - block_means(restored, scale), pixel)),
    ]
    y, x = (scale * (centre - side.start) for centre, side in zip(region.centre, box, strict=True))
    return marked(row, (y, x))


def section_row(section: RestoredSection, model: str) -> list[Panel]:
    """Return a measured slice beside the result at its place, and what that lacks."""
    limits = display_range(section.measured)
    return [
        Panel(f"Measured ({position(section.window)})", section.measured, limits),
        Panel(f"{model}, averaged over the thickness of that slice", section.restored, limits),
        _difference("Removed, which should show no anatomy", section.measured - section.restored),
    ]


def _difference(title: str, removed: NDArray[Any]) -> Panel:
    spread = 3 * float(np.std(removed)) or 1.0
    return Panel(f"{title} (±{significant(spread)} grey levels)", removed, (-spread, spread))


def marked(row: Sequence[Panel], centre: tuple[int, int]) -> list[Panel]:
    """Return panels in which the block around a pixel (y, x) is marked."""
    last_corner = np.maximum(np.subtract(row[0].image.shape, BLOCK), 0)
    y, x = np.clip(np.subtract(centre, BLOCK // 2), 0, last_corner).tolist()
    return [panel._replace(marks=[(y, x)]) for panel in row]


def position(window: Window) -> str:
    """Return where a window begins, in words."""
    z, y, x = window
    return f"slice {z}, from row {y.start}, column {x.start}"


def _baseline_title(baseline: str) -> str:
    return "Smoothed interpolation" if baseline == "smoothed" else label(baseline)
