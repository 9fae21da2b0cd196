"""Data bars that are recognised by their appearance."""

import numpy as np
import pytest

from emdiffuse.readers import data_bar
from emdiffuse.readers.data_bar import detect_data_bar


def scan(rows=20, height=120, width=100):
    """Return noise above a bar of grey 10 with two thin strokes of 250."""
    image = np.random.default_rng(0).integers(50, 200, (height, width), np.uint8)
    image[-rows:] = 10
    image[-9:-3, [20, 30]] = 250
    return image


@pytest.mark.parametrize(("rows", "found"), [(11, 0), (12, 12), (29, 29), (30, 0)])
def test_bar_has_at_least_twelve_rows_and_less_than_a_quarter(rows, found):
    assert detect_data_bar(scan(rows)) == found


def test_narrow_and_floating_point_images_have_no_bar():
    images = [scan(width=48), scan(width=47), scan().astype(np.float32)]
    assert [detect_data_bar(image) for image in images] == [20, 0, 0]


@pytest.mark.parametrize(("ink", "found"), [(45, 20), (46, 19)])
def test_most_of_the_top_row_is_background(ink, found):
    image = scan()
    image[-20, :ink] = 250
    assert detect_data_bar(image) == found


@pytest.mark.parametrize(("text_rows", "found"), [(12, 30), (13, 0)])
def test_twelve_rows_of_dense_text_are_tolerated(text_rows, found):
    image = scan(30, height=160)
    image[-10 - text_rows : -10, ::2] = 250
    assert detect_data_bar(image) == found


@pytest.mark.parametrize(
    ("rows", "gap", "found"), [(1, 2, 21), (1, 3, 20), (4, 0, 24), (5, 0, 24), (6, 0, 0)]
)
def test_border_line_of_up_to_four_rows_belongs_to_the_bar(rows, gap, found):
    image = scan()
    image[-20 - rows : -20, gap:] = 250
    assert detect_data_bar(image) == found


@pytest.mark.parametrize(("columns", "found"), [(25, 20), (32, 0)])
def test_image_above_a_bar_has_many_greys(columns, found):
    image = scan()
    image[-50:-20, :columns] = 220
    assert detect_data_bar(image) == found


@pytest.mark.parametrize(("uniform", "found"), [(50, 20), (51, 0)])
def test_top_edge_of_a_bar_is_sharp(uniform, found):
    image = scan()
    image[-22, :uniform] = 220
    assert detect_data_bar(image) == found


@pytest.mark.parametrize(("columns", "found"), [(24, 20), (32, 0)])
def test_three_quarters_of_a_bar_have_two_greys(columns, found):
    image = scan()
    image[-19:, -columns:] = np.arange(19 * columns).reshape(19, -1) % 6 + 11
    assert detect_data_bar(image) == found


@pytest.mark.parametrize(("grey", "found"), [(110, 0), (111, 20)])
def test_ink_stands_out_by_a_quarter_of_the_range(grey, found):
    image = np.where(scan() == 10, 60, scan())
    image[-9:-3, [20, 30]] = grey
    image[0, :2] = 40, 240
    assert detect_data_bar(image) == found


@pytest.mark.parametrize(("pixels", "is_ink"), [(2, False), (3, True)])
def test_few_bright_pixels_are_no_ink(pixels, is_ink):
    contrast = np.zeros((20, 50))
    contrast[5, :pixels] = 1
    assert data_bar._has_ink(contrast) == is_ink


@pytest.mark.parametrize(
    ("solid", "strokes", "is_ink"), [(3, 0, True), (2, 0, False), (2, 64, False), (2, 65, True)]
)
def test_ink_is_thin_or_solid(solid, strokes, is_ink):
    contrast = np.zeros((8, 70))
    contrast[1:4, 2:14] = 0.3
    contrast[2, 3:13] = [0.8] * (10 - solid) + [0.9] * solid
    contrast[6, :strokes] = 1
    assert data_bar._has_ink(contrast) == is_ink
