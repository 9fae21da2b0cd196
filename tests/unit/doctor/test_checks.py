"""What `emdiffuse doctor` finds and advises on made-up machines."""

import os
import sys
from collections import Counter
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
import torch

from emdiffuse.doctor import checks
from emdiffuse.doctor.checks import Check
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.slurm.site import Association, Partition, Site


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


@pytest.mark.parametrize(
    ("system", "has_napari", "last"),
    [("linux", True, ["napari"]), ("linux", False, []), ("darwin", True, [])],
)
def test_every_part_of_the_machine_is_checked(patch, tmp_path, system, has_napari, last):
    patch(
        machine=Mock(available_cores=lambda: 6, available_memory=lambda: 48 * 2**30),
        platform=Mock(platform=lambda terse: "Linux-6" if terse else "a long name"),
        sys=Mock(platform=system, version_info=(3, 11)),
        _is_installed=lambda module: has_napari,
        _check_torch=list,
        _check_slurm=list,
        _check_extras=list,
        _check_disk=lambda folder: [Check("disk", folder)],
        _check_qt_libraries=lambda: Check("napari", ""),
    )
    found = {check.subject: check.finding for check in checks.check_machine(tmp_path)}
    assert list(found) == ["emdiffuse", "Python", "machine", "processor", "disk", "browser", *last]
    assert (found["machine"], found["disk"]) == ("6 cores, 48 GiB of memory, Linux-6", tmp_path)


@pytest.mark.parametrize(("minor", "advice"), [(13, ""), (14, "the tests run with 3.11 to 3.13 only")])
def test_untested_python_is_pointed_out(patch, minor, advice):
    patch(sys=Mock(version_info=(3, minor, 5)))
    assert checks._check_python().advice == advice


def test_missing_pytorch_is_fatal(monkeypatch):
    monkeypatch.setitem(sys.modules, "torch", None)
    (check,) = checks._check_torch()
    assert (check.advice, check.fatal) == ("run pip install torch", True)


def test_mismatched_torchvision_is_found(patch):
    patch(machine=Mock(), _check_gpus=lambda names: [], _is_installed=lambda module: True)
    patch(require_torchvision=Mock(side_effect=ConfigError("reinstall it")))
    assert list(checks._check_torch())[1:] == [
        Check("torchvision", "built for another PyTorch", "reinstall it")
    ]


@pytest.fixture
def cuda(monkeypatch):
    monkeypatch.setattr(torch.backends.mps, "is_available", lambda: False)
    monkeypatch.setattr(torch.version, "cuda", None)
    monkeypatch.setattr(torch, "cuda", Mock())
    return torch.cuda


def test_gpu_that_pytorch_cannot_use_gets_a_remedy(cuda, monkeypatch):
    cuda.is_available.return_value = False
    card = Mock(__str__=lambda _: "A100", remedy=lambda version: "install another")
    monkeypatch.setattr("emdiffuse.models.cuda_builds.query_first_gpu", lambda: card)
    assert list(checks._check_gpus([])) == [Check("GPU", "none: networks run on the CPU")]
    advice = "this PyTorch has no CUDA support, and cannot use the A100; install another"
    assert list(checks._check_gpus(["A100", "T4"])) == [Check("GPU", "A100, T4", advice)]


def test_each_gpu_is_described(cuda, monkeypatch):
    cuda.device_count.return_value = 2
    cuda.get_device_properties.return_value = SimpleNamespace(name="T4", total_memory=2**34, major=7, minor=5)
    monkeypatch.setattr("emdiffuse.models.devices.explain_unusable_gpu", [None, "too old"].__getitem__)
    monkeypatch.setattr(torch.backends.cudnn, "version", Mock(side_effect=RuntimeError("mismatch\ndetails")))
    assert list(checks._check_gpus([])) == [
        Check("GPU", "T4, 16 GiB, compute capability 7.5"),
        Check("GPU", "T4, 16 GiB, compute capability 7.5", "too old"),
        Check("cuDNN", "mismatch", "unload CUDA modules, or unset LD_LIBRARY_PATH"),
    ]


@pytest.mark.parametrize(
    ("megabytes", "files", "is_slow"), [(50, 200, False), (49, 200, True), (50, 199, True)]
)
def test_disk_is_measured_in_a_hidden_folder_that_is_removed(patch, tmp_path, megabytes, files, is_slow):
    write_rate = Mock(return_value=megabytes * 1e6)
    patch(
        _write_rate=write_rate, _file_rate=lambda _: files, shutil=Mock(disk_usage=lambda _: Mock(free=7e9))
    )
    (check,) = checks._check_disk(tmp_path)
    assert check.finding == f"{tmp_path}: 7 GB free, writes {megabytes} MB and {files} small files per second"
    assert bool(check.advice) == is_slow
    (folder,) = write_rate.call_args.args
    assert folder.parent == tmp_path and folder.name.startswith(".emdiffuse-doctor-") and not folder.exists()


def test_folder_that_cannot_be_written_is_reported(tmp_path):
    (check,) = checks._check_disk(tmp_path / "gone")
    assert check.finding == f"{tmp_path / 'gone'} is not writable (No such file or directory)"


def test_rates_count_what_has_reached_the_disk(patch, tmp_path):
    synced = []
    patch(TRIAL_BYTES=2**21, TRIAL_FILES=3, time=Mock(perf_counter=iter([10, 14, 20, 22]).__next__))
    patch(os=Mock(urandom=bytes, fsync=lambda file: synced.append(os.fstat(file).st_size)))
    assert (checks._write_rate(tmp_path), checks._file_rate(tmp_path), synced) == (2**19, 1.5, [2**21])
    assert sorted(file.stat().st_size for file in tmp_path.iterdir()) == [1000, 1000, 1000, 2**21]


def partition(name, minutes=None, gpus=0, **record):
    nodes = Counter({"cpu": 8, "gres/gpu": gpus, "gres/gpu:": gpus}) if gpus else Counter(cpu=8)
    return Partition(name, name == "short", minutes, (nodes,), record=record)


def cluster(*partitions, **facts):
    return Site({entry.name: entry for entry in partitions}, **facts)


def slurm_findings(patch, site, sinfo="/bin/sinfo"):
    patch(WINDOWS=False, shutil=Mock(which=lambda name: sinfo), query_site=lambda: site, TrialSubmitter=Mock)
    return [(check.subject, check.finding) for check in checks._check_slurm()]


def test_absent_or_silent_cluster_is_reported(patch):
    absent = "none: the workflow runs on this machine (profiles/local)"
    assert slurm_findings(patch, Site(), sinfo=None) == [("SLURM", absent)]
    assert slurm_findings(patch, Site()) == [("SLURM", "installed, but it lists no partition")]


def test_partitions_are_listed_with_their_limits(patch):
    site = cluster(
        partition("short", 100),
        partition("gpu", gpus=4, PreemptMode="CANCEL", GraceTime="0"),
        partition("private", AllowGroups="others"),
        partition("hidden", AllowGroups="others", Hidden="YES"),
        groups=frozenset({"lab"}),
    )
    assert slurm_findings(patch, site) == [
        ("SLURM", "by default, jobs run in short, and those with a GPU in gpu"),
        ("partition", "short: up to 1.7 h"),
        ("partition", "gpu: no time limit, 4 GPUs per node"),
        ("partition", "private: not open to you"),
        ("preemption", "gpu: preempted jobs are cancelled"),
        ("accounting", "none: jobs are tracked with squeue, as set in the profile"),
    ]


def test_accounts_with_the_same_limits_share_a_line():
    accounts = [Association(name, qualities=("low",)) for name in "ba"]
    accounts.append(Association("c", limits={("user", "queued"): 5}))
    settings = {"AccountingStorageEnforce": "limits"}
    site = cluster(partition("short", 6000), associations=tuple(accounts), settings=settings)
    assert [check.finding for check in checks._check_partitions(site)] == [
        "short: up to 100 h (account a or b; QOS low)",
        "short: up to 100 h, 5 jobs in the queue (account c)",
    ]


@pytest.mark.parametrize(("age", "too_soon"), [("", False), (0, False), (1, True), (239, True), (240, False)])
def test_finished_jobs_must_stay_listed_until_the_next_poll(age, too_soon):
    assert bool(checks._check_accounting(Site(settings={"MinJobAge": f"{age} sec"})).advice) == too_soon


@pytest.mark.parametrize(
    ("system", "programs", "finding"),
    [
        ("linux", ["firefox", "chromium"], "chromium"),
        ("darwin", [], "Safari"),
        ("linux", [], "none on this machine"),
    ],
)
def test_first_browser_is_named(patch, system, programs, finding):
    patch(WINDOWS=False, sys=Mock(platform=system), shutil=Mock(which=programs.__contains__))
    assert checks._check_browser().finding == finding


def test_missing_modules_of_an_extra_are_named(patch):
    patch(EXTRAS={"czi": ("json",), "cluster": ("json", "absent", "absent.child")})
    present, missing = checks._check_extras()
    assert present == Check("extra", "[czi] installed")
    assert missing.finding == "[cluster] missing: absent, absent.child"
    assert missing.advice.startswith("for SLURM: run pip install")


def test_missing_libraries_of_qt_are_named_by_their_packages(patch):
    patch(ctypes=Mock(), QT_LIBRARIES={"libGL.so.1": "libgl1", "libEGL.so.1": "libegl1"})
    assert checks._check_qt_libraries() == Check("napari", "has the system libraries that it needs")
    checks.ctypes.CDLL.side_effect = [None, OSError]
    assert checks._check_qt_libraries().advice == "on Debian or Ubuntu: sudo apt install libegl1"


def model_checks(monkeypatch, device, **outcomes):
    monkeypatch.setattr("emdiffuse.models.devices.resolve_device", lambda name: device)
    monkeypatch.setattr("emdiffuse.doctor.model_trials.TRIALS", outcomes)
    monkeypatch.setattr("emdiffuse.doctor.model_trials.run_trial", Mock(side_effect=outcomes.values()))
    return list(checks.check_models())


def test_failure_of_a_model_is_fatal_and_the_others_are_still_tried(monkeypatch):
    assert model_checks(monkeypatch, "cpu", a=OSError("broken\ndetails"), b=(None, 2.5e6)) == [
        Check("a", "fails on cpu: OSError: broken", "please send this output in a bug report", fatal=True),
        Check("b", "2.5 Mvoxel/s on cpu"),
    ]


def test_gpu_may_differ_from_the_cpu_by_four_grey_levels(monkeypatch):
    differences = {"a": [0, 0], "b": [0, 1, 1, 4], "c": [0, 5]}
    found = model_checks(monkeypatch, "cuda", **{key: (np.array(d), 1e6) for key, d in differences.items()})
    finding = "1 Mvoxel/s on cuda; {}% of the voxels differ from the CPU's"
    advice = "please send this output in a bug report, and use `--device cpu`"
    assert found == [
        Check("a", finding.format(0.0)),
        Check("b", finding.format(75.0) + ", by up to 4 of 255 grey levels"),
        Check("c", finding.format(50.0) + ", by up to 5 of 255 grey levels", advice, fatal=True),
    ]
