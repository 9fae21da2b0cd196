"""What follows from the states in which SLURM reports a submitted training."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from emdiffuse.runtime.errors import LaunchError
from emdiffuse.runtime.slurm.jobs import JobState
from emdiffuse.training import checkpoints, slurm, submission
from emdiffuse.training.launch import TrainingJob

RUNNING = JobState("m", "RUNNING", "None", "n1", "0:0", 0)
REQUEUED = RUNNING._replace(state="PENDING", nodes="", restarts=1)
FAILED = RUNNING._replace(state="FAILED", exit_code="3:0")
LATE = submission.GRACE_SECONDS + 2


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    """A cluster whose `report` shows the watch of job 7 a state at some time."""
    cluster = SimpleNamespace(down=[], cancelled=[], warnings=[])
    monkeypatch.setattr(submission.logger, "warning", cluster.warnings.append)
    watch = submission._JobMonitor("7", "job 7", SimpleNamespace(path=tmp_path / "log"), 5)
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


def test_requeued_job_is_followed_also_after_a_lost_node(cluster):
    cluster.report(RUNNING, 1)
    cluster.report(REQUEUED, LATE)
    cluster.report(RUNNING._replace(restarts=1), 2 * LATE)
    assert not cluster.warnings
    cluster.down = ["n1"]
    cluster.report(REQUEUED, 3 * LATE)
    assert not cluster.cancelled and "n1 was lost" in cluster.warnings[0]


@pytest.mark.parametrize(("state", "down"), [(FAILED, ["n1"]), (RUNNING._replace(state="NODE_FAIL"), [])])
def test_job_that_ended_with_its_node_is_submitted_again(cluster, state, down):
    cluster.down = down
    cluster.report(state, 1)
    with pytest.raises(submission.NodeLost):
        cluster.report(state, LATE)


@pytest.mark.parametrize(
    ("advances", "limit", "jobs", "error"),
    [(True, None, 31, None), (True, 2, 3, "`requeues`"), (False, None, 4, "before it advanced")],
)
def test_training_outlasts_lost_nodes_as_long_as_it_advances(
    tmp_path, monkeypatch, advances, limit, jobs, error
):
    submitted = []

    def submit(*_):
        submitted.append(str(len(submitted)))
        return submitted[-1], True

    def follow(*_):
        if len(submitted) <= 30:
            raise submission.NodeLost("its node was lost")

    monkeypatch.setattr(submission, "_submit_when_accepted", submit)
    monkeypatch.setattr(submission, "_follow_job", follow)
    monkeypatch.setattr(submission, "saved_steps", lambda run: advances * len(submitted))
    monkeypatch.setattr(TrainingJob, "restore_from_copy", lambda work: False)
    monkeypatch.setattr(TrainingJob, "is_finished", lambda work: True)
    with pytest.raises(LaunchError, match=error) if error else nullcontext():
        submission.train_on_slurm(
            TrainingJob(tmp_path, None, "m", tmp_path), submission.Resources(requeues=limit)
        )
    assert len(submitted) == jobs


@pytest.mark.parametrize(
    ("limit", "state", "obstacle"),
    [
        (None, "state.pt", ""),
        (None, "uncertainty/state.pt", ""),
        (None, "", "not advanced"),
        (500, "state.pt", "limit"),
    ],
)
def test_job_is_requeued_any_number_of_times_if_it_advances(tmp_path, monkeypatch, limit, state, obstacle):
    monkeypatch.setenv("SLURM_RESTART_COUNT", "500")
    work = TrainingJob(tmp_path, None, "m", tmp_path, requeues=limit)
    checkpoints.write(work.run / "state.pt", {"identity": "a", "step": 7})
    at_start = checkpoints.saved_steps(work.run)
    checkpoints.write(work.run / (state or "state.pt"), {"identity": "a", "step": 8 if state else 7})
    found = work._obstacle_to_requeue(at_start)
    assert obstacle in found and bool(found) == bool(obstacle)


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
