"""Blocks, tiles, windows and noise, on grids small enough to write out."""

import tracemalloc
from fractions import Fraction

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from numpy import s_

from emdiffuse.config import Tiling
from emdiffuse.core.boxes import overlaps
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.core.tiles import (
    TILE_MULTIPLE,
    BlockGrid,
    Tile,
    TileAxis,
    batch_tiles,
    require_worker,
    tile_support,
    tiles_in_box,
    worker_indices,
)
from emdiffuse.models.specs import NativeSpec, UnetSpec
from emdiffuse.restoration.inputs.noise import cos_sin, logarithm, noise_field
from emdiffuse.restoration.plans.footprint import NATIVE_BYTES_PER_VALUE
from emdiffuse.restoration.plans.grids import tile_axes
from emdiffuse.restoration.plans.tile_size import COST_TOLERANCE, MAX_TILE_BYTES, fit_tiling

factors = st.one_of(
    st.integers(2, 12).map(Fraction), st.fractions(2, 12, max_denominator=8).filter(lambda f: f >= 2)
)


thicknesses = st.sampled_from([Fraction(0), Fraction(1, 2), Fraction(7, 10), Fraction(1)])


@st.composite
def one_axis(draw, longest=900):
    halo = draw(st.integers(0, 24))
    blend = 2 * draw(st.integers(4, 12))
    least = -(-(2 * halo + 3 * blend) // TILE_MULTIPLE)
    size = TILE_MULTIPLE * draw(st.integers(max(least, 2), max(least, 2) + 8))
    return TileAxis(draw(st.integers(1, longest)), size, halo, blend)


@st.composite
def block_grids(draw):
    z = SliceGrid(draw(st.integers(2, 12)), draw(factors), thickness=draw(thicknesses))
    return BlockGrid(
        z, draw(one_axis(300)), draw(one_axis(300)), tuple(draw(st.integers(1, 5)) for _ in range(3))
    )


@pytest.mark.slow
@given(st.tuples(st.integers(1, 9000), st.integers(1, 9000)), st.sampled_from([8, 32, 64, 256]))
def test_fitted_tiles_cost_less_within_the_stated_memory(shape, channels):
    """Never more pixels than tiles of 256, give or take the tolerance, and always the same tiles."""
    wanted, network = Tiling(fit=True), NativeSpec(channels=channels)
    tiling = fit_tiling(wanted, shape, network)
    assert (
        fit_tiling(tiling, shape, network) == tiling == fit_tiling(wanted, shape, network) and not tiling.fit
    )
    tiles, plain = tile_axes(tiling, shape), tile_axes(Tiling(), shape)
    computed, before = (y.count * y.tile * x.count * x.tile for y, x in (tiles, plain))
    assert computed <= before * COST_TOLERANCE
    assert tiles[0].tile * tiles[1].tile * NATIVE_BYTES_PER_VALUE * channels <= max(
        MAX_TILE_BYTES, 256**2 * NATIVE_BYTES_PER_VALUE * channels
    )


@pytest.mark.parametrize("shape", [(1024, 1024), (768, 1024), (4096, 700)])
def test_fitted_tiles_save_a_fifth_of_the_work_and_keep_the_size_of_a_block(shape):
    def computed_pixels(tiling):
        return np.prod([axis.count * axis.tile for axis in tile_axes(tiling, shape)])

    usual = Tiling(block=(3, 8, 12))
    fitted = fit_tiling(usual.but(fit=True), shape, NativeSpec())
    assert computed_pixels(fitted) < 0.8 * computed_pixels(usual)
    block = np.multiply(fitted.block, (1, fitted.tile, fitted.width or fitted.tile))
    ratio = block / np.multiply(usual.block, (1, usual.tile, usual.tile))
    assert ((ratio > 0.5) & (ratio <= 1)).all()
    assert fit_tiling(usual.but(fit=True), shape, UnetSpec(in_channels=2)) == usual


def test_slice_grid_of_a_fractional_factor():
    grid = SliceGrid(3, Fraction(5, 2))  # real slices at 0, 2.5 and 5
    assert grid.length == 6
    assert [list(grid.generated(gap)) for gap in range(grid.gaps)] == [[1, 2], [3, 4]]
    assert [grid.real(z) for z in range(6)] == [0, None, None, None, None, 2]
    np.testing.assert_allclose(grid.positions(0), [0.4, 0.8])


def test_thick_slices_are_centred_on_their_slab():
    grid = SliceGrid(3, Fraction(4), thickness=Fraction(1))  # centres at 1.5, 5.5 and 9.5
    assert grid.length == 12 and grid.thick and grid.real(0) is None
    assert [list(grid.generated(gap)) for gap in range(2)] == [list(range(6)), list(range(6, 12))]
    np.testing.assert_allclose(grid.positions(0), (np.arange(6) - 1.5) / 4)
    np.testing.assert_allclose(grid.positions(1), (np.arange(6, 12) - 5.5) / 4)
    first, weights = grid.integration_weights(1)
    assert first == 4 and weights.tolist() == [0.25] * 4

    half = SliceGrid(3, Fraction(6), thickness=Fraction(1, 2))  # 0 to 2, 6 to 8, 12 to 14
    assert half.length == 15 and half.relative_thickness(0) == Fraction(1, 2)
    assert [list(half.generated(gap)) for gap in range(2)] == [list(range(7)), list(range(7, 15))]
    assert half.positions(0)[[0, 1, 4]] == pytest.approx([-1 / 6, 0, 0.5])

    uneven = SliceGrid(4, Fraction(9, 4), thickness=Fraction(1))
    assert uneven.length == 9 and uneven.integration_weights(1)[0] == 2
    np.testing.assert_allclose(uneven.integration_weights(1)[1], np.array([0.75, 1, 0.5]) / 2.25)


def test_slice_no_thicker_than_the_output_spacing_counts_as_thin():
    grid, thin = SliceGrid(3, Fraction(4), thickness=Fraction(1, 4)), SliceGrid(3, Fraction(4))
    assert not grid.thick and grid.length == thin.length and grid.relative_thickness(0) == 0
    assert [grid.generated(gap) for gap in range(2)] == [thin.generated(gap) for gap in range(2)]


@pytest.mark.slow
@given(st.integers(2, 10), factors, thicknesses)
def test_every_output_slice_is_real_or_generated_once(slices, factor, thickness):
    grid = SliceGrid(slices, factor, thickness=thickness)
    for gap in range(grid.gaps):
        assert all(grid.gap_of(z) == gap for z in grid.generated(gap))
        assert all(-0.5 < t < 1.5 for t in grid.positions(gap))
    if grid.thick:
        whole = np.zeros(grid.length)
        for real in range(slices):
            first, weights = grid.integration_weights(real)
            assert weights.sum() == pytest.approx(1) and first + len(weights) <= grid.length
            whole[first : first + len(weights)] += weights * float(grid.window)
        # the last may be cut off, and counts for all of it
        whole = whole[: grid.integration_weights(slices - 1)[0]]
        assert whole.max() < 1 + 1e-9 and (thickness < 1 or whole[:-1].min(initial=1) > 1 - 1e-9)
    made = [z for gap in range(grid.gaps) for z in grid.generated(gap)]
    real = [z for z in range(grid.length) if grid.real(z) is not None]
    assert sorted(made + real) == list(range(grid.length))


def test_missing_slices_widen_a_gap():
    grid = SliceGrid(6, Fraction(2), (0, 2, 3))  # slice 0 has one neighbour alone: its copy of slice 1 stays
    assert list(grid.bounding_slices) == [0, 1, 4, 5] and grid.gaps == 3 and grid.length == 11
    assert [list(grid.generated(gap)) for gap in range(3)] == [[1], [3, 4, 5, 6, 7], [9]]
    assert [grid.real(z) for z in range(11)] == [0, None, 1, None, None, None, None, None, 4, None, 5]
    assert [grid.width(gap) for gap in range(3)] == [2, 6, 2]
    assert grid.around(1) == [0, 1, 4, 5] and grid.around(0) == [0, 0, 1, 4]
    np.testing.assert_allclose(grid.positions(1), np.arange(1, 6) / 6)


@given(st.integers(2, 10), factors | st.just(Fraction(1)), st.sets(st.integers(0, 9), max_size=9))
@settings(max_examples=25)
def test_missing_slices_are_generated_and_others_are_unchanged(slices, factor, missing):
    grid = SliceGrid(slices, factor, tuple(sorted(missing)))
    whole = SliceGrid(slices, factor)
    made = [z for gap in range(grid.gaps) for z in grid.generated(gap)]
    real = {z: grid.real(z) for z in range(grid.length) if grid.real(z) is not None}
    assert sorted(made + list(real)) == list(range(grid.length)) == list(range(whole.length))
    assert all(whole.real(z) == index for z, index in real.items())
    sound = [z for z in range(slices) if z not in missing]
    if sound:
        assert not any(sound[0] < index < sound[-1] for index in set(real.values()) & missing)
    for gap in range(grid.gaps):
        assert all(grid.gap_of(z) == gap for z in grid.generated(gap))
        assert all(0 < t < 1 for t in grid.positions(gap))


def test_grid_of_100_terabytes_is_not_materialised():
    """100,000 x 100,000 x 10,000 voxels: no list of tiles is built, and a shard finds its own at once."""
    axis = TileAxis(100_000, 256, 24, 16)
    grid = BlockGrid(SliceGrid(1667, Fraction(6)), axis, axis, (4, 2, 2))
    assert grid.volume == (9997, 100_000, 100_000) and len(grid) == 417 * 261 * 261
    tracemalloc.start()
    tiles = tiles_in_box(grid, np.s_[5000:5064, 50_176:50_688, 99_328:99_840])
    assert tracemalloc.get_traced_memory()[1] < 2**20
    tracemalloc.stop()
    assert 11 * 3 * 3 <= len(tiles) <= 12 * 4 * 4


def test_tile_positions_match_hand_computed_values():
    axis = TileAxis(length=100, size=64, halo=8, blend=8)
    assert axis.starts == (0, 16, 48)  # the last tile reaches 12 voxels past the end
    assert axis.seams == (40, 64)
    assert (
        axis.support(0, 1) == (0, 44) and axis.support(1, 2) == (36, 68) and axis.support(2, 3) == (60, 100)
    )


def test_short_volume_has_one_tile():
    axis = TileAxis(length=20, size=128, halo=16, blend=16)
    assert axis.starts == (0,) and axis.tile == 32
    np.testing.assert_array_equal(axis.window(0), np.ones(20))


@given(one_axis())
@settings(max_examples=40)
def test_blend_windows_sum_to_one_and_exclude_the_halo(axis):
    total = np.zeros(axis.length)
    for i, start in enumerate(axis.starts):
        assert start % TILE_MULTIPLE == 0
        begin, end = axis.support(i, i + 1)
        assert begin == 0 or begin - start >= axis.halo
        assert end == axis.length or start + axis.tile - end >= axis.halo
        window = axis.window(i)
        assert window.shape == (end - begin,) and window.min() >= 0
        total[begin:end] += window
    np.testing.assert_allclose(total, 1, atol=1e-6)
    assert axis.starts[-1] + axis.tile - axis.length < TILE_MULTIPLE


@pytest.mark.slow
@given(block_grids(), st.data())
@settings(max_examples=60)
def test_exactly_the_tiles_that_meet_a_box_are_found(grid, data):
    begin = tuple(data.draw(st.integers(0, n - 1)) for n in grid.volume)
    end = tuple(data.draw(st.integers(b + 1, n)) for b, n in zip(begin, grid.volume, strict=True))
    box = tuple(map(slice, begin, end, strict=True))
    every = map(Tile._make, np.ndindex(grid.z.gaps, grid.y.count, grid.x.count))
    tiles = [tile for tile in every if grid.z.restored(tile.gap) and overlaps(tile_support(grid, tile), box)]
    assert sorted(tiles_in_box(grid, box)) == sorted(tiles)


@given(st.integers(0, 40), st.integers(1, 9))
@settings(max_examples=20)
def test_owned_assigns_every_item_once(count, workers):
    shares = [list(worker_indices(count, worker, workers)) for worker in range(1, workers + 1)]
    assert sorted(n for share in shares for n in share) == list(range(count))
    with pytest.raises(ValueError, match=f"worker {workers + 1}"):
        worker_indices(count, workers + 1, workers)


boxes = st.tuples(
    *[st.tuples(st.integers(-70, 150), st.integers(1, 80)) for _ in range(2)], st.integers(0, 5)
)


@given(boxes)
@settings(max_examples=12)
def test_noise_depends_only_on_the_global_position(box):
    (y, height), (x, width), z = box
    whole = noise_field(7, 1, 2, (z - 1, y - 3, x - 5), (3, height + 10, width + 10))
    part = noise_field(7, 1, 2, (z, y, x), (1, height, width))
    np.testing.assert_array_equal(part[0], whole[1, 3 : 3 + height, 5 : 5 + width])


def test_normal_values_are_accurate_to_the_last_bits():
    bits = np.random.default_rng(0).random(10_000, np.float32) + np.float32(2**-32)
    values = logarithm(*(part.astype(np.float32) for part in np.frexp(bits)), np.where)
    np.testing.assert_allclose(values, np.log(bits.astype(np.float64)), rtol=3e-7, atol=1e-12)
    angles = np.linspace(-np.pi / 4, np.pi / 4, 10_001, dtype=np.float32)
    exact = np.cos(angles.astype(np.float64)), np.sin(angles.astype(np.float64))
    np.testing.assert_allclose(cos_sin(angles), exact, atol=1.2e-7)


def test_noise_is_standard_normal_and_independent():
    fields = [noise_field(seed, sample, step, (0, 0, 0), (4, 256, 256)).ravel() for seed, sample, step in
              [(0, 0, 0), (1, 0, 0), (0, 1, 0), (0, 0, 1)]]  # fmt: skip
    for field in fields:
        assert field.dtype == np.float32
        assert abs(field.mean()) < 0.01 and abs(field.std() - 1) < 0.01
        assert abs((field**4).mean() - 3) < 0.1
    correlation = np.corrcoef(fields)
    assert np.abs(correlation - np.eye(4)).max() < 0.01
    neighbours = fields[0].reshape(4, 256, 256)
    assert abs((neighbours[:, :, 1:] * neighbours[:, :, :-1]).mean()) < 0.01
    assert abs((neighbours[1:] * neighbours[:-1]).mean()) < 0.01


def test_noise_values_never_change():
    """These values define a seed: a restored volume is reproducible only if they never change."""
    np.testing.assert_allclose(
        noise_field(1, 0, 0, (0, 0, 0), (1, 1, 3))[0, 0], [0.4104653, -0.9528295, -0.0843054], rtol=1e-5
    )


ROWS = TileAxis(100, 64, halo=8, blend=8)
"""Three tiles with the supports 0:44, 36:68 and 60:100."""
COLUMNS = TileAxis(160, 64, halo=10, blend=12)
"""Four tiles with the supports 0:54, 42:86, 74:118 and 106:160."""
GRID = BlockGrid(SliceGrid(6, Fraction(3)), ROWS, COLUMNS, (2, 2, 3))


def test_tiles_are_as_far_apart_as_halo_and_seam_allow():
    assert COLUMNS.starts == (0, 32, 64, 96)
    assert COLUMNS.supports.tolist() == [[0, 54], [42, 86], [74, 118], [106, 160]]
    assert TileAxis(160, 64, halo=11, blend=12).starts == (0, 16, 32, 48, 64, 80, 96)
    assert TileAxis(65, 64, halo=8, blend=8).starts == (0, 16)


@pytest.mark.parametrize(
    ("side", "tiles"), [(s_[0:36], [0]), (s_[0:37], [0, 1]), (s_[43:60], [0, 1]), (s_[44:61], [1, 2])]
)
def test_range_meets_the_tiles_whose_support_it_enters(side, tiles):
    assert list(ROWS.overlapping(side)) == tiles


def test_box_meets_the_tiles_that_contribute_to_it():
    box = s_[5:8, 70:72, 100:110]
    assert tiles_in_box(GRID, box) == [(1, 2, 2), (2, 2, 2), (1, 2, 3), (2, 2, 3)]
    assert tiles_in_box(GRID, s_[6:7, 70:72, 100:110]) == [], "a real slice needs no tile"


def test_tile_contributes_to_its_generated_slices_within_its_support():
    assert tile_support(GRID, Tile(2, 1, 3)) == s_[7:9, 36:68, 106:160]
    assert tile_support(GRID, Tile(2, 0, 1)) == s_[7:9, 0:44, 42:86]


def test_gaps_without_slices_have_no_tiles():
    grid = BlockGrid(SliceGrid(5, Fraction(5, 4), offsets=(0, 1, 2, 3, 5)), ROWS, ROWS, (2, 3, 3))
    assert {tile.gap for tile in tiles_in_box(grid, s_[0:6, 0:100, 0:100])} == {3}


def test_batch_holds_only_tiles_with_equally_many_slices():
    grid = BlockGrid(SliceGrid(3, Fraction(5, 2), offsets=(0, 2, 5)), ROWS, COLUMNS, (2, 3, 1))
    batches = batch_tiles(grid, [Tile(gap, row, 0) for gap in range(2) for row in range(3)], 2)
    assert [[tile.gap for tile in batch] for batch in batches] == [[0, 0], [0], [1, 1], [1]]


def test_workers_are_counted_from_one():
    require_worker(1, 1)
    with pytest.raises(ValueError, match="worker 0 of 3 does not exist"):
        require_worker(0, 3)
