"""Data bars that are recognised by their appearance."""

import numpy as np
import pytest

from emdiffuse.readers.data_bar import detect_data_bar


def scan(rows=20, height=120, width=100):
    """Return noise above a bar of grey 10 with two thin strokes of 250."""
    image = np.random.default_rng(0).integers(50, 200, (height, width), np.uint8)
    image[-rows:] = 10
    image[-9:-3, [20, 30]] = 250
    return image


@pytest.mark.parametrize(("rows", "found"), [(6, 0), (16, 16), (24, 24), (50, 0)])
def test_bar_is_neither_a_thin_line_nor_much_of_the_image(rows, found):
    assert detect_data_bar(scan(rows)) == found


def test_narrow_and_floating_point_images_have_no_bar():
    assert detect_data_bar(scan(width=32)) == detect_data_bar(scan().astype(np.float32)) == 0


@pytest.mark.parametrize(
    ("box", "value", "found"),
    [
        (np.s_[-16:-10, ::2], 250, 20),
        (np.s_[-22:-20], 250, 22),
        (np.s_[-9:-3, [20, 30]], 10, 0),
        (np.s_[-9:-3, [20, 30]], 25, 0),
        (np.s_[-50:-20, :70], 220, 0),
        (np.s_[-19:, 45:], 11 + np.arange(55) % 6, 0),
    ],
    ids=["dense text", "border line", "no ink", "faint ink", "flat above", "many greys"],
)
def test_bar_has_ink_on_a_plain_background_below_an_image(box, value, found):
    image = scan()
    image[box] = value
    assert detect_data_bar(image) == found
