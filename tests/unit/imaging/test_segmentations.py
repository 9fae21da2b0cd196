"""Segmentations are told from images, including smooth, saturated and sparse ones."""

import numpy as np
import pytest
from scipy import ndimage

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


@pytest.mark.parametrize(("specks", "is_labels"), [(2, True), (18, False)])
def test_most_pixels_at_edges_must_belong_to_flat_regions(specks, is_labels):
    plane = np.zeros((9, 40), int)
    plane[1:4, 2:5] = 5  # has 8 pixels at its edge
    plane[7, 1 : 2 * specks : 2] = 9
    assert is_segmentation([plane]) == is_segmentation([plane.T]) == is_labels


def test_blank_and_narrow_planes_are_skipped():
    mask = np.eye(3)
    assert is_segmentation([np.full((3, 3), 0.5), NOISE[0, :2], mask])
    assert not is_segmentation([mask, mask / 2])


@pytest.mark.parametrize(("levels", "step", "is_labels"), [(8, 1, True), (40, 1, False), (40, 3, True)])
def test_many_levels_in_steps_of_one_are_a_smooth_image(levels, step, is_labels):
    plane = np.kron(step * np.arange(levels)[None], np.ones((3, 3), int))
    assert is_segmentation([plane]) == is_segmentation([plane.T]) == is_labels
