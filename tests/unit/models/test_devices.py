"""Choosing a device, measuring its memory and explaining its failures, on simulated GPUs."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch

from emdiffuse.models import cuda_builds, devices
from emdiffuse.models.cuda_builds import GpuInfo
from emdiffuse.models.gpus import claimed_devices
from emdiffuse.runtime.errors import AccessError, ConfigError

CPU, CUDA = torch.device("cpu"), torch.device("cuda")


@pytest.fixture
def machine(monkeypatch):
    """Return the capabilities of a machine's GPUs, and the kernels of its PyTorch, to be changed."""
    machine = SimpleNamespace(gpus=[], kernels=["gfx90a", "sm_75", "sm_86", "compute_100a"], apple=False)
    machine.busy, machine.opened = set(), set()

    def open_gpu(number):
        if number in machine.busy:
            raise torch.AcceleratorError(
                "CUDA error: CUDA-capable device(s) is/are busy or unavailable\nmore"
            )
        machine.opened.add(number)

    monkeypatch.setattr(torch.cuda, "mem_get_info", open_gpu)
    monkeypatch.setattr(torch.cuda, "is_available", lambda: bool(machine.gpus))
    monkeypatch.setattr(torch.cuda, "device_count", lambda: len(machine.gpus))
    monkeypatch.setattr(torch.cuda, "get_arch_list", lambda: machine.kernels)
    monkeypatch.setattr(torch.cuda, "get_device_capability", lambda number: machine.gpus[number])
    monkeypatch.setattr(torch.cuda, "get_device_name", lambda number: f"card {number}")
    monkeypatch.setattr(torch.backends.mps, "is_available", lambda: machine.apple)
    monkeypatch.setattr(devices, "driver_version", lambda: "580.1")
    monkeypatch.setattr(devices, "query_first_gpu", lambda: None)
    for name in (*devices.GPU_VARIABLES, "SLURM_JOB_ID"):
        monkeypatch.delenv(name, raising=False)
    return machine


def test_machine_code_runs_on_its_generation_and_intermediate_code_on_all_later_ones(machine):
    machine.gpus = [(7, 0), (7, 5), (8, 0), (8, 9), (9, 0), (10, 0), (12, 0)]
    assert devices.usable_gpus() == [1, 3, 5, 6]
    machine.kernels = ["gfx90a"]
    assert devices.usable_gpus() == list(range(7))


@pytest.mark.parametrize(
    ("gpus", "apple", "asked", "resolved"),
    [
        ([(8, 6)], False, "AUTO", "cuda"),
        ([(8, 6)], False, "cuda", "cuda"),
        ([(7, 0), (8, 6), (8, 6)], False, "auto", "cuda:1"),
        ([(7, 0), (8, 6)], False, "cuda:1", "cuda:1"),
        ([(7, 0), (8, 6)], False, "gpu", "cuda:1"),
        ([(8, 6), (8, 6)], False, "1", "cuda:1"),
        ([(8, 6)], False, "cpu:0", "cpu"),
        ([], True, "gpu", "mps"),
        ([], True, "0", "mps"),
        ([], True, "auto", "mps"),
        ([], True, "mps", "mps"),
        ([], False, "auto", "cpu"),
    ],
)
def test_device_is_resolved_to_a_usable_one(machine, gpus, apple, asked, resolved, caplog):
    machine.gpus, machine.apple = gpus, apple
    assert devices.resolve_device(asked) == resolved and not caplog.records


@pytest.mark.parametrize(
    ("gpus", "asked", "message"),
    [
        ([], "tpu", "there is no device 'tpu'"),
        ([], "-1", "there is no device '-1'"),
        ([], "gpu", "finds no CUDA GPU"),
        ([(8, 6)], "1", "numbered from 0 to 0;"),
        ([], "cuda:x", "there is no device 'cuda:x'"),
        ([], "cuda", "finds no CUDA GPU"),
        ([], "mps", "finds no Apple GPU"),
        ([(8, 6)] * 2, "cuda:2", "numbered from 0 to 1;"),
        ([(7, 0), (8, 6)], "cuda", r"cannot use the card 0 \(compute capability 7.0, driver 580.1\)"),
    ],
)
def test_unusable_device_is_refused_with_the_reason(machine, gpus, asked, message):
    machine.gpus = gpus
    with pytest.raises(ConfigError, match=message):
        devices.resolve_device(asked)


def test_unusable_gpu_is_reported_once_or_stops_the_job(machine, caplog):
    machine.gpus = [(6, 1)]  # of which no other test has warned
    assert [devices.resolve_device("auto") for _ in range(2)] == ["cpu", "cpu"]
    assert caplog.text.count("cannot use the card 0") == 1
    with pytest.raises(AccessError, match="cannot use the card 0"):
        devices.require_usable_gpu()


@pytest.mark.parametrize(
    ("variables", "is_listed", "resolved"),
    [
        (["SLURM_JOB_ID"], True, "cpu"),
        (["SLURM_JOB_ID"], False, "cuda"),
        (["SLURM_JOB_ID", "SLURM_STEP_GPUS"], True, "cuda"),
        ([], True, "cuda"),
    ],
)
def test_slurm_job_takes_no_gpu_that_it_was_not_given(machine, monkeypatch, variables, is_listed, resolved):
    machine.gpus = [(8, 6)] * 2
    monkeypatch.setattr(devices, "_slurm_lists_gpus", lambda: is_listed)
    for name in variables:
        monkeypatch.setenv(name, "1")
    with claimed_devices("auto", 1) as (claimed,):
        assert devices.resolve_device(claimed).startswith(resolved)
    assert bool(machine.opened) == (resolved == "cuda")


def test_busy_gpu_is_passed_over_and_only_the_chosen_one_is_opened(machine, caplog):
    machine.gpus, machine.busy = [(8, 6)] * 3, {0}
    assert devices.resolve_device("auto") == devices.resolve_device("gpu") == "cuda:1"
    with claimed_devices("auto", 1) as claimed:
        assert claimed == ["cuda:1"]
    with claimed_devices("auto", 3):  # for other processes
        assert machine.opened == {1} and not caplog.records
    with pytest.raises(ConfigError, match=r"GPU 0 .*busy or unavailable.*nvidia-smi"):
        devices.resolve_device("cuda")


def test_machine_whose_gpus_are_all_busy_says_so(machine, caplog):
    machine.gpus, machine.busy = [(8, 6)] * 2, {0, 1}
    with claimed_devices("auto", 1) as (claimed,):
        assert devices.resolve_device(claimed) == "cpu" and "busy" in caplog.text
    with pytest.raises(ConfigError, match="busy"):
        devices.resolve_device("gpu")


def test_memory_of_a_gpu_includes_what_is_reserved_but_unused(monkeypatch):
    monkeypatch.setattr(torch.cuda, "mem_get_info", lambda device: (100, 900))
    monkeypatch.setattr(torch.cuda, "memory_reserved", lambda device: 30)
    monkeypatch.setattr(torch.cuda, "memory_allocated", lambda device: 4)
    assert (devices.free_memory(CUDA), devices.total_memory(CUDA)) == (126, 900)
    assert (devices.free_memory(CPU), devices.total_memory(CPU)) == (0, 0)


def test_array_is_uploaded_whatever_its_strides():
    assert devices.upload(np.arange(3)[::-1], CPU).tolist() == [2, 1, 0]


@pytest.mark.parametrize(
    ("error", "out_of_memory", "message"),
    [
        (torch.OutOfMemoryError("full\nmore"), True, "ran out of memory; use smaller tiles"),
        (RuntimeError("CUBLAS_STATUS_ALLOC_FAILED"), True, "ran out of memory; use smaller tiles"),
        (RuntimeError("cuDNN error: 5\nmore"), False, 'failed with "cuDNN error: 5"'),
    ],
)
def test_failure_of_a_gpu_becomes_advice(error, out_of_memory, message):
    with pytest.raises(devices.DeviceError, match=message) as raised, devices.translate_device_errors():
        raise error
    assert raised.value.out_of_memory == out_of_memory


def test_other_errors_are_not_blamed_on_the_gpu():
    with pytest.raises(RuntimeError, match="shapes"), devices.translate_device_errors():
        raise RuntimeError("wrong shapes")
    assert not devices.may_be_out_of_memory(ValueError("out of memory"))


@pytest.mark.parametrize(
    ("capability", "driver", "remedy"),
    [((7, 5), "580.1", "install the build cu132"), ((9, 0), "525.1", "install the build cu126")],
)
def test_build_suits_the_gpus_and_drivers_at_its_limits(capability, driver, remedy):
    assert GpuInfo("GPU", capability, driver).remedy(None).startswith(remedy)
    assert GpuInfo().remedy(None).startswith("install the build cu132")


def test_first_gpu_is_described_by_its_driver(monkeypatch):
    answers = {"name": "first\nsecond", "compute_cap": "8.6\n7.0", "driver_version": "535.104.05"}

    def nvidia_smi(program, query, *options):
        return answers[query.removeprefix("--query-gpu=")]

    monkeypatch.setattr(cuda_builds.machine, "command_output", nvidia_smi)
    assert cuda_builds.query_first_gpu() == ("first", (8, 6), "535.104.05")
    assert str(GpuInfo()) == "NVIDIA GPU (driver of unknown version)"
