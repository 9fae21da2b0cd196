"""The picture of a check shows its panels faithfully, whatever their shape and their values."""

import numpy as np
import pytest
from PIL import Image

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
