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


CHANGES = {
    "dense text": (np.s_[-16:-10, ::2], 250, 20),
    "much text": (np.s_[-18:-2, ::3], 250, 20),
    "solid logo": (np.s_[-16:-4, 50:70], 250, 20),
    "border line": (np.s_[-22:-20], 250, 22),
    "empty top of the image": (np.s_[:70], 10, 20),
    "no ink": (np.s_[-9:-3, [20, 30]], 10, 0),
    "faint ink": (np.s_[-9:-3, [20, 30]], 25, 0),
    "flat above": (np.s_[-50:-20, :70], 220, 0),
    "many greys": (np.s_[-19:, 45:], 11 + np.arange(55) % 6, 0),
    "tissue in black resin": (np.s_[-16:-4, 50:70], np.linspace(100, 250, 20), 0),
}


@pytest.mark.parametrize("change", CHANGES)
def test_bar_has_ink_on_a_plain_background_below_an_image_whatever_its_greys(change):
    box, value, found = CHANGES[change]
    image = scan()
    image[box] = value
    for same_picture in (image, 255 - image, image + np.uint16(30_000)):
        assert detect_data_bar(same_picture) == found


def test_oblique_edge_of_a_section_is_no_bar():
    image = scan()
    image[-32:-20] //= 4  # too faint to be taken for ink
    for row in range(12):
        image[-32 + row, : 8 * row] = 10
    assert detect_data_bar(image) == 0
