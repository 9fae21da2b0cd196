"""`emdiffuse doctor`: its output is correct."""

import sys

import pytest
import torch
from slurm_answers import answer

from benchmarks.support.simulated_gpus import simulated
from benchmarks.support.simulated_gpus.cards import A100, M2
from emdiffuse.config.shipped import SHIPPED_TASKS
from emdiffuse.doctor import checks as doctor
from emdiffuse.doctor import model_trials
from emdiffuse.doctor.checks import Check, check_machine
from emdiffuse.models.networks.build import ZeroFlowNetwork
from emdiffuse.runtime import machine
from emdiffuse.runtime.errors import ConfigError


@pytest.fixture(autouse=True)
def _short_disk_trial(monkeypatch):
    monkeypatch.setattr(doctor, "TRIAL_BYTES", 2**20)


def findings(folder):
    """Return the findings by subject."""
    return {check.subject: check for check in check_machine(folder)}


def test_doctor_accepts_this_machine(tmp_path):
    checks = findings(tmp_path)
    assert not any(check.fatal for check in checks.values())
    assert checks["PyTorch"].finding.startswith(torch.__version__)
    assert f"{machine.available_cores()} cores" in checks["machine"].finding
    assert "MB and" in checks["disk"].finding and not list(tmp_path.iterdir())


def test_doctor_gives_advice_for_each_shortcoming(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "version_info", (3, 99, 0, "final", 0))
    monkeypatch.setattr(machine, "gpu_names", lambda: ["NVIDIA A100"])
    monkeypatch.setattr(torch.version, "cuda", None)
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    monkeypatch.setattr(doctor.shutil, "which", lambda name: "/bin/sinfo" if name == "sinfo" else None)
    answers = {
        "sinfo": "spare*|2:00:00|(null)\n",
        "show partition": "PartitionName=spare Nodes=n1 GraceTime=0 LLN=NO PreemptMode=CANCEL State=UP\n",
    }
    answer(monkeypatch, answers)
    monkeypatch.setattr(doctor, "MIN_BYTES_PER_SECOND", 1e15)

    def foreign(purpose):
        raise ConfigError(f"{purpose} needs another torchvision")

    monkeypatch.setattr(doctor, "require_torchvision", foreign)
    monkeypatch.setitem(doctor.EXTRAS, "napari", ("no_such_module",))
    checks = list(check_machine(tmp_path))
    advice = {check.subject: check.advice for check in checks if check.advice}
    assert not any(check.fatal for check in checks) and "the tests run with" in advice["Python"]
    assert "has no CUDA support" in advice["GPU"]
    assert "only for training" in advice["partition"] and "needs another" in advice["torchvision"]
    assert "faster disk" in advice["disk"] and "ssh -L" in advice["browser"]
    assert any("pip install '.[napari]'" in check.advice for check in checks)
    text = doctor.format_checks(checks)
    assert " > Python" in text and text.count("\n") + 1 == len(checks) + sum(1 for c in checks if c.advice)


@pytest.mark.slow
@pytest.mark.parametrize("card", [A100, M2], ids=lambda card: card.name)
def test_doctor_compares_every_shipped_model_with_the_cpu(card, monkeypatch):
    monkeypatch.setattr(model_trials, "SLICE_SIDES", (64,))
    with simulated(card):
        checks = list(doctor.check_models())
    assert {*SHIPPED_TASKS, "stack"} <= {check.subject for check in checks}
    for check in checks:
        assert not check.advice and f"Mvoxel/s on {card.kind}; " in check.finding, check


@pytest.mark.parametrize(
    ("fault", "finding"), [(lambda x: x + 1, "by up to"), (lambda x: x[9], "IndexError")]
)
def test_doctor_reports_a_device_that_fails_or_computes_wrongly(fault, finding, monkeypatch):
    monkeypatch.setattr(model_trials, "TRIALS", {"linear": model_trials.TRIALS["linear"]})
    monkeypatch.setattr(model_trials, "SLICE_SIDES", (64,))
    monkeypatch.setattr(ZeroFlowNetwork, "forward", lambda _, x, *others: fault(x) if x.is_cuda else x)
    with simulated(A100):
        (check,) = doctor.check_models()
    assert check.fatal and finding in check.finding and "--device cpu" in check.advice


def test_folder_that_cannot_be_written_to_is_reported(tmp_path):
    disk = findings(tmp_path / "nowhere")["disk"]
    assert "nowhere" in disk.finding and "--folder" in disk.advice


def test_missing_system_libraries_of_napari_are_named_by_package(monkeypatch):
    monkeypatch.setattr(doctor, "QT_LIBRARIES", {"libc.so.6": "libc6", "libabsent.so.0": "libabsent0"})
    assert doctor._check_qt_libraries().advice.endswith("apt install libabsent0")


def test_every_extra_has_a_purpose():
    assert doctor.EXTRAS.keys() <= doctor.EXTRA_PURPOSES.keys()


def test_doctor_recommends_bfloat16_only_where_it_is_native(tmp_path, monkeypatch):
    for flags, native in (("avx2 avx512f", False), ("avx2 avx512_bf16 fma", True)):
        (tmp_path / "cpuinfo").write_text(f"flags : {flags}\n")
        assert doctor.machine.has_native_bfloat16(tmp_path / "cpuinfo") is native
    monkeypatch.setattr(doctor.machine, "has_native_bfloat16", lambda: True)
    assert any("--precision bfloat16" in check.advice for check in check_machine(tmp_path))


def test_doctor_gives_no_advice_for_passed_checks():
    assert doctor.format_checks([Check("thing", "fine")]) == "ok thing       fine"
