"""Segmentations are told from images, including smooth, saturated and sparse ones."""

import numpy as np
import pytest
from scipy import ndimage

from emdiffuse.imaging import segmentations
from emdiffuse.imaging.segmentations import is_segmentation

NOISE = np.random.default_rng(0).normal(size=(3, 96, 96))
FIELD = ndimage.gaussian_filter(NOISE, (0, 5, 5)) * 18
OBJECTS = ndimage.label(FIELD > 0)[0]
SEGMENTATIONS = {
    "objects": OBJECTS,
    "classes": np.digitize(FIELD, [-1, 0, 1]).astype(np.float32),
    "outlines": np.diff(OBJECTS) != 0,
    "one object in the last slice": OBJECTS * (OBJECTS.max() == OBJECTS),
}
IMAGES = {
    "noisy": np.rint(30 * FIELD + 5 * NOISE),
    "smooth": np.rint(4 * FIELD),
    "saturated": np.rint(np.clip(400 * FIELD + 60 * NOISE, 0, 255)),
    "a few counts": np.random.default_rng(0).poisson(0.2, NOISE.shape),
    "on a canvas": np.pad(np.rint(30 * FIELD + 5 * NOISE), [(0, 0), (200, 0), (0, 200)]),
    "fractions": OBJECTS / 7,
    "blank": np.zeros_like(OBJECTS),
}


@pytest.mark.parametrize("name", [*SEGMENTATIONS, *IMAGES])
def test_only_segmentations_are_recognised(name):
    assert is_segmentation((SEGMENTATIONS | IMAGES)[name]) == (name in SEGMENTATIONS)


def test_square_is_uniform_only_if_all_nine_pixels_are_equal():
    for y, x in np.ndindex(5, 6):
        plane = np.zeros((5, 6))
        plane[y, x] = 1
        expected = ndimage.maximum_filter(plane, 3)[1:-1, 1:-1] == 0
        np.testing.assert_array_equal(segmentations._uniform_squares(plane), expected)
    for stripes in ([1, 2, 2], [2, 2, 1]):
        assert not segmentations._uniform_squares(np.outer(stripes, [1, 1, 1])).any()


@pytest.mark.parametrize(("specks", "is_labels"), [(1, True), (8, True), (9, False)])
def test_half_of_the_pixels_at_edges_must_belong_to_flat_regions(specks, is_labels):
    plane = np.zeros((9, 20), int)
    plane[1:4, 2:5] = 5  # has 8 pixels at its edge
    plane[7, 1 : 2 * specks : 2] = 9
    assert is_segmentation([plane]) == is_segmentation([plane.T]) == is_labels


@pytest.mark.parametrize(("specks", "is_labels"), [(2, False), (3, True)])
def test_eight_pixels_at_edges_are_needed(specks, is_labels):
    plane = np.zeros((9, 20), int)
    plane[:3, :3] = 5  # has 5 pixels at its edge
    plane[7, 1 : 2 * specks : 2] = 9
    assert is_segmentation([plane]) == is_labels


@pytest.mark.parametrize(
    ("ones", "twos", "is_labels"), [(15, 0, True), (16, 0, False), (16, 4, True), (17, 4, False)]
)
def test_more_than_sixteen_levels_in_steps_of_one_are_a_smooth_image(ones, twos, is_labels):
    plane = np.kron(np.cumsum([[0] + [1] * ones + [2] * twos], axis=1), np.ones((3, 3), int))
    assert is_segmentation([plane]) == is_segmentation([plane.T]) == is_labels


def test_blank_and_narrow_planes_are_skipped():
    mask = np.eye(3)
    assert is_segmentation([np.full((3, 3), 0.5), NOISE[0, :2], mask])
    assert not is_segmentation([mask, mask / 2])


@pytest.mark.parametrize(("enough", "unread"), [(6, 2), (7, 1)])
def test_planes_are_read_until_they_have_enough_edges(monkeypatch, enough, unread):
    monkeypatch.setattr(segmentations, "ENOUGH_EDGE_PIXELS", enough)
    planes = iter([np.eye(3)] * 4)
    assert is_segmentation(planes) and len(list(planes)) == unread
