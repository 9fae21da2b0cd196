"""Line charts of the report, as plain values for the HTML template, which draws them as SVG.

A *depth* chart stands beside the side view of a stack, so its slices run from top to bottom. As in all of
SVG, y points down.
"""

import math
from collections.abc import Iterable
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.slice_numbers import consecutive_runs

MAX_DEPTH_BINS = 250
"""Maximum number of bins of a curve along z. Each keeps its extremes, so that one odd slice stays visible."""
MIN_RELATIVE_RANGE = 0.4
"""Minimum range of such a curve's axis, relative to its values, so that a steady measure looks steady."""
PLOT_WIDTH = 300
"""Width of a line chart, in SVG units."""
PLOT_HEIGHT = 150
"""Height of a line chart, in SVG units."""
LABEL_SPACING = 12
"""Minimum vertical distance between the labels of two lines, in SVG units."""


def training_chart(title: str, history: list[dict[str, Any]], keys: dict[str, str]) -> dict[str, Any] | None:
    """Return a line chart over training steps, or None if no line has two points.

    `keys` maps the keys of the history's entries to the labels of their lines.
    """
    lines = {}
    for key, label in keys.items():
        points = [(entry["step"], entry[key]) for entry in history if isinstance(entry.get(key), int | float)]
        lines[label] = [(x, y) for x, y in points if math.isfinite(y)]
    return line_chart(title, lines, "{} steps") if any(len(points) > 1 for points in lines.values()) else None


def line_chart(title: str, lines: dict[str, list[tuple[float, float]]], end_format: str) -> dict[str, Any]:
    """Return a line chart from x = 0, in SVG units; empty lines are omitted.

    * lines: the (x, y) points of each line, by its label
    * end_format: the format string that labels the last x
    """
    lines = {label: points for label, points in lines.items() if points}
    xs, ys = zip(*(point for points in lines.values() for point in points), strict=True)
    last_x = max(max(xs), 1)

    # Choose the step between ticks: 1, 2, 5 or 10 times a power of ten, so that the values span at most four
    # steps. Then extend the y axis to whole steps.
    low = min(ys)
    high = max(ys)
    step = 10.0 ** math.floor(math.log10(max(high - low, abs(high) * 1e-3, 1e-9)))
    step *= next((multiple for multiple in (1, 2, 5) if (high - low) / (multiple * step) <= 4), 10)
    bottom = math.floor(low / step) * step
    top = max(math.ceil(high / step - 1e-9) * step, bottom + step)
    digits = max(0, -math.floor(math.log10(step)))

    def to_pixels(x: float, y: float) -> tuple[float, float]:
        return round(PLOT_WIDTH * x / last_x, 1), round(PLOT_HEIGHT * (top - y) / (top - bottom), 1)

    polylines = {label: [to_pixels(*point) for point in points] for label, points in lines.items()}

    # From top to bottom, put each label at the end of its line, but far enough below the previous label.
    end_y = {label: polyline[-1][1] for label, polyline in polylines.items()}
    label_y: dict[str, float] = {}
    for label in sorted(end_y, key=end_y.__getitem__):
        label_y[label] = max([end_y[label], *(y + LABEL_SPACING for y in label_y.values())])
    return {
        "title": title,
        "end": end_format.format(last_x),
        "ticks": [
            {"y": to_pixels(0, y)[1], "text": f"{y:.{digits}f}"}
            for y in np.arange(bottom, top + step / 2, step).tolist()
        ],
        "lines": polylines,
        "label_y": label_y,
        "ends": {label: f"{points[-1][1]:.4g}" for label, points in lines.items()},
    }


def depth_profile(lines: list[NDArray[Any]]) -> dict[str, Any] | None:
    """Return curves that run down the slices, as SVG paths in a plot of 100 x 1000; None if all is NaN."""
    values = np.concatenate(lines)
    values = values[np.isfinite(values)]
    if not values.size:
        return None
    low = float(values.min())
    high = float(values.max())
    # Widen a narrow range on both sides, but do not extend it below zero.
    min_range = MIN_RELATIVE_RANGE * (abs(high) or 5)
    margin = max(min_range - (high - low), 0) / 2
    low = max(low - margin, min(low, 0))
    high += margin
    paths = [_svg_path(100 * (line - low) / (high - low)) for line in lines]
    return {"paths": paths, "low": float(f"{low:.3g}"), "high": float(f"{high:.3g}")}


def _svg_path(xs: NDArray[Any]) -> str:
    """Return the SVG path through the extremes of each bin of slices, with a break at bins of only NaN."""
    steps = []
    command = "M"  # in SVG, M moves to a point, and L draws a line to it
    for bin_slices in np.array_split(np.arange(len(xs)), min(MAX_DEPTH_BINS, len(xs))):
        finite_slices = bin_slices[np.isfinite(xs[bin_slices])]
        if not finite_slices.size:
            command = "M"
            continue
        values = xs[finite_slices]
        extremes = {finite_slices[values.argmin()], finite_slices[values.argmax()]}
        for z in sorted(extremes):
            steps.append(f"{command}{xs[z]:.0f} {1000 * (z + 0.5) / len(xs):.0f}")
            command = "L"
    return "".join(steps)


def depth_bands(slices: Iterable[int], count: int) -> list[tuple[float, float]]:
    """Return the top and the height, in percent, of the bands that mark some of `count` slices."""
    bins = min(MAX_DEPTH_BINS, count)
    runs = consecutive_runs({z * bins // count for z in slices})
    return [(round(100 * first / bins, 1), round(100 * (last + 1 - first) / bins, 1)) for first, last in runs]


def depth_ticks(count: int, max_ticks: int) -> dict[int, float]:
    """Return up to `max_ticks` round slice numbers, each with its position in percent."""
    power = 10 ** max(len(str(count)) - 2, 0)  # the place value of the second digit of `count`
    step = next(
        power * multiple for multiple in (1, 2, 5, 10, 20, 50) if count <= max_ticks * power * multiple
    )
    return {z: round(100 * (z + 0.5) / count, 2) for z in range(0, count, step)}
