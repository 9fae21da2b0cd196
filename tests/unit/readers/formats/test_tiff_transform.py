"""How the stored pixels of a TIFF are shown, and stored again."""

from types import SimpleNamespace

import numpy as np
import pytest
from tifffile import PHOTOMETRIC

from emdiffuse.readers.formats.tiff_transform import PixelTransform, invert_values, pixel_transform
from emdiffuse.readers.reasons import ReadFailure

STORED = np.arange(6, dtype=np.uint16).reshape(1, 2, 3)
SHOWN = {
    1: [[0, 1, 2], [3, 4, 5]],
    2: [[2, 1, 0], [5, 4, 3]],
    3: [[5, 4, 3], [2, 1, 0]],
    4: [[3, 4, 5], [0, 1, 2]],
    5: [[0, 3], [1, 4], [2, 5]],
    6: [[3, 0], [4, 1], [5, 2]],
    7: [[5, 2], [4, 1], [3, 0]],
    8: [[2, 5], [1, 4], [0, 3]],
}


def page(orientation=None, pixels=(0,), **attributes):
    tags = SimpleNamespace(valueof=lambda name, default: default if orientation is None else orientation)
    defaults = {"photometric": PHOTOMETRIC.MINISBLACK, "bitspersample": 8, "samplesperpixel": 1}
    return SimpleNamespace(tags=tags, asarray=lambda: np.array(pixels), **defaults | attributes)


def palette_of(file, colours, **attributes):
    indexed = page(photometric=PHOTOMETRIC.PALETTE, colormap=np.array(colours).T, **attributes)
    transform, dtype = pixel_transform(file, indexed, np.dtype("u1"))
    return transform.palette.tolist(), dtype


@pytest.mark.parametrize("orientation", SHOWN)
def test_orientation_and_inversion_are_undone(orientation):
    transform = PixelTransform(True, 12, orientation)
    np.testing.assert_array_equal(transform.apply(STORED), 4095 - np.array([SHOWN[orientation]]))
    np.testing.assert_array_equal(transform.undo(transform.apply(STORED)), STORED)


def test_greys_of_a_palette_are_stored_directly():
    transform = PixelTransform(True, 4, palette=np.array([7, 200], np.uint8))
    assert transform.undo(np.array([[7]], np.uint8)).tolist() == [[248]]
    assert PixelTransform(palette=transform.palette).apply(np.array([[1, 0]])).tolist() == [[200, 7]]


@pytest.mark.parametrize(
    ("dtype", "bits", "inverted"),
    [("u1", 0, 254), ("u1", 1, 0), ("u1", 9, 254), ("u2", 15, 32766), ("i2", 12, -2), ("f4", 32, -1)],
)
def test_values_are_mirrored_within_their_bits(dtype, bits, inverted):
    assert invert_values(np.ones(1, dtype), bits).tolist() == [inverted]


@pytest.mark.parametrize(("stated", "orientation"), [(None, 1), (0, 1), (2, 2), (8, 8), (9, 1)])
def test_labels_take_only_a_valid_orientation(stated, orientation):
    white = page(stated, photometric=PHOTOMETRIC.MINISWHITE)
    assert pixel_transform("a", white, np.dtype(">u2")) == (PixelTransform(True, 8, orientation), np.uint16)
    assert pixel_transform("a", white, np.dtype("u1"), labels=True)[0] == PixelTransform(
        orientation=orientation
    )


def test_colour_page_needs_three_samples():
    three = page(photometric=PHOTOMETRIC.RGB, samplesperpixel=3, bitspersample=(5, 6, 5))
    assert pixel_transform("a", three, np.dtype("u1"))[0] == PixelTransform()
    with pytest.raises(ReadFailure, match="unusual kind"):
        pixel_transform("a", page(photometric=PHOTOMETRIC.RGB, samplesperpixel=2), np.dtype("u1"))


@pytest.mark.parametrize(
    ("greys", "bits", "expected"),
    [
        ([9, 255], 8, ([9, 255], "u1")),
        ([9, 256], 8, ([0, 1], "u1")),
        ([514, 65535], 8, ([2, 255], "u1")),
        ([9, 700], 9, ([9, 700], "u2")),
    ],
)
def test_palette_has_the_depth_of_the_pixels(greys, bits, expected):
    assert palette_of("a", [[grey] * 3 for grey in greys], bitspersample=bits) == expected


def test_rare_colours_of_a_palette_become_their_luminance(tmp_path, caplog):
    colours = [[10] * 3, [20] * 3, [30] * 3, [100, 100, 200]]
    assert palette_of(tmp_path, colours) == ([10, 20, 30, 111], np.uint8) and not caplog.messages
    palette_of(tmp_path, colours, pixels=[0] * 99 + [3])
    assert "drawn over 1 % of its pixels" in caplog.text
    for entries, pixels in ((colours, [0, 3]), (colours[1:], [0])):
        with pytest.raises(ReadFailure, match="colour image"):
            palette_of(tmp_path, entries, pixels=pixels)
