"""Realistic faults: killed and doubled workers, a full disk, damaged chunks, changed inputs.

After each of them, a restart gives the bytes of an undisturbed run. Workers are separate processes that run
the command line, like the workflow's jobs. Level 0 has four shards: two workers share these, and the strips
along their border; three workers share the tiles.
"""

import shutil
import signal
from pathlib import Path

import pytest
import torch
from exhaustive import marked
from helpers import raw_file, write_volume
from restoring import content, cut, flip, plan_in_small_shards, run, settings, small_shards
from safetensors.torch import load_file, save_file

from emdiffuse.evaluation.history import result_description
from emdiffuse.restoration.output.stitch import pyramid, stitch
from emdiffuse.restoration.output.verify import verify_restoration
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.plans.plan import open_input, read_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.errors import StoreError
from emdiffuse.stores.array import Array
from emdiffuse.stores.facts import EMPTY_LAYER


@pytest.fixture(scope="module")
def reference(dataset, small_model, tmp_path_factory):
    """The plan of an undisturbed restoration."""
    torch.set_num_threads(1)
    plan = plan_in_small_shards(dataset, small_model, tmp_path_factory.mktemp("reference"))
    start_again(plan)
    return plan


@pytest.fixture
def plan(dataset, small_model, tmp_path):
    """The plan of the reference, in another folder."""
    torch.set_num_threads(1)
    return plan_in_small_shards(dataset, small_model, tmp_path)


@pytest.fixture
def finished(reference, tmp_path):
    """The plan of a copy of the reference."""
    return read_plan(shutil.copytree(reference.folder, tmp_path / "copy") / "plan.json")


def stages(plan, workers=1):
    """Return the commands from plan to volume, stage by stage."""
    path = plan.folder / "plan.json"
    shares = [
        [
            (
                stage,
                path,
                "--worker",
                f"{n}-of-{workers}",
                "--done",
                plan.folder / f"{mark}-{n}-of-{workers}.done",
            )
            for n in range(1, workers + 1)
        ]
        for stage, mark in (("restore", "restored"), ("stitch", "stitched"))
    ]
    return [*shares, [("pyramid", path)]]


def start_again(plan):
    """Run the commands not marked as done, like a restarted workflow."""
    path = plan.folder / "plan.json"
    for stage, mark in ((restore, "restored"), (stitch, "stitched")):
        if not (plan.folder / f"{mark}-1-of-1.done").exists():
            stage(read_plan(path), 1, 1)
            (plan.folder / f"{mark}-1-of-1.done").touch()
    pyramid(read_plan(path), result_description(read_plan(path)))


@pytest.mark.parametrize("count", [2, 3], ids=["shards", "tiles"])
def test_restoration_survives_repeatedly_killed_workers(plan, reference, start, count):
    """Each attempt is killed just before one of its files would have been complete."""
    strips_at_kills = []
    for commands in stages(plan, count):
        for renames in (2, 5, None):
            workers = [start(*command, interrupt=(renames, signal.SIGKILL)) for command in commands]
            for worker in workers:
                worker.join()
            if any(worker.exitcode == -signal.SIGKILL for worker in workers):
                strips_at_kills.append(len(list(plan.strips.glob("*/*.npz"))))
        assert all(worker.exitcode == 0 for worker in workers)
    assert len(strips_at_kills) > 3 and all(strips_at_kills[:2])
    assert content(plan.restored) == content(reference.restored)


@pytest.mark.parametrize(
    ("stage", "count", "before"),
    [
        (0, 2, "strips/*/*.npz"),
        (0, 2, "restored/0/c/*/*/*"),
        (0, 3, "restored-*.done"),
        (1, 1, "restored/1/zarr.json"),
        (1, 1, "restored/1/c/*/*/*"),
        (1, 1, "empty/0/c/*/*/*"),
        (1, 1, "stitched-*.done"),
        (2, 1, "restored.ome.zarr/.zarr.json.kept"),
        (2, 1, "restored.ome.zarr/zarr.json"),
    ],
)
@pytest.mark.parametrize("moment", [pytest.param("touch", marks=pytest.mark.exhaustive), "replace"])
def test_worker_that_outlives_its_run_changes_nothing(
    plan, start, tmp_path_factory, stage, count, before, moment
):
    """It is paused as it begins to write a file, or is about to rename it; meanwhile the settings change."""
    for run_stage in (restore, stitch)[:stage]:
        run_stage(plan, 1, 1)
    log = tmp_path_factory.mktemp("log") / "log"
    with start.paused(*stages(plan, count)[stage][0], before=before, moment=moment, log=log) as worker:
        plan_in_small_shards(plan.input, plan.model, plan.folder, seed=4)
        untouched = content(plan.folder)
    assert worker.exitcode == 1 and "replaced" in log.read_text()
    assert content(plan.folder) == untouched


@pytest.mark.slow
@pytest.mark.parametrize("count", marked([3, 2], 2), ids=["tiles", "shards"])
def test_duplicate_workers_do_not_change_the_result(plan, reference, start, count):
    for commands in stages(plan, count)[:2]:
        workers = [start(*command) for command in 2 * commands]
        for worker in workers:
            worker.join()
        assert [worker.exitcode for worker in workers] == [0] * 2 * count
    pyramid(plan, result_description(plan))
    assert content(plan.restored) == content(reference.restored)


@pytest.mark.parametrize("stage", [0, 1, 2])
def test_restoration_resumes_after_a_full_disk(dataset, small_model, reference, start, small_disk, stage):
    disk, leave = small_disk
    plan = plan_in_small_shards(dataset, small_model, disk)
    for number, commands in enumerate(stages(plan)):
        if number == stage:
            leave(room=40_000 if stage < 2 else 8_000)
            log = disk.parent / "log"
            worker = start(*commands[0], log=log)
            worker.join()
            lines = [line for line in log.read_text().splitlines() if "INFO" not in line]
            assert worker.exitcode == 1 and len(lines) == 1, lines
            assert lines[0].startswith("error: ") and str(disk) in lines[0]
            assert not (plan.restored / "zarr.json").exists()
            leave(room=None)
        worker = start(*commands[0])
        worker.join()
        assert worker.exitcode == 0
    assert content(plan.restored) == content(reference.restored)


@pytest.mark.each_value_once
@pytest.mark.parametrize("damage", [flip, cut, Path.unlink])
@pytest.mark.parametrize("count", [2, 3], ids=["shards", "tiles"])
def test_strips_that_are_lost_between_two_workers_are_recomputed(plan, reference, damage, count):
    restore(plan, 1, count)
    strips = list(plan.strips.glob("*/*.npz"))
    assert strips
    damage(strips[0])
    for worker in (*range(2, count + 1), 1):
        restore(plan, worker, count)
    (plan.folder / "restored-1-of-1.done").touch()
    start_again(plan)
    assert content(plan.restored) == content(reference.restored)


def test_only_the_lost_shard_is_rewritten(finished, reference):
    plan = finished
    (plan.restored / "zarr.json").unlink()
    Array(plan.restored / "restored/0").chunk_path((0, 0, 0)).unlink()
    with pytest.raises(StoreError, match=r"restored/0/c/0/0/0: .*missing"):
        start_again(plan)
    assert not (plan.restored / "zarr.json").exists()
    start_again(plan)
    assert content(plan.restored) == content(reference.restored)


PARTS = [
    "restored/0/c/0/0/0",
    "uncertainty/0/c/0/0/0",
    "restored/1/c/0/0/0",
    "zarr.json",
    "restored/zarr.json",
    "uncertainty/0/zarr.json",
    "restored/1/zarr.json",
    "uncertainty",
    "restored/1",
]
DAMAGED_PARTS = [
    # each part meets one kind of damage in every run, and the other two in an exhaustive one
    pytest.param(part, damage, marks=() if number % 3 == kind else pytest.mark.exhaustive)
    for number, part in enumerate(PARTS)
    for kind, damage in enumerate((flip, cut, Path.unlink))
]


@pytest.mark.parametrize(("part", "damage"), DAMAGED_PARTS)
def test_lost_parts_of_a_finished_volume_are_detected_and_rebuilt(finished, reference, part, damage, caplog):
    """The lost part is any file or folder of any level; intact shards of level 0 are not rewritten."""
    plan = finished
    verify_restoration(plan.folder / "plan.json")
    lost = plan.restored / part
    if lost.is_dir():
        shutil.rmtree(lost)
    elif damage is flip and lost.name == "zarr.json":
        lost.write_text(lost.read_text().replace("{", "[", 1))
    else:
        damage(lost)
    kept = {path: path.stat().st_mtime_ns for path in plan.restored.glob("*/0/c/0/0/0") if path != lost}
    kept = {
        path: time for path, time in kept.items() if EMPTY_LAYER not in path.parts
    }  # small; made with the metadata
    before = content(plan.folder)
    with pytest.raises(StoreError, match=r"restored\.ome\.zarr --repair"):
        verify_restoration(plan.folder / "plan.json")
    assert str(lost) in caplog.text
    assert content(plan.folder) == before, "what is only looked at is not changed"
    with small_shards():
        verify_restoration(plan.folder / "plan.json", repair=True)
    start_again(plan)
    verify_restoration(plan.folder / "plan.json")
    assert content(plan.restored) == content(reference.restored)
    assert part == "uncertainty" or {path: path.stat().st_mtime_ns for path in kept} == kept


@pytest.mark.parametrize("change", ["sources", "values", "size", "missing"])
def test_changed_input_is_refused(specimen, small_model, tmp_path, change):
    values = specimen[:19:6, :64, :64]
    path = write_volume(tmp_path / "a.ome.zarr", values, (60, 10, 10), sources=[raw_file("1")])
    make_plan(path, small_model, settings(steps=1, samples=1), tmp_path / "plan.json")
    restore(read_plan(tmp_path / "plan.json"), 1, 1, "cpu")
    facts = {"sources": [raw_file("2" if change == "sources" else "1")]}
    if change == "values":
        facts["intensity"] = {"low": 10.0, "high": 230.0}
    if change == "missing":
        facts["missing"] = [1]
    write_volume(path, values, (50 if change == "size" else 60, 10, 10), **facts)
    for stage in (restore, stitch):
        with pytest.raises(StoreError, match=r"a\.ome\.zarr: changed"):
            stage(read_plan(tmp_path / "plan.json"), 1, 1)
    plan = run(path, small_model, tmp_path, steps=1, samples=1)
    again = run(path, small_model, tmp_path / "again", steps=1, samples=1)
    assert content(plan.restored) == content(again.restored)


def test_input_that_is_replaced_under_a_worker_is_not_read(dataset, small_model, tmp_path):
    path = shutil.copytree(dataset, tmp_path / "a.ome.zarr")
    volume = open_input(make_plan(path, small_model, settings(), tmp_path / "plan.json"))
    write_volume(path, 255 - Array(dataset / "0")[:, :, :], (60, 10, 10))
    with pytest.raises(StoreError, match="replaced"):
        volume.array[:, :, :]


def test_changed_model_is_refused(dataset, small_model, tmp_path):
    model = shutil.copytree(small_model, tmp_path / "model")
    mean = {"steps": 1, "samples": 1, "texture": None}
    make_plan(dataset, model, settings(**mean), tmp_path / "plan.json")
    restore(read_plan(tmp_path / "plan.json"), 1, 2, "cpu")
    weights = load_file(model / "model.safetensors")
    save_file({name: value * 1.1 for name, value in weights.items()}, model / "model.safetensors")
    with pytest.raises(StoreError, match="model: changed"):
        restore(read_plan(tmp_path / "plan.json"), 2, 2, "cpu")
    plan = run(dataset, model, tmp_path, **mean)
    again = run(dataset, model, tmp_path / "again", **mean)
    assert content(plan.restored) == content(again.restored)


def test_leftovers_of_killed_writers_are_not_part_of_the_volume(finished, reference):
    plan = finished
    (plan.restored / "zarr.json").unlink()
    for left in (
        "restored/0/c/0/0/0.__lock",
        "restored/0/c/0/0/.0.partial-0123abcd",
        "restored/..zarr.json.kept.partial-0123abcd",
        ".zarr.json.abc",
    ):
        (plan.restored / left).touch()
    start_again(plan)
    assert content(plan.restored) == content(reference.restored)
