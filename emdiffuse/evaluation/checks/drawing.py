"""Draw the picture of a check: its conclusion above rows of panels.

Pillow does this, because Matplotlib's figures take longer than the test of a small image itself.
"""

from __future__ import annotations

import textwrap
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray
from PIL import Image, ImageDraw, ImageFont, PngImagePlugin

from emdiffuse.evaluation.metrics.left_out import BLOCK
from emdiffuse.imaging.figures import ScaleBar, scale_bar
from emdiffuse.runtime.files.atomic import replaced_file
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.runtime.paths import local_path

WIDTH, MARGIN = 1200, 4
"""Width of a picture, and of the margin around each panel, in pixels."""
HEADING, TITLE = 16, 12
"""Sizes of the fonts, in pixels."""
LETTER, LINE = 0.55, 1.4
"""Mean width of a letter and height of a line, relative to the size of the font."""
TALLEST = 1.5
"""Largest ratio of a panel's height to the width of its column."""


class Panel(NamedTuple):
    """An image (y, x), the intensities shown as black and white, and the corners of blocks to mark."""

    title: str
    image: NDArray[Any]
    limits: tuple[float, float]
    marks: Sequence[tuple[int, int]] = ()


def draw(path: str | Path, heading: str, rows: Sequence[Sequence[Panel]], pixel_size: float | None) -> None:
    """Write rows of panels as a PNG, each with a scale bar; `pixel_size` is in nanometres."""
    strips = [_text(heading.replace("`", ""), WIDTH, HEADING)]
    for row in rows:
        width = WIDTH // len(row)
        panels = [_panel(panel, width - 2 * MARGIN) for panel in row]
        _add_scale_bar(panels[0], scale_bar(row[0].image.shape[1], pixel_size))
        strips.append(_side_by_side([_text(panel.title, width, TITLE) for panel in row]))
        strips.append(_side_by_side(panels))
    picture = Image.fromarray(np.vstack([np.asarray(strip) for strip in strips]))
    metadata = PngImagePlugin.PngInfo()
    metadata.add_text("Software", PROGRAM)
    with replaced_file(local_path(path)) as partial:
        picture.save(partial, "PNG", pnginfo=metadata)


def _panel(panel: Panel, width: int) -> Image.Image:
    grey = np.nan_to_num(np.interp(panel.image, panel.limits, (0, 255))).round().astype(np.uint8)
    rows, columns = grey.shape
    zoom = min(width / columns, TALLEST * width / rows)
    size = (max(round(zoom * columns), 1), max(round(zoom * rows), 1))
    picture = Image.fromarray(grey).resize(size, Image.Resampling.NEAREST).convert("RGB")
    for y, x in panel.marks:
        corners = [zoom * each for each in (x, y, x + BLOCK, y + BLOCK)]
        ImageDraw.Draw(picture).rectangle(corners, outline="darkorange", width=2)
    return picture


def _add_scale_bar(picture: Image.Image, bar: ScaleBar) -> None:
    pen = ImageDraw.Draw(picture)
    left = 3 * MARGIN
    top = picture.height - 3 * MARGIN
    pen.rectangle((left, top, left + bar.fraction * picture.width + 1, top + 5), "white", "black")
    pen.text((left, top), bar.label, "white", _font(TITLE), "ld", stroke_width=1, stroke_fill="black")


def _text(text: str, width: int, size: int) -> Image.Image:
    """Return a picture of a text, wrapped and centred."""
    lines = textwrap.wrap(text, int(width / (LETTER * size)))
    picture = Image.new("RGB", (width, MARGIN + round(len(lines) * LINE * size)), "white")
    for number, line in enumerate(lines):
        top = MARGIN + number * LINE * size
        ImageDraw.Draw(picture).text((width / 2, top), line, "black", _font(size), "ma")
    return picture


def _side_by_side(pictures: Sequence[Image.Image]) -> Image.Image:
    """Centre each picture in a column of its own."""
    strip = Image.new("RGB", (WIDTH, max(each.height for each in pictures) + MARGIN), "white")
    column = WIDTH // len(pictures)
    for number, picture in enumerate(pictures):
        strip.paste(picture, (number * column + (column - picture.width) // 2, 0))
    return strip


def _font(size: int) -> ImageFont.FreeTypeFont:
    """Return the font of the other figures; Pillow's own lacks most letters beyond ASCII."""
    from matplotlib import get_data_path

    return ImageFont.truetype(Path(get_data_path(), "fonts/ttf/DejaVuSans.ttf"), size)
