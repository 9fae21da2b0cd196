"""After the workers: summaries, metadata, the measurement of progress, and the removal of lost parts."""

import json
import os
from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
from made_up_plans import plan_for, record_calls, tissue, volume_of, with_stores
from restoring import add_tile_store

from emdiffuse.restoration.compat import begun
from emdiffuse.restoration.output import stitch, verify, written
from emdiffuse.restoration.output.stitch import SummaryBuilder
from emdiffuse.restoration.planning import plan as plans
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.manifest import write_manifest
from emdiffuse.stores.array import Array, create_array
from emdiffuse.stores.facts import DenoisingSummary, Reliability, RestoredMetadata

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


def test_empty_blocks_are_marked_and_counted_part_by_part(tmp_path, monkeypatch):
    def weights(regions, slices):
        return np.tile([1, 0.75, 0] if slices[0] else [1, 1, 0], (2, 1))

    monkeypatch.setattr(stitch, "SHARD_SHAPE", (6, 4, 8))
    monkeypatch.setattr(stitch.EmptyRegions, "weights", weights)
    volume = volume_of(tissue(3, 6, 10))
    plan = with_stores(plan_for(volume, sampler={"empty": "mark"}), tmp_path)
    create_array(plan.restored / "empty/0", (9, 2, 3), "uint8", chunk=(6, 2, 3))
    builder = SummaryBuilder(plan, volume)
    assert builder.parts == {(0, 0, 0): np.s_[0:6, 0:6, 0:10], (1, 0, 0): np.s_[6:9, 0:6, 0:10]}
    summary = builder.facts()["empty"]
    assert (summary.share, summary.block, summary.contrast, summary.noisy) == (0.375, 4, 0.05, 1.5)
    real, first, second = [0, 0, 0], [0, 0, 255], [0, 64, 255]
    assert builder.layer[:, :, :][:, 1].tolist() == [real, *[first] * 3, real, *[second] * 3, real]
    assert sorted(path.relative_to(plan.summaries).as_posix() for path in plan.summaries.glob("*/*")) == [
        "0/0-0.npz",
        "1/0-0.npz",
    ]
    monkeypatch.delattr(stitch.EmptyRegions, "weights")
    assert builder.facts() == {"empty": summary}


def test_part_covers_one_shard_of_the_layer():
    plan = plan_for(VOLUME, images=True, scale=2, sampler={"empty": "mark"}, shape=(3, 4097, 4098))
    parts = SummaryBuilder(plan, VOLUME).parts
    assert len(parts) == 4 and parts[0, 1, 1] == np.s_[0:3, 4096:4097, 4096:4098]
    assert SummaryBuilder(plan_for(VOLUME), VOLUME).facts() == {}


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


def test_lost_shards_are_recomputed_unless_they_belong_to_the_input(plan):
    shard = write_shard(Array(plan.finest_level), (0, 0, 0))
    errors = [SimpleNamespace(chunk=path, damage="cut") for path in (shard, shard.with_name("1"), plan.input)]
    assert stitch._discard_lost_shards(plan, errors) is errors[2] and markers(plan) == MARKERS
    with pytest.raises(StoreError):
        stitch._discard_lost_shards(plan.but(facts=plan.facts.but(made=plan.source)), errors[:2])
    assert shard.exists()
    assert str(stitch._discard_lost_shards(plan, errors[:2])).startswith(
        f"{shard}: this shard is cut; start again"
    )
    assert not shard.exists() and markers(plan) == []


@pytest.mark.parametrize(
    ("worker", "workers", "label"), [(1, 1, "stitching"), (2, 2, "stitching, worker 2 of 2")]
)
def test_stitch_worker_builds_its_coarser_shards_and_summaries(worker, workers, label, plan, monkeypatch):
    built, labels = [], []
    pyramid = SimpleNamespace(
        level_to_divide=lambda workers: 1,
        levels=[None, SimpleNamespace(grid=(1, 1, 2))],
        dependencies=lambda level, root: [(0, root), (level, root)],
        build=lambda *shard: built.append(shard),
    )
    record_calls(monkeypatch, stitch, "open_input")
    record_calls(monkeypatch, stitch, "open_pyramids", {"restored": pyramid})
    record_calls(
        monkeypatch, stitch, "SummaryBuilder", SimpleNamespace(parts="abc", summarise_part=built.append)
    )
    monkeypatch.setattr(stitch, "progress", lambda items, count, text, unit: labels.append(text) or items)
    stitch.stitch(plan, worker, workers, plan.folder / "done")
    everything = [(1, (0, 0, 0)), (1, (0, 0, 1)), "a", "b", "c"]
    assert built == (everything if workers == 1 else everything[1::2])
    assert labels[0] == f"{label}: coarser levels" and (plan.folder / "done").exists()


@pytest.mark.parametrize("frames", [False, True])
def test_finished_volume_has_its_metadata_and_no_leftovers(frames, tmp_path, monkeypatch):
    volume = replace(volume_of(tissue(2, 6, 10)), translation=(1, 2, 3))
    record_calls(monkeypatch, plans, "open_volume", volume)
    record_calls(monkeypatch, stitch, "open_input", volume)
    facts = {"display": volume.facts.display.but(frames=frames)}
    plan = plan_for(volume, images=True, sampler={"empty": "mark"}, facts=facts, folder=tmp_path)
    plans.create_output(plan, "restored", np.dtype("u1"))
    write_shard(Array(plan.finest_level), (0, 0, 0))
    leftover = plan.finest_level / ".zarr.json.partial-1"
    leftover.touch()
    completed = record_calls(monkeypatch, stitch.Pyramid, "complete")
    stitch.pyramid(plan, "a description")

    def metadata(path):
        return json.loads((plan.restored / path / "zarr.json").read_text())

    whole, layer = (metadata(path)["attributes"]["ome"] for path in ("", "empty"))
    (image,) = whole["multiscales"]
    assert (
        image["metadata"] == {"description": "a description"} and image["datasets"][0]["path"] == "restored/0"
    )
    assert [whole["omero"]["channels"][0]["window"][end] for end in ("start", "end")] == [20, 220]
    assert layer["multiscales"][0]["datasets"][0]["coordinateTransformations"][0]["scale"] == [
        1 if frames else 40,
        40,
        40,
    ]
    axes = [axis["name"] for axis in image["axes"]]
    assert axes == metadata("restored/0")["dimension_names"] == metadata("empty/0")["dimension_names"]
    assert axes == list("tyx" if frames else "zyx")
    assert metadata("empty/0")["attributes"]["hash"] == plan.hash
    assert not leftover.exists() and not plan.work.exists() and len(completed) == 1


def test_origin_names_the_models():
    facts = RestoredMetadata(dataset="a", version="1", model="m", task="vemdiffuse-i", estimator="mean")
    start = "restored from the dataset 'a' by emdiffuse 1 with"
    assert (
        stitch.describe_origin(facts)
        == f"{start} 'cubic interpolation' (vemdiffuse-i, no network); computed, not measured"
    )
    facts = facts.but(weights="w", denoising=DenoisingSummary(model="n", weights="v", slices=1, replaced=1))
    assert stitch.describe_origin(facts) == (
        f"{start} the model 'm' (vemdiffuse-i, mean, weights SHA-256 w) "
        "and the denoiser 'n' (weights SHA-256 v); computed, not measured"
    )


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


def test_kept_slabs_hardly_count_as_progress(plan):
    (plan.folder / "plan.json").touch()
    plan.work.mkdir()
    plan.kept_file.write_text("[0]")
    write_shard(Array(plan.finest_level), (0, 0, 0))
    assert written.measure_progress(plan, 1).fraction == 1 / (6 + 5 * 6 * 40)
    assert written.describe_kept(plan.but(shape=(129, 6, 40))) == "33 % kept from the earlier result"
    plan.kept_file.write_text("[0, 1]")
    assert written.describe_kept(plan.but(shape=(128, 6, 40))) == "100 % kept from the earlier result"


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


@pytest.mark.parametrize(
    ("node", "index", "repair", "count"),
    [
        ("restored/0", (0,), True, 0),
        ("restored/0", None, True, 0),
        ("restored/1", (0,), True, 1),
        ("empty/0", (0,), True, 1),
        ("restored", None, True, 2),
        ("restored/0", (0,), False, 2),
    ],
)
def test_repair_reruns_the_stages_that_wrote_a_lost_file(node, index, repair, count, plan, monkeypatch):
    loss = SimpleNamespace(node=plan.restored / node, index=index, file=plan.folder / "lost")
    (plan.restored / "zarr.json").touch()
    loss.file.touch()
    record_calls(monkeypatch, verify, "read_plan", plan)
    record_calls(monkeypatch, verify, "open_volume", VOLUME)
    searches = record_calls(monkeypatch, verify, "find_lost_files", ([loss], 7))
    reports = record_calls(monkeypatch, verify, "report_lost_files")
    created = record_calls(monkeypatch, verify, "create_output")
    verify.verify_restoration(plan.folder, *[True] * repair)
    assert searches == [(plan.restored, ["restored/0"], (1, 1))] and reports == [
        (plan.restored, [loss], 7, repair)
    ]
    assert markers(plan) == MARKERS[:count] and loss.file.exists() == (count == 2)
    assert (plan.restored / "zarr.json").exists() != repair
    assert len(created) == (node == "restored/0" and index is None)


def test_plan_file_is_found_from_its_folder_or_a_neighbour(tmp_path):
    path = tmp_path / "plan.json"
    assert [verify.find_plan_file(each) for each in (tmp_path, path)] == [None, path]
    path.touch()
    assert [verify.find_plan_file(each) for each in (tmp_path, tmp_path / "restored.ome.zarr")] == [
        path,
        path,
    ]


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


def test_missing_shard_of_an_unfinished_volume_is_repaired(plan, monkeypatch):
    loss = SimpleNamespace(node=plan.finest_level, index=(0, 0, 0), file=plan.finest_level / "c/0/0/0")
    record_calls(monkeypatch, verify, "read_plan", plan)
    record_calls(monkeypatch, verify, "find_lost_files", ([loss], 7))
    record_calls(monkeypatch, verify, "report_lost_files")
    verify.verify_restoration(plan.folder, repair=True)
    assert markers(plan) == []


def test_summary_is_named_after_the_row_and_column_of_its_part(tmp_path, monkeypatch):
    monkeypatch.setattr(stitch, "SHARD_SHAPE", (3, 2, 2))
    record_calls(monkeypatch, SummaryBuilder, "_histograms", np.zeros(1))
    plan = with_stores(plan_for(VOLUME, images=True, sampler={"uncertainty": True}), tmp_path)
    SummaryBuilder(plan, VOLUME).summarise_part((0, 0, 4))
    assert [path.name for path in plan.summaries.glob("0/*")] == ["0-4.npz"]
