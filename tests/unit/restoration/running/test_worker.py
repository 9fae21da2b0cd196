"""Workers divide shards and tiles, pass strips on, and report their progress."""

import shutil

import exhaustive
import numpy as np
import pytest
import torch
from helpers import write_volume
from learning import save_tiny_model
from made_up_plans import RANGE, plan_for, tissue, volume_of, windowed, with_stores
from restoring import cut, flip, volumes
from torch.nn.modules.module import register_module_forward_hook
from watched_model import WatchedModel

from emdiffuse.config import Restoration
from emdiffuse.config.layout import comparison
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.tiles import Tile
from emdiffuse.models.description import model_provenance
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.running import regions, shards, strips, worker
from emdiffuse.restoration.running.engine import Engine
from emdiffuse.restoration.running.regions import ShardRegion
from emdiffuse.restoration.running.shards import OutputShards
from emdiffuse.restoration.running.strips import StripStore
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.progress import WorkCancelled, observe_progress
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.stores.volume import open_volume

SLICES = tissue(3, 16, 64) // 4 * 4  # so that the slices between them are whole numbers
RESULT = np.uint8([*np.linspace(*SLICES[:2], 4, endpoint=False), *np.linspace(*SLICES[1:], 5)])
"""Three slabs of two shards. Three tiles lie in each of two gaps, at the columns 0-28, 20-44 and 36-64."""
VOLUME = volume_of(SLICES)
TILES = [Tile(gap, 0, column) for gap in range(2) for column in range(3)]
CPU = torch.device("cpu")


@pytest.fixture(scope="module")
def stored(tmp_path_factory):
    """The fields of a plan that restores a store of the slices with the model `linear`."""
    torch.set_num_threads(1)
    path = write_volume(tmp_path_factory.mktemp("in") / "a.ome.zarr", SLICES, (40, 10, 10), intensity=RANGE)
    linear = model_folder("linear")
    made = stage_provenance("restore", "a", {}, open_volume(path).made, model_provenance(str(linear)))
    return {"input": path, "model": linear, "restored_by": made, "sampler": {"uncertainty": True}}


@pytest.fixture
def plan(stored, tmp_path):
    return with_stores(plan_for(VOLUME, **stored), tmp_path)


@pytest.fixture
def model():
    return WatchedModel(plan_for(VOLUME), VOLUME)


def restore_region(plan, model, indices, volume=VOLUME):
    steps = []
    ShardRegion(plan, volume, OutputShards(plan), indices).restore(Engine(lambda: model), {}, steps.append)
    return steps


def run(plan, model, number, count):
    worker.restore(plan, number, count, model=model, done=plan.folder / f"restored-{number}-of-{count}.done")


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


def test_damaged_shard_is_removed_and_a_shard_counts_only_with_all_outputs(plan, model):
    restore_region(plan, model, [(0, 0, 0), (0, 0, 1)])
    layout = OutputShards(plan)
    flip(layout.outputs["uncertainty"].chunk_path((0, 0, 1)))
    layout.remove_damaged()
    assert layout.unwritten_shards_needing(Tile(0, 0, 1)) == [(0, 0, 1)]


def test_region_leaves_a_strip_for_its_neighbour_which_uses_and_removes_it(plan, model):
    assert sum(restore_region(plan, model, [(0, 0, 1)])) == 1  # the progress, in shards
    assert stored_strips(plan) == {TILES[1]: False}
    assert sum(restore_region(plan, model, [(0, 0, 0)])) == 1
    assert model.computed == [TILES[1], TILES[2], TILES[0]] and stored_strips(plan) == {}
    assert np.array_equal(OutputShards(plan).outputs["restored"][0:4, :, :], RESULT[:4])


def test_strip_that_is_too_small_is_computed_again(plan, model):
    StripStore(plan, VOLUME).save(TILES[1], windowed(plan, RESULT, TILES[1]), np.s_[0:4, 0:16, 21:64])
    restore_region(plan, model, [(0, 0, 0)])
    assert model.computed == TILES[:2]


@pytest.mark.parametrize("damage", exhaustive.marked([flip, cut, lambda path: path.write_bytes(b"")], 2))
def test_damaged_strip_is_computed_again(damage, plan, model):
    restore_region(plan, model, [(0, 0, 1)])
    damage(*plan.strips.glob("*/*"))
    restore_region(plan, model, [(0, 0, 0)])
    assert model.computed.count(TILES[1]) == 2
    assert np.array_equal(OutputShards(plan).outputs["restored"][0:4, :, :], RESULT[:4])


@pytest.mark.parametrize(
    ("error", "seconds", "runs"),
    [(KeyboardInterrupt, 1e9, 1), (WorkCancelled, 1e9, 1), (MemoryError, -1, 1), (MemoryError, 1e9, 2)],
)
def test_worker_that_can_react_or_was_slow_loses_no_tile(error, seconds, runs, plan, model, monkeypatch):
    def stop_in_the_second_tile(*_):
        if len(model.computed) == 2:
            raise error

    monkeypatch.setattr(regions, "CHECKPOINT_SECONDS", seconds)
    with register_module_forward_hook(stop_in_the_second_tile), pytest.raises(error):
        run(plan, model, 1, 1)
    run(plan, model, 1, 1)
    assert model.computed.count(TILES[0]) == runs and np.array_equal(volumes(plan)[0], RESULT)


def test_blank_canvas_is_written_without_a_model(tmp_path):
    volume = volume_of(np.full((3, 16, 64), 250, np.uint8))
    plan = with_stores(plan_for(volume, sampler={"uncertainty": True}), tmp_path, shard=(9, 16, 32))
    assert restore_region(plan, None, [(0, 0, 0), (0, 0, 1)], volume=volume) == [0.5, 0.5]
    assert [np.unique(values).tolist() for values in volumes(plan)] == [[250], [0]]


@pytest.mark.parametrize(("dtype", "trust"), [(np.float32, None), (np.uint8, 0.5)])
def test_strip_keeps_the_exact_values_if_these_are_not_simply_rounded(dtype, trust):
    volume = volume_of(RESULT[::4].astype(dtype))
    plan = plan_for(volume, trust=trust)
    part = windowed(plan, RESULT + 0.25, TILES[1])
    box, values = strips.unpack_strip(plan, strips.pack_strip(plan, volume, TILES[1], part), CPU)
    assert box == part.box and values.equal(part.values)


@pytest.mark.parametrize("order", exhaustive.marked([[2, 4, 3, 1], [1], [7, 1, 6, 2, 5, 3, 4]], 2))
def test_any_number_of_workers_compute_each_tile_once_and_write_the_result(order, plan, model):
    totals = [0]
    for number in order:
        run(plan, model, number, len(order))
        totals.append(len(model.computed))
    restored, uncertainty = volumes(plan)
    assert np.array_equal(restored, RESULT) and sorted(model.computed) == TILES
    np.testing.assert_allclose(uncertainty[5:8], RESULT[5:8] / 10, rtol=1e-5)
    assert np.ptp(np.diff(totals)) <= 1, "they have equal shares"
    assert stored_strips(plan) == {}


def test_resumed_worker_reports_its_progress_from_where_it_stopped(plan, model):
    restore_region(plan, model, [(0, 0, 0), (0, 0, 1)])  # 4 of the 9 slices
    fractions = []
    with observe_progress(lambda label, fraction, seconds: fractions.append(fraction)):
        run(plan, model, 1, 1)
    assert fractions == sorted(fractions) and fractions[-1] == pytest.approx(1)
    assert 0.3 < fractions[0] < fractions[len(fractions) // 2] < 0.9


def test_worker_removes_the_comparison_of_earlier_voxels(plan, model):
    comparison(plan.restored).touch()
    run(plan, model, 1, 1)
    assert not comparison(plan.restored).exists()


def test_worker_makes_up_for_the_lost_tiles_of_finished_ones(plan, model):
    plan.mark_done(plan.folder / "restored-1-of-4.done")
    for number in (2, 3, 4):
        run(plan, model, number, 4)
    assert np.array_equal(volumes(plan)[0], RESULT)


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
