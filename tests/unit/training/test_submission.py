"""What follows from the states in which SLURM reports a submitted training."""

import os
import pickle
import signal
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import submitit
from slurm_answers import answer
from submitit.core.utils import FailedJobError

from emdiffuse.runtime.errors import DataError, LaunchError
from emdiffuse.runtime.interruption import Interrupted
from emdiffuse.runtime.progress import preserve_logger, setup_logging
from emdiffuse.runtime.slurm import temporary
from emdiffuse.runtime.slurm.jobs import JobState
from emdiffuse.runtime.status import BRIEF_VARIABLE
from emdiffuse.training import checkpoints, slurm, submission
from emdiffuse.training.launch import TrainingJob
from emdiffuse.training.slurm import submission_environment

RUNNING = JobState("emdiffuse-train-m", "RUNNING", "None", "n1", "0:0", 0)
PENDING = RUNNING._replace(state="PENDING", nodes="")
REQUEUED = PENDING._replace(restarts=1)
FAILED = RUNNING._replace(state="FAILED", exit_code="3:0")
SUCCESS = ("success", None)


@pytest.fixture
def clock(monkeypatch):
    """A clock that only sleeping advances."""
    clock = SimpleNamespace(now=1000.0)

    def sleep(seconds):
        clock.now += seconds
        assert clock.now < 9000

    for module in (submission, slurm, temporary):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: clock.now, sleep=sleep))
    return clock


class Cluster:
    """SLURM with one training, whose jobs are numbered from 1.

    * scripts: for each job, what SLURM reports from some second after its submission: a state, or the outcome
      that its task leaves. The last script also holds for all later jobs.
    * on_submission: is called before a job is accepted.
    """

    def __init__(self, folder, clock):
        self.folder, self.clock = folder, clock
        self.scripts, self.down = [], []
        self.jobs, self.starts, self.polls, self.cancelled = [], [], [], []
        self.on_submission = lambda: None
        self.makes_model = True

    def submit(self, work):
        self.on_submission()
        self.jobs.append(work)
        self.starts.append(self.clock.now)
        return SimpleNamespace(job_id=len(self.jobs))

    def query(self, job):
        self.polls.append(self.clock.now)
        script = self.scripts[min(int(job), len(self.scripts)) - 1]
        age = self.clock.now - self.starts[int(job) - 1]
        report = script[max(second for second in script if second <= age)]
        if report is None or isinstance(report, JobState):
            return report
        if isinstance(report, BaseException):
            raise report
        (self.folder / "run/slurm").mkdir(exist_ok=True)
        (self.folder / f"run/slurm/{job}_0_result.pkl").write_bytes(pickle.dumps(report))
        if report == SUCCESS and self.makes_model:
            (self.folder / "best").touch()
        return RUNNING._replace(state="COMPLETED")

    def train(self, *scripts, **resources):
        self.scripts = scripts
        work = TrainingJob(Path("patches"), None, "m", self.folder)
        submission.train_on_slurm(work, submission.Resources(**resources))


@pytest.fixture
def cluster(tmp_path, monkeypatch, clock):
    cluster = Cluster(tmp_path, clock)
    executor = SimpleNamespace(update_parameters=lambda **_: None, submit=cluster.submit)
    monkeypatch.setattr(submitit, "SlurmExecutor", lambda *_, **__: executor)
    monkeypatch.setattr(submission, "query_job", cluster.query)
    monkeypatch.setattr(slurm, "nodes_down", lambda nodes: [node for node in cluster.down if node in nodes])
    monkeypatch.setattr(slurm, "cancel", cluster.cancelled.append)
    monkeypatch.setattr(TrainingJob, "identity", "a")
    monkeypatch.setattr(TrainingJob, "is_finished", lambda work: (work.experiment / "best").exists())
    return cluster


def test_job_is_polled_often_at_first_and_then_rarely(cluster, log):
    cluster.train({0: RUNNING, 300: SUCCESS})
    pauses = np.diff(cluster.polls).tolist()
    assert pauses[0] < 3 < 5 < pauses[-1] < 60 and pauses == sorted(pauses)
    assert len(cluster.jobs) == 1 and not cluster.cancelled
    assert "job 1" in log.messages[0] and str(cluster.folder / "run/slurm") in log.messages[0]


def test_result_may_appear_a_little_after_the_end_of_its_job(cluster):
    cluster.train({0: FAILED, 5: SUCCESS})
    assert not cluster.cancelled


@pytest.mark.parametrize(
    ("report", "kind", "message"),
    [
        (FAILED, LaunchError, "exit code 3"),
        (None, LaunchError, "no longer lists it"),
        (("success", DataError("bad")), LaunchError, r"^job 1 \(emdiffuse-train-m\): bad; .*1_0_log.out"),
        (("error", "Traceback"), RuntimeError, "bug.*1_0_log.out\nTraceback"),
    ],
)
def test_failed_job_is_explained_and_cancelled_unless_it_has_ended(cluster, report, kind, message):
    with pytest.raises(kind, match=message):
        cluster.train({0: RUNNING, 10: report})
    assert cluster.cancelled == ([] if report in (FAILED, None) else ["1"]) and len(cluster.jobs) == 1


def test_signal_cancels_the_job(cluster):
    cluster.on_submission = lambda: signal.raise_signal(signal.SIGINT)
    with pytest.raises(Interrupted, match=r"SIGINT: job 1 .* is cancelled"):
        cluster.train({0: RUNNING})
    assert cluster.cancelled == ["1"]


def test_each_new_state_is_logged_once_and_a_silent_controller_ends_nothing(cluster, log):
    cluster.train({0: PENDING, 20: RUNNING, 40: REQUEUED, 60: LaunchError("no answer"), 200: SUCCESS})
    _, waiting, running, requeued, silent, *_ = log.messages
    assert "queue" in waiting and "n1" in running and "attempt 2" in requeued and silent == "no answer"
    assert not cluster.cancelled and "lost" not in log.text


@pytest.mark.parametrize(
    ("state", "down", "reason"),
    [
        (FAILED, ["n1"], "n1 was lost"),
        (RUNNING._replace(state="NODE_FAIL"), [], "node was lost"),
        (RUNNING._replace(state="PREEMPTED"), [], "preempted"),
        (FAILED._replace(preempted=True), [], "preempted"),
    ],
)
def test_job_that_lost_its_node_is_submitted_again(cluster, log, state, down, reason):
    cluster.down = down
    cluster.train(*[{0: state}] * 2, {0: SUCCESS})
    assert len(cluster.jobs) == 3 and reason in log.text


@pytest.mark.parametrize(
    ("advances", "limit", "jobs", "error"),
    [
        (True, None, 8, None),
        (True, 2, 3, "`requeues`"),
        (False, None, submission.MAX_LOSSES_WITHOUT_PROGRESS + 1, "before it advanced"),
    ],
)
def test_training_outlasts_lost_nodes_as_long_as_it_advances(cluster, advances, limit, jobs, error):
    def save_state():
        checkpoints.write(
            cluster.folder / "run/state.pt", {"identity": "a", "step": advances * len(cluster.jobs)}
        )

    cluster.on_submission = save_state
    with pytest.raises(LaunchError, match=error) if error else nullcontext():
        cluster.train(*[{0: RUNNING._replace(state="NODE_FAIL")}] * 7, {0: SUCCESS}, requeues=limit)
    assert len(cluster.jobs) == jobs


@pytest.mark.parametrize(
    ("reason", "setting"),
    [("QOSMaxWallDurationPerJobLimit", "`time_limit`"), ("launch_failed_requeued_held", "failed-nodes`")],
)
def test_waiting_job_is_cancelled_only_if_its_reason_lasts(cluster, clock, reason, setting):
    stuck = PENDING._replace(reason=reason)
    with pytest.raises(LaunchError, match=f"never start.*{reason}.*{setting}"):
        cluster.train({0: stuck, 200: PENDING, 400: stuck}, stuck_minutes=5)
    assert clock.now - cluster.starts[0] == pytest.approx(400 + 5 * 60, abs=30)
    assert cluster.cancelled == ["1"]


def test_cancelling_can_be_turned_off(cluster):
    cluster.train({0: PENDING._replace(reason="BadConstraints"), 1000: SUCCESS}, stuck_minutes=0)
    assert not cluster.cancelled


def test_signal_ends_the_wait_for_room_in_the_queue(cluster):
    def give_up():
        signal.raise_signal(signal.SIGTERM)
        raise FailedJobError("the run was stopped")

    cluster.on_submission = give_up
    with pytest.raises(Interrupted, match=r"SIGTERM: .* was not submitted"):
        cluster.train({0: SUCCESS})
    assert not cluster.jobs


def test_training_waits_for_a_silent_controller(cluster, clock, log, monkeypatch):
    def sinfo(line):
        return (1, "sinfo: Unable to contact slurm controller") if clock.now < 1100 else (0, "")

    answer(monkeypatch, {"sinfo": sinfo})
    cluster.train({0: SUCCESS})
    assert cluster.starts[0] >= 1100 and log.text.count("controller does not answer") == 1


def test_job_that_leaves_no_model_is_submitted_once_more(cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SLURM_CLUSTERS", "default")
    cluster.folder = Path("m")
    cluster.makes_model = False
    with pytest.raises(LaunchError, match="completed but left no"):
        cluster.train({0: SUCCESS}, requeues=3, cluster="other")
    submitted = [(work.requeues, work.store, work.experiment) for work in cluster.jobs]
    assert submitted == [(3, Path("patches").resolve(), Path("m").resolve())] * 2
    assert os.environ["SLURM_CLUSTERS"] == "other"

    cluster.folder = Path("5%")
    with pytest.raises(LaunchError, match="'%'"):
        cluster.train()


@pytest.mark.parametrize(
    ("state", "change", "outcome", "words"),
    [
        (RUNNING, {"stuck_minutes": 1}, "followed", "already training; following it"),
        (RUNNING, {"minutes": 61}, "followed", "keeps its earlier resources"),
        (RUNNING, {"identity": "b"}, "replaced", "other settings or data"),
        (PENDING, {"stuck_minutes": 1}, "followed", "already in the queue"),
        (PENDING, {"minutes": 61}, "replaced", "waiting with other resources"),
        (PENDING, {"partition": "other"}, "replaced", "waiting with other resources"),
        (None, {}, "gone", "submitted job 2"),
        (FAILED, {}, "gone", "submitted job 2"),
        (RUNNING._replace(name="another job"), {}, "gone", "submitted job 2"),
    ],
)
def test_job_of_an_earlier_start_is_followed_only_if_it_does_the_same(
    cluster, monkeypatch, log, state, change, outcome, words
):
    with pytest.raises(KeyboardInterrupt):  # the first start dies without cancelling its job
        cluster.train({0: KeyboardInterrupt()}, partition="gpu", minutes=60)

    resources = {"partition": "gpu", "minutes": 60} | change
    monkeypatch.setattr(TrainingJob, "identity", resources.pop("identity", "a"))
    cluster.train({0: state, 1: SUCCESS}, {0: SUCCESS}, **resources)
    assert len(cluster.jobs) == (1 if outcome == "followed" else 2) and words in log.text
    assert cluster.cancelled == (["1"] if outcome == "replaced" else [])
    assert ("keeps its earlier" in log.text) == ("keeps" in words)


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


def test_log_of_a_job_is_copied_in_whole_lines_and_a_brief_terminal_gets_its_warnings(
    tmp_path, monkeypatch, capfd
):
    monkeypatch.setenv(BRIEF_VARIABLE, "1")
    (path := tmp_path / "job.out").write_bytes(b"1 INFO one\n2 WARNING two\n3 WARNING thr")
    with preserve_logger():
        setup_logging(tmp_path / "rule.log")
        slurm.JobLog(path, whole=True).drain()
    assert (tmp_path / "rule.log").read_bytes().endswith(b"1 INFO one\n2 WARNING two\n")
    assert capfd.readouterr().err == "2 WARNING two\n"


LOGIN = {"SBATCH_ACCOUNT": "lab", "SLURM_CONF_SERVER": "controller"}


@pytest.mark.parametrize("job", [{}, {"SLURM_JOB_ID": "7", "SLURM_MEM_PER_CPU": "100"}])
def test_sbatch_sees_the_login_shell_but_not_an_enclosing_job(job, monkeypatch):
    monkeypatch.setattr(os, "environ", {**LOGIN, **job, "SBATCH_PARTITION": "cpu"})
    with submission_environment(["PARTITION"]):
        assert os.environ == LOGIN
    assert os.environ == {**LOGIN, **job, "SBATCH_PARTITION": "cpu"}
