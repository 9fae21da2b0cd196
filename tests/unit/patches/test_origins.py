"""Where patches may be cut, in volumes whose values tell each voxel's position."""

import numpy as np
import pytest
from helpers import write_pairs, write_volume

from emdiffuse.config import Model
from emdiffuse.patches import gaps, origins
from emdiffuse.patches.blocks import Blocks, _valid_boxes, write_blocks
from emdiffuse.patches.gaps import GapSource
from emdiffuse.patches.held_out import read_regions, write_regions
from emdiffuse.patches.images import NoisySource, PairSource
from emdiffuse.patches.origins import TRAINING, VALIDATION, OriginGrid, PatchOrigin
from emdiffuse.patches.sections import read_sections, write_sections
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.volume import open_volume

SIZE = 16
UNIT_RANGE = {"minimum": -1.0, "maximum": 1.0, "low": -1.0, "high": 1.0}
"""An intensity range with which the network sees the values as they are."""


def numbered(shape):
    """Return a volume whose slices have the mean z / 100, and a fine pattern that is the same in all."""
    z, y, x = np.indices(shape)
    return np.float32(z / 100 + 0.1 * (-1) ** (y + x))


def slice_numbers(planes):
    return np.round(100 * planes.mean((1, 2)), 2).tolist()


def settings(task="vemdiffuse-i", patches=(), **keys):
    patches = {"size": SIZE, "validation": 0.25, **dict(patches)}
    return Model.model_validate({"task": task, "datasets": ["a"], "patches": patches, **keys})


@pytest.fixture
def stored(tmp_path):
    def write(values, spacing=10, name="a", **facts):
        path = tmp_path / f"{name}.ome.zarr"
        return write_volume(path, values, (spacing, 10, 10), intensity=UNIT_RANGE, **facts)

    return write


def corners(source, split):
    return [(grid.kind.axis, *grid.corners) for grid in source.grids(0, split)]


def test_splits_of_a_volume_are_one_gap_apart_and_avoid_missing_slices(stored):
    source = GapSource(
        stored(numbered((60, 20, 24)), missing=(15,)), settings(factor=3, patches={"axes": ["z"]})
    )
    sides = (range(5), range(9))
    assert corners(source, TRAINING) == [(0, range(6), *sides), (0, range(16, 33), *sides)]
    assert corners(source, VALIDATION) == [(0, range(45, 51), *sides)]

    whole = GapSource(source.path, source.model, validated=False)
    assert corners(whole, TRAINING)[1] == (0, range(16, 51), *sides) and not corners(whole, VALIDATION)


def test_fixed_gaps_adjoin_and_overlap_only_in_training(stored):
    model = settings(factor=3, patches={"axes": ["z"], "overlap": 0.5})
    found = list(GapSource(stored(numbered((60, 16, 32))), model).origins(0))
    training, validation = (
        [each for each in found if each.split == split] for split in (TRAINING, VALIDATION)
    )
    assert {(each.z, each.x) for each in training} == {(z, x) for z in range(0, 33, 3) for x in (0, 8, 16)}
    assert {(each.z, each.x) for each in validation} == {(z, x) for z in (45, 48) for x in (0, 16)}


def test_volume_that_is_too_small_or_anisotropic_is_refused(stored):
    with pytest.raises(DataError, match=r"12 x 16 x 16 voxels \(1 of its slices are missing\).* 10 slices"):
        corners(GapSource(stored(numbered((12, 16, 16)), missing=(3,)), settings(factor=3)), TRAINING)
    with pytest.raises(DataError, match="20 x 10 x 10 nm; use vemdiffuse-a"):
        GapSource(stored(numbered((60, 16, 16)), spacing=20), settings(factor=3))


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
    permille, is_first = np.transpose([gaps.draw_thickness(model, 12, random) for _ in range(1500)])
    assert (np.mean(permille == 500), np.mean(permille == 1000)) == pytest.approx((1 / 3, 1 / 3), abs=0.04)
    assert (permille.mean(), is_first.mean()) == pytest.approx((750, 0.15), rel=0.1)
    assert gaps.draw_thickness(settings(factor=12), 12, random) == (0, 0)


@pytest.mark.parametrize(("ratio", "factor"), [(1, None), (1.3, 3), (6.2, 12), (6.3, None)])
def test_leaving_out_slices_doubles_the_factor_up_to_its_limit(ratio, factor):
    assert gaps.left_out_factor(ratio) == factor


def anisotropic(stored, depth=12, patches=(), **facts):
    model = settings("vemdiffuse-a", factor=3, patches={"restored_planes": False, **dict(patches)})
    return GapSource(stored(numbered((depth, 64, 24)), spacing=30, **facts), model)


@pytest.mark.parametrize(
    ("depth", "z", "rows"),
    [(12, 2, 2 + np.arange(16) / 3), (4, 0, np.interp(np.arange(16) / 3, range(6), [0, 1, 2, 3, 3, 2]))],
)
def test_lateral_planes_are_stretched_and_mirrored_if_the_stack_is_short(stored, depth, z, rows):
    source = anisotropic(stored, depth)
    origin = PatchOrigin(0, axis=1, z=z, y=0, x=0, factor=3, split=TRAINING)
    planes = source.planes(origin, source.box(origin))
    assert planes.shape == (10, SIZE, SIZE)
    assert 100 * planes.mean((0, 2)) == pytest.approx(rows, abs=0.01)
    assert corners(source, VALIDATION)[0] == (1, range(max(depth - 5, 1)), range(48, 55), range(9))


@pytest.mark.parametrize(
    ("z", "missing", "condition"),
    [
        (4, (), [2, 4, 6, 8]),
        (2, (), [0, 2, 4, 6]),
        (1, (), [1, 1, 3, 5]),
        (7, (), [5, 7, 9, 11]),
        (8, (), [6, 8, 10, 10]),
        (4, (2, 8), [4, 4, 6, 6]),
        (4, (1, 9), [2, 4, 6, 8]),
    ],
)
def test_left_out_slice_is_the_target_between_trusted_neighbours(stored, z, missing, condition):
    source = anisotropic(stored, patches={"left_out_slices": True}, missing=missing)
    patch = source.cut(PatchOrigin(0, axis=0, z=z, y=0, x=0, factor=6, split=TRAINING))
    assert slice_numbers(patch.condition) == condition
    assert slice_numbers(patch.target[:1]) == [z + 1] and patch.positions[0] == 0.5


def test_only_thin_slices_are_left_out_and_each_has_its_own_grid(stored):
    source = anisotropic(stored, patches={"left_out_slices": True}, missing=(5,))
    along_z = [grid for grid in source.grids(0, TRAINING) if grid.kind.axis == 0]
    assert [(grid.kind.factor, *grid.corners[0]) for grid in along_z] == [
        (6, z) for z in (0, 1, 2, 6, 7, 8, 9)
    ]
    assert anisotropic(stored, patches={"left_out_slices": True}, thickness=1).left_out is None


def test_blocks_for_simulation_are_equal_and_free_of_margins_and_missing_slices(stored, monkeypatch):
    monkeypatch.setattr(gaps, "MAX_BLOCK_SIDE", 40)
    values = numbered((90, 40, 40))
    values[:, :, :12] = np.nan
    blocks = GapSource(stored(values, missing=(31,)), settings(factor=3), validated=False).blocks()
    assert blocks.shape == (2, 30, 40, 28)
    assert sorted(round(100 * float(block[0].mean())) for block in blocks) == [0, 60]


def test_patch_may_hold_a_speck_of_padding_but_no_more(stored):
    values = numbered((24, 16, 48))
    values[2, 0, :2] = values[12, 0, 40:43] = np.nan
    source = GapSource(stored(values), settings(factor=3))
    origin = PatchOrigin(0, axis=0, z=0, y=0, x=0, factor=3, split=TRAINING)
    is_valid = source.valid_offsets(origin, np.s_[0:24, 0:16, 0:48])
    expected = np.ones((15, 1, 33), bool)
    expected[3:13, :, 27:] = False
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


@pytest.mark.parametrize(
    ("count", "context", "held_out", "unused"), [(8, 0, [6, 7], []), (8, 1, [6, 7], [4, 5])]
)
def test_whole_images_are_held_out_with_their_neighbours(stored, count, context, held_out, unused):
    model = settings("emdiffuse-n", patches={"context": context})
    source = NoisySource(stored(numbered((count, 20, 24))), model)
    trained = [field for field in range(count) if field not in held_out + unused]
    assert corners(source, TRAINING) == [(field, range(1), range(5), range(9)) for field in trained]
    assert [field for field, *_ in corners(source, VALIDATION)] == held_out


def test_one_pair_is_split_by_rows_at_whole_pixels_of_the_coarse_image(tmp_path):
    fine = np.uint8(120 + 500 * numbered((1, 102, 24))[0])
    store = write_pairs(tmp_path / "pairs.ome.zarr", [(fine[::2, ::2], fine)], scale=2)
    source = PairSource(store, settings("emdiffuse-r", patches={"validation": 0.3}))
    assert corners(source, TRAINING) == [(0, range(1), range(0, 40, 2), range(0, 9, 2))]
    assert corners(source, VALIDATION) == [(0, range(1), range(72, 87, 2), range(0, 9, 2))]


def test_each_tile_gives_one_box_of_valid_offsets():
    is_valid = np.ones((1, 4, 7), bool)
    is_valid[0, 0, 0] = is_valid[0, 2, 2] = is_valid[0, :, 4:6] = False
    assert list(_valid_boxes(is_valid, (1, 4, 4))) == [np.s_[0:1, 0:4, 1:2], np.s_[0:1, 0:4, 6:7]]


def test_stored_blocks_hold_every_training_offset_once(stored, tmp_path):
    source = GapSource(stored(numbered((60, 16, 60))), settings(factor=3, patches={"axes": ["z"]}))
    assert write_blocks(tmp_path, [source], budget=10**9) == {3}
    blocks = Blocks.open(tmp_path)
    covered = np.zeros((33, 1, 45), int)
    for number, *cell in blocks.cells.tolist():
        origin = blocks.origins[number]
        corner = np.add((origin.z, origin.y, origin.x), cell[:3])
        covered[tuple(map(slice, corner, corner + cell[3:]))] += 1
    assert (covered == 1).all() and len(blocks.origins) == 4
    for origin, layout in zip(blocks.origins, blocks.layouts, strict=True):
        planes = blocks.read(layout).reshape(layout.planes, layout.height, layout.width).astype(float)
        assert slice_numbers(planes) == pytest.approx(origin.z + np.arange(layout.planes), abs=0.3)
        assert layout.depth == 10

    write_blocks(tmp_path / "small", [source], budget=1)
    assert len(Blocks.open(tmp_path / "small").origins) == 1


def test_held_out_regions_lie_in_the_validation_part_and_have_no_missing_slice(stored, tmp_path):
    values = numbered((160, 16, 16)) / 2
    source = GapSource(stored(values, missing=(135,)), settings(factor=2, patches={"axes": ["z"]}))
    write_regions(tmp_path, [source], list(source.origins(0)))
    first, last = (region.truth.array[:, :, :] for region in read_regions(tmp_path))
    assert np.array_equal(first, values[120:133]) and np.array_equal(last, values[146:159])


def test_blocks_of_sections_come_from_thick_stacks_only(stored, tmp_path):
    values = numbered((12, 32, 40))
    volumes = [
        stored(values, 40, "thick", thickness=0.8, missing=(6,)),
        stored(values, 50, "thin", thickness=0.7),
        stored(values, 10, "isotropic", thickness=1),
        stored(values[:4], 60, "short", thickness=1),
        stored(values[:, :24], 70, "narrow", thickness=1),
    ]
    write_sections(tmp_path, [open_volume(path) for path in volumes])
    blocks, factors = read_sections(tmp_path)
    assert blocks.shape == (3 * 9, 5, 32, 32) and set(factors) == {4}
    assert {round(100 * block[0].mean()) for block in blocks} == {0, 1, 7}
