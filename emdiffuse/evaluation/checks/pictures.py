"""Figures of a check, as PNG files."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.evaluation.checks.denoising import NoiseCheck
from emdiffuse.evaluation.checks.gaps import GapCheck, significant
from emdiffuse.evaluation.checks.left_out import BLOCK, LeftOutSlice
from emdiffuse.evaluation.methods import label
from emdiffuse.imaging.figures import display_range, draw_panel, draw_scale_bar, save_figure
from emdiffuse.restoration.windows import Window

MARKED = 3
"""Number of blocks of a window that are marked, where the restoration differs most from the slice."""
INCH = 4.0
"""Width of a panel."""


def draw_gaps(result: GapCheck, path: Path) -> None:
    """Draw a typical window and the one with the smallest gain: measured, interpolated and restored."""
    from matplotlib.figure import Figure

    order = np.argsort(result.gains)
    typical, least = int(order[len(order) // 2]), int(order[0])
    rows = {typical: "typical", least: "smallest gain"} if len(order) > 2 else {typical: ""}
    figure = Figure(figsize=(3 * INCH, len(rows) * (INCH + 0.4) + 0.5), dpi=100, layout="constrained")
    panels = figure.subplots(len(rows), 3, squeeze=False)
    for axes, (number, remark) in zip(panels, rows.items(), strict=True):
        comparison = result.compared[number]
        title = f"{result.model}: {result.gains[number]:+.1f} dB{', ' if remark else ''}{remark}"
        shown = {
            f"measured, left out ({_position(comparison.window)})": comparison.measured,
            label(result.baseline): comparison.images[result.baseline],
            title: comparison.images["restored"],
        }
        for axis, (title, image) in zip(axes, shown.items(), strict=True):
            draw_panel(axis, image, title, display_range(comparison.measured))
            _mark(axis, comparison)
    figure.suptitle(
        f"{result.sentence}\nMarked: where the restoration differs most from the slice.",
        fontsize="medium",
        parse_math=False,
    )
    save_figure(figure, path)


def draw_removal(result: NoiseCheck, path: Path) -> None:
    """Draw the region that says the most, what was removed from it, and what is invented in pure noise."""
    from matplotlib.figure import Figure

    by_change = sorted(result.removals, key=lambda removal: removal.model.change)
    with_lattice = [removal for removal in by_change if result.lattice and removal.lattice == result.lattice]
    removal = (with_lattice or by_change[len(by_change) // 2 :])[0]
    inventions = [removal.invention for removal in result.removals if removal.invention]
    position = _position(removal.window, in_stack=any(each.window.z for each in result.removals))
    rows = [(f"scan ({position})", removal.scan, removal.restored)]
    if inventions:
        worst = max(inventions, key=lambda invention: invention.fraction)
        rows.append(
            ("structureless noise: any shape in its restoration is invented", worst.field, worst.restored)
        )
    figure = Figure(figsize=(3 * INCH, len(rows) * (INCH + 0.4) + 0.5), dpi=100, layout="constrained")
    for axes, (title, scan, restored) in zip(figure.subplots(len(rows), 3, squeeze=False), rows, strict=True):
        limits, spread = display_range(scan), 3 * float(np.std(scan - restored))
        draw_panel(axes[0], scan, title, limits)
        draw_scale_bar(axes[0], scan.shape[1], result.pixel_size)
        draw_panel(axes[1], restored, f"restored by {result.model}", limits)
        draw_panel(
            axes[2], scan - restored, f"removed (±{significant(spread)} grey levels)", (-spread, spread)
        )
    figure.suptitle(f"{result.sentence}\n{result.remarks[-1]}", fontsize="medium", parse_math=False)
    save_figure(figure, path)


def _position(window: Window, in_stack: bool = True) -> str:
    z, y, x = window
    return f"{f'slice {z}, ' if in_stack else ''}from row {y.start}, column {x.start}"


def _mark(axis: Any, comparison: LeftOutSlice) -> None:
    """Outline the blocks with the largest errors of the restoration."""
    from matplotlib.patches import Rectangle

    errors: NDArray[np.float64] = comparison.errors["restored"]
    if errors.size <= MARKED:
        return
    for index in np.argsort(errors, axis=None)[-MARKED:]:
        row, column = np.unravel_index(index, errors.shape)
        corner = (column * BLOCK - 0.5, row * BLOCK - 0.5)
        axis.add_patch(Rectangle(corner, BLOCK, BLOCK, fill=False, edgecolor="tab:orange", linewidth=1))
