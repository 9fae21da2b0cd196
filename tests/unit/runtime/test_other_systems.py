"""macOS, without the functions that only Linux has and with an Apple GPU. For Windows, see tests/windows."""

import os
from types import SimpleNamespace

import psutil
import pytest
import tifffile

from benchmarks.support.simulated_gpus import simulated
from benchmarks.support.simulated_gpus.cards import M2
from emdiffuse.acquisition.conversion import streaming
from emdiffuse.cli import app
from emdiffuse.runtime import machine

ONLY_LINUX = {
    "copy_file_range", "eventfd", "memfd_create", "pidfd_open", "pipe2", "posix_fadvise", "posix_fallocate",
    "sched_getaffinity", "sched_setaffinity", "splice",
}  # fmt: skip


@pytest.fixture
def mac(monkeypatch):
    for name in ONLY_LINUX:
        monkeypatch.delattr(os, name, raising=False)
    monkeypatch.setattr(os, "process_cpu_count", os.cpu_count)
    monkeypatch.setattr(psutil, "virtual_memory", lambda: SimpleNamespace(total=2**34))
    monkeypatch.setattr(machine, "memory_limits", list)
    with simulated(M2) as usage:
        yield usage


@pytest.mark.slow
def test_mac_prepares_a_run_and_restores_an_image(mac, specimen, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(streaming, "MAX_SLAB_BYTES", 0)
    tifffile.imwrite("scan.tif", specimen[0, :64, :64])
    tifffile.imwrite("thick.tif", specimen[:13:6, :64, :64], photometric="minisblack")
    for command in (
        "init run --raw thick.tif --voxel-size 60,10,10 --model vemdiffuse --yes",
        "doctor",
        "estimate run/config.yaml",
        "enhance scan.tif clean.tif",
    ):
        app(command.split(), standalone_mode=False)
    message = capsys.readouterr().out
    assert "16 GiB of memory" in message and "an Apple GPU" in message
    assert tifffile.imread("clean.tif").shape == (64, 64)
    assert mac.operations["conv2d"]
