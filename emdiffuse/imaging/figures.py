"""Shared parts of figures: display contrast, image panels and scale bars."""

import math
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.runtime.files.atomic import atomic_file
from emdiffuse.runtime.files.embedded import PROGRAM

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

DISPLAY_PERCENTILES = (0.5, 99.5)
"""Percentiles of an image that are shown as black and white."""


def save_figure(figure: Figure, path: Path) -> None:
    """Write a figure as PNG, atomically."""
    with atomic_file(path) as partial:
        figure.savefig(partial, format="png", metadata={"Software": PROGRAM})


def display_range(values: NDArray[Any]) -> tuple[float, float]:
    """Return the intensities to show as black and white, ignoring values that are not finite.

    They are equal for a blank image.
    """
    finite = values[np.isfinite(values)]
    low, high = np.percentile(finite, DISPLAY_PERCENTILES) if finite.size else (0, 0)
    return float(low), float(high)


def draw_panel(
    axis: Axes, image: NDArray[Any], title: str, limits: tuple[float, float] | None = None, **style: Any
) -> None:
    """Show an image (y, x) or (y, x, 3) with a title and without axes.

    `limits` are the intensities shown as black and white, and `style` is passed to `imshow`.
    """
    low, high = limits or (None, None)
    axis.imshow(image, **{"cmap": "gray", "vmin": low, "vmax": high, "interpolation": "nearest", **style})
    axis.set_title(title, fontsize="small", parse_math=False)
    axis.set_axis_off()


class ScaleBar(NamedTuple):
    """The length of a scale bar as a fraction of the width of its image, and its label."""

    fraction: float
    label: str


def scale_bar(width: int, pixel_size: float | None) -> ScaleBar:
    """Return a scale bar of 1, 2 or 5 times a power of ten that spans at most a third of an image.

    `width` is in pixels and `pixel_size` in nanometres; without it, the label counts pixels.
    """
    extent = width * (pixel_size or 1)
    power = 10.0 ** math.floor(math.log10(extent / 3))
    length = max(step * power for step in (1, 2, 5) if step * power <= extent / 3 * (1 + 1e-9))
    if pixel_size is None:
        return ScaleBar(length / extent, f"{length:g} pixels")
    return ScaleBar(length / extent, f"{length:g} nm" if length < 1000 else f"{length / 1000:g} µm")


def draw_scale_bar(axis: Axes, width: int, pixel_size: float | None) -> None:
    """Draw a `scale_bar` in the lower left corner of a panel."""
    from matplotlib.patheffects import withStroke

    bar = scale_bar(width, pixel_size)
    style: dict[str, Any] = {"color": "white", "transform": axis.transAxes}
    bar_outline = [withStroke(linewidth=5, foreground="black")]
    text_outline = [withStroke(linewidth=2, foreground="black")]
    axis.plot(
        [0.04, 0.04 + bar.fraction],
        [0.05, 0.05],
        linewidth=3,
        solid_capstyle="butt",
        path_effects=bar_outline,
        **style,
    )
    coordinates: dict[str, Any] = {"xycoords": "axes fraction", "textcoords": "offset points"}
    axis.annotate(
        bar.label, (0.04, 0.05), (0, 5), color="white", fontsize=8, path_effects=text_outline, **coordinates
    )
