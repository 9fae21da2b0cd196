"""The extent, the thickness and the planes of the gaps that are cut from a volume."""

from types import SimpleNamespace

import numpy as np
import pytest
from helpers import write_volume
from noise_volumes import assert_close, masked, noise, origin_at, settings, stored

from emdiffuse.patches import gaps
from emdiffuse.patches.gaps import GapSource
from emdiffuse.patches.origins import TRAINING, VALIDATION, OriginGrid
from emdiffuse.runtime.errors import DataError


def lateral(folder, values, spacing=30, facts=(), **patches):
    network = {"architecture": "unet" if patches.get("measured_planes") else "native"}
    model = settings("vemdiffuse-a", patches, network=network)
    return GapSource(stored(folder, values, spacing, **dict(facts)), model)


def test_voxel_counts_as_isotropic_up_to_five_percent(tmp_path):
    path = tmp_path / "a.ome.zarr"
    source = GapSource(write_volume(path, noise(2, 2, 2), (21, 20.5, 20)), settings())
    assert (source.stretch, source.pixel) == (1, 20)
    with pytest.raises(DataError, match=r"the voxel is 20 x 21\.1 x 20 nm"):
        GapSource(write_volume(path, noise(2, 2, 2), (20, 21.1, 20)), settings())


@pytest.mark.parametrize(("depth", "wanted", "factor"), [(3, True, 6), (2, True, None), (3, False, None)])
def test_slices_are_left_out_on_request_if_there_are_three(tmp_path, depth, wanted, factor):
    assert lateral(tmp_path, noise(depth, 2, 2), left_out_slices=wanted).left_out == factor


def test_gap_is_long_enough_for_the_thickest_slices(tmp_path):
    source = GapSource(stored(tmp_path, noise(2, 2, 2)), settings(thickness=[0.1, 0.8]))
    assert source.extent(origin_at(axis=0)) == [12, 16, 16]
    assert source.extent(origin_at(axis=2, factor=4)) == [16, 16, 16]
    assert source.extent(origin_at(axis=1, factor=2)) == [16, 8, 16]


@pytest.mark.parametrize(("spacing", "slices"), [(20, 9), (30, 6), (70, 4)])
def test_lateral_patch_spans_enough_slices_for_its_rows(tmp_path, spacing, slices):
    source = lateral(tmp_path, noise(2, 2, 2), spacing)
    assert source.extent(origin_at(axis=2)) == [slices, 16, 10]
    assert source.extent(origin_at(axis=0)) == (3, 16, 16)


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
    assert source._plane_height(np.s_[2:12, 0:10, 0:16]) == 16 + 7  # three slices more than a patch has


def test_lateral_gaps_run_along_y_and_x_and_avoid_missing_slices(tmp_path):
    source = lateral(tmp_path, noise(9, 40, 18), 20, left_out_slices=True)
    assert list(source.grids(1, VALIDATION))[:3] == [
        OriginGrid(origin_at(1, dataset=1, split=VALIDATION), (range(1), range(24, 31), range(3))),
        OriginGrid(origin_at(2, dataset=1, split=VALIDATION), (range(1), range(24, 25), range(9))),
        OriginGrid(origin_at(0, dataset=1, factor=4, split=VALIDATION), (range(1), range(24, 25), range(3))),
    ]
    source = lateral(tmp_path, noise(9, 40, 18), facts={"missing": (1,)})
    assert [grid.corners[0] for grid in source.grids(0, TRAINING)] == [range(2, 4)] * 2


def test_only_training_uses_the_requested_axes(tmp_path):
    source = GapSource(stored(tmp_path, noise(44, 16, 16)), settings(patches={"axes": ["x", "z"]}))
    assert [grid.kind.axis for grid in source.grids(0, TRAINING)] == [2, 0]
    assert [grid.kind.axis for grid in source.grids(0, VALIDATION)] == [0]


def test_volume_is_split_within_its_tissue_with_room_for_the_shortest_gap(tmp_path):
    source = GapSource(stored(tmp_path, noise(30, 6, 5)), settings(factor=[2, 4]))
    source.volume = masked(source.volume, np.s_[5:25, 1:4, 2:])
    assert source._split_ranges(TRAINING) == [(5, 14), (1, 4), (2, 5)]
    assert source._split_ranges(VALIDATION) == [(18, 25), (1, 4), (2, 5)]
    message = "30 x 6 x 5 voxels, as far as the tissue mask marks them, are too few for gaps of 7 slices"
    with pytest.raises(DataError, match=message):
        list(source.grids(0, TRAINING))


def test_anisotropic_volume_is_split_along_y_with_room_for_the_longest_gap(tmp_path):
    source = GapSource(stored(tmp_path, noise(3, 60, 5), 20), settings("vemdiffuse-a", factor=[2, 6]))
    assert source._split_ranges(TRAINING) == [(0, 3), (0, 35), (0, 5)]
    assert source._split_ranges(VALIDATION) == [(0, 3), (41, 60), (0, 5)]


def test_region_is_divided_into_the_fewest_equal_tiles(tmp_path):
    source = GapSource(stored(tmp_path, noise(13, 9, 7)), settings(), validated=False)
    source.volume = masked(source.volume, np.s_[2:, 1:, 3:])
    tiles = sorted(source._shuffled_tiles(TRAINING, (5, 4, 9)))
    assert tiles == [np.s_[z : z + 3, y : y + 4, 3:7] for z in (2, 5, 8) for y in (1, 5)]
    without_training_part = GapSource(source.path, source.model)
    assert not list(without_training_part._shuffled_tiles(TRAINING, (5, 4, 9)))


def test_blocks_for_simulation_leave_out_blank_padded_and_masked_tiles(tmp_path, monkeypatch):
    monkeypatch.setattr(gaps, "MAX_BLOCK_SIDE", 20)
    tiles = noise(10, 2, 20, 20)
    tiles[[1, 7]] *= 0.03
    tiles[2, 1, 5, 3:7] = np.nan  # exactly a hundredth of a slice
    tiles[[4, 6], 1, 5, 3:8] = np.nan
    source = GapSource(stored(tmp_path, np.concatenate(tiles, 2)), settings(), validated=False)
    source.volume = masked(source.volume, np.s_[:, :, np.arange(200) != 185])
    assert_close(np.sort(source.blocks()[:, 0, 0, 0]), np.sort(tiles[[0, 2, 3, 5, 8], 0, 0, 0]), 1e-3)

    monkeypatch.setattr(gaps, "MAX_BLOCKS", 2)
    assert source.blocks().shape == (2, 2, 20, 20)
    source.volume = masked(source.volume, np.s_[:, :, 20:40])
    with pytest.raises(DataError, match="no block of up to 20 voxels"):
        source.blocks()


def test_largest_blocks_are_kept_if_margins_shrink_others(tmp_path, monkeypatch):
    monkeypatch.setattr(gaps, "MAX_BLOCK_SIDE", 20)
    values = noise(2, 20, 40)
    values[:, :, :2] = np.nan
    source = GapSource(stored(tmp_path, values), settings(), validated=False)
    assert_close(source.blocks(), values[None, :, :, 20:], 1e-3)


def test_margins_are_trimmed_only_if_a_patch_still_fits(tmp_path):
    values = noise(2, 24, 30)
    values[1, :, :6] = np.nan
    source = GapSource(stored(tmp_path, values), settings())
    assert source._without_margins(np.s_[0:2, 3:23, 2:22]) == np.s_[0:2, 3:23, 6:22]
    assert source._without_margins(np.s_[0:2, 3:23, 2:21]) == np.s_[0:2, 3:23, 2:21]


@pytest.mark.parametrize(
    ("draws", "expected"), [((0.3, 0.149), (400, 1)), ((0.5, 0.15), (600, 0)), ((0.7, 0.9), (800, 0))]
)
def test_thickness_rises_through_the_middle_third_of_the_draws(draws, expected):
    random = SimpleNamespace(random=iter(draws).__next__)
    assert gaps.draw_thickness(settings(thickness=[0.4, 0.8]), 5, random) == expected


def test_gaps_get_a_thickness_unless_their_target_is_a_left_out_slice():
    model = settings("vemdiffuse-a", thickness=0.5)
    random = SimpleNamespace(random=lambda: 0.1)
    assert gaps.with_random_thickness(origin_at(1), model, random) == origin_at(1, permille=500, end=1)
    assert gaps.with_random_thickness(origin_at(0), model, random) == origin_at(0)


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


def test_left_out_slice_is_the_only_target_and_is_cropped_like_its_neighbours(tmp_path):
    values = noise(9, 18, 19)
    source = lateral(tmp_path, values, facts={"missing": (0, 8)}, left_out_slices=True)
    patch = source.cut(origin_at(z=3, y=1, x=2, factor=6))
    assert_close(patch.condition, values[1:8:2, 1:17, 2:18])
    assert_close(patch.target[0], values[4, 1:17, 2:18])
    assert_close(patch.positions, [0.5, np.nan])


def test_slice_next_to_an_inner_neighbour_must_be_trusted_too(tmp_path):
    values = noise(9, 16, 16)
    source = lateral(tmp_path, values, facts={"missing": (2, 6)}, left_out_slices=True)
    assert_close(source.cut(origin_at(z=3, factor=6)).condition, values[[3, 3, 5, 5]])


@pytest.mark.parametrize(("window", "expected"), [(1, range(5, 8)), (1.5, range(5, 9)), (2, range(5, 9))])
def test_only_slices_of_one_voxel_are_excluded_from_the_target(window, expected):
    assert gaps.target_slices(4, window, end=False) == expected


def test_stretched_slices_are_interpolated_up_to_the_last_one():
    values = np.float32([0, 10, 50, 30]).reshape(4, 1, 1)
    assert_close(gaps.stretch_slices(values, 2, 7).ravel(), [0, 5, 10, 30, 50, 40, 30])
