"""A cluster job is requeued at its time limit only if it has saved work."""

import threading
import time

import pytest

from emdiffuse.project.running import events
from emdiffuse.project.running.status.jobs import Job
from emdiffuse.runtime.slurm import commands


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

    monkeypatch.setattr(commands, "insist", slurm)
    monkeypatch.setattr(time, "sleep", pauses.append)
    (tmp_path / file).parent.mkdir(parents=True)
    (tmp_path / file).touch()
    job = Job("acquire", {"dataset": "a"}, [], "")
    events.watch("7", lambda: events.has_new_files(job.work_folders(tmp_path), since=0))
    assert requeues == ([commands.parse_seconds(limit) - 60] if requeued else [])


def test_steps_of_a_job_leave_the_watching_to_its_first_process(monkeypatch):
    watched = []
    monkeypatch.setattr(threading.Thread, "start", lambda thread: watched.append(thread))
    monkeypatch.setenv(events.WATCHED_VARIABLE, "")
    for job in ("7", "7", "8"):
        monkeypatch.setenv("SLURM_JOB_ID", job)
        events.requeue_before_time_limit(bool)
    assert len(watched) == 2
