"""A job that cannot use its GPU names the card, the driver and the build of PyTorch to install."""

import pytest
import torch

from emdiffuse.models import cuda_builds, devices
from emdiffuse.models.cuda_builds import GpuInfo
from emdiffuse.project.running.cluster.job_messages import JobMessages
from emdiffuse.project.running.status.jobs import ScheduledJob
from emdiffuse.runtime import machine
from emdiffuse.runtime.errors import AccessError
from emdiffuse.runtime.progress import preserve_logger, setup_logging
from emdiffuse.runtime.status import SNAPSHOT_VARIABLE

A100 = {"name": "NVIDIA A100", "driver_version": "535.104.05", "compute_cap": "8.0"}
ADVICE = r"A100.*driver 535\.104\.05.*cu126"


@pytest.fixture
def driver(monkeypatch, tmp_path):
    """Return the answers of nvidia-smi in a job whose driver is too old for PyTorch."""
    answers = dict(A100)
    monkeypatch.setattr(
        machine, "command_output", lambda _, query, *more: answers.get(query.partition("=")[2])
    )
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    monkeypatch.setattr(torch.version, "cuda", "13.0")
    monkeypatch.setattr(devices, "_warned", set())
    monkeypatch.setattr(cuda_builds, "DEVICE_FILE", tmp_path / "nvidiactl")
    monkeypatch.setattr(cuda_builds, "DRIVER_FILE", tmp_path / "version")
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0")
    return answers


@pytest.mark.parametrize(
    ("capability", "version", "installed", "remedy"),
    [
        ((7, 0), "580.65", "13.0", "install the build cu126"),
        ((8, 0), "550.54", "13.0", "install the build cu126"),
        ((8, 0), "580.65", None, "install the build cu132"),
        ((12, 0), "580.65", "12.6", "install the build cu132"),
        ((12, 0), "570.86", "12.6", "have the driver updated to 580 or later, and install the build cu132"),
        ((7, 0), "470.82", "13.0", "have the driver updated to 525 or later, and install the build cu126"),
        ((3, 7), "470.82", "13.0", "no build"),
        (None, "", "13.0", "the build should suit it"),
        ((8, 0), "580.65", "13.2", "the build should suit it"),
        ((7, 0), "580.65", "12.8", "install the build cu126"),
    ],
)
def test_remedy_follows_from_the_card_and_its_driver(capability, version, installed, remedy):
    assert GpuInfo("GPU", capability, version).remedy(installed).startswith(remedy)


def test_job_stops_if_it_cannot_use_a_real_card(driver):
    with pytest.raises(AccessError, match=ADVICE):
        devices.require_usable_gpu()


def test_job_in_a_container_without_the_libraries_stops(driver):
    driver.clear()
    cuda_builds.DEVICE_FILE.touch()
    cuda_builds.DRIVER_FILE.write_text(
        "NVRM version: NVIDIA UNIX x86_64 Kernel Module  580.65.06  Sun Jul 27"
    )
    with pytest.raises(AccessError, match=r"driver 580\.65\.06.*--nv"):
        devices.require_usable_gpu()


@pytest.mark.parametrize("gpu", ["only a name", "hidden by the user"])
def test_job_without_a_real_card_goes_on(driver, monkeypatch, gpu):
    if gpu == "only a name":
        driver.clear()
    else:
        monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    devices.require_usable_gpu()
    assert devices.resolve_device("auto") == "cpu"


def test_run_repeats_once_what_the_jobs_that_go_on_warn_of(driver, tmp_path, monkeypatch):
    monkeypatch.setenv(SNAPSHOT_VARIABLE, __file__)
    said = []
    warnings = JobMessages(lambda level, text: said.append(text))
    for worker in "12":
        job = ScheduledJob("restore", {}, [], str(tmp_path / f"{worker}.log"))
        warnings.follow(job)
        with preserve_logger():
            setup_logging(tmp_path / f"{worker}.log")
            assert devices.resolve_device("auto") == "cpu"
        devices._warned.clear()
    warnings.repeat()
    assert len(said) == 1 and all(word in said[0] for word in ("restore", "A100", "535.104.05", "cu126"))
    job.remove_log()
    assert not job.messages()
