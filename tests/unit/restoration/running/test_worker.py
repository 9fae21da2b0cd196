"""Workers divide shards and tiles, pass strips on, and report their progress; no network runs here."""

import shutil
from contextlib import nullcontext

import numpy as np
import pytest
import torch
from helpers import write_volume
from learning import save_tiny_model
from made_up_plans import MODEL, GivenEngine, plan_for, tissue, volume_of, windowed, with_stores
from restoring import add_tile_store, flip, volumes

from emdiffuse.config import Restoration, Tiling
from emdiffuse.config.layout import comparison
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.tiles import Tile
from emdiffuse.restoration.compat.tile_store import TileStore
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.running import regions, shards, strips, worker
from emdiffuse.restoration.running.engine import Engine
from emdiffuse.restoration.running.regions import ShardRegion
from emdiffuse.restoration.running.shards import OutputShards
from emdiffuse.restoration.running.strips import StripStore
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.progress import WorkCancelled, observe_progress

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


def restore_region(plan, engine, indices, known=None, volume=VOLUME):
    steps = []
    region = ShardRegion(plan, volume, OutputShards(plan), indices)
    region.restore(engine, known or {}, steps.append)
    return steps


def stored_strips(plan):
    """Return for each stored strip whether it holds its whole tile."""
    store = StripStore(plan, VOLUME)
    return {
        tile: store.load(tile, windowed(plan, RESULT, tile).box, CPU) is not None
        for tile in TILES
        if tile in store
    }


def test_items_belong_to_the_worker_of_their_midpoint():
    assert shards.assign_workers(np.array([1.0, 4, 1, 1, 4, 1]), 3).tolist() == [1, 1, 2, 2, 3, 3]


def test_damaged_shard_is_removed_and_a_shard_counts_only_with_all_outputs(tmp_path, engine):
    plan = with_stores(plan_for(VOLUME, sampler={"uncertainty": True}), tmp_path)
    restore_region(plan, engine, [(0, 0, 0), (0, 0, 1)])
    layout = OutputShards(plan)
    flip(layout.outputs["uncertainty"].chunk_path((0, 0, 1)))
    layout.remove_damaged()
    assert layout.unwritten_shards_needing(Tile(0, 0, 1)) == [(0, 0, 1)]


def test_region_leaves_a_strip_for_its_neighbour_which_uses_and_removes_it(plan, engine):
    assert sum(restore_region(plan, engine, [(0, 0, 1)])) == 1  # the progress, in shards
    assert stored_strips(plan) == {TILES[1]: False}
    assert sum(restore_region(plan, engine, [(0, 0, 0)])) == 1
    assert engine.computed == [TILES[1], TILES[2], TILES[0]] and stored_strips(plan) == {}
    assert np.array_equal(OutputShards(plan).outputs["restored"][0:4, :, :], RESULT[:4])


def test_strip_that_is_too_small_is_computed_again(plan, engine):
    StripStore(plan, VOLUME).save(TILES[1], windowed(plan, RESULT, TILES[1]), np.s_[0:4, 0:16, 21:64])
    restore_region(plan, engine, [(0, 0, 0)])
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


@pytest.mark.parametrize(("dtype", "trust"), [(np.float32, None), (np.uint8, 0.5)])
def test_strip_keeps_the_exact_values_if_these_are_not_simply_rounded(dtype, trust):
    volume = volume_of(RESULT[::4].astype(dtype))
    plan = plan_for(volume, trust=trust)
    part = windowed(plan, RESULT + 0.25, TILES[1])
    box, values = strips.unpack_strip(plan, strips.pack_strip(plan, volume, TILES[1], part), CPU)
    assert box == part.box and values.equal(part.values)


@pytest.fixture
def run(engine, monkeypatch):
    """A function that runs a worker, whose networks are the `engine`."""
    monkeypatch.setattr(worker, "Engine", lambda *_, **__: engine)
    monkeypatch.setattr(worker, "open_input", lambda plan: VOLUME)
    monkeypatch.setattr(worker, "model_provenance", lambda folder: MODEL)

    def run(plan, number, count):
        done = plan.folder / f"restored-{number}-of-{count}.done"
        worker.restore(plan.but(model=model_folder("linear")), number, count, "cpu", done=done)

    return run


@pytest.mark.parametrize("order", [[1], [3, 1, 2], [2, 4, 3, 1], [7, 1, 6, 2, 5, 3, 4]])
def test_any_number_of_workers_compute_each_tile_once_and_write_the_result(order, plan, engine, run):
    for number in order:
        run(plan, number, len(order))
    assert np.array_equal(volumes(plan)[0], RESULT) and sorted(engine.computed) == TILES
    assert stored_strips(plan) == {}


def test_resumed_worker_reports_its_progress_from_where_it_stopped(plan, engine, run):
    restore_region(plan, engine, [(0, 0, 0), (0, 0, 1)])  # 4 of the 9 slices
    fractions = []
    with observe_progress(lambda label, fraction, seconds: fractions.append(fraction)):
        run(plan, 1, 1)
    assert fractions == sorted(fractions) and fractions[-1] == pytest.approx(1)
    assert 0.3 < fractions[0] < fractions[len(fractions) // 2] < 0.9


def test_worker_removes_the_comparison_of_earlier_voxels(plan, run):
    comparison(plan.restored).touch()
    run(plan, 1, 1)
    assert not comparison(plan.restored).exists()


def test_worker_makes_up_for_the_lost_tiles_of_finished_ones(plan, run):
    plan.mark_done(plan.folder / "restored-1-of-4.done")
    for number in (2, 3, 4):
        run(plan, number, 4)
    assert np.array_equal(volumes(plan)[0], RESULT)


def test_tile_store_of_an_earlier_version_is_completed(tmp_path, engine, run):
    tiling = Tiling(tile=32, halo=4, blend=8, block=(1, 1, 2))
    plan = with_stores(plan_for(VOLUME, sampler={"uncertainty": True}, tiling=tiling), tmp_path, (9, 16, 32))
    add_tile_store(plan)
    TileStore(plan, VOLUME).restore(engine, 2, 2, "")
    assert engine.computed == [TILES[2], TILES[5]]
    run(plan, 1, 1)
    restored, uncertainty = volumes(plan)
    assert sorted(engine.computed) == TILES and np.array_equal(restored, RESULT)
    np.testing.assert_allclose(uncertainty[5:8], RESULT[5:8] / 10, rtol=1e-5)


@pytest.mark.parametrize("role", ["model", "denoiser"])
def test_worker_refuses_a_model_that_was_trained_again_since_the_plan(tmp_path, role):
    folders = {"model": tmp_path / "gaps", "denoiser": tmp_path / "denoiser"}
    tasks = {"model": "vemdiffuse-i", "denoiser": "emdiffuse-n"}
    for name, folder in folders.items():
        save_tiny_model(folder, tasks[name])
    dataset = write_volume(tmp_path / "a.ome.zarr", tissue(3, 16, 16), (40, 10, 10))
    settings = Restoration(dataset="a", model="m", denoiser="d")
    plan = make_plan(
        dataset, folders["model"], settings, tmp_path / "out/plan.json", denoiser=folders["denoiser"]
    )
    shutil.rmtree(folders[role])
    save_tiny_model(folders[role], tasks[role], network={"channels": 16})
    with pytest.raises(StoreError, match=f"{folders[role].name}: changed since"):
        worker.restore(plan, 1, 1, "cpu")
