"""Leave matplotlib's figures blank, because rendering one takes longer than a job at toy size.

A figure is still built and saved. A test that looks at one asks for the fixture `figures`.
"""

import os

from matplotlib.figure import Figure

BLANK = "TESTS_LEAVE_FIGURES_BLANK"
"""The environment variable that turns rendering off, so that forked commands follow their test."""


def render_only_if_wanted() -> None:
    """Make all figures of this process follow the environment variable."""
    draw = Figure.draw

    def draw_if_wanted(figure, renderer):
        if BLANK not in os.environ:
            draw(figure, renderer)

    Figure.draw = draw_if_wanted
