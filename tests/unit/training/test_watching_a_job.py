"""What follows from the states in which SLURM reports a submitted training."""

from types import SimpleNamespace

import pytest

from emdiffuse.runtime.errors import LaunchError
from emdiffuse.runtime.slurm.jobs import JobState
from emdiffuse.training import slurm, submission

RUNNING = JobState("m", "RUNNING", "None", "n1", "0:0", 0)
REQUEUED = RUNNING._replace(state="PENDING", nodes="", restarts=1)
FAILED = RUNNING._replace(state="FAILED", exit_code="3:0")
LATE = submission.GRACE_SECONDS + 2


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    """A cluster whose `report` shows the watch of job 7 a state at some time."""
    cluster = SimpleNamespace(down=[], cancelled=[], warnings=[])
    monkeypatch.setattr(submission.logger, "warning", cluster.warnings.append)
    watch = submission._Follower("7", "job 7", SimpleNamespace(path=tmp_path / "log"), 5)
    monkeypatch.setattr(slurm, "nodes_down", lambda nodes: cluster.down)
    monkeypatch.setattr(slurm, "cancel", cluster.cancelled.append)

    def report(state, now):
        monkeypatch.setattr(submission, "query_job", lambda job: state)
        watch.poll(now)

    cluster.report = report
    cluster.watch = watch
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
    cluster.report(RUNNING._replace(restarts=1), 2 * LATE)
    assert not cluster.cancelled
    cluster.down = ["n1"]
    with pytest.raises(LaunchError, match="n1 was lost"):
        cluster.report(REQUEUED, 3 * LATE)


def test_job_that_failed_by_preemption_is_submitted_again(cluster):
    preempted = FAILED._replace(preempted=True)
    cluster.report(preempted, 1)
    with pytest.raises(submission.Preempted):
        cluster.report(preempted, LATE)


@pytest.mark.parametrize(
    ("reason", "setting"),
    [("QOSMaxWallDurationPerJobLimit", "`time_limit`"), ("launch_failed_requeued_held", "failed-nodes`")],
)
def test_waiting_job_is_cancelled_only_if_its_reason_lasts(cluster, reason, setting):
    stuck = REQUEUED._replace(reason=reason)
    cluster.report(stuck, 1)
    assert setting in cluster.warnings[0]
    cluster.report(REQUEUED, 200)
    cluster.report(stuck, 400)
    cluster.report(stuck, 699)
    assert not cluster.cancelled
    with pytest.raises(LaunchError, match=f"never start.*{reason}.*{setting}"):
        cluster.report(stuck, 700)
    assert cluster.cancelled == ["7"]


def test_cancelling_can_be_turned_off_without_replacing_the_job(cluster):
    cluster.watch.stuck_minutes = 0
    for now in (1, 10**6):
        cluster.report(REQUEUED._replace(reason="BadConstraints"), now)
    assert not cluster.cancelled
    assert submission.Resources(stuck_minutes=0).request() == submission.Resources().request()
