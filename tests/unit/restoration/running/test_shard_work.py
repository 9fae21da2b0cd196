"""Workers divide shards and tiles, pass strips on, and report their progress; no network runs here."""

from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
import torch
from made_up_plans import GivenEngine, plan_for, record_calls, tissue, volume_of, windowed, with_stores
from restoring import add_tile_store, flip, volumes

from emdiffuse.config import Tiling
from emdiffuse.core.tiles import Tile
from emdiffuse.restoration.compat.begun import block_workload
from emdiffuse.restoration.compat.tile_store import TileStore
from emdiffuse.restoration.running import regions, shards, strips, worker
from emdiffuse.restoration.running.engine import Engine
from emdiffuse.restoration.running.regions import ShardRegion
from emdiffuse.restoration.running.shards import OutputShards
from emdiffuse.restoration.running.strips import StripStore
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.progress import WorkCancelled

RESULT = tissue(9, 16, 64)
"""Three slabs of two shards. Three tiles lie in each of two gaps, at the columns 0-28, 20-44 and 36-64."""
VOLUME = volume_of(RESULT[::4])
TILES = [Tile(gap, 0, column) for gap in range(2) for column in range(3)]
CPU = torch.device("cpu")


@pytest.fixture
def plan(tmp_path):
    return with_stores(plan_for(VOLUME), tmp_path)


@pytest.fixture
def engine(monkeypatch):
    monkeypatch.setattr(regions, "tile_thread_count", lambda *_: 1)
    return GivenEngine(RESULT)


@pytest.fixture
def trackers(monkeypatch):
    """The arguments of each progress tracker of a worker, and its steps."""
    created = []

    def create(*arguments):
        created.append((arguments, []))
        return SimpleNamespace(bar=nullcontext(), advance=created[-1][1].append)

    monkeypatch.setattr(worker, "Progress", create)
    return created


def restore_region(plan, engine, indices, known=None, volume=VOLUME):
    steps = []
    region = ShardRegion(plan, volume, OutputShards(plan), indices)
    region.restore(engine, known or {}, steps.append)
    assert not region._held and not region._unsaved
    return steps


def stored_strips(plan):
    """Return for each stored strip whether it holds its whole tile."""
    store = StripStore(plan, VOLUME)
    return {
        tile: store.load(tile, windowed(plan, RESULT, tile).box, CPU) is not None
        for tile in TILES
        if tile in store
    }


def written(plan):
    return sorted(OutputShards(plan).outputs["restored"].written())


def test_shards_know_the_tiles_that_reach_into_them(tmp_path):
    layout = OutputShards(with_stores(plan_for(VOLUME), tmp_path, shard=(3, 16, 4)))
    tile = Tile(1, 0, 1)
    assert layout.shards_needing(tile) == [(z, 0, x) for z in (1, 2) for x in range(5, 11)]
    assert layout.central_shard(tile) == (2, 0, 8)
    assert layout.needed_box(tile, [(2, 0, 6), (2, 0, 8)]) == np.s_[6:8, 0:16, 24:36]


def test_shards_are_ordered_by_region_and_divided_by_their_work(plan, monkeypatch):
    monkeypatch.setattr(shards, "REGION_SHAPE", (2, 1, 1))
    assert OutputShards(plan).owned(1, 1) == [(z, 0, x) for x in (0, 1) for z in range(3)]
    assert shards.region_index((5, 3, 4)) == (3, 4, 2)
    plan.work.mkdir()
    plan.kept_file.write_text("[0]")
    layout = OutputShards(plan)
    assert layout.work.tolist() == [[[0, 0]], [[2048, 2048]], [[512, 512]]]
    assert [layout.owned(number, 2) for number in (1, 2)] == [[(z, 0, x) for z in range(3)] for x in (0, 1)]


def test_items_belong_to_the_worker_of_their_midpoint():
    assert shards.assign_workers(np.array([1.0, 4, 1, 1, 4, 1]), 3).tolist() == [1, 1, 2, 2, 3, 3]


def test_work_of_a_shard_is_the_fraction_of_its_tiles_that_are_computed(tmp_path, monkeypatch):
    expected = np.zeros((3, 2, 3), bool)
    expected[0, 0, 0] = expected[2, 1, 1] = True
    monkeypatch.setattr(shards, "expected_tiles", lambda plan: expected)
    plan = with_stores(plan_for(volume_of(tissue(4, 48, 64)), skipped=0.5), tmp_path, shard=(8, 24, 32))
    first = 0.5 * np.outer([24 / 28, 4 / 28], [28 / 40, 0]) * 8 * 24 * 32
    second = np.outer([4 / 28, 24 / 28], [12 / 40, 12 / 40]) * 5 * 24 * 32
    np.testing.assert_allclose(OutputShards(plan).work, [first, second], atol=0.01)


def test_damaged_shard_is_removed_and_a_shard_counts_only_with_all_outputs(tmp_path, engine):
    plan = with_stores(plan_for(VOLUME, sampler={"uncertainty": True}), tmp_path)
    restore_region(plan, engine, [(0, 0, 0), (0, 0, 1)])
    layout = OutputShards(plan)
    flip(layout.outputs["uncertainty"].chunk_path((0, 0, 1)))
    layout.remove_damaged()
    assert layout.unwritten_shards_needing(Tile(0, 0, 1)) == [(0, 0, 1)]


def test_region_leaves_a_strip_for_its_neighbour_which_uses_and_removes_it(plan, engine):
    assert restore_region(plan, engine, [(0, 0, 1)]) == [0.25] * 4
    assert stored_strips(plan) == {TILES[1]: False}
    assert restore_region(plan, engine, [(0, 0, 0)]) == [0.25, 0.25, 0.5]
    assert engine.computed == [TILES[1], TILES[2], TILES[0]] and stored_strips(plan) == {}
    assert np.array_equal(OutputShards(plan).outputs["restored"][0:4, :, :], RESULT[:4])


def test_region_computes_each_unknown_tile_once_and_those_of_its_neighbours_last(tmp_path, engine):
    plan = with_stores(plan_for(VOLUME), tmp_path, shard=(4, 16, 24))
    restore_region(
        plan, engine, [(0, 0, 1), (0, 0, 2), (1, 0, 0)], {TILES[3]: windowed(plan, RESULT, TILES[3])}
    )
    assert engine.computed == [TILES[1], TILES[2], TILES[0], TILES[4]]


def test_strip_that_is_too_small_is_computed_again(plan, engine):
    StripStore(plan, VOLUME).save(TILES[1], windowed(plan, RESULT, TILES[1]), np.s_[0:4, 0:16, 21:64])
    assert restore_region(plan, engine, [(0, 0, 0)]) == [0.25, 0.25, 0, 0.25, 0.25]
    assert engine.computed == TILES[:2]


@pytest.mark.parametrize("is_slow", [False, True])
def test_tiles_are_saved_when_a_region_is_cancelled_or_slow(is_slow, plan, engine, monkeypatch):
    def advance(fraction):
        if len(engine.computed) == 1:
            raise ZeroDivisionError if is_slow else WorkCancelled

    monkeypatch.setattr(regions, "CHECKPOINT_SECONDS", -1 if is_slow else 1000)
    monkeypatch.setattr(regions, "background_writer", nullcontext)
    with pytest.raises((ZeroDivisionError, WorkCancelled)):
        ShardRegion(plan, VOLUME, OutputShards(plan), [(0, 0, 0)]).restore(engine, {}, advance)
    assert stored_strips(plan) == {TILES[0]: True}


def test_blank_canvas_is_written_without_a_model(tmp_path):
    volume = volume_of(np.full((3, 16, 64), 250, np.uint8))
    plan = with_stores(plan_for(volume, sampler={"uncertainty": True}), tmp_path, shard=(9, 16, 32))
    assert restore_region(plan, Engine(None), [(0, 0, 0), (0, 0, 1)], volume=volume) == [0.5, 0.5]
    assert [np.unique(values).tolist() for values in volumes(plan)] == [[250], [0]]


def test_only_the_seams_of_a_strip_keep_their_exact_values():
    volume = volume_of(tissue(3, 48, 64))
    plan = plan_for(volume, sampler={"uncertainty": True})
    tile = Tile(1, 1, 2)
    part = windowed(plan, tissue(9, 48, 64) + 0.25, tile)
    packed = strips.pack_strip(plan, volume, tile, part)
    expected = part.values.clone()
    expected[0, :, 8:, 8:] -= 0.0025
    box, values = strips.unpack_strip(plan, packed, CPU)
    assert box == np.s_[5:8, 20:48, 36:64] and packed["rounded"].dtype == np.uint8
    np.testing.assert_allclose(values, expected, atol=1e-5)
    seams = [
        np.flatnonzero(strips._in_seams(plan.grid.x, number, slice(0, 64))).tolist() for number in range(3)
    ]
    assert seams == [[*range(20, 28)], [*range(20, 28), *range(36, 44)], [*range(36, 44)]]


@pytest.mark.parametrize(("dtype", "trust"), [(np.float32, None), (np.uint8, 0.5)])
def test_values_that_are_not_simply_rounded_are_not_packed(dtype, trust):
    volume = volume_of(RESULT[::4].astype(dtype))
    plan = plan_for(volume, trust=trust)
    assert set(strips.pack_strip(plan, volume, TILES[0], windowed(plan, RESULT, TILES[0]))) == {
        "corner",
        "values",
    }


def run(plan, engine, number, count, processes=1):
    worker._Worker(plan, VOLUME, engine, number, count, processes).run({})


def test_workers_divide_shards_if_each_gets_two(plan, engine, trackers):
    run(plan, engine, 3, 3)
    assert written(plan) == [(1, 0, 1), (2, 0, 0), (2, 0, 1)]
    run(plan, engine, 3, 3)
    run(plan, engine, 1, 1)
    arguments, steps = zip(*trackers, strict=True)
    assert arguments == ((3, "restoring, worker 3 of 3", "shard", 0), (6, "restoring", "shard", 2))
    assert list(map(sum, steps)) == pytest.approx([3, 4])
    assert np.array_equal(volumes(plan)[0], RESULT) and sorted(engine.computed) == TILES


def test_last_shard_is_never_shown_as_done(plan, engine, trackers):
    restore_region(plan, engine, [(0, 0, 0), (0, 0, 1), (2, 0, 0)])
    worker._Worker(plan, VOLUME, engine, 1, 1, 1)._write_shards([(0, 0, 0), (0, 0, 1), (2, 0, 1)], {})
    assert trackers[0][0] == (3, "restoring", "shard", 2)


def test_workers_divide_the_tiles_of_too_few_shards(plan, engine, trackers):
    run(plan, engine, 2, 4)
    assert engine.computed == TILES[1:3] and written(plan) == [(0, 0, 1), (2, 0, 1)]
    assert trackers[0] == ((2, "restoring, worker 2 of 4", "tile", 0), [0.5] * 4)
    run(plan, engine, 1, 4)
    assert engine.computed[2:] == TILES[:1] and written(plan) == [(0, 0, 0), (0, 0, 1), (2, 0, 0), (2, 0, 1)]


def test_worker_makes_up_for_the_tiles_of_finished_ones(plan, engine, trackers):
    plan.mark_done(plan.folder / "restored-1-of-4.done")
    StripStore(plan, VOLUME).save(TILES[4], windowed(plan, RESULT, TILES[4]), np.s_[0:9, 0:16, 0:64])
    run(plan, engine, 4, 4)
    assert engine.computed == [TILES[5], TILES[0]] and written(plan) == [(1, 0, 1), (2, 0, 0)]
    assert trackers[0][0] == (2, "restoring, worker 4 of 4", "tile", 1)


@pytest.mark.parametrize(
    ("processes", "fitting", "sizes"),
    [(1, 9, [6]), (2, 9, [3, 3]), (9, 9, [2, 2, 2]), (9, 2, [3, 3]), (9, 0, [6])],
)
def test_processes_are_limited_by_shards_and_memory(processes, fitting, sizes, plan):
    engine = SimpleNamespace(copies_that_fit=lambda plan: fitting)
    portions = worker._Worker(plan, VOLUME, engine, 1, 1, processes)._divide_among_processes(
        dict.fromkeys(np.ndindex(3, 1, 2), 1.0)
    )
    assert list(map(len, portions)) == sizes


def test_worker_writes_what_its_helper_has_left(plan, engine, trackers, monkeypatch):
    events = []
    helper = SimpleNamespace(
        reported=0.5, wait=lambda: events.append(written(plan)), close=lambda: events.append("closed")
    )
    monkeypatch.setattr(worker, "HelperProcess", lambda *_: helper)
    engine.copies_that_fit = lambda plan: 2
    run(plan, engine, 1, 1, processes=2)
    assert events == [[(0, 0, 0), (0, 0, 1)], "closed"]
    assert sum(trackers[0][1]) == pytest.approx(6 - 0.5) and np.array_equal(volumes(plan)[0], RESULT)


@pytest.mark.parametrize(("number", "warnings"), [(1, 1), (2, 0)])
def test_first_worker_checks_the_noise_and_each_checks_the_model(number, warnings, plan, monkeypatch):
    monkeypatch.setattr(worker, "open_input", lambda plan: VOLUME)
    monkeypatch.setattr(worker, "model_provenance", lambda folder: plan.model_link)
    record_calls(monkeypatch, worker, "read_description", "description")
    warned = record_calls(monkeypatch, worker, "warn_if_noisy")
    runs = record_calls(monkeypatch, worker._Worker, "run")
    worker.restore(plan, number, 2, reuse={"tile": 1}, done=plan.folder / "done")
    assert warned == [(VOLUME, "description", range(3))] * warnings
    assert [(each.processes, known) for each, known in runs] == [(1, {"tile": 1})]
    assert (plan.folder / "done").read_text() == f"{plan.hash}\n"
    monkeypatch.setattr(worker, "model_provenance", lambda folder: plan.source)
    with pytest.raises(StoreError, match="m: changed since the plan was made"):
        worker.restore(plan, number, 2)


def test_tile_store_of_an_earlier_version_is_completed(tmp_path, engine):
    tiling = Tiling(tile=32, halo=4, blend=8, block=(1, 1, 2))
    plan = with_stores(plan_for(VOLUME, sampler={"uncertainty": True}, tiling=tiling), tmp_path, (9, 16, 32))
    add_tile_store(plan)
    assert block_workload(plan).tolist() == [[[[1, 1]], [[1, 1]]]]
    TileStore(plan, VOLUME).restore(engine, 2, 2, "")
    assert engine.computed == [TILES[2], TILES[5]]
    run(plan, engine, 1, 1)
    restored, uncertainty = volumes(plan)
    assert sorted(engine.computed) == TILES and np.array_equal(restored, RESULT)
    np.testing.assert_allclose(uncertainty[5:8], RESULT[5:8] / 10, rtol=1e-5)


def test_blocks_without_generated_slices_are_no_work():
    plan = plan_for(volume_of(tissue(3, 8, 8), spacing=10), offsets=(0, 1, 3), tiling=Tiling(block=(1, 1, 1)))
    assert block_workload(plan).tolist() == [[[[0]], [[1]]]]


def test_strip_keeps_the_pixels_that_fade_in_its_own_gap(monkeypatch):
    fades = SimpleNamespace(blended_mask=lambda slices: torch.arange(28) == slices[1])
    record_calls(monkeypatch, strips.Fades, "of", fades)
    mixed = strips._blended_mask(plan_for(VOLUME), VOLUME, TILES[3], np.s_[5:8, 0:16, 0:28])
    assert np.flatnonzero(mixed[0]).tolist() == [2, *range(20, 28)]


def test_tile_store_is_used_until_the_last_shard_is_written(plan, engine, monkeypatch):
    restore_region(plan, engine, [(2, 0, 0)])
    record_calls(monkeypatch, worker, "has_tile_store", True)
    stores = record_calls(monkeypatch, worker, "TileStore", Mock())
    run(plan, engine, 1, 1)
    assert len(stores) == 1 and written(plan) == [(2, 0, 0)]
