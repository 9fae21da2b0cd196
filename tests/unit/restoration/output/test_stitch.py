"""After the workers: summaries, metadata, the measurement of progress, and the removal of lost parts."""

import json
import os
from types import SimpleNamespace

import numpy as np
import pytest
from helpers import INTENSITY, write_volume
from made_up_plans import plan_for, tissue, volume_of, with_stores

from emdiffuse.config import Restoration
from emdiffuse.config.shipped import model_folder
from emdiffuse.restoration.output import stitch
from emdiffuse.restoration.output.stitch import SummaryBuilder
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.running import written
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.errors import StoreError
from emdiffuse.stores.array import Array, create_array
from emdiffuse.stores.facts import DenoisingSummary, Reliability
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
    if stage != "restore":  # which would leave a finished result alone
        (plan.restored / "zarr.json").write_text('{"attributes": {}}')
    written.discard_chunks(plan, stage)
    assert [folder.exists() for folder in folders] == [False, count > 0, count > 0]
    assert markers(plan) == MARKERS[:count] and not (plan.restored / "zarr.json").exists()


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


def finished_with_ones(folder, model, facts, **sampler):
    """Return the plan of a finished restoration of 3 x 8 x 66 voxels, whose workers wrote only ones."""
    dataset = write_volume(folder / "a.ome.zarr", tissue(3, 8, 66), (40, 10, 10), **facts)
    settings = Restoration(dataset="a", model="m", sampler=sampler)
    plan = make_plan(dataset, model, settings, folder / "out/plan.json")
    for name in plan.outputs:
        write_shard(Array(plan.restored / name / "0"), (0, 0, 0))
    stitch.stitch(plan, 1, 1)
    stitch.pyramid(plan)
    return plan


def metadata(node):
    return json.loads((node / "zarr.json").read_bytes())


def levels(image):
    """Return the voxel size and the position of each level of an OME-Zarr image, by its path."""
    steps = {level["path"]: level["coordinateTransformations"] for level in image["datasets"]}
    return {path: (scale["scale"], shift["translation"]) for path, (scale, shift) in steps.items()}


def test_other_viewers_find_every_level_of_every_output_and_its_contrast(small_model, tmp_path):
    plan = finished_with_ones(tmp_path, small_model, {"thickness": 1}, samples=2, steps=2)
    root, restored, uncertainty = (
        metadata(plan.restored / name)["attributes"]["ome"] for name in ("", "restored", "uncertainty")
    )
    # The first of the four slices within a thick one lies 15 nm before its centre.
    fine, coarse = ([10, 10, 10], [-15, 0, 0]), ([20, 20, 20], [-10, 5, 5])
    assert levels(restored["multiscales"][0]) == {"0": fine, "1": coarse}
    assert levels(root["multiscales"][1]) == {"uncertainty/0": fine, "uncertainty/1": coarse}
    assert "not measured" in root["multiscales"][0]["metadata"]["description"]
    window = restored["omero"]["channels"][0]["window"]
    assert (window["start"], window["end"]) == (INTENSITY["low"], INTENSITY["high"])
    assert "omero" not in uncertainty and "omero" not in root


def test_movie_keeps_its_time_axis_and_its_display_range(image_models, tmp_path):
    facts = {"kind": "images", "display": {"frames": True, "interval": 0.5, "window": (3, 9)}}
    plan = finished_with_ones(tmp_path, image_models / "emdiffuse-n", facts)
    root = metadata(plan.restored)["attributes"]["ome"]
    assert levels(root["multiscales"][0])["restored/1"] == ([0.5, 20, 20], [0, 5, 5])
    assert Array(plan.restored / "restored/1").shape == (3, 4, 33)
    for array in ("restored/0", "restored/1", "empty/0"):
        assert metadata(plan.restored / array)["dimension_names"] == ["t", "y", "x"]
    assert root["omero"]["channels"][0]["window"]["end"] == 9


def test_last_stage_removes_what_killed_jobs_left_and_notices_a_lost_shard(tmp_path):
    plan = finished_with_ones(tmp_path, model_folder("linear"), {})
    nodes = ("", "restored", "restored/1")
    leftovers = [plan.restored / node / ".zarr.json.partial-7" for node in nodes]
    for file in leftovers:
        file.touch()
    stitch.pyramid(plan)
    assert not any(file.exists() for file in leftovers)

    for name in MARKERS:
        (plan.folder / name).touch()
    (plan.finest_level / "c/0/0/0").unlink()
    with pytest.raises(StoreError, match=r"c/0/0/0: .*missing"):
        stitch.pyramid(plan)
    assert markers(plan) == []


def test_description_names_all_that_made_a_volume():
    plain = plan_for(VOLUME).facts.but(dataset="liver", model="filler", weights="0a1b")
    denoising = DenoisingSummary(model="cleaner", weights="2c3d", slices=1, replaced=1, in_part=0)
    described = stitch.describe_origin(plain.but(denoising=denoising))
    assert all(word in described for word in ("liver", "filler", "0a1b", "cleaner", "2c3d"))
    assert "aligned" not in described and "denoiser" not in stitch.describe_origin(plain)
    assert "cubic" in stitch.describe_origin(plain.but(weights=None))
