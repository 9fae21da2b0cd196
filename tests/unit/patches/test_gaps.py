"""The extent, the thickness and the planes of the gaps that are cut from a volume."""

import numpy as np
import pytest
from helpers import write_volume
from noise_volumes import (
    assert_close,
    corners,
    masked,
    noise,
    numbered,
    origin_at,
    settings,
    slice_numbers,
    stored,
)

from emdiffuse.patches import gaps
from emdiffuse.patches.gaps import GapSource
from emdiffuse.patches.origins import TRAINING, VALIDATION, OriginGrid, PatchOrigin
from emdiffuse.runtime.errors import DataError


def lateral(folder, values, spacing=30, facts=(), **patches):
    network = {"architecture": "unet" if patches.get("measured_planes") else "native"}
    model = settings("vemdiffuse-a", patches, network=network)
    return GapSource(stored(folder, values, spacing, **dict(facts)), model)


def test_nearly_cubic_voxel_counts_as_isotropic(tmp_path):
    source = GapSource(write_volume(tmp_path / "a", noise(2, 2, 2), (20.4, 20.2, 20)), settings())
    assert (source.stretch, source.pixel) == (1, 20)


def test_measured_planes_have_one_row_for_each_slice_and_may_hold_missing_ones(tmp_path):
    values = noise(20, 40, 18)
    source = lateral(tmp_path, values, facts={"missing": (8,)}, measured_planes=True)
    assert list(source.grids(4, TRAINING)) == [
        OriginGrid(origin_at(axis=1, dataset=4), (range(5), range(12), range(3)))
    ]
    planes = source.planes(origin_at(axis=1), np.s_[1:19, 2:12, 1:17])
    assert_close(planes, values[1:19, 2:12, 1:17].swapaxes(0, 1))


def test_measured_planes_of_little_tissue_are_mirrored(tmp_path):
    values = noise(20, 10, 16)
    source = lateral(tmp_path, values, measured_planes=True)
    source.volume = masked(source.volume, np.s_[3:15])
    origin = origin_at(axis=1, z=3)
    assert source.extent(origin) == [12, 10, 16]
    rows = [*range(3, 15), 14, 13, 12, 11]
    assert_close(source.planes(origin, source.box(origin)), values[rows].swapaxes(0, 1))


def test_offsets_in_slices_become_offsets_in_rows(tmp_path):
    source = lateral(tmp_path, noise(2, 2, 2), spacing=25)
    offsets = (range(1, 4), range(5), range(2, 8))
    assert source.to_plane_offsets(origin_at(axis=2), offsets) == [range(2, 8), range(2, 8), range(5)]
    assert source.to_plane_offsets(origin_at(axis=1), offsets) == [range(5), range(2, 8), range(2, 8)]


def test_only_training_uses_the_requested_axes(tmp_path):
    source = GapSource(stored(tmp_path, noise(44, 16, 16)), settings(patches={"axes": ["x", "z"]}))
    assert [grid.kind.axis for grid in source.grids(0, TRAINING)] == [2, 0]
    assert [grid.kind.axis for grid in source.grids(0, VALIDATION)] == [0]


def test_both_splits_lie_within_the_tissue(tmp_path):
    source = GapSource(stored(tmp_path, noise(60, 20, 20)), settings(patches={"axes": ["z"]}))
    source.volume = masked(source.volume, np.s_[10:50, 2:19, 3:])
    origins = list(source.origins(0))
    assert {origin.split for origin in origins} == {TRAINING, VALIDATION}
    for origin in origins:
        assert source.volume.tissue_mask.cells[source.box(origin)].all()

    source.volume = masked(source.volume, np.s_[10:15])
    with pytest.raises(DataError, match="tissue mask"):
        list(source.origins(0))


@pytest.mark.parametrize(
    ("end", "condition", "target"),
    [(0, [0.8, 5.8, 10.8, 15.8], [6, 7, 8, 9, 10]), (1, [5.8, 5.8, 10.8, 15.8], [5, 6, 7, 8, 9, 10])],
)
def test_thick_gap_is_padded_to_the_deepest_gap_of_the_model(end, condition, target):
    planes = np.arange(18, dtype=np.float32).reshape(18, 1, 1)
    model = settings(factor=[2, 5], thickness=[0, 1])
    patch = gaps.gap_from_planes(planes, origin_at(factor=5, permille=500, end=end), model)
    padded = np.array(target + [np.nan] * (8 - len(target)))
    assert_close(patch.condition.ravel(), condition)
    assert_close(patch.target.ravel(), padded)
    assert_close(patch.positions, (padded - 5.75) / 5)


def test_stretched_slices_are_interpolated_up_to_the_last_one():
    values = np.float32([0, 10, 50, 30]).reshape(4, 1, 1)
    assert_close(gaps.stretch_slices(values, 2, 7).ravel(), [0, 5, 10, 30, 50, 40, 30])


def test_splits_of_a_volume_are_one_gap_apart_and_avoid_missing_slices(tmp_path):
    source = GapSource(
        stored(tmp_path, numbered((60, 20, 24)), missing=(15,)), settings(factor=3, patches={"axes": ["z"]})
    )
    sides = (range(5), range(9))
    assert corners(source, TRAINING) == [(0, range(6), *sides), (0, range(16, 33), *sides)]
    assert corners(source, VALIDATION) == [(0, range(45, 51), *sides)]

    whole = GapSource(source.path, source.model, validated=False)
    assert corners(whole, TRAINING)[1] == (0, range(16, 51), *sides) and not corners(whole, VALIDATION)


@pytest.mark.parametrize(("task", "spacing", "axis"), [("vemdiffuse-i", 10, 0), ("vemdiffuse-a", 20, 1)])
def test_small_validation_part_grows_to_hold_a_gap_and_keeps_the_widest_one_from_training(
    tmp_path, task, spacing, axis
):
    model = settings(task, {"validation": 0.01, "restored_planes": False}, factor=[2, 6])
    source = GapSource(stored(tmp_path, noise(50, 60, 20), spacing), model)
    training, validation = (list(source.grids(0, split)) for split in (TRAINING, VALIDATION))

    # Along z, the 7 slices of the narrowest gap suffice. Along y, the 19 rows of the widest are held out.
    validation_start = min(grid.corners[axis].start for grid in validation)
    assert validation_start == (50 - 7, 60 - 19)[axis]
    training_end = max(grid.corners[axis][-1] + source.extent(grid.kind)[axis] for grid in training)
    assert validation_start - training_end == 6


def test_fixed_gaps_adjoin_and_overlap_only_in_training(tmp_path):
    model = settings(factor=3, patches={"axes": ["z"], "overlap": 0.5})
    found = list(GapSource(stored(tmp_path, numbered((60, 16, 32))), model).origins(0))
    training, validation = (
        [each for each in found if each.split == split] for split in (TRAINING, VALIDATION)
    )
    assert {(each.z, each.x) for each in training} == {(z, x) for z in range(0, 33, 3) for x in (0, 8, 16)}
    assert {(each.z, each.x) for each in validation} == {(z, x) for z in (45, 48) for x in (0, 16)}


def test_volume_that_is_too_small_or_anisotropic_is_refused(tmp_path):
    with pytest.raises(DataError, match=r"12 x 16 x 16 voxels \(1 of its slices are missing\).* 10 slices"):
        corners(
            GapSource(stored(tmp_path, numbered((12, 16, 16)), missing=(3,)), settings(factor=3)), TRAINING
        )
    with pytest.raises(DataError, match="20 x 10 x 10 nm; use vemdiffuse-a"):
        GapSource(stored(tmp_path, numbered((60, 16, 16)), spacing=20), settings(factor=3))


@pytest.mark.parametrize(
    ("window", "end", "condition", "target", "first_position"),
    [
        (1, False, [0, 4, 8, 12], [5, 6, 7], 0.25),
        (4, False, [1.5, 5.5, 9.5, 13.5], [6, 7, 8, 9], 0.125),
        (3, False, [1, 5, 9, 13], [5, 6, 7, 8, 9], 0),
        (4, True, [5.5, 5.5, 9.5, 13.5], [4, 5, 6, 7, 8, 9], -0.375),
    ],
)
def test_target_lies_between_the_centres_of_the_middle_slices(window, end, condition, target, first_position):
    patch = gaps.cut_gap(numbered((16, 4, 4)), 4, window, end, depth=7)
    count = len(target)
    assert slice_numbers(patch.condition) == condition and slice_numbers(patch.target[:count]) == target
    assert patch.positions[:count] == pytest.approx(first_position + np.arange(count) / 4)
    assert np.isnan(patch.target[count:]).all() and np.isnan(patch.positions[count:]).all()


def test_a_third_of_the_thicknesses_lies_at_each_end_of_the_range():
    model, random = settings(factor=12, thickness=[0.5, 1]), np.random.default_rng(0)
    permille, is_first = np.transpose([gaps.draw_thickness(model, 12, random) for _ in range(900)])
    assert (np.mean(permille == 500), np.mean(permille == 1000)) == pytest.approx((1 / 3, 1 / 3), abs=0.06)
    assert permille.mean() == pytest.approx(750, rel=0.03) and 0 < is_first.mean() < 0.5
    assert gaps.draw_thickness(settings(factor=12), 12, random) == (0, 0)


def anisotropic(tmp_path, depth=12, patches=(), **facts):
    model = settings("vemdiffuse-a", factor=3, patches={"restored_planes": False, **dict(patches)})
    return GapSource(stored(tmp_path, numbered((depth, 64, 24)), spacing=30, **facts), model)


@pytest.mark.parametrize(
    ("depth", "z", "rows"),
    [(12, 2, 2 + np.arange(16) / 3), (4, 0, np.interp(np.arange(16) / 3, range(6), [0, 1, 2, 3, 3, 2]))],
)
def test_lateral_planes_are_stretched_and_mirrored_if_the_stack_is_short(tmp_path, depth, z, rows):
    source = anisotropic(tmp_path, depth)
    origin = PatchOrigin(0, axis=1, z=z, y=0, x=0, factor=3, split=TRAINING)
    planes = source.planes(origin, source.box(origin))
    assert planes.shape == (10, 16, 16)
    assert 100 * planes.mean((0, 2)) == pytest.approx(rows, abs=0.01)
    assert corners(source, VALIDATION)[0] == (1, range(max(depth - 5, 1)), range(48, 55), range(9))
