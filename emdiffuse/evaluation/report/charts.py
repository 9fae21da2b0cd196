"""Line charts of the report, as plain values for the template."""

from __future__ import annotations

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
    """Return a line chart from x = 0, in units of a 300 x 150 plot; empty lines are omitted.

    * lines: the (x, y) points of each line, by its label
    * end: the format string that labels the last x
    """
    lines = {label: points for label, points in lines.items() if points}
    xs, ys = zip(*(point for points in lines.values() for point in points), strict=True)
    last_x = max(max(xs), 1)

    # Choose a round step between the ticks, and extend the y axis to whole steps.
    low = min(ys)
    high = max(ys)
    step = 10.0 ** math.floor(math.log10(max(high - low, abs(high) * 1e-3, 1e-9)))
    step *= next((multiple for multiple in (1, 2, 5) if (high - low) / (multiple * step) <= 4), 10)
    bottom = math.floor(low / step) * step
    top = max(math.ceil(high / step - 1e-9) * step, bottom + step)
    digits = max(0, -math.floor(math.log10(step)))

    def to_pixels(x: float, y: float) -> tuple[float, float]:
        return round(300 * x / last_x, 1), round(150 * (top - y) / (top - bottom), 1)

    polylines = {label: [to_pixels(*point) for point in points] for label, points in lines.items()}

    # Put each label at the end of its line, but at least 12 units below the previous label.
    label_y: dict[str, float] = {}
    for label, polyline in sorted(polylines.items(), key=lambda line: line[1][-1][1]):
        label_y[label] = max([polyline[-1][1], *(y + 12 for y in label_y.values())])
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
    margin = max(MIN_RELATIVE_RANGE * (abs(high) or 5) - (high - low), 0) / 2
    low = max(low - margin, min(low, 0))
    high += margin
    paths = [_svg_path(100 * (line - low) / (high - low)) for line in lines]
    return {"paths": paths, "low": float(f"{low:.3g}"), "high": float(f"{high:.3g}")}


def _svg_path(xs: NDArray[Any]) -> str:
    """Return the SVG path through the extremes of each bin of slices, with a break at bins of only NaN."""
    steps = []
    command = "M"
    for bin_slices in np.array_split(np.arange(len(xs)), min(MAX_DEPTH_BINS, len(xs))):
        finite_slices = bin_slices[np.isfinite(xs[bin_slices])]
        if not finite_slices.size:
            command = "M"
            continue
        for z in sorted(
            {finite_slices[xs[finite_slices].argmin()], finite_slices[xs[finite_slices].argmax()]}
        ):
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
    power = 10 ** max(len(str(count)) - 2, 0)
    step = next(
        power * multiple for multiple in (1, 2, 5, 10, 20, 50) if count <= max_ticks * power * multiple
    )
    return {z: round(100 * (z + 0.5) / count, 2) for z in range(0, count, step)}
