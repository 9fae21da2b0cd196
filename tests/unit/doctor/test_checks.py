"""What `emdiffuse doctor` finds and advises on made-up machines."""

import ctypes
import itertools
import shutil
import sys
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
import torch
from slurm_answers import answer
from typer.testing import CliRunner

from emdiffuse.cli import app
from emdiffuse.doctor import checks
from emdiffuse.doctor.checks import Check
from emdiffuse.doctor.model_trials import TRIALS
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.slurm.site import Account, Node, Partition, Site


@pytest.fixture
def patch(monkeypatch):
    """A function that replaces names in the module of the checks."""

    def replace_names(**values):
        for name, value in values.items():
            monkeypatch.setattr(checks, name, value)

    return replace_names


def test_report_marks_advice_and_fatal_findings():
    found = [
        Check("disk", "fast"),
        Check("browser", "none", "install one"),
        Check("GPU", "wrong", fatal=True),
    ]
    assert checks.format_checks(found).splitlines() == [
        "ok disk        fast",
        " > browser     none",
        "               install one",
        "!! GPU         wrong",
    ]


@pytest.fixture(autouse=True)
def _plain_machine(patch, monkeypatch):
    """Make up a machine without programs, cluster or GPU, on which the disk is tried with little data."""
    patch(TRIAL_BYTES=2**20, TRIAL_FILES=3, require_torchvision=Mock())
    monkeypatch.setattr(shutil, "which", lambda name: None)
    monkeypatch.setattr(ctypes, "CDLL", Mock())
    monkeypatch.setattr(checks.machine, "gpu_names", list)
    monkeypatch.setattr(torch.backends.mps, "is_available", lambda: False)
    monkeypatch.setattr(torch.version, "cuda", None)
    monkeypatch.setattr(torch, "cuda", Mock(is_available=lambda: False))


@pytest.fixture
def found(tmp_path):
    """A function that checks the machine, and returns the checks of one subject."""
    return lambda subject, folder=tmp_path: [
        check for check in checks.check_machine(folder) if check.subject == subject
    ]


def test_plain_machine_is_described_and_nothing_is_left_behind(tmp_path, monkeypatch):
    monkeypatch.setattr(checks.machine, "available_cores", lambda: 6)
    monkeypatch.setattr(checks.machine, "available_memory", lambda: 48 * 2**30)
    results = {check.subject: check for check in checks.check_machine(tmp_path)}
    assert {"emdiffuse", "Python", "PyTorch", "disk", "extra"} <= results.keys()
    assert results["machine"].finding.startswith("6 cores, 48 GiB")
    assert all(results[subject].finding.startswith("none") for subject in ("GPU", "SLURM", "browser"))
    assert not any(check.fatal for check in results.values()) and not any(tmp_path.iterdir())


@pytest.mark.parametrize(("newest", "has_advice"), [(sys.version_info[:2], False), ((3, 0), True)])
def test_untested_python_is_pointed_out(patch, found, newest, has_advice):
    patch(TESTED_PYTHON=newest)
    assert [bool(check.advice) for check in found("Python")] == [has_advice]


def test_missing_pytorch_is_fatal(monkeypatch, found):
    monkeypatch.setitem(sys.modules, "torch", None)
    (check,) = found("PyTorch")
    assert check.fatal and "pip install torch" in check.advice


def test_mismatched_torchvision_is_found(patch, found):
    patch(require_torchvision=Mock(side_effect=ConfigError("reinstall it")))
    assert [check.advice for check in found("torchvision")] == ["reinstall it"]


def test_gpu_that_pytorch_cannot_use_gets_a_remedy(monkeypatch, found):
    card = Mock(__str__=lambda _: "A100", remedy=lambda version: "install another")
    monkeypatch.setattr("emdiffuse.models.cuda_builds.query_first_gpu", lambda: card)
    monkeypatch.setattr(checks.machine, "gpu_names", lambda: ["A100", "T4"])
    (check,) = found("GPU")
    assert (
        check.finding == "A100, T4"
        and "no CUDA support" in check.advice
        and "install another" in check.advice
    )


def test_each_gpu_is_described(monkeypatch, found):
    card = SimpleNamespace(name="T4", total_memory=16 * 2**30, major=7, minor=5)
    monkeypatch.setattr(
        torch, "cuda", Mock(device_count=lambda: 2, get_device_properties=lambda number: card)
    )
    monkeypatch.setattr("emdiffuse.models.devices.explain_unusable_gpu", [None, "too old"].__getitem__)
    monkeypatch.setattr(torch.backends.cudnn, "version", Mock(side_effect=RuntimeError("mismatch\ndetails")))
    assert [check.advice for check in found("GPU") if "T4, 16 GiB" in check.finding] == ["", "too old"]
    assert [check.finding for check in found("cuDNN")] == ["mismatch"]


@pytest.mark.parametrize(("seconds", "rate", "is_slow"), [(0.001, "1049 MB", False), (1, "1 MB", True)])
def test_slow_disk_is_pointed_out(patch, found, seconds, rate, is_slow):
    """Each trial takes the given time; the first writes 2**20 bytes."""
    patch(time=SimpleNamespace(perf_counter=itertools.count(5, seconds).__next__))
    (check,) = found("disk")
    assert f"writes {rate}" in check.finding and bool(check.advice) == is_slow


def test_folder_that_cannot_be_written_is_reported(tmp_path, found):
    (check,) = found("disk", tmp_path / "gone")
    assert f"{tmp_path / 'gone'} is not writable" in check.finding and check.advice


def partition(name, minutes=None, gpus=0, **record):
    return Partition(name, name == "short", minutes, (Node(8, 0, {"": gpus} if gpus else {}),), record)


@pytest.fixture
def join_cluster(patch, monkeypatch):
    """A function that puts the machine into a cluster with the given partitions."""

    def join(*partitions, **facts):
        monkeypatch.setattr(shutil, "which", {"sinfo": "/bin/sinfo"}.get)
        answer(monkeypatch, {"sbatch": lambda line: (int("=refused" in line), "give a wckey")})
        patch(query_site=lambda: Site({entry.name: entry for entry in partitions}, **facts))

    return join


def test_silent_cluster_is_reported(join_cluster, found):
    join_cluster()
    (check,) = found("SLURM")
    assert "no partition" in check.finding and check.advice


def test_partitions_are_listed_with_their_limits(join_cluster, found):
    join_cluster(
        partition("short", minutes=90),
        partition("gpu", gpus=4, PreemptMode="CANCEL", GraceTime="0"),
        partition("private", AllowAccounts="others"),
        partition("refused"),
        partition("hidden", Hidden="YES"),
        accounts=(Account("lab"),),
    )
    short, gpu, private, refused = found("partition")
    assert "1.5 h, account lab" in short.finding and "no time limit, 4 GPUs" in gpu.finding
    assert "not open" in private.finding and "give a wckey" in refused.finding
    assert "preempted" in gpu.advice and not short.advice


def test_installed_browser_is_named(monkeypatch, found):
    monkeypatch.setattr(shutil, "which", {"firefox": "/bin/firefox"}.get)
    assert found("browser") == [Check("browser", "firefox")]


def test_missing_modules_of_an_extra_are_named(patch, found):
    patch(EXTRAS={"czi": ("json",), "cluster": ("json", "absent", "absent.child")})
    present, missing = found("extra")
    assert not present.advice and "pip install" in missing.advice
    assert missing.finding.endswith("absent, absent.child")


def test_missing_libraries_of_qt_are_named_by_their_packages(patch, monkeypatch, found):
    monkeypatch.setitem(sys.modules, "napari", Mock(__spec__=Mock()))
    patch(QT_LIBRARIES={"libGL.so.1": "libgl1", "libEGL.so.1": "libegl1"})
    ctypes.CDLL.side_effect = [None, OSError]
    assert found("napari")[0].advice.endswith("apt install libegl1")


def model_checks(monkeypatch, device, **outcomes):
    monkeypatch.setattr("emdiffuse.models.devices.resolve_device", lambda name: device)
    monkeypatch.setattr("emdiffuse.doctor.model_trials.TRIALS", outcomes)
    monkeypatch.setattr("emdiffuse.doctor.model_trials.run_trial", Mock(side_effect=outcomes.values()))
    return list(checks.check_models())


def test_failure_of_a_model_is_fatal_and_the_others_are_still_tried(monkeypatch):
    broken, working = model_checks(monkeypatch, "cpu", a=OSError("broken\ndetails"), b=(None, 2.5e6))
    assert broken.fatal and broken.finding.endswith("OSError: broken")
    assert not working.fatal and "2.5 Mvoxel/s" in working.finding


def test_gpu_may_differ_from_the_cpu_by_a_few_grey_levels(monkeypatch):
    close, wrong = model_checks(
        monkeypatch, "cuda", a=(np.array([0, 1, 1, 2]), 1e6), b=(np.array([0, 30]), 1e6)
    )
    assert not close.fatal and "75.0%" in close.finding
    assert wrong.fatal and "up to 30" in wrong.finding and "--device cpu" in wrong.advice


@pytest.mark.parametrize(("result", "code"), [(np.zeros(9, np.uint8), 0), (OSError("no driver"), 1)])
def test_command_tries_every_model_and_fails_if_one_does(result, code, monkeypatch, tmp_path):
    monkeypatch.setattr("emdiffuse.doctor.model_trials.SLICE_SIDES", (16,))
    monkeypatch.setattr("emdiffuse.restore", Mock(side_effect=itertools.repeat(result)))
    done = CliRunner().invoke(app, ["doctor", "--folder", str(tmp_path), "--device", "cpu"])
    assert done.exit_code == code and str(tmp_path) in done.output
    assert done.output.count("no driver" if code else "Mvoxel/s on cpu") == len(TRIALS)
