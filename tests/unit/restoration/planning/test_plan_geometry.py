"""The grids of a plan, the size of its tiles, its memory, and the windows in which it is probed."""

from dataclasses import replace
from fractions import Fraction
from types import SimpleNamespace

import numpy as np
import pytest
from made_up_plans import RANGE, mask_of, record_calls, tissue, volume_of

from emdiffuse.config import Tiling
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.core.tiles import BlockGrid, TileAxis
from emdiffuse.models.specs import NativeSpec, PluginSpec, UnetSpec
from emdiffuse.restoration.planning import footprint, grids, probes
from emdiffuse.restoration.planning.probes import ProbeWindow
from emdiffuse.restoration.planning.tile_size import fit_tiling
from emdiffuse.restoration.planning.untrained_gaps import describe_untrained_gaps
from emdiffuse.runtime.errors import ConfigError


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
    assert message.endswith(f", but the model was trained for {trained}, so it may gain less")


@pytest.mark.parametrize(
    ("halo", "width", "expected"),
    [(16, None, (32, 256, None)), (41, None, (41, 288, None)), (56, 320, (56, 304, 368))],
)
def test_tiles_grow_with_the_halo_that_a_plugin_needs(halo, width, expected):
    tiling = fit_tiling(Tiling(width=width), (900, 900), PluginSpec.model_construct(halo=halo))
    assert (tiling.halo, tiling.tile, tiling.width) == expected


@pytest.mark.parametrize(
    ("shape", "pixels", "expected"),
    [
        ((512, 64), 512 * 256, (512, 256, (3, 2, 7))),
        ((64, 512), 512 * 256, (256, 512, (3, 5, 3))),
        ((512, 64), 512 * 256 - 1, (304, 256, (3, 4, 7))),
        ((512, 512), 512 * 512, (512, None, (3, 2, 3))),
        ((2048, 2048), 2048 * 2048, (1072, 2048, (3, 1, 1))),  # the overlap costs less than 5 %
        ((512, 512), 100, (256, None, (3, 5, 7))),
        ((512, 512), 512 * 304, (304, 512, (3, 4, 3))),
        ((1024, 512), 560 * 512, (560, 512, (3, 2, 3))),
    ],
)
def test_fitted_tiles_stay_within_the_memory_and_blocks_keep_their_size(shape, pixels, expected):
    tiling = fit_tiling(Tiling(fit=True, block=(3, 5, 7)), shape, NativeSpec(channels=8), memory=320 * pixels)
    assert (tiling.tile, tiling.width, tiling.block) == expected and not tiling.fit


def grid_of(z, height, width, block=(4, 2, 2)):
    """Return tiles of 256 x 128 pixels without a halo, whose seams lie 240 and 112 pixels apart."""
    return BlockGrid(z, TileAxis(height, 256, 0, 16), TileAxis(width, 128, 0, 16), block)


THIN = SliceGrid(101, Fraction(4))
THICK = SliceGrid(101, Fraction(4), thickness=Fraction(1))
NATIVE = SimpleNamespace(network=NativeSpec(channels=8), fills_gaps=True)


@pytest.mark.parametrize(
    ("network", "per_pixel"),
    [
        (NATIVE.network, 40 * 8),
        (UnetSpec(in_channels=2, base_channels=64), 110 * 64 * 7),
        (PluginSpec.model_construct(), 110 * 32 * 7),
    ],
)
def test_published_network_needs_memory_for_each_slice_of_the_widest_gap(network, per_pixel):
    grid = grid_of(replace(THIN, missing=(5,)), 496, 240)
    assert footprint.tile_bytes(grid, SimpleNamespace(network=network)) == per_pixel * 256 * 128


def test_region_holds_the_tiles_of_a_shard_of_a_row_and_of_the_next_slab():
    """A shard needs up to 4 x 6 tiles (976 x 688 pixels), and a region 18 x 19 (4336 x 2144)."""
    area, region = 976 * 688 + 256 * 2144, 4336 * 2144
    size = (20 * 240 + 16, 20 * 112 + 16)
    assert footprint.tiles_per_region(grid_of(THIN, *size)) == 18 * 19
    assert footprint.max_held_voxels(grid_of(ImageStack(99), *size)) == (64 + 2) * area
    assert footprint.max_held_voxels(grid_of(THIN, *size)) == (64 + 2 * 3) * area + 3 * region
    assert footprint.max_held_voxels(grid_of(THICK, *size)) == (64 + 4 * 6) * area + 3 * 6 * region
    assert footprint.max_held_voxels(grid_of(SliceGrid(3, Fraction(3)), 496, 240)) == (7 + 2) * 496 * 240


@pytest.mark.parametrize(("fitting", "batch"), [(0, 1), (1.9, 1), (2, 2), (15.9, 8), (16, 16), (999, 32)])
def test_batch_is_a_power_of_two_within_a_block_and_a_quarter_of_the_memory(fitting, batch):
    grid = grid_of(THIN, 4000, 4000, block=(4, 5, 3))
    assert footprint.gpu_batch_size(grid, NATIVE, 4 * fitting * 320 * 256 * 128) == batch


@pytest.mark.parametrize(
    ("slices", "thick", "quantities", "fills_gaps", "expected"),
    [
        # The MB of a tile, the held tiles, the carried slices, the caches, the assembly and the blocks.
        (20, False, 1, True, (7, 80, 12, 80, 6 * 64, 32)),
        (20, True, 1, False, (7, 80, 0, 80, 10 * 64, 32)),
        (500, False, 2, True, (7, 160, 24, 200, 10 * 64, 64)),
    ],
)
def test_memory_of_each_stage_is_the_sum_of_its_parts(
    slices, thick, quantities, fills_gaps, expected, monkeypatch
):
    """A shard has 16 million voxels, a slice half a million, and a block 2 million."""
    tile, held, carried, caches, assembly, blocks = expected
    monkeypatch.setattr(footprint, "SHARD_SHAPE", (64, 500, 500))
    monkeypatch.setattr(footprint, "CACHE_BYTES", 10**8)
    record_calls(monkeypatch, footprint, "tile_bytes", 7 * 10**6)
    record_calls(monkeypatch, footprint, "max_held_voxels", 10**7)
    record_calls(monkeypatch, footprint, "tiles_per_region", 50)
    grid = SimpleNamespace(
        volume=(80, 500, 1000), chunk=(20, 250, 400), z=SimpleNamespace(slices=slices, thick=thick)
    )
    grid.y, grid.x = SimpleNamespace(tile=100), SimpleNamespace(tile=200)
    description = SimpleNamespace(fills_gaps=fills_gaps)
    assert footprint.memory_mb(grid, quantities, description) == {
        "restore": 1200 + tile + held + carried + caches + assembly,
        "stitch": 1200 + blocks + caches + 20 * 16,
        "pyramid": 350 + caches + 20 * 16,
    }


def test_small_volume_is_assembled_twice_at_most(monkeypatch):
    record_calls(monkeypatch, footprint, "max_held_voxels", 0)
    grid = grid_of(ImageStack(10), 256, 128, block=(10, 1, 1))
    per_voxel = 320 / 10 + 16 + 2 * 4 + 2 * 6  # for the tile, the blocks, the caches and the assembly
    description = SimpleNamespace(network=NATIVE.network, fills_gaps=False)
    assert footprint.memory_mb(grid, 1, description)["restore"] == 1200 + int(per_voxel * 0.32768)


def test_window_knows_its_pixels_and_its_parts():
    volume = volume_of(tissue(4, 20, 30))
    window = ProbeWindow(2, slice(3, 19), slice(5, 25)).part(slice(1, 4), slice(2, 9))
    assert window.as_json() == {"z": 2, "y": [4, 7], "x": [7, 14]}
    assert np.array_equal(window.read(volume), volume.array[2, 4:7, 7:14])


@pytest.mark.parametrize(
    ("side", "fraction", "box"),
    [(9, 0, np.s_[4:13, 8:17]), (9, 0.99, np.s_[8:17, 12:21]), (16, 0, np.s_[2:18, 7:23]), (17, 0, None)],
)
def test_window_lies_within_the_mask_and_the_image(side, fraction, box):
    cells = np.zeros((3, 5, 6))
    cells[1, 1:, 2:] = 1
    window = probes._window_in_mask(mask_of(cells), 1, np.s_[0:18, 0:23], side, fraction)
    assert window == (box and (1, *box))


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


def test_probes_are_padded_windows_of_trusted_slices_with_their_neighbours(monkeypatch):
    volume = volume_of(tissue(3, 40, 50), missing=(1,))
    calls = record_calls(monkeypatch, probes, "spread_windows", [ProbeWindow(2, slice(3, 19), slice(5, 25))])
    (stack,) = probes.probe_stacks(volume, 4)
    np.testing.assert_allclose(stack, volume.array[[2, 0], 3:19, 5:37] / 100 - 1.2, atol=1e-6)
    probes.probe_stacks(volume, 4, [1, 2])
    assert [call[1:] for call in calls] == [([0, 2], 192, 4), ([2], 192, 4)]
