"""Blocks are cut, stored within a budget, and divided among processes."""

import logging

import numpy as np
import pytest
from noise_volumes import assert_close, noise, origin_at, settings, stored

from emdiffuse.patches import blocks
from emdiffuse.patches.blocks import BlockLayout, Blocks, write_blocks
from emdiffuse.patches.gaps import GapSource
from emdiffuse.patches.images import NoisySource
from emdiffuse.patches.origins import VALIDATION, OriginGrid
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.progress import observe_progress
from emdiffuse.stores.array import Array
from emdiffuse.stores.metadata import is_finished


@pytest.fixture(autouse=True)
def small_shards(monkeypatch):
    monkeypatch.setattr(blocks, "VALUES_PER_CHUNK", 256)
    monkeypatch.setattr(blocks, "VALUES_PER_SHARD", 512)


def images(folder, values):
    return NoisySource(stored(folder, values), settings("emdiffuse-n"), validated=False)


@pytest.mark.parametrize(("width", "offsets"), [(16, 3), (19, 12)])
def test_blocks_are_read_back_across_shards(tmp_path, caplog, width, offsets):
    caplog.set_level(logging.INFO, "emdiffuse")
    values = noise(3, 16, width)
    assert write_blocks(tmp_path, [images(tmp_path, values)], budget=10**6) == {1}
    written = Blocks.open(tmp_path)
    size = 2 * 16 * width
    assert written.layouts == [(start, 2, 16, width, 2, 1) for start in (0, size, 2 * size)]
    assert written.size == 3 * size and is_finished(tmp_path / "blocks")
    assert Array(tmp_path / "blocks/values").chunk == (512,)
    for origin, layout in zip(written.origins, written.layouts, strict=True):
        assert_close(written.read(layout), values[[origin.axis] * 2].ravel(), 1e-3)
    assert f"stored 3 blocks (0 MB), with {offsets} places for a patch" in caplog.messages


@pytest.mark.parametrize(
    ("budget", "count", "fractions"),
    [(1024, 2, [0.5, 1]), (1280, 3, [0.4, 0.8, 1]), (10**6, 4, [0.25, 0.5, 0.75, 1])],
)
def test_cutting_ends_with_the_budget_or_the_tiles(tmp_path, budget, count, fractions):
    source = images(tmp_path, noise(4, 16, 16))
    reported = []
    with observe_progress(lambda label, fraction, seconds: reported.append(fraction)):
        assert len(list(blocks._usable_blocks([source], budget))) == count
    assert reported == pytest.approx(fractions)


def test_every_dataset_gets_a_block_despite_the_budget(tmp_path):
    source = images(tmp_path, noise(3, 16, 16))
    assert sorted(origin.dataset for origin, *_ in blocks._usable_blocks([source, source], 1)) == [0, 1]


def test_blank_data_are_refused(tmp_path):
    with pytest.raises(DataError, match=r"a\.ome\.zarr: nearly all training patches are blank"):
        write_blocks(tmp_path, [images(tmp_path, 0.01 * noise(1, 16, 16))], budget=10**6)


def test_cells_are_half_a_patch_wide_and_have_contrast_at_their_centre(tmp_path):
    values = 0.001 * noise(1, 30, 60)
    values[0, 4, 12] = values[0, 19, 45] = 1
    tile = OriginGrid(origin_at(), (range(1), range(2, 10, 2), range(4, 36, 2)))
    layout, cells, planes = blocks._cut_block(images(tmp_path, values), tile)
    assert layout == BlockLayout(start=0, planes=2, height=22, width=46, depth=2, step=2)
    assert cells == [[0, 0, 24, 1, 4, 4]]
    assert_close(planes, values[[0, 0], 2:24, 4:50])


def test_block_of_gaps_keeps_only_the_offsets_that_avoid_padding(tmp_path):
    values = noise(9, 16, 20)
    values[:, :, 18:] = np.nan
    source = GapSource(stored(tmp_path, values), settings(factor=2))
    tile = OriginGrid(origin_at(factor=2), (range(3), range(1), range(5)))
    layout, cells, _ = blocks._cut_block(source, tile)
    assert (layout.planes, layout.depth, cells) == (9, 7, [[0, 0, 0, 3, 1, 3]])
    assert blocks._cut_block(source, tile._replace(corners=(range(3), range(1), range(3, 5)))) is None


@pytest.mark.parametrize(
    ("corners", "count"), [(range(0), 1), (range(8), 8), (range(9), 5), (range(0, 20, 2), 4)]
)
def test_origins_are_split_into_the_fewest_equal_parts(corners, count):
    assert blocks._origins_per_part(corners, voxels=8) == count


def test_box_of_valid_offsets_stops_at_the_first_invalid_layer():
    is_valid = np.ones((4, 3, 6), bool)
    is_valid[:, :, :3] = is_valid[2, 0, 3] = is_valid[1, 2, 3] = is_valid[1, 1, 5] = False
    assert list(blocks._valid_boxes(is_valid, (4, 3, 3))) == [np.s_[0:2, 0:2, 3:5]]


@pytest.mark.parametrize(
    ("part", "parts", "dataset", "expected"),
    [
        (1, 2, None, ([1, 3], [1, 2, 4])),
        (1, 2, 0, ([2], [3])),
        (5, 6, 0, ([3], [4])),
        (3, 4, 1, ([1], [1, 2])),
        (1, 2, 2, ([], [])),
    ],
)
def test_blocks_are_dealt_out_and_reused_if_there_are_too_few(part, parts, dataset, expected):
    origins = [origin_at(dataset=number) for number in (0, 1, 0, 0)]
    cells = np.array([[number, 0, 0, 0, 1, 1, 1] for number in (0, 1, 1, 2, 3)])
    numbers, rows = Blocks(origins, [], cells, None).partition(part, parts, dataset)
    assert (numbers, rows.tolist()) == expected


def test_training_patches_of_an_earlier_version_are_blocks():
    condition, target = noise(3, 4, 5, 6), noise(3, 3, 5, 6, seed=1)
    target[:, 2] = np.nan
    origins = [origin_at(z=1), origin_at(split=VALIDATION), origin_at(z=2)]
    positions = noise(3, 3)
    earlier = Blocks.of_patches(condition, target, np.array(origins), positions)
    assert earlier.origins == origins[::2] and earlier.layouts == [(0, 7, 5, 6, 7, 1), (2, 7, 5, 6, 7, 1)]
    assert earlier.cells.tolist() == [[0, 0, 0, 0, 1, 1, 1], [1, 0, 0, 0, 1, 1, 1]]
    assert_close(earlier.positions, positions[::2])
    expected = np.concatenate([condition[0], target[0, :2], np.zeros((1, 5, 6))])
    assert_close(earlier.read(earlier.layouts[0]), expected.ravel())
