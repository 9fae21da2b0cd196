"""A field is divided into cells, between whose centres values are interpolated."""

import numpy as np
import pytest

from emdiffuse.imaging.cell_grid import CellGrid

GRID = CellGrid(np.s_[10:778, 20:1044])
"""3 x 4 cells."""


@pytest.mark.parametrize(("stop", "edges"), [(15, [10, 15]), (393, [10, 393]), (394, [10, 266, 394])])
def test_remainder_of_less_than_half_a_cell_joins_the_last_cell(stop, edges):
    assert CellGrid(np.s_[10:stop, 0:9]).edges[0].tolist() == edges


def test_cells_have_their_pixels():
    assert (GRID.shape, GRID.whole) == ((3, 4), np.s_[0:3, 0:4])
    assert GRID.box(1, 2) == np.s_[266:522, 532:788]
    assert GRID.pixels(GRID.whole) == GRID.field


@pytest.mark.parametrize(
    ("pixels", "margin", "cells"),
    [
        (np.s_[266:522, 532:788], 0, np.s_[1:2, 2:3]),
        (np.s_[265:523, 531:789], 0, np.s_[0:3, 1:4]),
        (np.s_[0:5, 2000:2001], 0, np.s_[0:1, 3:4]),
        (np.s_[10:20, 532:788], 1, np.s_[0:2, 1:4]),
    ],
)
def test_pixels_have_their_nearest_cells(pixels, margin, cells):
    assert GRID.cells(pixels, margin) == cells


def test_values_are_linear_between_the_centres_and_constant_beyond_them():
    values = np.float32([[1, 5, 13], [9, 21, 45]])
    y = 393.5 + 256 * np.array([-1, 0.25, 1.5])
    x = 403.5 + 256 * np.array([-0.5, 0.5, 1.25, 2.25])
    expected = [[1, 3, 7, 13], [3, 6, 12, 21], [9, 15, 27, 45]]
    assert GRID.interpolate(values, np.s_[1:3, 1:4], y, x).tolist() == expected
    assert GRID.interpolate(values[:, :2], np.s_[1:3, 1:3], y[:1], x).tolist() == [[1, 3, 5, 5]]
