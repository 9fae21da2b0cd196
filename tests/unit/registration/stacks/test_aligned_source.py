"""An aligned stack has the pixels of its transforms, and says which part all of its slices cover."""

from dataclasses import replace

import numpy as np
import pytest
from scipy import ndimage

from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks import aligned_source
from emdiffuse.registration.stacks.aligned_source import AlignedSource
from emdiffuse.registration.stacks.coverage import common_box, describe_common_crop
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.transforms import SliceTransforms, rigid_matrix, unpack_transforms

SIZE = (50, 70)
VALUES = np.random.default_rng(0).integers(1, 255, (3, *SIZE), np.uint8)


def shifted(*shifts, size=SIZE, **fields):
    """Return the transforms that read each slice at an offset (y, x)."""
    matrices = np.stack([rigid_matrix(size, shift[::-1]) for shift in shifts])
    return replace(SliceTransforms.unmoved(len(shifts), size), matrices=matrices, **fields)


@pytest.mark.each_value_once
@pytest.mark.parametrize("kind", ["image", "labels", "masked", "masked integers"])
@pytest.mark.parametrize("shift", [(30, -19), (-17, 45)])
def test_edge_is_repeated_for_sixteen_pixels_and_the_rest_is_empty(kind, shift, monkeypatch):
    monkeypatch.setattr(aligned_source, "TILE_SIDE", 12)
    values = VALUES if kind == "masked integers" else VALUES.astype(np.float32)
    source = ArraySource(values)
    source.labels, source.masked = kind == "labels", kind.startswith("masked")
    stack = AlignedSource(source, shifted((0, 0), shift, (0, 0)))
    with_edge = np.pad(values[1], 16, "edge")
    canvas = np.pad(with_edge, 34)
    expected = np.stack([values[0], canvas[50 + shift[0] :, 50 + shift[1] :][:50, :70], values[2]])
    np.testing.assert_array_equal(stack.read(0, 3), expected, strict=True)
    np.testing.assert_array_equal(stack.read(1, 3, slice(7, 31), slice(13, 40)), expected[1:, 7:31, 13:40])


def test_masked_edge_continues_through_the_margin(monkeypatch):
    monkeypatch.setattr(aligned_source, "TILE_SIDE", 12)
    values = VALUES.astype(np.float32)
    values[:, :10] = np.nan
    source = ArraySource(values)
    source.masked = True
    margin = AlignedSource(source, shifted((0, 0), (0, 45), (0, 0))).plane(1)[:, 45:]
    assert np.isnan(margin[:10]).all() and not margin[10:].any()


@pytest.mark.parametrize("shift", [(9.5, -3), (-20, 4)])
def test_data_bar_stays_below_its_slice_and_out_of_the_tissue(shift):
    source = ArraySource(VALUES)
    source.bar = 12
    shifts, order = [(0, 0), shift, (0, 0)], (0, 2, 1)
    stack = AlignedSource(source, shifted(*shifts, order=order))
    without_bar = AlignedSource(ArraySource(VALUES[:, :38]), shifted(*shifts, size=(38, 70), order=order))
    expected = np.concatenate([without_bar.read(0, 3), VALUES[list(order), 38:]], axis=1)
    for rows in (slice(0, 50), slice(30, 41), slice(40, 45), slice(3, 38)):
        np.testing.assert_array_equal(stack.read(0, 3, rows, slice(5, 60)), expected[:, rows, 5:60])
    assert describe_common_crop(stack.transforms, bar=12) == describe_common_crop(without_bar.transforms)


def test_swapped_slices_keep_their_names_and_their_gaps():
    source = ArraySource(VALUES)
    source.missing = (2,)
    source.where = "slice_{}.tif".format
    stack = AlignedSource(source, shifted((0, 0), (0, 0), (0, 0), order=(1, 2, 0)))
    assert stack.missing == (1,) and stack.where(2) == "slice_0.tif"
    np.testing.assert_array_equal(stack.read(0, 3)[[0, 2]], VALUES[[1, 0]])
    with pytest.raises(DataError, match="another shape"):
        AlignedSource(source, shifted((0, 0), (0, 0)))


@pytest.mark.parametrize(("upright", "down"), [(True, 4), (False, -4)])
def test_placement_counts_rows_from_the_top_and_has_no_step_if_nothing_moves(upright, down):
    source = ArraySource(VALUES)
    source.upright = upright
    (step,) = AlignedSource(source, shifted((0, 0), (4, 1), (0, 0))).placement.steps
    assert unpack_transforms(step.alignment, step.shape).pure_shift(1).tolist() == [down, 1]
    assert not AlignedSource(source, shifted((0, 0), (0, 0), (0, 0))).placement.steps


@pytest.mark.parametrize("hole", [np.nan, 0, 700])
def test_pixel_that_touches_a_mask_or_padding_becomes_one_and_the_others_ignore_it(hole):
    smooth = 100 + 300 * ndimage.gaussian_filter(
        np.random.default_rng(0).standard_normal(SIZE, np.float32), 4
    )
    values = smooth.copy()
    values[20:24, 10:40] = hole
    source = ArraySource(values[None])
    source.masked = True
    expected = ndimage.shift(smooth, (-0.5, 0.25), mode="nearest")
    expected[19:24, 10:41] = hole
    result = AlignedSource(source, shifted((0.5, -0.25))).read(0, 1)[0]
    np.testing.assert_allclose(result[4:-4, 4:-4], expected[4:-4, 4:-4], atol=1)


@pytest.mark.parametrize(("value", "is_padding"), [(0, True), (200, False)])
def test_single_line_is_padding_only_if_it_is_black(value, is_padding):
    values = VALUES[:1] // 50 + 100
    values[0, 20, 10:40] = value
    result = AlignedSource(ArraySource(values), shifted((0.5, 0))).read(0, 1)[0]
    assert (result[19:21, 10:40] == value).all() == is_padding


@pytest.mark.parametrize(
    ("shifts", "rows", "columns"),
    [
        ([(0.4, -0.4), (-0.4, 0.4)], range(50), range(70)),
        ([(0.6, -0.6)], range(49), range(1, 70)),
        ([(3, 0), (-5, 7), (0, -2), (1, 1)], range(5, 47), range(2, 63)),
    ],
)
def test_common_box_ends_where_the_first_slice_ends(shifts, rows, columns):
    assert common_box(shifted(*shifts)) == (rows, columns)


def test_common_box_avoids_the_corners_of_a_rotated_slice():
    transforms = replace(shifted((0, 0)), matrices=rigid_matrix(SIZE, degrees=185)[None])
    assert common_box(transforms) == (range(3, 47), range(2, 68))  # 34.5 sin 5 = 3.0, and 24.5 sin 5 = 2.1


@pytest.mark.parametrize(
    ("shift", "flipped", "ending"),
    [
        ((3, -2), False, "--crop y=0:47,x=2:70."),
        ((3, -2), True, "--crop y=3:50,x=2:70."),
        ((0, 80), False, "No region is covered by all slices."),
    ],
)
def test_crop_is_advised_only_if_it_is_smaller_than_the_stack(shift, flipped, ending):
    assert describe_common_crop(shifted(shift), flipped).endswith(ending)
    assert describe_common_crop(shifted((0, 0)), flipped) == ""


def test_no_crop_is_advised_for_a_data_bar_alone():
    assert describe_common_crop(shifted((0.2, 0)), bar=12) == ""


def test_slice_that_is_rotated_by_half_a_turn_keeps_its_values():
    transforms = replace(shifted((0, 0)), matrices=rigid_matrix(SIZE, degrees=180)[None])
    result = AlignedSource(ArraySource(VALUES[:1]), transforms).read(0, 1)
    np.testing.assert_array_equal(result, VALUES[:1, ::-1, ::-1])
