"""The grids of a plan, the size of its tiles, its memory, and the windows in which it is probed."""

from dataclasses import replace
from fractions import Fraction
from functools import cache, partial
from types import SimpleNamespace

import numpy as np
import pytest
from made_up_plans import RANGE, mask_of, tissue, volume_of

from emdiffuse.config import Tiling
from emdiffuse.core.boxes import overlapping_cells, shape_of
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.core.tiles import BlockGrid, TileAxis, tile_support, tiles_in_box
from emdiffuse.models.specs import NativeSpec, PluginSpec, Unet3dSpec
from emdiffuse.restoration.planning import probes
from emdiffuse.restoration.planning.probes import ProbeWindow
from emdiffuse.restoration.planning.untrained_gaps import describe_untrained_gaps
from emdiffuse.restoration.plans import footprint, grids
from emdiffuse.restoration.plans.tile_size import fit_tiling
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.array import SHARD_SHAPE
from emdiffuse.stores.cached import CACHE_BYTES
from emdiffuse.stores.grids import whole_box


def at_positions(*positions):
    return grids.slice_grid(volume_of(tissue(len(positions), 2, 2), positions=positions))


@pytest.mark.parametrize(
    ("positions", "factor", "offsets"),
    [
        ((70, 50, 0), Fraction(7, 2), (0, 2, 7)),
        ((10, 15), Fraction(1, 2), ()),
        ((10, 210, 410), 20, ()),
        ((0, 0.1, 20), 1, (0, 0.01, 2)),
    ],
)
def test_positions_become_offsets_in_pixels_unless_they_are_even(positions, factor, offsets):
    grid = at_positions(*positions)
    assert (grid.factor, grid.offsets) == (factor, offsets)


@pytest.mark.parametrize(
    ("positions", "message"),
    [
        ((0, 4.9), "are 4.9 nm apart on average"),
        ((0, 201), "are 201 nm apart on average"),
        ((0, 20, 20.09), "slices 1 and 2 are 0.09 nm apart"),
        ((*range(0, 200, 10), 2191), "slices 19 and 20 are 2001 nm apart"),
    ],
)
def test_implausible_positions_are_refused(positions, message):
    with pytest.raises(ConfigError, match=message):
        at_positions(*positions)


def test_step_maps_output_voxels_to_input_voxels():
    enlarged = grids.restoration_step(ImageStack(3), (5, 7), 2)
    assert (enlarged.shape, enlarged.start, enlarged.scale) == ((3, 10, 14), (0, -0.25, -0.25), (1, 0.5, 0.5))
    thick = SliceGrid(3, Fraction(4), thickness=Fraction(1))
    filled = grids.restoration_step(thick, (5, 7), 1)
    assert (filled.shape, filled.start, filled.scale) == ((12, 5, 7), (-0.375, 0, 0), (0.25, 1, 1))
    uneven = replace(thick, factor=Fraction(6), thickness=Fraction(1, 2), offsets=(0, 4, 12))
    assert list(grids.restoration_step(uneven, (5, 7), 1).knots) == [-0.5, 0.5, 2.5, 5.5, 9.5, 13.5, 15.5]


def test_ranges_of_the_output_lie_at_the_centres_of_the_slices():
    intensity = volume_of(
        tissue(3, 2, 2), intensity=RANGE | {"lows": (0, 8, 4), "highs": (99,) * 3}
    ).intensity
    thick = SliceGrid(3, Fraction(4), thickness=Fraction(1))
    for grid, centres in ((thick, [1.5, 5.5, 9.5]), (replace(thick, offsets=(0, 2, 8)), [0.5, 4.5, 10.5])):
        assert grids.output_intensity(intensity, grid).at(centres).low.ravel().tolist() == [0, 8, 4]


@pytest.mark.parametrize(
    ("missing", "gaps", "pixel", "start"),
    [
        ((), [0, 1, 2, 3, 4], None, "the slices are 4 pixels apart"),
        ((), [1], 10, "one gap is 40 nm wide"),
        ((1, 3, 4), [0, 1], 10, "without slices 1, 3"),
        ((2,), [1], 10, "without slice 2, one gap is 80 nm wide"),
        ((2,), [0, 1], 10, "2 gaps are 40 to 80 nm wide"),
    ],
)
def test_warning_says_which_gaps_are_untrained(missing, gaps, pixel, start):
    message = describe_untrained_gaps(SliceGrid(6, Fraction(4), missing), gaps, (3, 2), pixel)
    trained = "20 to 30 nm at this pixel size" if pixel else "2 to 3 pixels"
    assert message.startswith(start)
    assert trained in message


@pytest.mark.parametrize(
    ("halo", "width", "expected"),
    [(16, None, (32, 256, None)), (41, None, (41, 288, None)), (56, 320, (56, 304, 368))],
)
def test_tiles_grow_with_the_halo_that_a_plugin_needs(halo, width, expected):
    tiling = fit_tiling(Tiling(width=width), (900, 900), PluginSpec.model_construct(halo=halo))
    assert (tiling.halo, tiling.tile, tiling.width) == expected


def grid_of(z, height, width, block=(4, 2, 2)):
    """Return tiles of 256 x 128 pixels without a halo, whose seams lie 240 and 112 pixels apart."""
    return BlockGrid(z, TileAxis(height, 256, 0, 16), TileAxis(width, 128, 0, 16), block)


THIN = SliceGrid(101, Fraction(4))
THICK = SliceGrid(101, Fraction(4), thickness=Fraction(1))
NATIVE = SimpleNamespace(network=NativeSpec(channels=8), fills_gaps=True)


def test_probe_is_a_slice_followed_by_its_trusted_neighbours_and_fits_a_network():
    volume = volume_of(tissue(5, 40, 56), missing=(1, 2))
    (stack,) = probes.probe_stacks(volume, 1)
    assert stack.shape == (3, 48, 64)  # multiples of 16
    np.testing.assert_allclose(stack[:, :40, :56], volume.array[[3, 4, 0]] / 100 - 1.2, atol=1e-6)


def test_window_knows_its_pixels_and_its_parts():
    volume = volume_of(tissue(4, 20, 30))
    window = ProbeWindow(2, slice(3, 19), slice(5, 25)).part(slice(1, 4), slice(2, 9))
    assert window.as_json() == {"z": 2, "y": [4, 7], "x": [7, 14]}
    assert np.array_equal(window.read(volume), volume.array[2, 4:7, 7:14])


@pytest.mark.parametrize(("count", "slices"), [(1, [2]), (2, [1, 3]), (3, [1, 2, 3]), (4, [1, 2, 3])])
def test_windows_shrink_to_fit_the_mask_and_avoid_padding(count, slices):
    values = tissue(5, 64, 100)
    values[0, :24] = 0
    cells = np.zeros((5, 16, 25))
    cells[:4, :12, 2:14] = 1
    windows = probes.spread_windows(
        replace(volume_of(values), tissue_mask=mask_of(cells)), range(5), 96, count
    )
    assert windows == [(z, slice(0, 48), slice(8, 56)) for z in slices]


@pytest.mark.parametrize("shape", [(512, 64), (64, 512), (1024, 512), (2048, 2048)])
def test_fitted_tiles_stay_within_the_memory_and_grow_with_it(shape):
    def tile_bytes(memory):
        tiling = fit_tiling(Tiling(fit=True), shape, NATIVE.network, memory=memory)
        y, x = (TileAxis(4096, side, 0, 16) for side in (tiling.tile, tiling.width or tiling.tile))
        return footprint.tile_bytes(BlockGrid(THIN, y, x, tiling.block), NATIVE)

    assert tile_bytes(1) < tile_bytes(5e7) <= 5e7
    assert tile_bytes(5e7) <= tile_bytes(5e8) <= 5e8


def test_batch_is_a_power_of_two_that_fits_into_the_memory_and_into_a_block():
    grid = grid_of(THIN, 4000, 4000, block=(4, 5, 3))
    tile = footprint.tile_bytes(grid, NATIVE)
    none, some, most = (footprint.gpu_batch_size(grid, NATIVE, count * tile) for count in (0, 30, 9999))
    assert (none, most) == (1, 32) and some in (2, 4, 8, 16)


def test_memory_grows_with_the_outputs_and_the_thickness_but_not_with_the_volume():
    def megabytes(z=THIN, side=20_000, quantities=1):
        return footprint.memory_mb(grid_of(z, side, side), quantities, NATIVE)["restore"]

    assert megabytes(side=500) < megabytes() == pytest.approx(megabytes(side=80_000), rel=0.05)
    for z in (THIN, THICK):  # a further output needs at least its held tiles, in float32
        held = 4 * footprint.max_held_voxels(grid_of(z, 20_000, 20_000)) / 1e6
        assert held < megabytes(z, quantities=2) - megabytes(z) < megabytes(z)
    assert megabytes() < megabytes(THICK)


@pytest.mark.parametrize("spec", [partial(NativeSpec, channels=8), partial(Unet3dSpec, base_channels=8)])
def test_memory_of_a_tile_is_proportional_to_its_pixels_and_channels(spec):
    def size(height=256, width=128, **keys):
        grid = BlockGrid(THIN, TileAxis(4096, height, 0, 16), TileAxis(4096, width, 0, 16), (1, 1, 1))
        return footprint.tile_bytes(grid, SimpleNamespace(network=spec(**keys)))

    twice_the_channels = dict.fromkeys(spec.keywords, 16)
    assert 2 * size() == size(height=512) == size(width=256) == size(**twice_the_channels)
    assert size() > 4 * 8 * 256 * 128, "one layer in float32"


def test_network_that_restores_a_whole_gap_needs_more_memory_for_wide_ones():
    joint = SimpleNamespace(network=Unet3dSpec())
    narrow, wide = (grid_of(SliceGrid(101, Fraction(factor)), 512, 512) for factor in (4, 16))
    assert footprint.tile_bytes(wide, joint) > 3 * footprint.tile_bytes(narrow, joint)
    assert footprint.tile_bytes(wide, NATIVE) == footprint.tile_bytes(narrow, NATIVE)


@pytest.mark.parametrize(("z", "side"), [(THIN, 20_000), (SliceGrid(2, Fraction(64)), 1024)])
def test_memory_of_every_stage_covers_what_it_must_hold(z, side):
    """Beyond the needs of a tiny volume, each stage holds its cache of the input, and shards in float32."""
    grid = grid_of(z, side, side)
    tiny, large = (footprint.memory_mb(each, 1, NATIVE) for each in (grid_of(THIN, 16, 16), grid))
    cached, shard = min(CACHE_BYTES, 4 * z.slices * side**2), 4 * np.prod(SHARD_SHAPE)
    tiles = 4 * footprint.max_held_voxels(grid)
    held = {"restore": tiles + footprint.MAX_CONCURRENT_SHARDS * shard, "stitch": shard, "pyramid": shard}
    for stage, libraries in footprint.LIBRARY_MB.items():
        assert libraries < tiny[stage] < libraries + 500
        assert (cached + held[stage]) / 1e6 < large[stage] - tiny[stage] < 8000


@pytest.mark.parametrize("size", [(700, 500), (20_000, 700), (700, 20_000)])
def test_region_has_room_for_the_tiles_of_a_gap(size):
    grid = grid_of(THIN, *size)
    region = np.multiply(footprint.REGION_SHAPE, SHARD_SHAPE)
    regions = overlapping_cells(whole_box((1, *size)), region, grid.volume)
    counts = [len(tiles_in_box(grid, (slice(1, 2), *box[1:]))) for _, box in regions]
    assert footprint.tiles_per_region(grid) == max(counts)


@pytest.mark.parametrize("z", [SliceGrid(8, Fraction(30)), SliceGrid(14, Fraction(15)), ImageStack(70)])
def test_held_voxels_are_those_of_the_tiles_between_their_first_and_their_last_shard(z):
    grid = grid_of(z, 1500, 1900)  # one region
    shards = overlapping_cells(whole_box(grid.volume), SHARD_SHAPE, grid.volume)
    needs = [set(tiles_in_box(grid, box)) for _, box in shards]
    held = (set().union(*needs[: n + 1]) & set().union(*needs[n:]) for n in range(len(needs)))
    voxels = cache(lambda tile: np.prod(shape_of(tile_support(grid, tile))))
    assert 0.9 < footprint.max_held_voxels(grid) / max(sum(map(voxels, tiles)) for tiles in held) < 1.7
