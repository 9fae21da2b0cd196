"""Where patches may be cut, given the padding and the mask of a dataset."""

import numpy as np
import pytest
from noise_volumes import masked, noise, numbered, origin_at, settings, stored

from emdiffuse.patches import origins
from emdiffuse.patches.gaps import GapSource
from emdiffuse.patches.origins import EXCLUDED, PADDING, TRAINING, OriginGrid, PatchOrigin
from emdiffuse.stores.volume import open_volume


def test_patch_may_hold_a_speck_of_padding_but_no_more(tmp_path):
    values = numbered((24, 16, 48))
    values[2, 0, 0] = values[12, :, 40:43] = np.nan
    source = GapSource(stored(tmp_path, values), settings(factor=3))
    origin = PatchOrigin(0, axis=0, z=0, y=0, x=0, factor=3, split=TRAINING)
    is_valid = source.valid_offsets(origin, np.s_[0:24, 0:16, 0:48])
    expected = np.ones((15, 1, 33), bool)
    expected[3:13, :, 25:] = False
    assert np.array_equal(is_valid, expected)


def test_tiles_divide_a_grid_and_are_thinned_out_in_a_large_one(monkeypatch):
    kind = PatchOrigin(0, 0, 0, 0, 0, factor=1, split=TRAINING)
    grid = OriginGrid(kind, (range(1), range(4, 14, 2), range(3)))
    tiles = origins.sample_tiles([grid], lambda grid: (1, 3, 3), np.random.default_rng(0))
    assert [tile.corners[1] for tile in tiles] == [range(4, 10, 2), range(10, 14, 2)]

    monkeypatch.setattr(origins, "MAX_POSITIONS", 500)
    large = OriginGrid(kind, (range(100),) * 3)
    assert (
        430 < len(list(origins.sample_tiles([large], lambda grid: (1, 1, 1), np.random.default_rng(0)))) < 570
    )


def test_order_favours_a_small_dataset_by_the_square_root():
    datasets = np.repeat([0, 1], [1000, 9000])
    order = origins.balanced_order([PatchOrigin(number, 0, 0, 0, 0, 1, TRAINING) for number in datasets])
    assert np.mean(datasets[order[:500]] == 0) == pytest.approx(1 / 4, abs=0.05)


@pytest.mark.filterwarnings("error")
def test_padding_is_fill_that_is_black_or_outside_the_range(tmp_path):
    values = noise(7, 4, 40)
    values[:, 1, :16] = np.float32([0, 0, 1.1, -1.1, 1, 0.5, np.nan])[:, None]
    values[:, 3, 15] = 3  # a single outlier
    padding = origins.padding_mask(open_volume(stored(tmp_path, values)), np.s_[1:7, 1:4, 14:18])
    assert np.argwhere(padding).tolist() == [[z, 0, x] for z in (0, 1, 2, 5) for x in (0, 1)]


@pytest.mark.parametrize(("scattered", "is_padding"), [(1, True), (10, False)])
def test_runs_of_zeros_are_tissue_if_many_pixels_are_scattered_zeros(tmp_path, scattered, is_padding):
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


def test_usable_patch_has_contrast_and_no_flaws(tmp_path):
    values = noise(7, 16, 48)
    values[:, :, 16:32] *= 0.003
    values[3, 4:8, 40:44] = np.nan
    source = GapSource(stored(tmp_path, values), settings(factor=2))
    assert [source.is_usable(origin_at(x=x, factor=2)) for x in (0, 16, 32)] == [True, False, False]


def test_tiles_are_never_repeated_and_empty_grids_have_none():
    grids = [OriginGrid(origin_at(), (range(1), range(count), range(2, 4))) for count in (0, 3)]
    random = np.random.default_rng(0)
    tiles = origins.sample_tiles(grids, lambda grid: (1, 1, 1), random)
    assert [tile.first for tile in tiles] == [origin_at(y=y, x=x) for y in range(3) for x in (2, 3)]
    assert not list(origins.sample_tiles(grids[:1], lambda grid: (1, 1, 1), random))
