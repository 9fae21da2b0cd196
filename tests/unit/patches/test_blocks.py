"""Blocks are cut, stored within a budget, and divided among processes."""

import logging
from itertools import product

import numpy as np
import pytest
from helpers import write_pairs
from noise_volumes import (
    assert_close,
    equal_pairs,
    noise,
    numbered,
    origin_at,
    settings,
    slice_numbers,
    stored,
)
from numpy.lib.stride_tricks import sliding_window_view

from emdiffuse.patches import blocks
from emdiffuse.patches.blocks import Blocks, write_blocks
from emdiffuse.patches.gaps import GapSource
from emdiffuse.patches.images import PairSource
from emdiffuse.patches.origins import EXCLUDED
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.metadata import is_finished


@pytest.fixture
def tiny_shards(monkeypatch):
    monkeypatch.setattr(blocks, "VALUES_PER_CHUNK", 256)
    monkeypatch.setattr(blocks, "VALUES_PER_SHARD", 512)


def images(folder, values):
    return PairSource(equal_pairs(folder, values), settings("emdiffuse-n"), validated=False)


@pytest.mark.parametrize(("width", "offsets"), [(16, 3), (19, 12)])
def test_blocks_are_read_back_across_shards(tiny_shards, tmp_path, caplog, width, offsets):
    caplog.set_level(logging.INFO, "emdiffuse")
    values = noise(3, 16, width)
    assert write_blocks(tmp_path, [images(tmp_path, values)], budget=10**6) == {1}
    written = Blocks.open(tmp_path)
    size = 2 * 16 * width
    assert written.layouts == [(start, 2, 16, width, 2, 1) for start in (0, size, 2 * size)]
    assert written.size == 3 * size and is_finished(tmp_path / "blocks")
    for origin, layout in zip(written.origins, written.layouts, strict=True):
        assert_close(written.read(layout), values[[origin.axis] * 2].ravel(), 1e-3)
    assert f"{offsets} places" in caplog.text


def test_every_dataset_gets_a_block_despite_the_budget(tmp_path):
    source = images(tmp_path, noise(2, 16, 16))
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


def places_of(written):
    """Return the first voxel (z, y, x) of every patch that training may crop along z."""
    places = []
    for number, *cell in written.cells.tolist():
        origin, step = written.origins[number], written.layouts[number].step
        corner = np.add((origin.z, origin.y, origin.x), cell[:3])
        places += [tuple(corner + step * np.array(index)) for index in np.ndindex(*cell[3:])]
    return sorted(places)


def test_stored_blocks_hold_every_training_offset_once(tmp_path):
    source = GapSource(stored(tmp_path, numbered((60, 16, 60))), settings(factor=3, patches={"axes": ["z"]}))
    assert write_blocks(tmp_path, [source], budget=10**9) == {3}
    written = Blocks.open(tmp_path)

    # Training has 42 slices: all but the last quarter and one gap. A patch spans 10 slices and 16 columns.
    assert places_of(written) == list(product(range(33), [0], range(45)))
    for origin, layout in zip(written.origins, written.layouts, strict=True):
        planes = written.read(layout).reshape(layout.planes, layout.height, layout.width).astype(float)
        assert slice_numbers(planes) == pytest.approx(origin.z + np.arange(layout.planes), abs=0.3)
        assert layout.depth == 10


def test_writing_stops_with_the_block_that_fills_the_budget(tmp_path):
    size = 2 * 16 * 16  # each image is one block, as both condition and target
    write_blocks(tmp_path, [images(tmp_path, noise(5, 16, 16))], budget=3 * size)
    assert Blocks.open(tmp_path).size == 3 * size


def test_most_places_within_a_mask_are_offered_and_none_beyond_it(tmp_path):
    y, x = np.indices((44, 60))
    is_tissue = (x + y > 20) & (x - y < 35)  # two corners are cut off diagonally
    source = images(tmp_path, noise(1, 44, 60))
    source.flaws = lambda origin, box: np.uint8(EXCLUDED * ~is_tissue[None][box])
    write_blocks(tmp_path, [source], budget=10**9)

    fits = sliding_window_view(is_tissue, (16, 16)).all(axis=(2, 3))
    places = places_of(Blocks.open(tmp_path))
    assert all(fits[row, column] for _, row, column in places)
    assert len(places) > 0.8 * fits.sum()


def test_blank_places_are_not_offered(tmp_path):
    values = noise(1, 20, 100)
    values[:, :, :50] = 0.5
    write_blocks(tmp_path, [images(tmp_path, values)], budget=10**9)

    # The first patch that touches the tissue begins at column 35. Places are judged in groups of about 8.
    columns = sorted({x for _, _, x in places_of(Blocks.open(tmp_path))})
    assert columns[0] == pytest.approx(35, abs=5)
    assert columns == list(range(columns[0], 85))


def test_patches_of_coarse_pairs_begin_at_whole_pixels_in_cells_of_half_a_patch(tmp_path):
    store = write_pairs(tmp_path / "p", [(125 + 100 * noise(11, 23), 125 + 100 * noise(22, 46))], scale=2)
    write_blocks(tmp_path, [PairSource(store, settings("emdiffuse-r"), validated=False)], budget=10**9)
    written = Blocks.open(tmp_path)
    assert places_of(written) == list(product([0], range(0, 7, 2), range(0, 31, 2)))
    assert written.cells[:, -1].mean() == pytest.approx(4, abs=1)  # which are 8 pixels of the fine image
