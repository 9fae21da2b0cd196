"""What follows from the states in which SLURM reports a submitted training."""

import io
import logging
import os
import pickle
import signal
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import submitit
from submitit.core.utils import FailedJobError

from emdiffuse.runtime.errors import DataError, LaunchError
from emdiffuse.runtime.interruption import Interrupted
from emdiffuse.runtime.slurm.jobs import JobState
from emdiffuse.training import checkpoints, slurm, submission
from emdiffuse.training.launch import TrainingJob
from emdiffuse.training.slurm import submission_environment

RUNNING = JobState("m", "RUNNING", "None", "n1", "0:0", 0)
REQUEUED = RUNNING._replace(state="PENDING", nodes="", restarts=1)
FAILED = RUNNING._replace(state="FAILED", exit_code="3:0")
LATE = submission.GRACE_SECONDS + 2


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    """A cluster whose `report` shows the watch of job 7 a state at some time."""
    cluster = SimpleNamespace(down=[], cancelled=[])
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


def test_requeued_job_is_followed_also_after_a_lost_node(cluster, log):
    cluster.report(RUNNING, 1)
    cluster.report(REQUEUED, LATE)
    cluster.report(RUNNING._replace(restarts=1), 2 * LATE)
    assert "lost" not in log.text
    cluster.down = ["n1"]
    cluster.report(REQUEUED, 3 * LATE)
    assert not cluster.cancelled and "n1 was lost" in log.text


@pytest.mark.parametrize(("state", "down"), [(FAILED, ["n1"]), (RUNNING._replace(state="NODE_FAIL"), [])])
def test_job_that_ended_with_its_node_is_submitted_again(cluster, state, down):
    cluster.down = down
    cluster.report(state, 1)
    with pytest.raises(submission.NodeLost):
        cluster.report(state, LATE)


@pytest.fixture
def queue(monkeypatch, clock):
    """A queue that numbers its `jobs` from 1, calls `start` for each, and reports one `state` for all."""
    queue = SimpleNamespace(jobs=[], start=lambda work, number: None, state=None)

    def submit(work):
        queue.jobs.append(work)
        queue.start(work, len(queue.jobs))
        return SimpleNamespace(job_id=len(queue.jobs))

    executor = SimpleNamespace(update_parameters=lambda **_: None, submit=submit)
    monkeypatch.setattr(submitit, "SlurmExecutor", lambda *_, **__: executor)
    monkeypatch.setattr(submission, "query_job", lambda job: queue.state)
    monkeypatch.setattr(slurm, "nodes_down", lambda nodes: [])
    monkeypatch.setattr(slurm, "cancel", lambda job: pytest.fail(f"job {job} was cancelled"))
    monkeypatch.setattr(TrainingJob, "identity", "a")
    monkeypatch.setattr(TrainingJob, "restore_from_copy", lambda work: False)
    monkeypatch.setattr(TrainingJob, "is_finished", lambda work: (work.experiment / "best").exists())
    return queue


def complete(work, number):
    """Leave the result of a job that has ended without an error."""
    (work.run / "slurm").mkdir(exist_ok=True)
    (work.run / f"slurm/{number}_0_result.pkl").write_bytes(pickle.dumps(("success", None)))


@pytest.mark.parametrize(
    ("advances", "limit", "jobs", "error"),
    [
        (True, None, 12, None),
        (True, 2, 3, "`requeues`"),
        (False, None, submission.MAX_NODE_LOSSES_WITHOUT_PROGRESS + 1, "before it advanced"),
    ],
)
def test_training_outlasts_lost_nodes_as_long_as_it_advances(tmp_path, queue, advances, limit, jobs, error):
    def start(work, number):
        checkpoints.write(work.run / "state.pt", {"identity": "a", "step": number if advances else 1})
        if number == 12:
            complete(work, number)
            (work.experiment / "best").mkdir()

    queue.start, queue.state = start, RUNNING._replace(state="NODE_FAIL")
    with pytest.raises(LaunchError, match=error) if error else nullcontext():
        submission.train_on_slurm(
            TrainingJob(tmp_path, None, "m", tmp_path), submission.Resources(requeues=limit)
        )
    assert len(queue.jobs) == jobs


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
def test_waiting_job_is_cancelled_only_if_its_reason_lasts(cluster, log, reason, setting):
    stuck = REQUEUED._replace(reason=reason)
    cluster.report(stuck, 1)
    assert setting in log.text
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


def test_each_new_state_is_logged_once_and_a_silent_controller_ends_nothing(cluster, log, monkeypatch):
    states = [REQUEUED._replace(restarts=0), RUNNING, RUNNING, REQUEUED]
    for now, state in enumerate(states):
        cluster.report(state, now)
    assert all(part in line for part, line in zip(("queue", "n1", "attempt 2"), log.messages, strict=True))

    def unreachable(job):
        raise LaunchError("no answer")

    monkeypatch.setattr(submission, "query_job", unreachable)
    cluster.watch.poll(LATE)
    assert "no answer" in log.messages and not cluster.cancelled


def test_lost_node_is_named_only_when_the_job_has_left_it(cluster, log):
    cluster.down = ["n1"]
    for now in (1, 2):
        cluster.report(RUNNING, now)
    assert "lost" not in log.text
    cluster.report(RUNNING._replace(restarts=1, nodes="n2"), 3)
    assert "n1 was lost" in log.text and "attempt 2" in log.text


@pytest.fixture
def clock(monkeypatch):
    """A clock that only sleeping advances."""
    clock = SimpleNamespace(now=1000.0)

    def sleep(seconds):
        clock.now += seconds
        assert clock.now < 2000

    for module in (submission, slurm):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: clock.now, sleep=sleep))
    return clock


@pytest.fixture
def follow(tmp_path, monkeypatch, clock):
    """Return a function that follows job 7, whose `outcome` appears after 300 seconds."""
    work = TrainingJob(tmp_path, None, "my model", tmp_path)
    (work.run / "slurm").mkdir(parents=True)

    def run(outcome, signal_number=0):
        def drain():
            if clock.now >= 1300:
                (work.run / "slurm/7_0_result.pkl").write_bytes(pickle.dumps(outcome))

        log = SimpleNamespace(drain=drain, path="7.out")
        submission._follow_job("7", work, log, SimpleNamespace(number=signal_number), stuck_minutes=5)

    run.polls, run.cancelled = [], []
    monkeypatch.setattr(submission, "query_job", lambda job: run.polls.append(clock.now) or RUNNING)
    monkeypatch.setattr(slurm, "cancel", run.cancelled.append)
    return run


def test_job_is_polled_often_at_first_and_then_rarely(follow):
    follow(("success", None))
    pauses = np.diff(follow.polls).tolist()
    assert pauses[0] < 3 < 5 < pauses[-1] < 60 and pauses == sorted(pauses)
    assert not follow.cancelled


@pytest.mark.parametrize(
    ("outcome", "number", "kind", "message"),
    [
        (
            ("success", DataError("bad")),
            0,
            LaunchError,
            r"^job 7 \(emdiffuse-train-my_model\): bad; its log is 7.out",
        ),
        (("error", "Traceback"), 0, RuntimeError, "because of a bug; its log is 7.out\nTraceback"),
        (None, signal.SIGINT, Interrupted, "received SIGINT: job 7 .* is cancelled"),
    ],
)
def test_job_is_cancelled_after_an_error_or_a_signal(follow, outcome, number, kind, message):
    with pytest.raises(kind, match=message):
        follow(outcome, number)
    assert follow.cancelled == ["7"]


@pytest.mark.parametrize(
    ("states", "seconds"), [([RUNNING, FAILED], 0.5), ([None], 0), ([RUNNING] * 999, 60)]
)
def test_cancelling_waits_up_to_a_minute_for_the_end(monkeypatch, clock, states, seconds):
    sent, remaining = [], iter(states)
    monkeypatch.setattr(slurm.commands, "run", lambda *command, seconds: sent.append(command))
    monkeypatch.setattr(slurm, "query_job", lambda job: next(remaining))
    slurm.cancel("7")
    assert (sent, clock.now - 1000) == ([("scancel", "7")], seconds)


@pytest.mark.parametrize(
    ("listed", "down"), [("n3 down x\nn2 idle\nn1 mixed*\nn3 down\n", ["n1", "n3"]), (None, [])]
)
def test_nodes_that_are_down_or_silent_are_lost(monkeypatch, listed, down):
    monkeypatch.setattr(slurm.commands, "output", lambda *command: listed)
    assert slurm.nodes_down("n[1-3]") == down


def test_signal_ends_the_wait_for_a_full_queue(tmp_path, queue, log):
    stop = SimpleNamespace(number=0)

    def refuse(work, number):
        stop.number = signal.SIGTERM if number == 2 else 0
        raise FailedJobError("sbatch: error: AssocMaxSubmitJobLimit")

    queue.start = refuse
    work = TrainingJob(tmp_path, None, "m", tmp_path)
    with pytest.raises(Interrupted, match=r"SIGTERM: .* was not submitted"):
        submission._submit_when_accepted(work, submission.Resources(), stop)
    assert len(queue.jobs) == 2 and log.text.count("the queue is full") == 1


def test_job_that_leaves_no_model_is_submitted_once_more(tmp_path, monkeypatch, queue):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SLURM_CLUSTERS", "default")
    queue.start = complete
    resources = submission.Resources(requeues=3, cluster="other")
    with pytest.raises(LaunchError, match="completed but left no"):
        submission.train_on_slurm(TrainingJob(Path("p"), None, "m", Path("m")), resources)
    submitted = [(work.requeues, work.store, work.experiment) for work in queue.jobs]
    assert submitted == [(3, Path("p").resolve(), Path("m").resolve())] * 2
    assert os.environ["SLURM_CLUSTERS"] == "other"
    with pytest.raises(LaunchError, match="'%'"):
        submission.train_on_slurm(TrainingJob(Path("p"), None, "m", Path("5%")), resources)


@pytest.mark.parametrize(
    ("record", "state", "follows", "messages"),
    [
        ({"identity": "b"}, {}, False, ["other settings or data"]),
        ({}, {}, True, ["already training"]),
        ({}, {"time_limit": 3660}, True, ["already training", "keeps its earlier resources"]),
        ({}, {"state": "PENDING"}, True, ["already in the queue"]),
        ({}, {"state": "PENDING", "time_limit": 3660}, False, ["waiting with other resources"]),
    ],
)
def test_job_of_an_earlier_start_is_followed_only_if_it_does_the_same(log, record, state, follows, messages):
    work = SimpleNamespace(identity="a", job_name="m")
    state = RUNNING._replace(**{"partition": "gpu", "time_limit": 3600, **state})
    record = {"job": "7", "identity": "a", **record}
    assert submission._may_follow(record, state, work, submission.Resources()) == follows
    assert all(words in message for words, message in zip(messages, log.messages, strict=True))


def test_log_of_a_running_job_is_followed_from_its_last_lines(tmp_path):
    (path := tmp_path / "job.out").write_text("x" * 100_000)
    assert slurm.JobLog(path, whole=True).position == 0
    assert 50_000 < slurm.JobLog(path, whole=False).position < 100_000
    assert slurm.JobLog(tmp_path / "missing.out", whole=False).position == 0


@pytest.mark.parametrize(
    ("exit_code", "reason"),
    [
        ("128:0", "it failed with exit code 128"),
        ("129:0", "it was killed by signal 1"),
        ("", "it failed with exit code 0"),
    ],
)
def test_only_exit_codes_above_128_are_signals(exit_code, reason):
    assert slurm.failure_reason(FAILED._replace(exit_code=exit_code)) == reason


@pytest.mark.parametrize(
    ("state", "job"),
    [
        (RUNNING, ("1", False)),
        (None, ("2", True)),
        (FAILED, ("2", True)),
        (RUNNING._replace(name="x"), ("2", True)),
    ],
    ids=["running", "forgotten", "ended", "number reused"],
)
def test_job_is_submitted_unless_the_recorded_one_still_runs(queue, tmp_path, log, state, job):
    work = SimpleNamespace(run=tmp_path / "m/run", job_name="m", identity="a")
    queue.state = state
    assert submission._attach_or_submit(work, submission.Resources()) == ("1", True)
    assert "job 1" in log.text and str(work.run / "slurm") in log.text
    assert submission._attach_or_submit(work, submission.Resources()) == job


def test_log_of_a_job_is_copied_in_whole_lines_and_a_brief_terminal_gets_its_warnings(tmp_path, monkeypatch):
    full, brief = (logging.StreamHandler(io.TextIOWrapper(io.BytesIO(), encoding="utf-8")) for _ in range(2))
    brief.setLevel(logging.WARNING)
    monkeypatch.setattr(slurm.logger, "handlers", [logging.NullHandler(), full, brief])
    (path := tmp_path / "job.out").write_bytes(b"1 INFO one\n2 WARNING two\n3 WARNING thr")
    slurm.JobLog(path, whole=True).drain()
    assert full.stream.buffer.getvalue() == b"1 INFO one\n2 WARNING two\n"
    assert brief.stream.buffer.getvalue() == b"2 WARNING two\n"


LOGIN = {"SBATCH_ACCOUNT": "lab", "SLURM_CONF_SERVER": "controller"}


@pytest.mark.parametrize("job", [{}, {"SLURM_JOB_ID": "7", "SLURM_MEM_PER_CPU": "100"}])
def test_sbatch_sees_the_login_shell_but_not_an_enclosing_job(job, monkeypatch):
    monkeypatch.setattr(os, "environ", {**LOGIN, **job, "SBATCH_PARTITION": "cpu"})
    with submission_environment(["PARTITION"]):
        assert os.environ == LOGIN
    assert os.environ == {**LOGIN, **job, "SBATCH_PARTITION": "cpu"}
