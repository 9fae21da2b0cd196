"""Positions are mapped between a volume and its raw data, through crops, resampling and alignment."""

from dataclasses import replace

import numpy as np
import pytest

from emdiffuse.stores.placement import (
    CoordinateMap,
    GridStep,
    Placement,
    VoxelGrid,
    known_pixel_size,
    nearest_voxel,
)
from emdiffuse.stores.transforms import SliceTransforms, rigid_matrix

RAW = VoxelGrid(shape=(9, 20, 30), voxel_size=(None, 4, 5), origin=(7, 8, 9))
CROP = GridStep(shape=(3, 4, 5), start=(1, 2, 3), scale=(2, 3, 4))
FINER = GridStep(shape=(5, 4, 5), scale=(0.4, 1, 1))


def aligned(order):
    """Return a step in which slice z comes from 10 z pixels to the right and z pixels down."""
    matrices = np.stack([rigid_matrix((4, 5), (10 * z, z)) for z in range(3)])
    transforms = replace(SliceTransforms.unmoved(3, (4, 5)), matrices=matrices, order=order)
    return GridStep(shape=(3, 4, 5), alignment=transforms.packed())


def numbers(position):
    return tuple(np.asarray(coordinate).item() for coordinate in position)


def test_pixel_size_is_known_unless_it_is_absent_or_the_placeholder():
    assert (known_pixel_size(1), known_pixel_size(2)) == (None, 2)
    assert RAW.has_pixel_size and not RAW.but(voxel_size=(3, None, 5)).has_pixel_size


@pytest.mark.parametrize(
    ("origin", "is_stated"), [((0, 0, 0), False), ((0, 2, 2.5), False), ((1, 0, 0), True), ((0, 4, 0), True)]
)
def test_first_centre_or_corner_at_zero_is_no_position(origin, is_stated):
    assert RAW.but(origin=origin).has_position == is_stated


def test_step_moves_and_scales_the_grid():
    assert RAW.after(CROP) == VoxelGrid(shape=(3, 4, 5), voxel_size=(None, 12, 20), origin=(7, 16, 24))
    assert CROP.backward(2, 3, 5) == (5, 11, 23) and CROP.forward(5, 11, 23) == (2, 3, 5)
    assert GridStep.resampling((3, 4, 5), (1, 3, 0.5)) == CROP.but(start=(0, 1, -0.25), scale=(1, 3, 0.5))


def test_last_measured_slice_lies_within_a_finer_volume():
    slices = np.array([1, 1.8, 2])
    assert FINER.forward(slices, 0, 0)[0] == pytest.approx([2.5, 4, 5])
    assert FINER.but(scale=(1, 0.5, 1)).forward(4.5, 0, 0)[0] == 4.5


def test_uneven_slices_follow_their_knots_and_the_mean_spacing_beyond():
    step = GridStep(shape=(40, 4, 5), scale=(0.25, 1, 1), knots=(-1, 1, 2, 5, 11))
    new, earlier = np.array([-5, -1, 1.5, 8, 13]), np.array([-1.5, -0.5, 0.25, 1.25, 2])
    assert step.backward(new, 0, 0)[0] == pytest.approx(earlier, abs=1e-5)
    assert step.forward(earlier, 0, 0)[0] == pytest.approx(new, abs=1e-5)


@pytest.mark.parametrize(
    ("new", "earlier"), [((0.25, 2, 3), (1.25, 2, 3)), ((0.75, 2, 3), (1.75, 3, 13)), ((2, 2, 3), (0, 4, 23))]
)
def test_alignment_uses_the_transform_of_the_nearest_slice_in_both_directions(new, earlier):
    step = aligned((1, 2, 0))
    assert numbers(step.backward(*new)) == earlier and numbers(step.forward(*earlier)) == new


def test_alignment_extends_to_dropped_slices_and_beyond_the_last():
    assert numbers(aligned((0, 0, 2)).forward(1, 3, 13)) == (1, 2, 3)
    assert numbers(aligned((0, 1, 2)).backward(3, 2, 3)) == (3, 4, 23)


def test_placement_lists_its_steps_and_those_of_an_earlier_file():
    raw = Placement(raw=RAW)
    assert raw.then(GridStep(shape=RAW.shape)) == raw == raw.for_copy() and raw.text == ""
    both = raw.then(CROP).then(FINER)
    assert (both.shape, both.grids) == ((5, 4, 5), [RAW, RAW.after(CROP), RAW.after(CROP).after(FINER)])
    assert Placement.model_validate_json(both.text) == both and "earlier" not in both.text
    second = Placement(raw=RAW.after(CROP), steps=[FINER], earlier=raw.then(CROP))
    assert second.all_steps == (CROP, FINER) and second.for_copy() == both


def test_stated_voxel_size_is_converted_to_that_of_the_raw_file():
    placement = Placement(raw=RAW, steps=[CROP, CROP])
    assert placement.with_voxel_size((12, None, 32)).raw.voxel_size == (3, 4, 2)
    assert placement.with_voxel_size((12, 2, 1)) == placement


def test_average_of_frames_keeps_only_the_lateral_placement():
    assert Placement(raw=RAW, steps=[CROP]).for_averaged_frames() == Placement(
        raw=RAW.but(shape=(1, 20, 30)), steps=[CROP.but(shape=(1, 4, 5), start=(0, 2, 3))]
    )


def test_map_goes_back_through_steps_in_reverse_and_then_forwards():
    shift = GridStep(shape=(3, 4, 5), start=(1, 1, 1))
    mapping = CoordinateMap.backwards([CROP, shift])
    assert mapping(0, 1, 2) == (3, 8, 15) and mapping.then([shift])(0, 1, 2) == (2, 7, 14)
    rounded = replace(mapping, rounded=True)
    assert [each.rounded for each in (rounded.then([]), rounded.then([shift]))] == [True, False]
    with_alignment = mapping.then([aligned((0, 1, 2))])
    assert with_alignment.aligns and not mapping.aligns
    axes = with_alignment.along_axes((1, 2, 3))
    assert [axis.tolist() for axis in axes] == [[3], [5, 8], [7, 11, 15]] and axes[0].dtype == float


def test_ties_between_voxels_are_rounded_up():
    assert nearest_voxel(np.array([-0.6, -0.5, 1.49, 1.5 - 1e-9, 2.5])).tolist() == [-1, 0, 1, 2, 3]
