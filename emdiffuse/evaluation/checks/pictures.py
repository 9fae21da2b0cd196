"""Compose the rows of panels in the picture of a check, which tests a model without ground truth.

Each row shows one region: as it was acquired (the *scan*, or *measured* slice), after a classical method, or
after the model. Squares of `ERROR_BLOCK_SIDE` pixels (*blocks*) are outlined where the model does worst.
"""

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
from emdiffuse.evaluation.methods import method_label
from emdiffuse.evaluation.metrics.left_out import ERROR_BLOCK_SIDE
from emdiffuse.imaging.figures import display_range
from emdiffuse.imaging.resampling import block_means, enlarge_by_back_projection
from emdiffuse.restoration.planning.probes import ProbeWindow
from emdiffuse.runtime.wording import format_two_digits

MARKED_BLOCK_COUNT = 3
"""Number of blocks of a window that are marked, where the restoration differs most from the slice."""
SHOWN_SIDE = 128
"""Side in pixels of the part of a scan that is shown enlarged."""


def left_out_row(comparison: LeftOutSlice, baseline: str, title: str) -> list[Panel]:
    """Return the panels of a left-out slice, its interpolation and its restoration; `title` is the last's."""
    errors = comparison.errors["restored"]  # one value per block, (rows, columns)
    limits = display_range(comparison.measured)
    worst = np.argsort(errors, axis=None)[-MARKED_BLOCK_COUNT:] if errors.size > MARKED_BLOCK_COUNT else ()
    blocks = (divmod(int(index), errors.shape[1]) for index in worst)
    marks = [(row * ERROR_BLOCK_SIDE, column * ERROR_BLOCK_SIDE) for row, column in blocks]
    shown = {
        f"Measured, left out ({describe_window(comparison.window)})": comparison.measured,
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
    """Return the panels of a scan, its Gaussian filtering, its restoration, and the removed noise."""
    limits = display_range(scan)
    return [
        Panel(title, scan, limits),
        Panel(
            f"Gaussian filter (sigma = {format_two_digits(sigma)} pixels)",
            gaussian_filter(scan, sigma),
            limits,
        ),
        Panel(model, restored, limits),
        _difference_panel("Removed noise", scan - restored),
    ]


def enlarged_row(title: str, region: EnlargedRegion, model: str) -> list[Panel]:
    """Return the panels of a region's largest loss: the scan, back-projection, result and removed part."""
    scale = len(region.restored) // len(region.scan)
    box = tuple(
        slice_around(centre, SHOWN_SIDE, slice(0, side))
        for centre, side in zip(region.centre, region.scan.shape, strict=True)
    )
    fine_box = tuple(slice(scale * side.start, scale * side.stop) for side in box)
    scan = region.scan[box]
    restored = region.restored[fine_box]
    limits = display_range(scan)
    pixel = np.ones((scale, scale))  # the Kronecker product with this repeats each pixel of the scan
    row = [
        Panel(title, np.kron(scan, pixel), limits),
        Panel(
            method_label("back_projection"), enlarge_by_back_projection(region.scan, scale)[fine_box], limits
        ),
        Panel(model, restored, limits),
        _difference_panel("Removed from the scan", np.kron(scan - block_means(restored, scale), pixel)),
    ]
    # Convert the position of the largest loss from pixels of the scan to pixels of the panels.
    y, x = (scale * (centre - side.start) for centre, side in zip(region.centre, box, strict=True))
    return mark_block(row, (y, x))


def section_row(section: RestoredSection, model: str) -> list[Panel]:
    """Return the panels of a measured slice, the result at the same position, and their difference."""
    measured, restored = np.nan_to_num(np.array([section.measured, section.restored], np.float32))
    limits = display_range(measured)
    return [
        Panel(f"Measured ({describe_window(section.window)})", measured, limits),
        Panel(f"{model}, averaged over the thickness of that slice", restored, limits),
        _difference_panel("Removed, which should show no anatomy", measured - restored),
    ]


def _difference_panel(title: str, removed: NDArray[Any]) -> Panel:
    """Return a panel of a difference image, which displays three standard deviations on each side of zero."""
    spread = 3 * float(np.std(removed)) or 1.0
    return Panel(f"{title} (±{format_two_digits(spread)} grey levels)", removed, (-spread, spread))


def mark_block(row: Sequence[Panel], centre: tuple[int, int]) -> list[Panel]:
    """Return panels in which the block around a pixel (y, x) is marked."""
    last_corner = [max(side - ERROR_BLOCK_SIDE, 0) for side in row[0].image.shape]
    y, x = np.clip(np.subtract(centre, ERROR_BLOCK_SIDE // 2), 0, last_corner).tolist()
    return [panel._replace(marks=[(y, x)]) for panel in row]


def describe_window(window: ProbeWindow) -> str:
    """Return where a window begins, in words."""
    z, y, x = window
    return f"slice {z}, from row {y.start}, column {x.start}"


def _baseline_title(baseline: str) -> str:
    return "Smoothed interpolation" if baseline == "smoothed" else method_label(baseline)
