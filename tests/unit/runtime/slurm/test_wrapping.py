"""A submission waits out SLURM's temporary errors, and no job is submitted twice."""

import io
import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from snakemake_executor_plugin_slurm import job_status_query

from emdiffuse.runtime.slurm import submitting
from emdiffuse.runtime.slurm.trials import parse_verdict
from emdiffuse.runtime.slurm.wrapping import SlurmWrappers

TIMEOUT = "sbatch: error: Batch job submission failed: Socket timed out on send/recv operation"
FULL = "sbatch: error: QOSMaxSubmitJobPerUserLimit\nsbatch: error: Job violates accounting/QOS policy"
TEMPORARY = [
    TIMEOUT,
    FULL,
    "sbatch: error: Batch job submission failed: Unable to contact slurm controller (connect failure)",
    "sbatch: error: Batch job submission failed: Zero Bytes were transmitted or received",
    "sbatch: error: Batch job submission failed: Resource temporarily unavailable",
]
PERMANENT = [
    "sbatch: error: Batch job submission failed: Invalid qos specification",
    "sbatch: fatal: Could not establish a configuration source",
    "Slurm temporarily unable to accept job, sleeping and retrying\nsbatch: error: Invalid qos",
]
OF_SNAKEMAKE = ["--parsable", "--job-name", "run", "--comment", "rule_a", "--wrap=echo --comment b"]
SCRIPTS = {
    # The first attempt fails with the file `error`; each later one submits the job 8.
    "sbatch": "echo >> attempts; [ -e error ] || { echo 8; exit; }; "
    "cat error >&2; [ -e lasts ] || rm error; exit 1",
    # The first query meets a silent controller.
    "squeue": "if mkdir asked; then echo 'Socket timed out' >&2; exit 1; fi; cat queue",
    "scontrol": '[ ! -e error ] && echo "$@"',
}


@pytest.fixture
def slurm(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    for name, text in SCRIPTS.items():
        Path(name).write_text(f"#!/bin/sh\n{text}\n", encoding="utf-8")
        Path(name).chmod(0o755)


@pytest.fixture
def submit(slurm, monkeypatch):
    """A function that submits a job without pauses, and returns its exit code and its output."""
    monkeypatch.setattr(submitting.time, "sleep", lambda seconds: None)
    monkeypatch.setattr(submitting.signal, "signal", lambda number, handler: None)

    def submit(arguments, error="", queue=""):
        if error:
            Path("error").write_text(error, encoding="utf-8")
        Path("queue").write_text(queue, encoding="utf-8")
        output = io.BytesIO()
        with monkeypatch.context() as patch, pytest.raises(SystemExit) as end:
            patch.setattr(sys, "argv", ["sbatch", *arguments])
            patch.setattr(sys, "stdout", io.TextIOWrapper(output, encoding="utf-8"))
            patch.setattr(sys, "stderr", sys.stdout)
            try:
                submitting.main()
            finally:
                text = output.getvalue().decode().strip()
        return end.value.code, text

    with closing(SlurmWrappers(print)):
        yield submit


def attempts():
    return Path("attempts").stat().st_size


@pytest.mark.parametrize("error", TEMPORARY)
def test_temporary_error_is_waited_out_and_refuses_no_trial(submit, error):
    assert submit(OF_SNAKEMAKE, error) == (0, "8") and attempts() == 2
    assert parse_verdict(1, error).outcome == "unknown"


@pytest.mark.parametrize("error", PERMANENT)
def test_permanent_error_is_passed_on_at_once(submit, error):
    assert submit(OF_SNAKEMAKE, error) == (1, error) and attempts() == 1


@pytest.mark.parametrize(
    ("arguments", "answer"), [(OF_SNAKEMAKE, "7"), (["/run/job.sh"], "Submitted batch job 6")]
)
def test_job_that_was_accepted_despite_a_timeout_is_not_submitted_again(submit, arguments, answer):
    assert submit(arguments, TIMEOUT, "5|rule_b\n6|/run/job.sh\n7|rule_a\n") == (0, answer)
    assert attempts() == 1


def test_job_that_only_the_second_answer_lists_is_not_submitted_again(submit):
    install("squeue", "mkdir asked || cat queue")
    assert submit(OF_SNAKEMAKE, TIMEOUT, "7|rule_a\n") == (0, "7")
    assert attempts() == 1


def test_earlier_attempt_of_a_job_is_not_taken_for_the_new_one(submit):
    submit(OF_SNAKEMAKE)
    assert submit(OF_SNAKEMAKE, TIMEOUT, "8|rule_a\n9|rule_a\n") == (0, "9")


def test_run_learns_why_a_job_waits_and_can_give_it_up(slurm):
    Path("error").write_text(FULL, encoding="utf-8")
    Path("lasts").touch()
    before, warnings = dict(os.environ), []
    with closing(SlurmWrappers(warnings.append, is_stopped=lambda: bool(warnings))):
        waiting = subprocess.run(["sbatch", "job.sh"], capture_output=True, text=True)
        Path("error").unlink()
        later = subprocess.run(["sbatch", "job.sh"], capture_output=True, text=True)
    assert len(warnings) == 1 and "queue is full (QOSMaxSubmitJobPerUserLimit)" in warnings[0]
    assert all(each.returncode and "was stopped" in each.stderr for each in (waiting, later))
    assert dict(os.environ) == before


def test_settings_stay_known_while_the_controller_is_silent(slurm):
    with closing(SlurmWrappers(print)):
        assert subprocess.getoutput("scontrol show job 7") == "show job 7"
        Path("error").touch()
        assert subprocess.getoutput("scontrol show config").endswith("show config")


def install(name, script):
    Path(name).write_text(f"#!/bin/sh\n{script}\n", encoding="utf-8")
    Path(name).chmod(0o755)


def states(query):
    """Return the states that the plugin's own query finds, or None if it fails."""
    done = subprocess.run(query("run"), shell=True, capture_output=True, text=True)
    return None if done.returncode else dict(line.split("|") for line in done.stdout.split("\n") if line)


def test_plugin_sees_the_end_of_every_job(slurm, monkeypatch):
    monkeypatch.setenv("SQUEUE_ACCOUNT", "other")
    install("sbatch", 'echo "$1"')
    install("squeue", '[ "$1$SQUEUE_ACCOUNT" = --all ] && cat queue')
    with closing(SlurmWrappers(print)):
        for answer in ("7", "8", "9", "70", "5;annex"):
            subprocess.run(["sbatch", answer], check=True, capture_output=True)
        assert states(job_status_query.query_job_status_squeue) is None, "a silent controller ends no job"
        Path("queue").write_text("8|NODE_FAIL\n9_1|PENDING\n70|RUNNING\n", encoding="utf-8")
        expected = {"7": "UNKNOWN", "8": "FAILED", "9_1": "PENDING", "70": "RUNNING"}
        assert states(job_status_query.query_job_status_squeue) == expected


def test_run_that_submits_no_more_still_sees_the_end_of_its_jobs(slurm):
    install("scontrol", "echo 'MinJobAge = 5 sec'")
    install("squeue", "true")
    with closing(SlurmWrappers(print)) as wrappers:
        subprocess.run(["sbatch", "job.sh"], check=True, capture_output=True)
        wrappers.stop()  # as after SIGTERM, on which Snakemake waits for its jobs
        assert job_status_query.should_recommend_squeue_status_command()
        assert states(job_status_query.query_job_status_squeue) == {"8": "UNKNOWN"}


def test_plugin_stays_with_squeue_and_understands_sacct_if_the_user_prefers_that(slurm):
    install("scontrol", "echo 'MinJobAge = 5 sec'")
    install("sacct", "echo '7|CANCELLED by 1000'; echo '8|NODE_FAIL'")
    with closing(SlurmWrappers(print)):
        assert job_status_query.should_recommend_squeue_status_command()
        assert states(job_status_query.query_job_status_sacct) == {"7": "CANCELLED", "8": "FAILED"}
