"""A site whose Lua script chooses the partition of every job, and refuses those that name one."""

import subprocess

import pytest
import tifffile
from helpers import ROOT
from jobs import run

ROUTED = "/tmp/emdiffuse-slurm/routed/slurm.conf"
CONFIG = """
datasets:
  iso: {source: iso.tif, voxel_size: {z: 10, y: 10, x: 10}}
  block: {source: block.tif, voxel_size: {z: 30, y: 10, x: 10}}
models:
  m:
    task: vemdiffuse-i
    datasets: [iso]
    factor: 3
    patches: {size: 16, limit: 40}
    network: {channels: 8, multipliers: [1, 2], blocks: 1}
    training: {steps: 2, batch: 2, warmup: 1, validate_every: 2}
restorations:
  - {dataset: block, model: m}
"""
INIT = ("emdiffuse", "init", ".", "--raw", "block.tif", "--voxel-size", "30,10,10", "--yes")


@pytest.fixture
def attempt(cluster, commands, specimen, tmp_path, monkeypatch):
    """A function that runs a command at that site, beside two volumes."""
    monkeypatch.setenv("SLURM_CONF", ROUTED)
    tifffile.imwrite(tmp_path / "iso.tif", specimen[:30, :48, :48])
    tifffile.imwrite(tmp_path / "block.tif", specimen[:18:3, 48:96, 48:96])

    def start(*command):
        environment = commands | {"SLURM_CONF": ROUTED}
        return subprocess.run(
            command, cwd=tmp_path, env=environment, text=True, capture_output=True, timeout=900
        )

    return start


def test_new_project_trains_and_restores_where_the_script_sends_it(attempt, tmp_path):
    assert "profiles/slurm" in attempt(*INIT).stdout
    (tmp_path / "config.yaml").write_text(CONFIG)
    options = ("--slurm-init-seconds-before-status-checks", "2", "--seconds-between-status-checks", "2")
    done = attempt("snakemake", "--profile", "profiles/slurm", *options, "--until", "restore")
    assert done.returncode == 0 and "may never start" not in done.stderr, done.stderr

    listed = run("squeue", "--noheader", "--states=all", "--sort=i", "--format=%Z|%P|%j").splitlines()
    jobs = [line.split("|")[1:] for line in listed if line.startswith(str(tmp_path))]
    assert ["gpu", "emdiffuse-train-m"] in jobs
    assert (jobs[0][0], jobs[-1][0]) == ("cpu", "gpu")


def test_named_partition_is_refused_in_the_words_of_the_site(attempt, tmp_path):
    done = attempt(*INIT, "--gpu-partition", "gpu")
    assert done.returncode and "(jobs must not name a partition); leave --gpu-partition out" in done.stderr

    (tmp_path / "config.yaml").write_text(CONFIG)
    command = ["snakemake", "--snakefile", ROOT / "workflow/Snakefile", "--configfile", "config.yaml"]
    command += ["--profile", ROOT / "profiles/slurm", "--dry-run"]
    done = attempt(*command, "--set-resources", "restore:slurm_partition=gpu")
    assert done.returncode
    assert done.stderr.splitlines()[-1] == (
        'error: SLURM refuses the rule restore (jobs must not name a partition): set `slurm_partition` to ""'
    )
