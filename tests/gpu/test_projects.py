"""The demo, and a training of each task with the settings of `init`, run to the report on a real GPU."""

import json
import subprocess

import numpy as np
import pytest
from helpers import ROOT

import emdiffuse
from emdiffuse.config import layout

pytestmark = pytest.mark.gpu

TRAINING_DATA = {
    "emdiffuse-n": "--raw samples/pairs",
    "emdiffuse-r": "--raw samples/zoom_pairs",
    "vemdiffuse-i": "--raw samples/sbf.tif --instrument sbf-sem --raw samples/fib_other.tif",
    "vemdiffuse-a": "--raw samples/sbf.tif --instrument sbf-sem",
}


def run(command, folder):
    done = subprocess.run(command.split(), cwd=folder, capture_output=True, text=True)
    assert done.returncode == 0, (done.stdout + done.stderr)[-6000:]


def assert_finished(project, gpu):
    (run_folder,) = project.glob("experiments/*/run")
    file = run_folder.with_name("best") / "metrics.json"
    metrics = json.loads(file.read_bytes())
    assert metrics["device"].startswith(gpu) and np.isfinite(metrics["history"][-1]["loss"])
    assert layout.report(project / layout.RESULTS).is_file()
    results = layout.find_restored_stores(project)
    assert results and all(np.asarray(emdiffuse.open(result)).std() > 5 for result in results)


@pytest.fixture
def lab(samples, tmp_path):
    (tmp_path / "samples").symlink_to(samples)
    return tmp_path


def test_demo_runs(lab, gpu):
    workflow = f"--snakefile {ROOT}/workflow/Snakefile --profile {ROOT}/profiles/local"
    run(f"snakemake {workflow} --configfile {ROOT}/config/config.yaml", lab)
    assert_finished(lab, gpu)


@pytest.mark.parametrize("task", TRAINING_DATA)
def test_each_task_is_trained(lab, gpu, task):
    run(f"emdiffuse init run --yes --task {task} {TRAINING_DATA[task]} --minutes 0.1", lab)
    run("snakemake --profile profiles/local", lab / "run")
    assert_finished(lab / "run", gpu)
