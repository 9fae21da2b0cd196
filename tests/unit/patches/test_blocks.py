"""Blocks are cut, stored within a budget, and divided among processes."""

import logging

import numpy as np
import pytest
from noise_volumes import assert_close, noise, numbered, origin_at, settings, slice_numbers, stored

from emdiffuse.patches import blocks
from emdiffuse.patches.blocks import Blocks, write_blocks
from emdiffuse.patches.gaps import GapSource
from emdiffuse.patches.images import NoisySource
from emdiffuse.patches.origins import VALIDATION
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.array import Array
from emdiffuse.stores.metadata import is_finished


@pytest.fixture
def small_shards(monkeypatch):
    monkeypatch.setattr(blocks, "VALUES_PER_CHUNK", 256)
    monkeypatch.setattr(blocks, "VALUES_PER_SHARD", 512)


def images(folder, values):
    return NoisySource(stored(folder, values), settings("emdiffuse-n"), validated=False)


@pytest.mark.parametrize(("width", "offsets"), [(16, 3), (19, 12)])
def test_blocks_are_read_back_across_shards(small_shards, tmp_path, caplog, width, offsets):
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
    assert f"{offsets} places" in caplog.text


def test_every_dataset_gets_a_block_despite_the_budget(tmp_path):
    source = images(tmp_path, noise(3, 16, 16))
    write_blocks(tmp_path, [source, source], budget=1)
    assert sorted(origin.dataset for origin in Blocks.open(tmp_path).origins) == [0, 1]


def test_blank_data_are_refused(tmp_path):
    with pytest.raises(DataError, match=r"a\.ome\.zarr: nearly all training patches are blank"):
        write_blocks(tmp_path, [images(tmp_path, 0.01 * noise(1, 16, 16))], budget=10**6)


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


def test_stored_blocks_hold_every_training_offset_once(tmp_path):
    source = GapSource(stored(tmp_path, numbered((60, 16, 60))), settings(factor=3, patches={"axes": ["z"]}))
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
