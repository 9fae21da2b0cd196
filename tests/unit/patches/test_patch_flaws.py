"""Padding and masks restrict the offsets of patches and the split of a dataset."""

import numpy as np
import pytest
from noise_volumes import masked, noise, origin_at, settings, stored

from emdiffuse.patches import origins
from emdiffuse.patches.gaps import GapSource
from emdiffuse.patches.origins import EXCLUDED, PADDING, TRAINING, VALIDATION, OriginGrid
from emdiffuse.stores.volume import open_volume


@pytest.mark.filterwarnings("error")
def test_padding_is_fill_that_is_black_or_outside_the_range(tmp_path):
    values = noise(7, 4, 40)
    values[:, 1, :16] = np.float32([0, 0, 1.1, -1.1, 1, 0.5, np.nan])[:, None]
    values[:, 3, 15] = 3  # a single outlier
    padding = origins.padding_mask(open_volume(stored(tmp_path, values)), np.s_[1:7, 1:4, 14:18])
    assert np.argwhere(padding).tolist() == [[z, 0, x] for z in (0, 1, 2, 5) for x in (0, 1)]


@pytest.mark.parametrize(("scattered", "is_padding"), [(3, True), (4, False)])
def test_runs_of_zeros_are_tissue_if_a_twentieth_of_the_pixels_are_scattered_zeros(
    tmp_path, scattered, is_padding
):
    values = noise(3, 4, 20)
    values[1, 0] = 0
    values[1, 2, :scattered] = 0
    values[[0, 2], :, ::2] = 0  # other slices do not count
    padding = origins.padding_mask(open_volume(stored(tmp_path, values)), np.s_[1:2, 0:4, 0:20])
    assert padding.sum(2).tolist() == [[20 * is_padding, 0, 0, 0]]


def test_flaws_are_clipped_to_the_volume_and_a_mask_outranks_padding(tmp_path):
    values = noise(2, 4, 9)
    values[1, 2, [2, 4]] = np.nan
    volume = masked(open_volume(stored(tmp_path, values)), np.s_[:, 1:, 1:2], cell=(1, 2, 3))
    assert origins.voxel_flaws(volume, np.s_[1:5, 1:3, 2:7]).tolist() == [
        [[EXCLUDED] * 5, [EXCLUDED, 0, PADDING, 0, EXCLUDED]]
    ]


def test_range_of_the_tissue_ends_at_the_mask_or_the_data_bar(tmp_path):
    volume = open_volume(stored(tmp_path, noise(6, 9, 8), valid=(0, 5, 0, 7)))
    assert [origins.tissue_range(volume, axis) for axis in range(3)] == [(0, 6), (0, 5), (0, 7)]
    volume = masked(volume, np.s_[1:4, 2:8, 3:6])
    assert [origins.tissue_range(volume, axis) for axis in range(3)] == [(1, 4), (2, 5), (3, 6)]
    assert origins.tissue_range(masked(volume, np.s_[:, 6:]), 1) == (5, 5)


def test_more_slices_are_held_out_where_they_have_less_tissue(tmp_path):
    volume = masked(open_volume(stored(tmp_path, noise(7, 1, 5))), np.s_[1:6, :, :1])
    volume.tissue_mask.cells[1, :, :4] = True  # the slices have 0, 4, 1, 1, 1, 1 and 0 voxels of tissue
    fractions = [origins.validation_fraction(volume, 0, fraction) for fraction in (0.25, 0.3, 0.5)]
    assert fractions == [2 / 5, 3 / 5, 4 / 5]


def test_offset_is_valid_with_a_hundredth_of_padding_and_no_excluded_voxel(tmp_path, monkeypatch):
    source = GapSource(stored(tmp_path, noise(2, 2, 2)), settings(factor=2, patches={"size": 40}))
    flaws = np.zeros((9, 42, 41), np.uint8)
    flaws[4, 20, 24:41] = PADDING  # 16 pixels at the first offset along x, and 17 at the second
    flaws[0, 0, 5] = flaws[8, 41, 5] = EXCLUDED
    monkeypatch.setattr(source, "flaws", lambda origin, box: flaws)
    is_valid = source.valid_offsets(origin_at(factor=2), np.s_[0:9, 0:42, 0:41])
    assert is_valid[:, :, 0].tolist() == [[False, True, True], [True, True, True], [True, True, False]]
    assert is_valid.shape == (3, 3, 2) and not is_valid[:, :, 1].any()


def test_usable_patch_has_contrast_and_no_flaws(tmp_path):
    values = noise(7, 16, 48)
    values[:, :, 16:32] *= 0.03
    values[3, 4, 40:43] = np.nan
    source = GapSource(stored(tmp_path, values), settings(factor=2))
    assert [source.is_usable(origin_at(x=x, factor=2)) for x in (0, 16, 32)] == [True, False, False]
    assert source.has_contrast(np.array([-0.02, 0.02])) and not source.has_contrast(np.array([0, 0.039]))


@pytest.mark.parametrize(
    ("overlap", "split", "strides"),
    [(0.25, TRAINING, [4, 12]), (0.99, TRAINING, [1, 1]), (0.25, VALIDATION, [6, 16])],
)
def test_strides_count_origins_and_not_pixels(tmp_path, overlap, split, strides):
    source = GapSource(stored(tmp_path, noise(2, 2, 2)), settings(patches={"overlap": overlap}))
    grid = OriginGrid(origin_at(split=split), (range(9), range(0, 90, 3), range(90)))
    assert source._strides(grid) == [3, *strides]


def test_tiles_are_never_repeated_and_empty_grids_have_none():
    grids = [OriginGrid(origin_at(), (range(1), range(count), range(2, 4))) for count in (0, 3)]
    random = np.random.default_rng(0)
    tiles = origins.sample_tiles(grids, lambda grid: (1, 1, 1), random)
    assert [tile.first for tile in tiles] == [origin_at(y=y, x=x) for y in range(3) for x in (2, 3)]
    assert not list(origins.sample_tiles(grids[:1], lambda grid: (1, 1, 1), random))
