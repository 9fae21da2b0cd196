# ruff: noqa: E501  (a configuration, an entry a line)
"""`emdiffuse doctor` and `emdiffuse estimate`: their output is correct."""

import json
import sys
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import tifffile
import torch
import yaml
from helpers import ROOT
from slurm_answers import answer

from benchmarks.support.simulated_gpus import simulated
from benchmarks.support.simulated_gpus.cards import A100, M2
from emdiffuse.config import Model, read_config
from emdiffuse.config.shipped import SHIPPED_FOLDER, SHIPPED_TASKS
from emdiffuse.doctor import checks as doctor
from emdiffuse.doctor import model_trials
from emdiffuse.doctor.checks import Check, check_machine
from emdiffuse.models.networks.build import ZeroFlowNetwork
from emdiffuse.project.estimation import costs, speed, summary, workload
from emdiffuse.project.estimation.estimate import estimate
from emdiffuse.project.estimation.speed import NetworkSpeed, SpeedTrials
from emdiffuse.project.estimation.stage_costs import stage_costs
from emdiffuse.project.rules import RULES
from emdiffuse.restoration.planning.plan import read_plan
from emdiffuse.runtime import machine
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.volume import open_volume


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
        "show config": "AccountingStorageType = (null)\nMinJobAge = 10 sec\n",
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
    assert "has no CUDA support" in advice["GPU"] and "MinJobAge" in advice["accounting"]
    assert "only for training" in advice["preemption"] and "needs another" in advice["torchvision"]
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


@pytest.fixture
def config(tmp_path, specimen, small_model, monkeypatch):
    """A restoration by an existing model, and a training."""
    monkeypatch.chdir(tmp_path)
    tifffile.imwrite("thick.tif", specimen[:25:6, :100, :84])
    tifffile.imwrite("cubes.tif", specimen[:40, :96, :96])
    values = {
        "datasets": {
            "thick": {"source": "thick.tif", "voxel_size": {"z": 60, "y": 10, "x": 10}},
            "cubes": {"source": "cubes.tif", "voxel_size": {"z": 10, "y": 10, "x": 10}},
        },
        "models": {
            "there": {"task": "vemdiffuse-i", "weights": str(small_model)},
            "learned": {"task": "vemdiffuse-i", "datasets": ["cubes"], "factor": 6, "training": {"steps": 50, "batch": 4}},
        },
        "restorations": [
            {"dataset": "thick", "model": name, "sampler": {"steps": 2, "samples": 3}, "tiling": {"tile": 64, "halo": 8, "blend": 8, "block": [1, 1, 1]}}
            for name in ("there", "learned")
        ],
    }  # fmt: skip
    (tmp_path / "config.yaml").write_text(yaml.safe_dump(values))
    return tmp_path / "config.yaml"


def test_estimate_counts_match_the_plan(config, dataset, small_model):
    from emdiffuse.restoration.planning.planner import make_plan

    read = read_config(config)
    cost = estimate(read).restorations[0]
    make_plan(dataset, small_model, read.restorations[0], config.parent / "out/plan.json")
    written = json.loads((config.parent / "out/plan.json").read_text())
    plan = read_plan(config.parent / "out/plan.json")
    assert cost.grid.volume == plan.shape and len(cost.grid) == len(plan.grid) == written["blocks"]
    assert cost.tiles == 4 * 3 * 2 and cost.evaluations == cost.tiles * (2 * 3 + 1), "the mean, and 3 samples"
    assert cost.memory == written["memory_mb"] and cost.slices == 5
    assert cost.shards == 1
    assert open_volume(dataset).array.shape == cost.extent.shape


@pytest.mark.parametrize("name", ["vemdiffuse", "emdiffuse-n"])
def test_estimate_is_the_same_for_model_name_and_folder(config, name):
    values = yaml.safe_load(config.read_text())
    values["models"] = {"there": {"task": SHIPPED_TASKS[name]}}
    values["restorations"] = [{"dataset": "thick", "model": "there"}]
    counted = []
    for weights in (name, str(SHIPPED_FOLDER / name)):
        values["models"]["there"]["weights"] = weights
        config.write_text(yaml.safe_dump(values))
        counted.append(estimate(read_config(config)).restorations[0])
    assert counted[0].description == counted[1].description
    assert counted[0].evaluations == counted[1].evaluations == counted[0].tiles, (
        "one evaluation of a native network"
    )


def with_speed(counted, seconds, gpu_cores, workers, slowness=1.0):
    fixed = NetworkSpeed(seconds, seconds / 100)
    trials = SimpleNamespace(gpu_cores=gpu_cores, slowness=slowness, ratio=lambda _: 0.5)
    trials.restoration = trials.training = lambda *_: fixed
    return stage_costs(counted, trials, workers, workers)


def test_trials_run_existing_and_untrained_models(config, monkeypatch):
    monkeypatch.setattr(speed, "MIN_TRIAL_SECONDS", 1e-9)
    counted, trials = estimate(read_config(config)), SpeedTrials("cpu")
    training = trials.training(counted.config.models["learned"], counted.training_runs["learned"])
    for measured in (*map(trials.restoration, counted.restorations), training):
        assert 0 < measured.modelled < measured.seconds < 1
    assert trials.slowness > 0 and not trials.gpu_cores


def test_trials_count_the_arithmetic_of_a_reverse_process(config, monkeypatch):
    monkeypatch.setattr(speed, "MIN_TRIAL_SECONDS", 1e-9)
    values = yaml.safe_load(config.read_text())
    values["models"] = {"there": {"task": "emdiffuse-n", "weights": "emdiffuse-n"}}
    del values["restorations"][1]
    config.write_text(yaml.safe_dump(values))
    (cost,) = estimate(read_config(config)).restorations
    assert SpeedTrials("cpu").restoration(cost).modelled > 0


def test_requests_and_estimate_have_the_same_costs(config):
    values = yaml.safe_load(config.read_text())
    values["datasets"]["thick"]["alignment"] = {"method": "elastic"}
    values["restorations"] = [{"dataset": "thick", "model": "linear"}]
    values |= {"models": {"linear": {"task": "vemdiffuse-i", "weights": "linear"}}, "export": "tiff"}
    del values["datasets"]["cubes"]
    tifffile.imwrite("thick.tif", np.random.default_rng(0).integers(256, size=(40, 200, 200), dtype=np.uint8))
    config.write_text(yaml.safe_dump(values))
    counted = estimate(read_config(config))
    fields = workload.measure_workload(counted.config, config.parent, lambda _: [Path("thick.tif")])
    work = workload.Workload(counted.config.datasets, limits={"convert": 1, "align": 1}, **fields)
    stages, slow = (with_speed(counted, 0, 0, 1, slowness) for slowness in (1, 3))
    for rule in ("acquire", "motion", "align", "restore", "stitch", "export_result"):
        of_restoration = {"model": "linear"} if rule in ("restore", "stitch", "export_result") else {}
        requested = work.seconds(rule, {"dataset": "thick", **of_restoration}) - RULES[rule].start
        assert stages[rule].cpu - RULES[rule].start == pytest.approx(requested, rel=0.05), rule
        assert slow[rule].cpu == pytest.approx(3 * stages[rule].cpu)
    sampled = work.seconds("baselines", {"dataset": "thick", "baselines": "slices"})
    assert sampled > work.seconds("evaluate", {"dataset": "thick", "model": "linear"}) > 10


def test_patches_include_the_blocks_that_are_restored_for_them():
    def seconds(voxels, **patches):
        model = Model(task="vemdiffuse-a", datasets=["a"], factor=6, patches=patches)
        return costs.work_seconds("patches", costs.size_of_patches(model, voxels))

    def restoring(voxels, limit):
        return seconds(voxels, limit=limit, restored_planes=True) - seconds(voxels, limit=limit)

    assert 0 < restoring(10**6, 6000) < restoring(10**10, 6000) < restoring(10**10, 60000) / 5
    assert restoring(10**12, 6000) == pytest.approx(restoring(10**10, 6000))


def test_estimated_size_of_a_dataset_is_that_of_its_store(config):
    from emdiffuse.acquisition.acquire import acquire

    acquire("cubes.tif", (10, 10, 10), config.parent / "cubes.ome.zarr", "cubes")
    stored = sum(path.stat().st_size for path in config.parent.glob("cubes.ome.zarr/0/c/*/*/*"))
    extent = estimate(read_config(config)).extents["cubes"]
    assert extent.work.voxels * speed.compression_ratio(extent) == pytest.approx(stored, rel=0.1)


def test_estimate_counts_pairs_before_and_after_they_are_archived(config, specimen):
    from emdiffuse.acquisition.image_pairs import acquire_pairs

    for role in ("a", "b"):
        Path("scans", role).mkdir(parents=True)
        for z in range(3):
            tifffile.imwrite(f"scans/{role}/{z}.tif", specimen[z + (role == "b"), :64, :80])
    values = yaml.safe_load(config.read_text())
    pairs = {"folder": "scans", "scans": ["a", "b"]}
    values["datasets"]["scans"] = {"pairs": pairs, "voxel_size": {"z": 10, "y": 10, "x": 10}}
    config.write_text(yaml.safe_dump(values))
    before = estimate(read_config(config)).extents["scans"]
    acquire_pairs(
        Path("scans"), (10, 10, 10), Path("results/acquired/scans.ome.zarr"), "scans", scans=("a", "b")
    )
    Path("scans").rename("archive")
    assert before.shape == estimate(read_config(config)).extents["scans"].shape == (3, 64, 80)


def test_workers_shorten_the_wall_time_until_each_has_one_tile(config):
    counted = estimate(read_config(config))
    network = sum(cost.pixels for cost in counted.restorations)
    one, four, many = (with_speed(counted, 1.0, False, workers)["restore"] for workers in (1, 4, 1000))
    assert [one.cpu, four.cpu, one.wall, 4 * four.wall] == pytest.approx([network] * 4, rel=0.01)
    assert many.wall == pytest.approx(network / sum(cost.tiles for cost in counted.restorations), rel=0.01)
    assert one.gpu == 0


def test_slow_shards_need_disk_space_for_checkpoints(config):
    values = yaml.safe_load(config.read_text())
    values["models"] = {"shipped": {"task": "vemdiffuse-i", "weights": "vemdiffuse"}}
    values["restorations"] = [{"dataset": "thick", "model": "shipped"}]
    config.write_text(yaml.safe_dump(values))
    counted = estimate(read_config(config))
    fast, slow = (with_speed(counted, seconds, False, 1)["restore"].bytes for seconds in (1e-9, 1.0))
    assert fast < slow < fast + 2 * sum(cost.voxels for cost in counted.restorations)


def test_networks_count_as_gpu_time_on_a_gpu(config):
    counted = estimate(read_config(config))
    stages = with_speed(counted, 1.0, True, 2)
    assert {name for name, stage in stages.items() if stage.gpu} == {"train", "restore"}
    assert stages["train"].gpu == pytest.approx(50 * 4 * 64 * 64, rel=0.01)
    assert stages["restore"].cpu < stages["restore"].gpu / 100


def test_gpu_hours_include_the_wait_for_too_few_cores(config):
    counted = estimate(read_config(config))
    runs = [with_speed(counted, 1e-12, cores, 1) for cores in (1, 4)]
    start = len(counted.restorations) * RULES["restore"].start
    one, four = (stages["restore"].gpu - start for stages in runs)
    assert one == pytest.approx(4 * four, rel=0.01)
    assert "the wait for the 4 cores" in summary.format_estimate(counted, runs[1], 1, 4)


def test_without_a_gpu_its_hours_are_modelled(config):
    counted = estimate(read_config(config))
    stages = with_speed(counted, 1.0, 0, 1)
    assert stages["train"].modelled == pytest.approx(50 * 4 * 64 * 64 / 100, rel=0.01)
    assert "modelled GPU hours are 2.28 for train and " in summary.format_estimate(counted, stages, 1)
    long_training = {"train": stages["train"]._replace(cpu=31_712 * 3600)}
    assert "31700 CPU hours" in summary.format_estimate(counted, long_training, 1)


@pytest.mark.parametrize(("native", "on_gpu"), [(True, False), (False, False), (True, True)])
def test_estimate_recommends_bfloat16_only_on_a_processor_that_has_it(config, monkeypatch, native, on_gpu):
    monkeypatch.setattr(machine, "has_native_bfloat16", lambda: native)
    counted = estimate(read_config(config))
    text = summary.format_estimate(counted, with_speed(counted, 1e-2, on_gpu, 2), 2)
    assert ("precision: bfloat16" in text) == (native and not on_gpu)


def test_printed_estimate_has_every_stage_and_their_sum(config):
    counted = estimate(read_config(config))
    stages = with_speed(counted, 1e-2, False, 2)
    text = summary.format_estimate(counted, stages, 2, cards=("A100",))
    assert {"acquire", "register", "patches", "train", "restore", "stitch", "report"} <= set(stages)
    assert all(f"\n{name} " in text for name in stages)
    assert f"{sum(stage.cpu for stage in stages.values()) / 3600:.3g} CPU hours, 0 GPU hours" in text
    assert "25 x 100 x 84 voxels, 24 tiles, 168 network evaluations" in text
    assert "A100: unknown; run this command on a machine with this card" in text


@pytest.mark.parametrize(("name", "depth"), [("four-tasks", 60), ("demo-train", 61)])
def test_estimate_works_on_the_demo(name, depth, samples, monkeypatch, tmp_path):
    """All four tasks, thinned and degraded datasets, images and volumes."""
    (tmp_path / "samples").symlink_to(samples)
    monkeypatch.chdir(tmp_path)
    counted = estimate(read_config(ROOT / f"config/{name}.yaml"))
    assert counted.restorations[0].grid.volume == (depth, 184, 184)
    assert {"keep_every", "restore", "evaluate", "report"} <= set(with_speed(counted, 1e-6, False, 2))
