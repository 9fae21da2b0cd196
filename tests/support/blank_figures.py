"""Leave matplotlib's figures blank, because rendering one takes longer than a job at toy size.

A figure is still built and saved. A test that looks at one asks for the fixture `figures`.
"""

import os

from matplotlib.figure import Figure
from PIL import Image, PngImagePlugin

from emdiffuse.runtime.files.embedded import PROGRAM

BLANK = "TESTS_LEAVE_FIGURES_BLANK"
"""The environment variable that turns rendering off, so that forked commands follow their test."""


def render_only_if_wanted() -> None:
    """Make all figures of this process follow the environment variable."""
    draw = Figure.draw

    def draw_if_wanted(figure, renderer):
        if BLANK not in os.environ:
            draw(figure, renderer)

    Figure.draw = draw_if_wanted


def draw_empty_figure(*arguments) -> None:
    """Stand in for a function that draws a figure into the file of its last argument."""
    info = PngImagePlugin.PngInfo()
    info.add_text("Software", PROGRAM)
    Image.new("L", (1, 1)).save(arguments[-1], "PNG", pnginfo=info)
