"""The picture of a check shows its panels faithfully, whatever their shape and their values."""

import numpy as np
import pytest
from PIL import Image

from emdiffuse.evaluation.checks import drawing
from emdiffuse.evaluation.checks.drawing import PICTURE_WIDTH, Panel, draw_check_picture


def drawn(folder, panel, heading="Müller $1"):
    draw_check_picture(folder / "a.png", heading, [[panel] * 3], 4.0)
    with Image.open(folder / "a.png") as picture:
        return np.asarray(picture)


@pytest.mark.parametrize("shape", [(64, 64), (1, 900), (900, 1)])
@pytest.mark.parametrize(("value", "grey"), [(12, 51), (-5, 0), (np.nan, 0)])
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


def test_panels_are_centred_in_their_columns_and_the_first_has_the_scale_bar(tmp_path):
    """The bar of 50 nm spans a quarter of the panel, which is 592 x 296 pixels."""
    panels = [Panel("", np.full((10, 20), value), (0, 255)) for value in (100, 60)]
    draw_check_picture(tmp_path / "a.png", "``", [panels], 10.0)
    with Image.open(tmp_path / "a.png") as picture:
        assert picture.info["Software"].startswith("emdiffuse")
        grey = np.asarray(picture)[..., 0]
    assert grey.shape == (312, 1200)
    assert extent(grey[:, :600] == 100) == (12, 307, 4, 595)
    assert extent(grey[:, 600:] != 255) == (12, 307, 4, 595) and set(grey[12:308, 604:1196].flat) == {60}
    first = grey[12:308, 4:596]
    bar = np.pad(np.pad(np.full((4, 148), 255), 1), ((0, 6), (12, 430)), constant_values=100)
    assert np.array_equal(first[284:], bar)
    top, bottom, left, right = extent(first[:284] != 100)
    assert 268 <= top < bottom <= 283 and 10 <= left <= 13 and 47 < right < 60
    assert first[:284].min() == 0 and first[:284].max() > 200


def test_titles_stand_above_their_panels(tmp_path):
    picture = drawn(tmp_path, Panel("H", np.ones((2, 100)), (0, 1)), "")
    assert (picture[4:29, 1000] < 255).any() and len(picture) == 4 + 25 + 12


@pytest.mark.parametrize(
    ("shape", "size"), [((100, 50), (75, 150)), ((1, 900), (100, 1)), ((900, 1), (1, 150))]
)
def test_panel_is_at_most_half_as_high_again_as_its_column_is_wide(shape, size):
    assert drawing._render_panel(Panel("", np.zeros(shape), (0, 1)), 100).size == size


def test_mark_outlines_a_block_at_the_zoom_of_the_panel():
    picture = np.asarray(drawing._render_panel(Panel("", np.full((50, 100), 9), (0, 1), [(5, 10)]), 200))
    outline = (picture == (255, 140, 0)).all(axis=2)
    assert extent(outline) == (10, 74, 20, 84) and outline.sum() == 65**2 - 61**2
    assert (picture[~outline] == 255).all()


def test_text_is_wrapped_and_centred():
    """A line of 220 pixels holds 19 letters of size 20, and is 28 pixels high."""
    text = np.asarray(drawing._render_text("HHHHH HHHHH IIIIIII HH", 220, 20))[..., 0] < 128
    assert text.shape == (60, 220)
    first, second = extent(text[:32]), extent(text[32:])
    assert first[0] == second[0] + 4
    assert second[2] + second[3] == pytest.approx(220, abs=3) and second[3] - second[2] < 30
    assert 6 <= first[0] <= 10
    assert second[1] - second[0] == pytest.approx(14, abs=1), "the height of capitals in this size"
