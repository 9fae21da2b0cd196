"""What follows from the states in which SLURM reports a submitted training."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from emdiffuse.runtime.errors import LaunchError
from emdiffuse.runtime.slurm.jobs import JobState
from emdiffuse.training import slurm, submission

RUNNING = JobState("m", "RUNNING", "None", "n1", "0:0", 0)
REQUEUED = replace(RUNNING, state="PENDING", nodes="", restarts=1)
FAILED = replace(RUNNING, state="FAILED", exit_code="3:0")
LATE = submission.GRACE_SECONDS + 2


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    """A cluster whose `report` shows the watch of job 7 a state at some time."""
    cluster = SimpleNamespace(down=[], cancelled=[])
    watch = submission._Watch("7", "job 7", SimpleNamespace(path=tmp_path / "log"))
    monkeypatch.setattr(slurm, "nodes_down", lambda nodes: cluster.down)
    monkeypatch.setattr(slurm, "cancel", cluster.cancelled.append)

    def report(state, now):
        monkeypatch.setattr(submission, "query_job", lambda job: state)
        watch.poll(now)

    cluster.report = report
    return cluster


@pytest.mark.parametrize(("state", "reason"), [(FAILED, "exit code 3"), (None, "no longer lists it")])
def test_ended_job_gets_time_for_its_result_to_appear(cluster, state, reason):
    cluster.report(state, 1)
    cluster.report(state, 2)
    assert not cluster.cancelled
    with pytest.raises(LaunchError, match=reason):
        cluster.report(state, LATE)
    assert cluster.cancelled == ["7"]


def test_requeued_job_is_followed_unless_its_node_was_lost(cluster):
    cluster.report(RUNNING, 1)
    cluster.report(REQUEUED, LATE)
    cluster.report(replace(RUNNING, restarts=1), 2 * LATE)
    assert not cluster.cancelled
    cluster.down = ["n1"]
    with pytest.raises(LaunchError, match="n1 was lost"):
        cluster.report(REQUEUED, 3 * LATE)


def test_job_that_failed_by_preemption_is_submitted_again(cluster):
    preempted = replace(FAILED, preempted=True)
    cluster.report(preempted, 1)
    with pytest.raises(submission.Preempted):
        cluster.report(preempted, LATE)
