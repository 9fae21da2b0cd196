"""Runs that meet the rules of a site: a full queue, jobs that never start, and no accounting."""

import os
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import tifffile
import yaml
from helpers import ROOT
from jobs import TYPED_GPUS, finished, run, submit, wait_until

from emdiffuse.runtime.slurm.choice import Chooser
from emdiffuse.runtime.slurm.requests import JobRequest
from emdiffuse.runtime.slurm.site import query_site

WITHOUT_ACCOUNTING = "/tmp/emdiffuse-slurm/plain/slurm.conf"
ALONE = ("--resources", "group_minutes=0")


@pytest.fixture
def start(cluster, commands, specimen, tmp_path):
    """A function that starts Snakemake to convert two datasets, with the log in ``log.txt``."""
    tifffile.imwrite(tmp_path / "raw.tif", specimen[0, :64, :64])
    dataset = {"source": "raw.tif", "voxel_size": {"z": 4, "y": 4, "x": 4}, "images": True}
    config = {
        "datasets": {"a": dataset, "b": dict(dataset, invert=True)},
        "models": {"m": {"task": "emdiffuse-n", "weights": "emdiffuse-n"}},
        "restorations": [{"dataset": name, "model": "m"} for name in "ab"],
    }
    (tmp_path / "config.yaml").write_text(yaml.safe_dump(config))
    started = []

    def snakemake(*options, program=("snakemake",), **variables):
        command = [*program, "--snakefile", ROOT / "workflow/Snakefile", "--configfile", "config.yaml"]
        command += ["--profile", ROOT / "profiles/slurm", "--printshellcmds", "--until", "acquire"]
        command += ["--slurm-init-seconds-before-status-checks", "2", "--seconds-between-status-checks", "2"]
        environment = {name: value for name, value in commands.items() if name != "SLURM_CONF"} | variables
        with (tmp_path / "log.txt").open("w") as log:
            process = subprocess.Popen(
                [*command, *options], cwd=tmp_path, env=environment, stderr=log, stdout=log
            )
        started.append(process)
        return process

    yield snakemake
    for process in started:
        process.kill()


@pytest.fixture
def log(tmp_path):
    return (tmp_path / "log.txt").read_text


def converted(folder):
    return len(list(folder.glob("results/acquired/*/zarr.json")))


def test_choices_and_limits_at_the_real_cluster(cluster):
    chooser = Chooser(query_site())
    request = chooser.complete(JobRequest(account="lab7", gpus=1))
    assert (request.partition, chooser.time_limit(request), chooser.cores(request)) == ("gpu", 240, 2)
    assert chooser.largest(request, "memory_mb", 64000) == 10000, "only trials tell this"
    assert {"owner", "lab"}.isdisjoint(chooser.alternatives(request, "partition"))


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ("--default-resources slurm_account=owner", "set `slurm_account` to "),
        ("--default-resources qos=long", "set `qos` to normal"),
        ("--default-resources constraint=amd", "remove `constraint`"),
        ("--default-resources clusters=annex", "remove `clusters`"),
        ("--slurm-reservation course", "remove `slurm-reservation`"),
        ("--set-threads acquire=3", "set `acquire` under `set-threads` to at most 2"),
    ],
)
def test_dry_run_explains_what_slurm_refuses(start, log, options, advice):
    assert start("--dry-run", *options.split()).wait(180) != 0
    assert advice in log().splitlines()[-1]


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ("--default-resources slurm_partition=owner", "open to you: set `slurm_partition` to cpu, "),
        (
            "--set-resources acquire:slurm_partition=gpu acquire:runtime=300",
            "set `runtime` to at most 240",
        ),
    ],
)
def test_dry_run_only_warns_about_what_slurm_accepts(start, log, options, advice):
    assert start("--dry-run", *options.split()).wait(180) == 0
    assert advice in log()


def test_full_queue_means_waiting(start, log, tmp_path):
    other = submit("true", tmp_path, "--partition=few", "--hold")
    try:
        workflow = start(*ALONE, "--retries", "0", "--default-resources", "slurm_partition=few")
        wait_until(lambda: workflow.poll() is not None or "queue is full" in log(), 180, "the run waits")
    finally:
        run("scancel", other)
    assert workflow.wait(400) == 0 and converted(tmp_path) == 2, log()


def test_job_that_can_never_start_ends_the_run_with_advice(start, log):
    workflow = start("--default-resources", "slurm_partition=brief", "stuck_minutes=1")
    assert workflow.wait(400) != 0
    assert "if this lasts for 1 minute" in log()
    assert "can never start in the partition brief (QOSMaxCpuMinutesPerJobLimit)" in log().splitlines()[-1]
    assert "`time_limit`" in log().splitlines()[-1]
    assert not run("squeue", "--noheader", "--partition=brief")


def test_chain_starts_within_a_job_without_accounting_and_outlasts_a_silent_controller(
    start, log, tmp_path, commands, monkeypatch
):
    # The controller is frozen just before the second submission, and accepts that job after the timeout.
    controller = int(Path(WITHOUT_ACCOUNTING).parent.with_suffix(".pid").read_text())
    sbatch = tmp_path / "bin/sbatch"
    sbatch.parent.mkdir()
    sbatch.write_text(f"""#!/bin/sh
[ "$1" = --test-only ] || mkdir first 2>/dev/null || ! mkdir second 2>/dev/null || kill -STOP {controller}
exec {shutil.which("sbatch")} "$@"
""")
    sbatch.chmod(0o755)
    variables = {"SLURM_CONF": WITHOUT_ACCOUNTING, "PATH": f"{sbatch.parent}:{commands['PATH']}"}
    try:
        workflow = start(*ALONE, "--retries", "0", SLURM_JOB_ID="999", **variables)
        wait_until(lambda: workflow.poll() is not None or "does not answer" in log(), 180, "the run waits")
    finally:
        os.kill(controller, signal.SIGCONT)
    assert workflow.wait(400) == 0 and converted(tmp_path) == 2, log()
    assert "run in the partition batch" in log()
    monkeypatch.setenv("SLURM_CONF", WITHOUT_ACCOUNTING)
    assert run("squeue", "--states=all", "--format=%Z").splitlines().count(str(tmp_path)) == 2


@pytest.mark.parametrize(
    ("options", "restoring"),
    [
        ("--set-resources restore:gres=gpu:a100:1", "gpu:a100:1"),
        ("--default-resources gpu_model=a100", "gpu:a100:1"),
        ("--set-resources restore:slurm_extra='--gpus-per-node=tesla_v100-sxm2:1'", "gpu:tesla_v100-sxm2:1"),
        ("--set-resources restore:gpu=0 restore:slurm_partition=cpu", "--threads 6 restore "),
    ],
)
def test_worker_gets_its_type_of_gpu_or_its_whole_node(start, log, tmp_path, monkeypatch, options, restoring):
    marker = "results/restored/a/m/restored.ome.zarr/zarr.json"
    workflow = start(*options.split(), "--until", "restore", "--", marker, SLURM_CONF=TYPED_GPUS)
    assert workflow.wait(400) == 0, log()
    monkeypatch.setenv("SLURM_CONF", TYPED_GPUS)
    jobs = [job for job in run("scontrol", "--oneliner", "show", "job").splitlines() if f"{tmp_path} " in job]
    assert restoring in (jobs[-1] if "gpu:" in restoring else log())
    assert not any("gpu:" in job for job in jobs[:-1])


def test_cancelled_snakemake_job_cancels_its_jobs_and_a_new_run_those_of_a_killed_one(start, log, tmp_path):
    def held():
        return run("squeue", "--noheader", "--partition=idle", "--states=PENDING", "--format=%i").split()

    def has_submitted_both(text):
        return text.count("SLURM jobid") == 2

    options = (*ALONE, "--default-resources", "slurm_partition=idle", "slurm_extra='--hold'")
    program = (sys.executable, "-m", "snakemake")  # a forked one would get none of the signals
    (tmp_path / "job.sh").write_text(f'#!/bin/sh\nexec {shlex.join(program)} "$@"\n')
    try:
        killed = start(*options, program=program)
        wait_until(lambda: killed.poll() is not None or "JobHeldUser" in log(), 300, "the reason is shown")
        wait_until(lambda: has_submitted_both(log()), 60, "both jobs are submitted")
        killed.kill()
        left_behind = held()

        start(*options, program=("sbatch", "--parsable", "--output=job.log", "job.sh")).wait(60)
        snakemake = log().strip()
        assert [finished(job, 300) for job in left_behind] == ["CANCELLED"] * 2
        wait_until(lambda: has_submitted_both((tmp_path / "job.log").read_text()), 180, "they are replaced")
        submitted = held()
        run("scancel", snakemake)
        assert [finished(job) for job in submitted] == ["CANCELLED"] * 2
    finally:
        run("scancel", "--partition=idle")
        run("scancel", "--name=job.sh")
