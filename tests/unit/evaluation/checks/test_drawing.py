"""The picture of a check shows its panels faithfully, whatever their shape and their values."""

import numpy as np
import pytest
from PIL import Image

from emdiffuse.evaluation.checks.drawing import PICTURE_WIDTH, Panel, draw_check_picture
from emdiffuse.evaluation.metrics.left_out import ERROR_BLOCK_SIDE
from emdiffuse.imaging.figures import scale_bar


def drawn(folder, panel, heading="Müller $1"):
    draw_check_picture(folder / "a.png", heading, [[panel] * 3], 4.0)
    with Image.open(folder / "a.png") as picture:
        return np.asarray(picture)


@pytest.mark.parametrize("shape", [(64, 64), (1, 900), (900, 1)])
@pytest.mark.parametrize(("value", "grey"), [(12, 51), (-5, 0), (np.nan, 0)])
@pytest.mark.each_value_once
def test_intensities_are_shown_between_the_limits(shape, value, grey, tmp_path):
    picture = drawn(tmp_path, Panel("", np.full(shape, value), (10, 20)), "")
    assert set(np.unique(picture[:, PICTURE_WIDTH // 3 :])) == {grey, 255}


def test_marks_are_coloured_and_long_titles_are_wrapped(tmp_path):
    panel = Panel("model", np.zeros((128, 128)), (0, 0))
    plain = drawn(tmp_path, panel)
    marked = drawn(tmp_path, panel._replace(title=30 * "model ", marks=[(0, 0)]))
    assert np.ptp(marked, axis=2).any() and not np.ptp(plain, axis=2).any()
    assert len(marked) > len(plain)


def extent(mask):
    """Return the first and the last row and column of a mask."""
    rows, columns = np.nonzero(mask)
    return rows.min(), rows.max(), columns.min(), columns.max()


def test_panels_keep_their_proportions_and_the_first_has_a_scale_bar_of_the_right_length(tmp_path):
    panels = [Panel("", np.full((10, 20), value), (0, 255)) for value in (100, 60)]
    draw_check_picture(tmp_path / "a.png", "``", [panels], 10.0)
    with Image.open(tmp_path / "a.png") as picture:
        assert picture.info["Software"].startswith("emdiffuse")
        grey = np.asarray(picture)[..., 0]
    first, second = np.array_split(grey, 2, axis=1)
    top, bottom, left, right = extent(second == 60)
    assert extent(first == 100) == (top, bottom, left, right)
    assert (right - left) / (bottom - top) == pytest.approx(20 / 10, rel=0.02)
    assert left + right == pytest.approx(second.shape[1], abs=2), "it is centred"

    longest_white_line = (first[top:bottom, left:right] == 255).sum(axis=1).max()
    assert longest_white_line / (right - left) == pytest.approx(scale_bar(20, 10.0).fraction, abs=0.01)


def test_mark_outlines_its_block(tmp_path):
    image = np.zeros((60, 100))
    image[5 : 5 + ERROR_BLOCK_SIDE, 40 : 40 + ERROR_BLOCK_SIDE] = 77
    last_column = drawn(tmp_path, Panel("", image, (0, 255), [(5, 40)]), "")[:, -PICTURE_WIDTH // 3 :]
    is_coloured = np.ptp(last_column, axis=2) > 0
    assert extent(is_coloured) == pytest.approx(extent(last_column[..., 0] == 77), abs=4)


def test_every_line_of_a_long_heading_is_shown(tmp_path):
    white = Panel("", np.ones((1, 100)), (0, 1))
    none, short, long = ((drawn(tmp_path, white, words * "model ") < 128).sum() for words in (0, 10, 60))
    assert short > none and long - none == pytest.approx(6 * (short - none), rel=0.15)
