"""Annotations are replaced by the mirror image of the tissue beside them."""

import numpy as np
import pytest
from numpy.testing import assert_array_equal

from emdiffuse.imaging import annotations, mirroring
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


def test_labels_and_everything_outside_the_valid_box_are_hidden(searched):
    stack = STACK.copy()
    stack[1, 4:6, 5:12] = stack[1, 1] = stack[1, :, 15] = -1
    found = Annotations(stack, VALID, "a.tif")
    hidden = found.hide(stack, WHOLE)
    assert_array_equal(hidden[0], np.pad(STACK[0][VALID], ((1, 2), (2, 0)), "symmetric"))
    expected = np.pad(STACK[1, 2:10, 2:15], ((2, 2), (2, 1)), "symmetric")
    expected[4:6, 5:12] = STACK[1, [3, 6], 5:12]
    expected[4:6, [5, 11]] = hidden[1, 4:6][:, [5, 11]]  # two sides are equally near
    assert_array_equal(hidden[1], expected)
    assert hidden.min() > 0 > stack.min()

    part = np.s_[1:2, 5:11, 7:16]
    assert_array_equal(found.hide(stack[part], part), hidden[part])
    assert_array_equal(found.mask(1, *part[1:]), (hidden != stack)[part][0])


def test_single_annotated_pixel_is_hidden(searched):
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


def test_pixels_beside_a_label_keep_the_given_values(searched):
    stack = STACK.copy()
    stack[1, 4, 5:9] = stack[1, 4:8, 5] = -1
    hidden = Annotations(stack, WHOLE[1:]).hide(np.zeros_like(stack), WHOLE)
    assert_array_equal(hidden != 0, stack < 0)


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ([1, 2, 3, -1, -1, -1, -1, 4, 5, 6], [1, 2, 3, 3, 2, 5, 4, 4, 5, 6]),
        ([-1, -1, 1, 2, 3], [2, 1, 1, 2, 3]),
        ([1, 2, -1, -1, -1], [1, 2, 2, 1, 1]),
        ([-1, -1, -1, 7, -1, -1, -1], [7] * 7),
    ],
)
def test_hidden_pixels_mirror_the_nearer_side(searched, line, expected):
    for stack in (np.array([[line]]), np.array([[line]]).swapaxes(1, 2)):
        whole = tuple(slice(0, side) for side in stack.shape)
        assert Annotations(stack, whole[1:]).hide(stack, whole).ravel().tolist() == expected


def test_clipped_background_gets_noise_on_request_which_differs_between_slices(searched):
    stack = np.random.default_rng(0).normal(100, 10, (64, 100))[None].repeat(2, 0)
    y, x = np.indices((64, 100))
    stack[:, x < 20 + y // 4] = 250  # a straight edge would make it a frame
    whole = np.s_[0:2, 0:64, 0:100]
    shown = Annotations(stack, whole[1:], ground=True).hide(stack, whole)
    differs = shown[0] != shown[1]
    assert differs[:, :20].all() and not differs[stack[0] != 250].any()
    assert Annotations(stack, whole[1:]).hide(stack, whole) is stack
