"""Annotations are replaced by the mirror image of the tissue beside them."""

import numpy as np
import pytest
from numpy.testing import assert_array_equal

from emdiffuse.imaging import annotations, ground, mirroring
from emdiffuse.imaging.mirroring import Annotations
from emdiffuse.imaging.voxels import LazyVoxels

STACK = 1 + np.arange(3 * 12 * 16).reshape(3, 12, 16)
WHOLE = np.s_[0:3, 0:12, 0:16]
VALID = np.s_[1:10, 2:16]


@pytest.fixture
def searched(monkeypatch):
    """The slices that were searched; their negative pixels count as annotations."""
    planes = []

    def find(plane):
        planes.append(plane)
        return plane < 0 if plane.min() < 0 else None

    monkeypatch.setattr(annotations, "find_annotations", find)
    return planes


@pytest.fixture
def announced(monkeypatch):
    names = []
    monkeypatch.setattr(mirroring, "_announce_once", names.append)
    return names


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ([1, 2, 3, 0, 0, 0, 0, 4, 5, 6], [1, 2, 3, 3, 2, 5, 4, 4, 5, 6]),
        ([0, 0, 1, 2, 3], [2, 1, 1, 2, 3]),
        ([1, 2, 0, 0, 0], [1, 2, 2, 1, 1]),
        ([0, 0, 0, 1, 2], [2, 2, 1, 1, 2]),
        ([0, 0, 0, 7, 0, 0, 0], [7] * 7),
    ],
)
def test_hidden_pixels_mirror_the_nearer_side(line, expected):
    for image in (np.array([line]), np.array([line]).T):
        hidden = image == 0
        box = tuple(slice(indices.min(), indices.max() + 1) for indices in np.nonzero(hidden))
        mirroring._fill_by_mirroring(image, hidden, box)
        assert image.ravel().tolist() == expected and not hidden.any()


def test_hidden_pixels_outside_the_box_are_neither_filled_nor_mirrored():
    line = np.array([[1, 2, 0, 0, 7, 0, 0]])
    mirroring._fill_by_mirroring(line, line == 0, np.s_[0:1, 5:7])
    assert line.tolist() == [[1, 2, 0, 0, 7, 7, 7]]


def test_labels_and_everything_outside_the_valid_box_are_hidden(searched, announced):
    stack = STACK.copy()
    stack[1, 4:6, 5:12] = stack[1, 1] = stack[1, :, 15] = -1
    found = Annotations(stack, VALID, "a.tif")
    hidden = found.hide(stack, WHOLE)
    assert_array_equal(hidden[0], np.pad(STACK[0][VALID], ((1, 2), (2, 0)), "symmetric"))
    expected = np.pad(STACK[1, 2:10, 2:15], ((2, 2), (2, 1)), "symmetric")
    expected[4:6, 5:12] = STACK[1, [3, 6], 5:12]
    expected[4:6, [5, 11]] = hidden[1, 4:6][:, [5, 11]]  # two sides are equally near
    assert_array_equal(hidden[1], expected)
    assert hidden.min() > 0 > stack.min() and announced == ["a.tif"]

    part = np.s_[1:2, 5:11, 7:16]
    assert_array_equal(found.hide(stack[part], part), hidden[part])
    assert_array_equal(found.mask(1, *part[1:]), (hidden != stack)[part][0])
    strips = [np.s_[0:2, 0:16], np.s_[10:12, 0:16], np.s_[2:10, 0:2], np.s_[2:10, 15:16]]
    assert [patch.box for patch in found.patches(1)] == [np.s_[4:6, 5:12], *strips]


def test_single_annotated_pixel_is_hidden(searched, announced):
    stack = np.full((1, 5, 6), 7)
    stack[0, 2, 3] = -1
    assert (Annotations(stack, np.s_[0:5, 0:6]).hide(stack, np.s_[0:1, 0:5, 0:6]) == 7).all()


def test_plain_slices_are_neither_copied_nor_searched_again(searched, monkeypatch):
    monkeypatch.setattr(mirroring, "CACHED_SLICES", 1)
    found = Annotations(STACK, WHOLE[1:])
    assert found.hide(STACK, WHOLE) is STACK and found.hide(STACK, WHOLE) is STACK
    assert_array_equal(searched, STACK)


def test_another_view_shares_the_cache_and_reads_the_rest_itself(searched):
    found = Annotations(STACK, VALID)
    found.patches(0)
    other = found.with_array(STACK + 1000)
    assert other.patches(0) is found.patches(0) and found.array is STACK
    assert other.patches(1)[0].tissue.min() > 1000


@pytest.mark.parametrize(("limit", "pixels"), [(12 * 16, [12 * 16]), (12 * 16 - 1, [2 * 16])])
def test_very_large_slice_is_read_only_beside_its_data_bar(monkeypatch, limit, pixels):
    monkeypatch.setattr(annotations, "MAX_SEARCHED_PIXELS", limit)
    sizes = []
    stack = LazyVoxels(STACK.shape, STACK.dtype, lambda box: sizes.append(STACK[box].size) or STACK[box])
    (patch,) = Annotations(stack, np.s_[0:10, 0:16]).patches(1)
    assert_array_equal(patch.tissue, STACK[1, [9, 8]])
    assert sizes == pixels


def test_clipped_background_is_replaced_on_request_with_the_slice_as_its_seed(monkeypatch, announced):
    def add_noise(plane, ignored, seed):
        return np.where(plane % 50 == 0, -seed, plane), plane % 50 == 0

    monkeypatch.setattr(ground, "add_background_noise", add_noise)
    expected = np.where(STACK % 50 == 0, -np.arange(3)[:, None, None], STACK)
    assert_array_equal(Annotations(STACK, WHOLE[1:], ground=True).hide(STACK, WHOLE), expected)
    assert Annotations(STACK, WHOLE[1:]).patches(1) == announced == []


def test_pixels_beside_a_label_keep_the_given_values(searched, announced):
    stack = STACK.copy()
    stack[1, 4, 5:9] = stack[1, 4:8, 5] = -1
    hidden = Annotations(stack, WHOLE[1:]).hide(np.zeros_like(stack), WHOLE)
    assert_array_equal(hidden != 0, stack < 0)


def test_tissue_is_mirrored_even_if_other_mirror_images_are_hidden():
    line = np.array([[1, 2, 3, 0, 0, 0, 0, 0, 0, 7, 0]])
    mirroring._fill_by_mirroring(line, line == 0, np.s_[0:1, 3:11])
    assert line[0, :6].tolist() == [1, 2, 3, 3, 2, 1]
