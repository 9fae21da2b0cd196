"""The cluster used by the other tests of this folder, and Snakemake's SLURM executor on it."""

import subprocess
import sys
from pathlib import Path

import pytest
from jobs import finished, run, state, submit, wait_until


def printed(job: str, folder: Path) -> list[str]:
    return (folder / f"{job}.log").read_text().splitlines()


def test_every_partition_has_two_gpu_nodes(cluster):
    partitions = ("brief", "cpu", "few", "gpu", "idle", "lab", "owner")
    listed = run("sinfo", "--all", "--noheader", "--Node", "--format=%N %R %c %G").splitlines()
    assert sorted(line.split("(")[0] for line in listed) == [
        f"{node} {partition} 2 gpu:1" for node in ("n1", "n2") for partition in partitions
    ]


def test_starting_a_running_cluster_changes_nothing(cluster):
    before = run("scontrol", "show", "config").splitlines()
    assert "2 of 2 nodes up" in run(cluster, "start")
    after = run("scontrol", "show", "config").splitlines()
    boot = [line for line in before if line.startswith("BOOT_TIME")]
    assert boot
    assert boot == [line for line in after if line.startswith("BOOT_TIME")]


def test_job_sees_the_callers_folder_and_python(cluster, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=":")
    job = submit("pwd; command -v python; echo $SLURM_JOB_PARTITION", tmp_path)
    assert finished(job) == "COMPLETED"
    assert printed(job, tmp_path) == [str(tmp_path), str(Path(sys.executable).parent / "python"), "cpu"]


def test_gpu_jobs_run_on_both_nodes_at_once_and_see_their_gpu(cluster, tmp_path):
    script = "echo $SLURMD_NODENAME $CUDA_VISIBLE_DEVICES; sleep 600"
    jobs = [submit(script, tmp_path, "--partition=gpu", "--gpus=1", "--nodes=1") for _ in range(2)]
    try:
        wait_until(lambda: all((tmp_path / f"{job}.log").exists() for job in jobs), 180, "both jobs run")
        wait_until(lambda: all(printed(job, tmp_path) for job in jobs), 60, "both jobs have printed")
        assert {state(job) for job in jobs} == {"RUNNING"}
        assert sorted(line for job in jobs for line in printed(job, tmp_path)) == ["n1 0", "n2 0"]
    finally:
        run("scancel", *jobs)
    assert [finished(job) for job in jobs] == ["CANCELLED", "CANCELLED"]


def test_failed_job_is_reported_as_failed(cluster, tmp_path):
    job = submit("echo the reason >&2; exit 3", tmp_path)
    assert finished(job) == "FAILED"
    assert printed(job, tmp_path) == ["the reason"]
    assert "ExitCode=3:0" in run("scontrol", "show", "job", job)


PROFILE = """
executor: slurm
jobs: 4
slurm-status-command: squeue
slurm-init-seconds-before-status-checks: 4
slurm-requeue: true
default-resources:
  slurm_partition: cpu
  nodes: 1
  mem_mb: 1000
  runtime: 10
"""


@pytest.fixture
def workflow(tmp_path) -> Path:
    (tmp_path / "profile").mkdir()
    (tmp_path / "profile/profile.yaml").write_text(PROFILE)
    return tmp_path


GIVING_WAY = """
localrules: all
rule all:
    input: "done.txt"
rule work:
    output: "done.txt"
    resources: slurm_partition="idle"
    shell: "python work.py"
"""

WORK = """
import signal, time
from pathlib import Path
from emdiffuse.runtime.interruption import exit_on_sigterm
exit_on_sigterm()  # as each command of emdiffuse does
if not Path("begun.txt").exists():
    Path("begun.txt").touch()
    time.sleep(600)
Path("done.txt").touch()
"""


def test_snakemake_waits_for_a_preempted_job(cluster, workflow):
    """In its grace time a command of emdiffuse requeues its job, which would otherwise count as failed."""
    (workflow / "Snakefile").write_text(GIVING_WAY)
    (workflow / "work.py").write_text(WORK)
    command = [sys.executable, "-m", "snakemake", "--profile", "profile"]
    snakemake = subprocess.Popen(command, cwd=workflow, text=True, stderr=subprocess.PIPE)
    try:
        wait_until((workflow / "begun.txt").exists, 180, "the job has begun")
        node = run("squeue", "--noheader", "--partition=idle", "--states=RUNNING", "--format=%N")
        submit("true", workflow, f"--nodelist={node}", "--exclusive")
        _, messages = snakemake.communicate(timeout=300)
    finally:
        snakemake.kill()
    assert snakemake.returncode == 0 and "Error in rule" not in messages, messages[-3000:]
