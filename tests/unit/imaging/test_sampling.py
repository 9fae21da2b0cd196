"""Windows for statistics lie in the tissue."""

import numpy as np
import pytest
from awkward import DEPTH, KINDS, awkward
from numpy.testing import assert_array_equal
from simulated import with_noise

from emdiffuse.core.boxes import central_box
from emdiffuse.imaging import sampling
from emdiffuse.imaging.sampling import (
    central_windows,
    tissue_field,
    tissue_region,
    tissue_windows,
)
from emdiffuse.imaging.voxels import LazyVoxels


@pytest.mark.slow
@pytest.mark.each_value_once
@pytest.mark.parametrize(("noise", "grain"), [(8, 0), (6, 0.7)])
@pytest.mark.parametrize("kind", KINDS)
def test_windows_lie_in_the_tissue(kind, noise, grain):
    volume = awkward(kind, noise=noise, grain=grain)
    for choose in (tissue_windows, central_windows):
        windows = choose(volume.values, range(DEPTH), 192, 5)
        assert len(windows) == 5
        assert min(map(volume.share_of_tissue, windows)) > 0.7
        assert min(volume.values[window].size for window in windows) >= 64 * 64
        assert windows[0][0] < DEPTH // 2 and windows[-1][0] >= DEPTH - 3


@pytest.mark.parametrize("noise", [0, 8, 40])
def test_windows_of_an_ordinary_volume_stay_in_place(specimen, noise):
    values = with_noise(specimen[:DEPTH], noise)
    centre = central_box(values.shape[1:], 100)
    assert central_windows(values, range(DEPTH), 100, 3) == [(z, *centre) for z in (0, 5, 11)]


def test_pure_noise_is_measured_in_place_and_a_blank_volume_is_not():
    noise = np.random.default_rng(0).normal(100, 10, (2, 300, 300))
    assert central_windows(noise, [0, 1], 100, 2) == [(z, *central_box((300, 300), 100)) for z in (0, 1)]
    for blank in (np.zeros_like(noise), np.full_like(noise, np.nan)):
        assert not tissue_windows(blank, [0, 1], 100, 2)
    assert not tissue_windows(noise, [], 100, 2) and not central_windows(noise, [], 100, 2)


@pytest.mark.parametrize("shape", [(1, 1), (3, 500), (31, 33), (64, 40)])
def test_a_small_image_is_one_window(shape):
    values = np.random.default_rng(0).normal(100, 10, (1, *shape))
    assert tissue_windows(values, [0], 512, 3) == [(0, *central_box(shape, 512))]


def test_windows_avoid_the_data_bar(specimen):
    assert all(y.stop <= 120 for _, y, _ in tissue_windows(specimen, [0, 1], 100, 4, np.s_[0:120, 0:184]))


def test_large_slices_are_surveyed_only_where_needed_and_in_bands(specimen, monkeypatch):
    monkeypatch.setattr(sampling, "MAX_READ_PIXELS", 2**17)
    tissue, sizes = np.tile(specimen[:1], (1, 7, 7)), []

    def read(box):
        sizes.append(tissue[box].size)
        return tissue[box]

    lazy = LazyVoxels(tissue.shape, tissue.dtype, read)
    assert central_windows(lazy, [0], 256, 1) and sum(sizes) <= 256 * 256
    tissue[:, 400:] = tissue[:, :, :900] = 0
    ((_, y, x),) = central_windows(lazy, [0], 256, 1)
    assert y.stop <= 400 and x.start >= 900 and max(sizes) <= 2**17


def squares(side, shape):
    y, x = np.ogrid[: shape[0], : shape[1]]
    return 1 - 2 * ((y // side + x // side) % 2)


def drawn(amplitudes):
    """Return an image of resin with noise, whose cells have squares of 8 pixels with these amplitudes."""
    tissue = np.kron(amplitudes, squares(8, (32, 32)))
    return np.float32(100 + tissue + squares(2, tissue.shape))


def cells(*boxes, shape=(6, 8)):
    mask = np.zeros(shape, bool)
    for box in boxes:
        mask[box] = True
    return mask


def test_mask_is_the_tissue_or_everything_if_none_stands_out():
    tissue = cells(np.s_[:, 3:], shape=(2, 5))
    assert_array_equal(sampling.tissue_mask(drawn(10 * tissue)), np.kron(tissue, np.ones((32, 32))))
    assert sampling.tissue_mask(np.zeros((64, 96))).all()


def test_field_lies_in_the_valid_box():
    stack = np.repeat(drawn(np.full((2, 3), 10))[None], 2, 0)
    assert tissue_field(stack, 20, np.s_[0:32, 32:96]) == np.s_[6:26, 54:74]


def test_region_is_found_at_any_scale_of_the_intensities():
    stack = drawn(10 * cells(np.s_[1:4, 2:5]))[None] / 1000
    assert tissue_region(stack) == np.s_[32:128, 64:160]


@pytest.mark.parametrize("blank", [[], [0], [0, 2, 10]])
def test_slices_without_tissue_are_replaced_by_others(blank):
    stack = np.repeat(drawn(np.full((1, 2), 10))[None], 11, 0)
    stack[blank] = 0
    zs, *boxes = zip(*central_windows(stack, range(11), 20, 2), strict=True)
    assert len(set(zs) - set(blank)) == 2 and (zs == (0, 10)) == (not blank)
    assert boxes == [(slice(6, 26),) * 2, (slice(22, 42),) * 2]


@pytest.mark.parametrize("tissue", [np.s_[:, 5:], np.s_[:, :3], np.s_[4:], np.s_[:2], np.s_[1:4, 4:7]])
@pytest.mark.parametrize("choose", [tissue_windows, central_windows])
def test_windows_move_into_the_tissue_and_shrink_to_it(choose, tissue):
    pixels = np.kron(cells(tissue), np.ones((32, 32)))
    windows = choose(drawn(10 * cells(tissue))[None], [0], 128, 1)
    assert [pixels[y, x].mean() > 0.85 and pixels[y, x].size >= 32 * 96 for _, y, x in windows] == [True]


def test_pale_cell_among_tissue_counts_but_padding_does_not():
    tissue = cells(np.s_[:, :5])
    image = drawn(10 * (tissue & ~cells(np.s_[2, 2])))
    image[-32:, :32] = 0
    image[9, [9, 200]] = np.inf, -np.inf
    assert_array_equal(sampling.tissue_mask(image)[::32, ::32], tissue & ~cells(np.s_[-1, 0]))


@pytest.mark.parametrize(
    ("amplitudes", "expected"),
    [
        ([cells(np.s_[:3, :3]), cells(), cells(np.s_[1:4, 1:4])], np.s_[0:128, 0:128]),
        ([0.02 * cells(np.s_[3:, 5:]), cells(np.s_[1:4, 2:5])], np.s_[32:128, 64:160]),
        ([cells(np.s_[:5, :7])], np.s_[0:192, 0:256]),
        ([cells()], np.s_[0:192, 0:256]),
    ],
    ids=["all slices", "a faint slice", "most of the slice", "only resin"],
)
def test_region_surrounds_the_tissue_if_that_is_small(amplitudes, expected):
    assert tissue_region(np.stack([drawn(100 * each) for each in amplitudes])) == expected


def test_field_surrounds_a_small_specimen_away_from_the_centre():
    stack = drawn(10 * cells(np.s_[:2, 6:]))[None].repeat(3, 0)
    y, x = tissue_field(stack, 100)
    assert y.start == 0 and 64 <= y.stop <= 100 and 156 <= x.start <= 192 and x.stop == 256


def test_candidates_are_spread_over_the_depth_and_the_field():
    slices, positions = zip(*sampling.spread_positions(range(100, 180), 20), strict=True)
    assert set(np.diff(slices[:20])) == {4} and len(set(slices)) == len(slices) > 20
    counts, *_ = np.histogram2d(*np.transpose(positions), bins=3, range=[(0, 1), (0, 1)])
    assert counts.min() >= 5 and sampling.spread_positions([], 5) == []


def test_box_grows_by_a_cell_within_its_area():
    assert sampling.expand_by_one_cell(np.s_[10:50, 40:90], np.s_[0:200, 0:100]) == np.s_[0:82, 8:100]


def test_window_that_moves_keeps_away_from_the_edge_of_the_tissue():
    image = drawn(10 * cells(np.s_[1:7, 9:15], shape=(8, 16)))
    ((_, y, x),) = central_windows(image[None], [0], 192, 1)
    assert 32 < y.start < y.stop < 7 * 32 and 9 * 32 < x.start < x.stop < 15 * 32


def test_speck_gets_no_window_beside_real_tissue():
    stack = np.stack([drawn(10 * cells(box, shape=(12, 12))) for box in (np.s_[:, :], np.s_[:2, :2])])
    assert [z for z, *_ in central_windows(stack, [0, 1], 384, 2)] == [0]


@pytest.mark.parametrize("unit", [1e-3, 1, 250])
def test_large_slice_of_resin_has_its_window_in_the_tissue_at_any_scale(specimen, monkeypatch, unit):
    monkeypatch.setattr(sampling, "SMALL_SLICE_PIXELS", 0)
    image = np.random.default_rng(0).normal(150, 8, (1, 512, 512))
    image[0, :160, :160] = specimen[0, :160, :160]
    ((_, y, x),) = central_windows(unit * image, [0], 96, 1)
    assert y.stop <= 160 and x.stop <= 160


def test_window_that_moves_takes_the_widest_part_of_the_tissue_and_keeps_its_size():
    tissue = cells(np.s_[:5, :5], np.s_[5:, :2], np.s_[-2:, -3:], shape=(10, 16))
    ((_, y, x),) = central_windows(drawn(10 * tissue)[None], [0], 96, 1)
    assert (y.stop - y.start, x.stop - x.start) == (96, 96) and max(y.stop, x.stop) <= 5 * 32


def test_windows_spread_over_the_tissue_beside_the_resin():
    stack = drawn(10 * cells(np.s_[2:, 15:], shape=(12, 24)))[None].repeat(6, 0)
    zs, rows, columns = zip(*tissue_windows(stack, range(6), 64, 6), strict=True)
    tops, lefts = ([side.start for side in sides] for sides in (rows, columns))
    assert zs == tuple(range(6)) and min(tops) > 32 and min(lefts) > 14 * 32
    assert np.ptp(tops) > 128 and min(lefts) < 18 * 32 < max(lefts)


def test_field_stays_at_the_centre_if_that_is_tissue_inside_the_stack():
    corner, everywhere = (drawn(10 * cells(box)) for box in (np.s_[:3, :3], np.s_[:, :]))
    assert tissue_field(np.stack([corner, everywhere, corner]), 64) == central_box(corner.shape, 64)
    assert tissue_field(np.stack([corner, corner, corner]), 64) != central_box(corner.shape, 64)


def test_narrow_band_of_tissue_is_too_small_for_a_region():
    assert tissue_region(drawn(10 * cells(np.s_[:1, :3], shape=(1, 12)))[None]) == np.s_[0:32, 0:384]


def test_only_the_chosen_slices_are_read_if_they_have_tissue():
    stack, zs = drawn(np.full((2, 2), 10))[None].repeat(9, 0), set()
    lazy = LazyVoxels(stack.shape, stack.dtype, lambda box: zs.add(box[0].start) or stack[box])
    assert {z for z, *_ in central_windows(lazy, range(9), 40, 3)} == zs == {0, 4, 8}


def test_field_follows_the_largest_part_of_a_specimen_that_moves_across_the_slice():
    stack = np.stack([drawn(10 * cells(box, shape=(6, 12))) for box in (np.s_[:2, :2], np.s_[2:, 8:])])
    y, x = tissue_field(stack, 128)
    assert y.start >= 64 and x.start >= 256 and y.stop == 192 and x.stop == 384


@pytest.mark.parametrize("axis", [0, 1])
def test_stripes_are_no_tissue(axis):
    tissue = cells(np.s_[:, 5:])
    stripes = np.expand_dims(30 * (-1) ** (np.arange(tissue.shape[axis] * 32) // 8), 1 - axis)
    assert_array_equal(sampling.tissue_mask(drawn(10 * tissue) + stripes)[::32, ::32], tissue)
