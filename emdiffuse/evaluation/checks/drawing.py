"""Draw the picture of a check: its conclusion above rows of panels.

Pillow does this, because Matplotlib's figures take longer than the test of a small image itself.
"""

import textwrap
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray
from PIL import Image, ImageDraw, ImageFont, PngImagePlugin

from emdiffuse.evaluation.metrics.left_out import ERROR_BLOCK_SIDE
from emdiffuse.imaging.figures import ScaleBar, scale_bar
from emdiffuse.runtime.files.atomic import atomic_file
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.runtime.paths import local_path

PICTURE_WIDTH = 1200
"""Width of a picture, in pixels."""
PANEL_MARGIN = 4
"""Width of the margin around each panel, in pixels."""
HEADING_FONT_SIZE = 16
"""Font size of the heading, in pixels."""
TITLE_FONT_SIZE = 12
"""Font size of the titles of panels, in pixels."""
LETTER_WIDTH = 0.55
"""Mean width of a letter, relative to the font size."""
LINE_HEIGHT = 1.4
"""Height of a line, relative to the font size."""
MAX_PANEL_ASPECT = 1.5
"""Largest ratio of a panel's height to the width of its column."""


class Panel(NamedTuple):
    """One image in the picture of a check.

    * image: the pixels (y, x)
    * limits: the intensities that are shown as black and white
    * marks: the top left corners (y, x) of the blocks to outline
    """

    title: str
    image: NDArray[Any]
    limits: tuple[float, float]
    marks: Sequence[tuple[int, int]] = ()


def draw_check_picture(
    path: str | Path, heading: str, rows: Sequence[Sequence[Panel]], pixel_size: float | None
) -> None:
    """Write rows of panels as a PNG, each with a scale bar; `pixel_size` is in nanometres."""
    # The picture is a stack of full-width strips: the heading, and then the titles and images of each row.
    strips = [_render_text(heading.replace("`", ""), PICTURE_WIDTH, HEADING_FONT_SIZE)]
    for row in rows:
        width = PICTURE_WIDTH // len(row)
        panels = [_render_panel(panel, width - 2 * PANEL_MARGIN) for panel in row]
        _add_scale_bar(panels[0], scale_bar(row[0].image.shape[1], pixel_size))
        strips.append(_side_by_side([_render_text(panel.title, width, TITLE_FONT_SIZE) for panel in row]))
        strips.append(_side_by_side(panels))
    picture = Image.fromarray(np.vstack([np.asarray(strip) for strip in strips]))
    metadata = PngImagePlugin.PngInfo()
    metadata.add_text("Software", PROGRAM)
    with atomic_file(local_path(path)) as partial:
        picture.save(partial, "PNG", pnginfo=metadata)


def _render_panel(panel: Panel, width: int) -> Image.Image:
    """Return the image of a panel with its marks, scaled to fit a column of some width."""
    grey = np.nan_to_num(np.interp(panel.image, panel.limits, (0, 255))).round().astype(np.uint8)
    rows, columns = grey.shape
    zoom = min(width / columns, MAX_PANEL_ASPECT * width / rows)
    size = (max(round(zoom * columns), 1), max(round(zoom * rows), 1))
    picture = Image.fromarray(grey).resize(size, Image.Resampling.NEAREST).convert("RGB")
    for y, x in panel.marks:
        corners = [zoom * coordinate for coordinate in (x, y, x + ERROR_BLOCK_SIDE, y + ERROR_BLOCK_SIDE)]
        ImageDraw.Draw(picture).rectangle(corners, outline="darkorange", width=2)
    return picture


def _add_scale_bar(picture: Image.Image, bar: ScaleBar) -> None:
    """Draw a scale bar and its label in the bottom left corner of a picture."""
    pen = ImageDraw.Draw(picture)
    left = 3 * PANEL_MARGIN
    top = picture.height - 3 * PANEL_MARGIN
    pen.rectangle(
        (left, top, left + bar.fraction * picture.width + 1, top + 5), fill="white", outline="black"
    )
    pen.text(
        (left, top),
        bar.label,
        fill="white",
        font=_font(TITLE_FONT_SIZE),
        anchor="ld",  # the position is the bottom left corner of the text
        stroke_width=1,
        stroke_fill="black",
    )


def _render_text(text: str, width: int, size: int) -> Image.Image:
    """Return a picture of a text, wrapped and centred."""
    lines = textwrap.wrap(text, int(width / (LETTER_WIDTH * size)))
    picture = Image.new("RGB", (width, PANEL_MARGIN + round(len(lines) * LINE_HEIGHT * size)), "white")
    for number, line in enumerate(lines):
        top = PANEL_MARGIN + number * LINE_HEIGHT * size
        # The anchor "ma" makes the position the top centre of the text.
        ImageDraw.Draw(picture).text((width / 2, top), line, fill="black", font=_font(size), anchor="ma")
    return picture


def _side_by_side(pictures: Sequence[Image.Image]) -> Image.Image:
    """Centre each picture in a column of its own."""
    strip = Image.new(
        "RGB", (PICTURE_WIDTH, max(picture.height for picture in pictures) + PANEL_MARGIN), "white"
    )
    column_width = PICTURE_WIDTH // len(pictures)
    for number, picture in enumerate(pictures):
        strip.paste(picture, (number * column_width + (column_width - picture.width) // 2, 0))
    return strip


def _font(size: int) -> ImageFont.FreeTypeFont:
    """Return the font of the other figures; Pillow's own lacks most letters beyond ASCII."""
    from matplotlib import get_data_path

    return ImageFont.truetype(Path(get_data_path(), "fonts/ttf/DejaVuSans.ttf"), size)
