"""Central crops, display ranges and scale bars."""

import numpy as np
import pytest
from matplotlib.figure import Figure
from PIL import Image

from emdiffuse.core.boxes import central_box, central_slice
from emdiffuse.imaging.figures import display_range, draw_panel, draw_scale_bar, save_figure, scale_bar
from emdiffuse.runtime.files.embedded import PROGRAM


def test_central_slice_is_centred_and_within_the_axis():
    for length, size in np.ndindex(12, 12):
        part = central_slice(length, size)
        assert part.stop - part.start == min(length, size)
        assert length - part.stop - part.start in (0, 1)
    assert central_box((3, 10), 4) == (slice(0, 3), slice(3, 7))


def test_display_range_ignores_outliers_and_non_finite_values():
    values = np.concatenate([np.linspace(10, 20, 1000), [1e9, np.inf, np.nan]])
    assert display_range(values) == pytest.approx((10, 20), abs=0.1)
    assert display_range(np.full((2, 2), np.nan)) == (0, 0)


@pytest.mark.parametrize(
    ("width", "pixel_size", "fraction", "label"),
    [(300, 1.0, 1 / 3, "100 nm"), (1000, 8.0, 0.25, "2 µm"), (200, None, 0.25, "50 pixels")],
)
def test_scale_bar_has_a_round_length(width, pixel_size, fraction, label):
    assert scale_bar(width, pixel_size) == (pytest.approx(fraction), label)


@pytest.mark.parametrize(
    ("width", "pixel_size", "label"),
    [(299, 1, "50 nm"), (300, 10, "1 µm"), (299, 10, "500 nm"), (3, 0.1, "0.1 nm")],
)
def test_scale_bar_spans_at_most_a_third(width, pixel_size, label):
    assert scale_bar(width, pixel_size).label == label


def test_figure_is_a_png_that_names_this_program(tmp_path):
    save_figure(Figure((1, 1)), tmp_path / "figure")
    with Image.open(tmp_path / "figure") as image:
        assert (image.format, image.info["Software"]) == ("PNG", PROGRAM)


def test_panel_has_a_literal_title_and_a_scale_bar_of_the_labelled_length():
    axis = Figure().add_subplot()
    draw_panel(axis, np.eye(3), "$a$.tif", (-2, 7))
    draw_scale_bar(axis, 1000, 8.0)
    (image,), (bar,), (label,) = axis.images, axis.lines, axis.texts
    assert (image.get_clim(), image.get_cmap().name) == ((-2, 7), "gray")
    assert axis.get_title() == "$a$.tif" and not axis.title.get_parse_math()
    assert label.get_text() == "2 µm" and np.ptp(bar.get_xdata()) == pytest.approx(2000 / (1000 * 8.0))
