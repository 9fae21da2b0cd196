"""An ordinary user's run ends although squeue hides and forgets its jobs, and one of them loses its node."""

import re
import subprocess
from pathlib import Path

import pytest
import tifffile
import yaml
from jobs import run, wait_until
from ordinary_user import ordinary_user

SETTINGS = Path("/etc/slurm/slurm.conf")
HELD_FIRST_JOB = """#!/bin/sh
[ -z "$SLURM_JOB_ID" ] || ! mkdir held 2>/dev/null || {{ echo $SLURMD_NODENAME >held/node; sleep 600; }}
exec {} "$@"
"""
"""A command `emdiffuse` whose first job names its node, and waits."""


@pytest.fixture
def forgetful_cluster(cluster):
    """The cluster, which now forgets a job two seconds after its end."""
    before = SETTINGS.read_text("utf-8")
    try:
        SETTINGS.write_text(re.sub(r"MinJobAge=\d+", "MinJobAge=2", before), "utf-8")
        run("scontrol", "reconfigure")
        yield cluster
    finally:
        SETTINGS.write_text(before, "utf-8")
        run("scontrol", "reconfigure")
        run(cluster, "start")


def test_run_in_a_hidden_partition_outlasts_a_job_that_is_not_requeued(forgetful_cluster, specimen):
    with ordinary_user() as user:
        tifffile.imwrite(user.home / "raw.tif", specimen[:18:3, :48, :48])
        options = ("--voxel-size", "30,10,10", "--model", "linear", "--partition", "lab", "--yes")
        user.run("emdiffuse", "init", "run", "--raw", "raw.tif", *options)
        project = user.home / "run"
        file = project / "profiles/slurm/profile.yaml"
        profile = yaml.safe_load(file.read_text())
        profile["default-resources"]["slurm_extra"] = "'--no-requeue'"
        file.write_text(yaml.safe_dump(profile | {"latency-wait": 5}))
        held = user.home / "emdiffuse"
        held.write_text(HELD_FIRST_JOB.format(user.installation / "bin/emdiffuse"))
        held.chmod(0o755)

        variables = {"PATH": f"{user.home}:{user.environment['PATH']}", "SQUEUE_ACCOUNT": "owner"}
        command = [*user.prefix, "snakemake", "--profile", "profiles/slurm", "--until", "acquire"]
        workflow = subprocess.Popen(
            command, cwd=project, env=user.environment | variables, stderr=subprocess.PIPE, text=True
        )
        try:
            node = project / "held/node"
            name = wait_until(lambda: node.exists() and node.read_text().strip(), 300, "the job has begun")
            run(forgetful_cluster, "node", name, "stop")
            _, messages = workflow.communicate(timeout=600)
        finally:
            workflow.kill()
        assert workflow.returncode == 0, messages[-3000:]
        assert (project / "results/acquired/raw.ome.zarr/zarr.json").exists()
