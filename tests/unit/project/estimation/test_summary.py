"""What `emdiffuse estimate` prints."""

import re
import shutil
from pathlib import Path

import pytest
from estimating import SHIPPED, restoring, training
from slurm_answers import answer
from typer.testing import CliRunner

from emdiffuse.cli import app
from emdiffuse.costs import rates, speed
from emdiffuse.costs.work import Speed
from emdiffuse.project.creation.cluster import ClusterSettings
from emdiffuse.project.creation.write import slurm_profile, write_folder
from emdiffuse.project.estimation.estimate import Estimate, StageCost
from emdiffuse.project.estimation.summary import disk_warning, format_estimate
from emdiffuse.runtime import machine

HOUR = 3600
STAGES = {"acquire": StageCost(HOUR / 2, 0, 600, 2e9), "restore": StageCost(2 * HOUR, 0, 3000, 1e9)}


def free_space(monkeypatch, free):
    usage = shutil.disk_usage(".")._replace(free=free)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: usage)


@pytest.mark.parametrize(
    ("cluster", "options", "workers"),
    [
        (
            ClusterSettings("cpu", "gpu", cores_per_gpu=6),
            [],
            "8 workers, each with a GPU and 6",
        ),
        (ClusterSettings("cpu", gpu=False), [], "100 workers, each with 2 cores"),
        (ClusterSettings("cpu", gpu=False), ["--workers", "7"], "7 workers, each with 2 cores"),
    ],
)
def test_command_ends_with_the_run_of_the_profile_and_warns_of_a_small_disk(
    cluster, options, workers, monkeypatch
):
    monkeypatch.setattr(speed, "measure_speed", lambda device: Speed())
    answer(monkeypatch, {})
    free_space(monkeypatch, 1000)
    config = restoring(model=SHIPPED | {"weights": "linear"}).canonical()
    write_folder(Path(), {"config.yaml": config, "profiles/slurm/profile.yaml": slurm_profile(cluster)})
    result = CliRunner().invoke(app, ["estimate", "config.yaml", *options], catch_exceptions=False)
    first, second, *_ = result.stdout.rpartition("\n\n")[2].splitlines()
    assert str(Path("profiles/slurm")) in first and ("GPU hours" in first) == cluster.gpu
    assert workers in second and "1.00kB are free" in result.stderr


def test_estimate_begins_with_its_restoration():
    assert format_estimate(Estimate(restoring()), STAGES).startswith("restore a by m")


def test_totals_are_the_sums_of_the_stages():
    text = format_estimate(Estimate(restoring()), STAGES, cards=["T4", rates.GPU_NAME])
    assert re.search(r"about 60 min.* 2\.5 CPU hours and 3\.00GB", text)
    assert re.findall(r"(?m)^(\w+) .* (\S+GB)$", text)[-3:] == [
        ("acquire", "2.00GB"),
        ("restore", "1.00GB"),
        ("total", "3.00GB"),
    ]
    assert "13 x 40 x 48 voxels" in text and "T4: unknown" in text
    assert re.search(rf"{rates.GPU_NAME}: [\d.]+ GPU hours", text)


def test_long_training_is_described_without_an_exponent():
    stages = {"train": StageCost(31_712 * HOUR, 0, 1, 0)}
    text = format_estimate(Estimate(training(minutes=7)), stages)
    assert "31700 CPU hours" in text and "100 steps" in text and "7 minutes" in text


@pytest.mark.parametrize(("is_native", "gpu"), [(True, 0), (False, 0), (True, HOUR)])
def test_bfloat16_is_suggested_only_for_restoring_on_a_cpu_that_has_it(is_native, gpu, monkeypatch):
    monkeypatch.setattr(machine, "has_native_bfloat16", lambda: is_native)
    text = format_estimate(Estimate(restoring()), {"restore": StageCost(1, gpu, 1, 1)})
    assert ("precision: bfloat16" in text) == (is_native and not gpu)


def test_what_an_earlier_run_has_written_needs_no_further_room(monkeypatch):
    stages = {"acquire": StageCost(1, 0, 1, 3000)}
    free_space(monkeypatch, 2000)
    assert disk_warning(stages, Path())
    write_folder(Path("results/acquired"), {"shard": 1500 * "x"})
    assert not disk_warning(stages, Path())
