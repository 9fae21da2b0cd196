"""A cluster job is requeued at its time limit only if it has saved work."""

import math
import threading
import time
from types import SimpleNamespace
from unittest.mock import Mock, call

import pytest

from emdiffuse.config import Restoration, layout
from emdiffuse.project.running import events
from emdiffuse.project.running.status.jobs import Job
from emdiffuse.runtime.journal import partial_store
from emdiffuse.runtime.slurm import commands
from emdiffuse.writers import WRITING_ACTIVITY


@pytest.mark.parametrize(
    ("limit", "restarts", "file", "requeued"),
    [
        ("01:00:00", 0, "results/acquired/.a.ome.zarr.acquiring/store/0/c/0", True),
        ("1-00:00:00", 3, "results/acquired/.a.ome.zarr.acquiring/store/0/c/0", True),
        ("01:00:00", 0, "results/acquired/.a.ome.zarr.acquiring/store/.0.partial-1", False),
        ("01:00:00", 0, "results/acquired/.b.ome.zarr.acquiring/store/0/c/0", False),
        ("01:00:00", events.MAX_REQUEUES, "results/acquired/.a.ome.zarr.acquiring/0", False),
        ("UNLIMITED", 0, "results/acquired/.a.ome.zarr.acquiring/0", False),
    ],
)
def test_job_is_requeued_a_minute_before_its_limit(limit, restarts, file, requeued, tmp_path, monkeypatch):
    pauses, requeues = [], []

    def slurm(*command):
        if "requeue" in command:
            requeues.append(sum(pauses))
        minutes, seconds = divmod(int(sum(pauses)), 60)
        return (
            f"JobId=7 Restarts={restarts} RunTime={minutes // 60}:{minutes % 60}:{seconds} TimeLimit={limit}"
        )

    monkeypatch.setattr(commands, "output_with_retries", slurm)
    monkeypatch.setattr(time, "sleep", pauses.append)
    (tmp_path / file).parent.mkdir(parents=True)
    (tmp_path / file).touch()
    job = Job("acquire", {"dataset": "a"}, [], "")
    events.watch_time_limit("7", lambda: events.has_new_files(job.work_folders(tmp_path), since=0))
    assert requeues == ([commands.parse_seconds(limit) - 60] if requeued else [])


def test_steps_of_a_job_leave_the_watching_to_its_first_process(monkeypatch):
    watched = []
    monkeypatch.setattr(events, "watch_time_limit", lambda *arguments: watched.append(arguments))
    monkeypatch.setattr(threading.Thread, "start", lambda thread: thread.daemon and thread.run())
    monkeypatch.setenv(events.WATCHED_VARIABLE, "")
    for job in ("7", "7", "8"):
        monkeypatch.setenv("SLURM_JOB_ID", job)
        events.requeue_before_time_limit(bool)
    assert watched == [("7", bool, 200), ("8", bool, 200)]


def run_in(folder, **resources):
    """Return what the watch knows of a run that exports the restorations of two datasets."""
    items = [Restoration(dataset=name, model="m") for name in "ab"]
    return SimpleNamespace(
        folder=folder,
        results=folder / "results",
        config=SimpleNamespace(export="hdf5", restorations=items),
        invocation=SimpleNamespace(resources=lambda rule: resources),
        name_of=str,
    )


def test_export_has_saved_work_once_it_has_recorded_a_band_of_its_own(tmp_path):
    run = run_in(tmp_path)
    own, other = (Job("export_result", {"dataset": name, "model": "m"}, [], "") for name in "ab")
    out = layout.exported_path(run.results, run.config.restorations[0].file_name, "hdf5")
    with partial_store(out, WRITING_ACTIVITY, "key") as store:
        (store.path / "output.h5").touch()
        assert not events.has_saved_work(run, own, since=0)
        store.journal.map("bands", list, 1, "writing", "part")
        assert events.has_saved_work(run, own, since=0)
        assert not events.has_saved_work(run, other, since=0)
        assert not events.has_saved_work(run, own, since=time.time() + 60)


@pytest.mark.parametrize(
    ("rule", "resources", "limit"),
    [("train", {}, math.inf), ("train", {"requeues": "3"}, 3), ("restore", {}, events.MAX_REQUEUES)],
)
def test_only_the_user_limits_the_requeues_of_a_training(tmp_path, rule, resources, limit):
    assert events.requeue_limit(run_in(tmp_path, **resources), [Job(rule, {}, [], "")]) == limit


@pytest.mark.parametrize(("run_times", "pauses"), [([538, 539], [20, 2]), ([20, 400, 540], [20, 520, 140])])
def test_time_left_is_read_again_after_each_pause(monkeypatch, run_times, pauses):
    calls = Mock()
    calls.enclosing_job_state.side_effect = [Mock(time_limit=600, run_time=t, restarts=0) for t in run_times]
    for name in ("enclosing_job_state", "time", "logger", "requeue"):
        monkeypatch.setattr(events, name, getattr(calls, name))
    events.watch_time_limit("7", lambda: True)
    assert calls.time.sleep.mock_calls == list(map(call, pauses))
    assert calls.mock_calls[-2:] == [
        call.logger.warning("SLURM job 7 is close to its time limit, and continues after it is requeued"),
        call.requeue("7"),
    ]
