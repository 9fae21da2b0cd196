"""The whole pipeline on a real cluster, as an ordinary user and with the shipped profile unedited."""

import json
import os
import re
import shutil
import signal
import subprocess
import time

import pytest
from jobs import run, submit, wait_until
from ordinary_user import ordinary_user
from small_project import Project

from emdiffuse.models.description import read_description
from emdiffuse.training import checkpoints

OFTEN = ("--slurm-init-seconds-before-status-checks", "4")
TWO_WORKERS = """
from emdiffuse.project.estimation.workload import Workload

Workload.workers = lambda self, rule, wildcards: 2 if rule == "restore" else 1
include: "{}"
"""
"""A Snakefile around ours: so small a volume would get one worker."""


def content(folder):
    return {p.relative_to(folder): p.read_bytes() for p in sorted(folder.rglob("*")) if p.is_file()}


class UsersProject(Project):
    """The small project in the home of an ordinary user, who runs the installed workflow."""

    def __init__(self, user, specimen):
        super().__init__(user.home / "project", specimen)
        self.user = user
        user.give(user.home)

    def command(self, *options, profile="local"):
        self.write()
        (package,) = self.user.installation.glob("lib/*/site-packages/emdiffuse")
        files = ["--snakefile", str(package / "workflow/Snakefile"), "--configfile", "my.yaml"]
        return [
            *self.user.prefix,
            "snakemake",
            *files,
            "--profile",
            str(package / "profiles" / profile),
            *options,
        ]

    def environment(self):
        return self.user.environment | {"SBATCH_EXPORT": "NONE"}  # as some sites set it


@pytest.fixture(scope="module")
def user(cluster):
    with ordinary_user() as user:
        yield user


@pytest.fixture(scope="module")
def on_slurm(cluster, user, specimen):
    """A finished run of the small project with the slurm profile, which lost a node while it restored."""
    project = UsersProject(user, specimen)
    project.config["models"]["gap v1.2"]["training"]["minutes"] = 600  # more than the QOS allows
    project.config["restorations"][0]["sampler"]["steps"] = 8  # long enough to lose a node meanwhile
    log = project.folder.parent / "snakemake.log"
    with log.open("w") as file:
        options = ("--printshellcmds", "--until", "restore", "--", "all")
        command = project.command(*OFTEN, *options, profile="slurm")
        position = command.index("--snakefile") + 1
        (user.home / "two.smk").write_text(TWO_WORKERS.format(command[position]))
        command[position] = str(user.home / "two.smk")
        workflow = subprocess.Popen(command, cwd=project.folder, env=project.environment(), stderr=file)

    def restoring():
        assert workflow.poll() is None, log.read_text()[-3000:]
        return len(worker_nodes(project)) == 2 and any(project.output.glob(".work-*/strips/*/*.npz"))

    try:
        wait_until(restoring, 700, "the first strip")
        project.nodes = worker_nodes(project)
        run(cluster, "node", "n2", "stop")
        wait_until(lambda: "down" in run("sinfo", "--nodes=n2", "--format=%T"), 180, "n2 is down")
        run(cluster, "node", "n2", "start")
        workflow.wait(500)
    finally:
        workflow.kill()
        run(cluster, "node", "n2", "start")
    project.log = log.read_text()
    assert workflow.returncode == 0, project.log[-3000:]
    project.log += project.run(*OFTEN, "--printshellcmds", profile="slurm").stderr
    return project


def worker_nodes(project):
    logs = (project.folder / "logs/restore").glob("*.log")
    return [match[1] for log in logs if (match := re.search(r"on node (n\d)", log.read_text()))]


def test_short_jobs_share_submissions(on_slurm):
    submitted = re.findall(r"submitted with SLURM jobid \d+ \(log: .*?slurm_logs/rule_(\w+)", on_slurm.log)
    # The training lies between two batches. The second run has one worker, whose batch needs a GPU.
    assert submitted == ["short_jobs", "short_jobs", "restore", "restore", "short_jobs", "short_jobs"]


def test_stopped_training_is_shortened_and_reaches_the_report_without_repeating_a_step(
    cluster, tmp_path, specimen
):
    project = Project(tmp_path / "project", specimen)
    training = project.config["models"]["gap v1.2"]["training"]
    training |= {"steps": 10**6, "patience": None, "uncertainty_share": 0.1}
    experiment, log = project.folder / "experiments/gap v1.2", tmp_path / "snakemake.log"
    with log.open("w") as file:
        command = project.command(*OFTEN, profile="slurm")
        workflow = subprocess.Popen(
            command, cwd=project.folder, env=project.environment(), stderr=file, start_new_session=True
        )

    def has_validated():
        assert workflow.poll() is None, log.read_text()[-3000:]
        return (experiment / "run/best.pt").exists()

    try:
        wait_until(has_validated, 500, "the first validation")
        time.sleep(3)  # so that it has passed the shortest limit
        os.killpg(workflow.pid, signal.SIGINT)  # as Ctrl-C does
        assert workflow.wait(180) != 0
    finally:
        workflow.kill()
    advice = wait_until(lambda: re.search(r"`training\.steps: (\d+)`", log.read_text()), 90, "the advice")
    stopped = checkpoints.peek(experiment / "run/state.pt")

    training["steps"] = int(advice[1])
    project.run(*OFTEN, profile="slurm")
    metrics = json.loads((experiment / "best/metrics.json").read_text())
    assert metrics["steps"] == stopped["step"] >= 10
    assert metrics["history"][: len(stopped["history"])] == stopped["history"]
    assert read_description(experiment / "best").has_variance
    assert (experiment / "best/README.md").exists() and (project.folder / "results/report.html").exists()


def test_preempted_batch_is_requeued_and_skips_its_finished_jobs(cluster, tmp_path, specimen):
    project = Project(tmp_path / "project", specimen)
    options = ("--retries", "0", "--default-resources", "slurm_partition=idle", "--until", "register")
    command = project.command(*OFTEN, *options, profile="slurm")
    held, environment = tmp_path / "bin/emdiffuse", project.environment()
    held.parent.mkdir()
    program = shutil.which("emdiffuse", path=environment["PATH"])
    held.write_text(f'#!/bin/sh\n{program} "$@" && {{ [ -e begun ] || {{ touch begun; sleep 600; }}; }}\n')
    held.chmod(0o755)
    environment["PATH"] = f"{held.parent}:{environment['PATH']}"
    workflow = subprocess.Popen(
        command, cwd=project.folder, env=environment, stderr=subprocess.PIPE, text=True
    )
    try:
        wait_until((project.folder / "begun").exists, 300, "the first command has run")
        job, node = run("squeue", "--noheader", "--partition=idle", "--format=%i %N").split()
        assert run("squeue", "--noheader", "--steps", f"--jobs={job}", "--format=%i") in ("", f"{job}.batch")
        submit("true", tmp_path, f"--nodelist={node}", "--exclusive")
        _, messages = workflow.communicate(timeout=600)
    finally:
        workflow.kill()
    assert workflow.returncode == 0 and "Error in" not in messages, messages[-3000:]
    for rule, starts in (("short_jobs", 2), ("acquire", 1)):
        logs = project.folder.glob(f"logs/{rule}/*.log")
        assert max(log.read_text().count(" on node ") for log in logs) == starts


def test_training_runs_as_a_monitored_job(on_slurm):
    log = (on_slurm.folder / "logs/train/gap v1.2.log").read_text()
    assert re.search(r"job \d+ \(emdiffuse-train-gap_v1\.2\) is running on n\d", log)
    assert "step 20 " in log


def test_training_goes_to_the_users_gpus_within_the_limit_of_their_qos(on_slurm):
    job = json.loads((on_slurm.folder / "experiments/gap v1.2/run/job.json").read_text())["job"]
    columns = "--format=User,Partition,Timelimit"
    listed = run("sacct", "--noheader", "--parsable2", "--allocations", f"--jobs={job}", columns)
    user, partition, time_limit = listed.split("|")
    assert (user, partition, time_limit) == (on_slurm.user.account.pw_name, "gpu", "04:00:00")
    assert user != "root"


def test_workers_run_on_both_nodes(on_slurm):
    assert sorted(on_slurm.nodes) == ["n1", "n2"]


def test_node_failure_does_not_change_the_restoration(on_slurm, tmp_path):
    """The job is repeated, and the volume equals that of an undisturbed local run with the same weights."""
    assert "Error in rule restore" not in on_slurm.log, "SLURM restarts it, and Snakemake waits"
    restored = on_slurm.output / "restored.ome.zarr"
    shutil.copytree(restored, tmp_path / "restored.ome.zarr")
    shutil.rmtree(on_slurm.output)
    done = on_slurm.run("--printshellcmds", "--forcerun", "plan", "--until", "pyramid", profile="local")
    assert "rule train" not in done.stderr and restored.exists()
    assert content(restored) == content(tmp_path / "restored.ome.zarr")
