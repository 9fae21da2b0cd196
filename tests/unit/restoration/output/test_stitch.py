"""After the workers: summaries, metadata, the measurement of progress, and the removal of lost parts."""

import os
from types import SimpleNamespace

import numpy as np
import pytest
from helpers import write_volume
from made_up_plans import plan_for, tissue, volume_of, with_stores
from restoring import add_tile_store

from emdiffuse.config import Restoration
from emdiffuse.config.shipped import model_folder
from emdiffuse.restoration.compat import begun
from emdiffuse.restoration.output import stitch, written
from emdiffuse.restoration.output.stitch import SummaryBuilder
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.files.manifest import write_manifest
from emdiffuse.stores.array import Array, create_array
from emdiffuse.stores.facts import Reliability
from emdiffuse.stores.volume import open_volume

VOLUME = volume_of(tissue(3, 6, 40))
MARKERS = ["restored-1-of-1.done", "stitched-1-of-1.done"]


@pytest.fixture
def plan(tmp_path):
    """A plan with three slabs of two shards, whose workers have left their markers."""
    for name in MARKERS:
        (tmp_path / name).touch()
    return with_stores(plan_for(VOLUME), tmp_path)


def markers(plan):
    return sorted(path.name for path in plan.folder.glob("*.done"))


def write_shard(array, index, seconds=0):
    array[array.box(index)] = np.ones((), array.dtype)
    os.utime(array.chunk_path(index), (seconds, seconds))
    return array.chunk_path(index)


def test_generated_slices_are_scored_by_the_99th_percentile_of_their_uncertainty(tmp_path, monkeypatch):
    monkeypatch.setattr(stitch, "SHARD_SHAPE", (3, 5, 20))
    volume = volume_of(tissue(2, 10, 10))
    plan = with_stores(plan_for(volume, sampler={"uncertainty": True}), tmp_path, (5, 10, 10))
    uncertainty = np.full((5, 10, 10), 9.9, np.float32)
    uncertainty[1, 0, 0] = 150
    uncertainty[2, 0, :2] = 10.1
    uncertainty[3, 9] = 500
    Array(plan.restored / "uncertainty/0")[0:5, 0:10, 0:10] = uncertainty
    expected = Reliability(slices=(1, 2, 3), scores=(0.05, 0.051, 1), threshold=0.05, reliable=1)
    assert SummaryBuilder(plan, volume).facts() == {"reliability": expected}


@pytest.mark.parametrize(
    ("planned", "window", "seconds_left"),
    [(0, 100, 3 * 100 / 2), (950, 100, 3 * 50 / 1), (0, 20, None), (0, 21, 3 * 21)],
)
def test_speed_is_that_of_the_recent_shards(planned, window, seconds_left, plan, monkeypatch):
    monkeypatch.setattr(written, "time", SimpleNamespace(time=lambda: 1000))
    (plan.folder / "plan.json").touch()
    os.utime(plan.folder / "plan.json", (planned, planned))
    for z, seconds in enumerate((500, 920, 980)):
        write_shard(Array(plan.finest_level), (z, 0, 0), seconds)
    assert written.measure_progress(plan, window) == ("restore", 0.5, seconds_left, bool(seconds_left))


def test_progress_of_a_tile_store_is_that_of_its_blocks(plan):
    (plan.folder / "plan.json").touch()
    plan = plan.but(tiling=plan.tiling.but(block=(1, 2, 2)))
    write_shard(add_tile_store(plan), (0, 1, 0, 0))
    assert written.measure_progress(plan, 1)[:2] == ("restore", 0.5)


def test_progress_of_stitching_is_that_of_the_coarser_levels(tmp_path, monkeypatch):
    monkeypatch.setattr(written, "time", SimpleNamespace(time=lambda: 1000))
    plan = with_stores(plan_for(VOLUME), tmp_path, (9, 6, 40))
    write_shard(Array(plan.finest_level), (0, 0, 0))
    assert written.measure_progress(plan, 100) == ("stitch", 0, None, True)
    level = create_array(plan.restored / "restored/1", (5, 3, 20), "uint8", chunk=(5, 3, 4))
    (plan.restored / "restored/2").mkdir()
    write_shard(level, (0, 0, 0), 500)
    write_shard(level, (0, 0, 1), 900)
    assert [written.measure_progress(plan, window) for window in (100, 101)] == [
        ("stitch", 0.4, None, False),
        ("stitch", 0.4, None, True),
    ]


@pytest.mark.parametrize(("stage", "count"), [("restore", 0), ("stitch", 1), ("pyramid", 2)])
def test_discarding_a_stage_keeps_the_work_of_earlier_ones(stage, count, plan):
    folders = [plan.restored / "restored/1/c", plan.finest_level / "c", plan.work]
    for folder in folders:
        folder.mkdir(parents=True, exist_ok=True)
    (plan.restored / "zarr.json").write_text('{"attributes": {}}')
    written.discard_chunks(plan, stage)
    assert [folder.exists() for folder in folders] == [False, count > 0, count > 0]
    assert markers(plan) == MARKERS[:count] and not (plan.restored / "zarr.json").exists()


def test_tile_store_is_removed_if_it_is_stale_or_used(plan):
    plan.work.mkdir()
    add_tile_store(plan)
    begun.remove_stale_tile_store(plan)
    assert plan.tiles.exists()
    begun.remove_used_tile_store(plan)
    assert not plan.tiles.exists() and not plan.strips.exists()
    add_tile_store(plan.but(restored_by=plan.source))
    write_manifest(plan.tiles)
    begun.remove_used_tile_store(plan)
    assert plan.tiles.exists()
    begun.remove_stale_tile_store(plan)
    assert not plan.tiles.exists()


def test_finished_volume_marks_its_empty_part_and_has_no_leftovers(specimen, tmp_path):
    values = specimen[:7:3, :48, :128].copy()
    values[..., 48:] = 120
    dataset = write_volume(tmp_path / "a.ome.zarr", values, (30, 10, 10))
    settings = Restoration(dataset="a", model="m", sampler={"empty": "mark"})
    plan = make_plan(dataset, model_folder("linear"), settings, tmp_path / "out/plan.json")
    restore(plan, 1, 1, "cpu")
    stitch.stitch(plan, 1, 1)
    stitch.pyramid(plan)
    layer = Array(plan.restored / "empty/0")[:, :, :]  # in blocks of 4 pixels
    assert not layer[::3].any(), "measured slices are never empty"
    assert not layer[1, :, :8].any() and (layer[1, :, -8:] == 255).all()
    assert 0.4 < open_volume(plan.restored).facts.empty.share < 80 / 128
    assert not plan.work.exists()
