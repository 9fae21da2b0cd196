"""The pipeline for images: from pairs in a microscope's folders to an evaluated, denoised image."""

import json

import numpy as np
import pytest
import tifffile
from small_project import Project

from emdiffuse.evaluation.methods import available_baselines
from emdiffuse.stores.pairs import open_pairs
from emdiffuse.stores.volume import open_volume

ONE_WORKER = ("--set-scatter", "restore=1", "stitch=1")


def test_scan_is_denoised_and_calibrated_by_ground_truth_or_a_second_scan(tmp_path, specimen, commands):
    project = Project(tmp_path / "project", specimen, commands)
    specimen, noise = specimen[:, :128, :128], np.random.default_rng(0)

    def noisy(image):
        return np.clip(np.rint(image + noise.normal(0, 25, image.shape)), 0, 255).astype(np.uint8)

    folder = project.folder / "pairs/cell_1/noise_level_1"
    folder.mkdir(parents=True)
    tifffile.imwrite(folder / "wf_image1.tif", noisy(specimen[20]))
    tifffile.imwrite(folder / "gt_image1.tif", specimen[20])
    misaligned = project.folder / "pairs/cell_2/noise_level_2"
    misaligned.mkdir(parents=True)
    tifffile.imwrite(misaligned / "wf_image1.tif", noisy(np.roll(specimen[40], 6, 0)))
    tifffile.imwrite(misaligned / "gt_image1.tif", specimen[40])
    for name, z in (("scan", 60), ("held", 30)):
        tifffile.imwrite(project.folder / f"{name}.tif", noisy(specimen[z]))
        tifffile.imwrite(project.folder / f"{name}_truth.tif", specimen[z])
    for name in ("first", "second"):
        tifffile.imwrite(project.folder / f"{name}.tif", noisy(specimen[10]))
    size = {"z": 50, "y": 4, "x": 4}
    project.config["datasets"] = {
        "pairs": {"pairs": {"folder": "pairs"}, "voxel_size": size},
        **{
            name: {"source": f"{name}.tif", "images": True, "voxel_size": size}
            for name in ("scan", "scan_truth", "held", "held_truth", "first", "second")
        },
    }
    model = project.config["models"].pop("gap v1.2")
    del model["factor"]
    training = {**model["training"], "steps": 60, "learning_rate": 3e-3, "ema": 0.9}
    project.config["models"]["denoise"] = {
        **model, "task": "emdiffuse-n", "datasets": ["pairs"], "training": training,
    }  # fmt: skip
    item = {**project.config["restorations"][0], "dataset": "scan", "model": "denoise", "truth": "scan_truth"}
    held = {**item, "dataset": "held", "truth": "held_truth"}
    twice = {**item, "dataset": "first", "truth": None, "second_scan": "second"}
    by_second_scan = {**twice, "dataset": "scan_truth", "second_scan": None}
    by_second_scan["calibration"] = {"dataset": "first", "block": 21}
    item |= {"calibration": {"dataset": "held", "block": 21}}
    project.config["restorations"] = [item, held, twice, by_second_scan]
    project.run(*ONE_WORKER)

    fields = open_pairs(project.folder / "results/registered/pairs.ome.zarr").fields
    assert [field.quality["changed"] for field in fields] == [False, True]
    assert fields[1].quality["displacement"]["median"] == pytest.approx(6, abs=0.3)
    restored = open_volume(project.folder / "results/restored/scan/denoise/restored.ome.zarr")
    assert restored.array.shape == (1, *specimen.shape[1:]) and restored.voxel_size == (50, 4, 4)
    metrics = json.loads((project.folder / "results/evaluation/scan/denoise.json").read_text())
    assert list(metrics["methods"]) == [*available_baselines("emdiffuse-n"), "smoothed", "restored"]
    assert metrics["beats"]["psnr"] and metrics["gain"]["psnr"]["mean"] > 1
    calibration = json.loads((project.folder / "results/calibration/scan/denoise.json").read_text())
    assert (calibration["dataset"], calibration["units"]) == ("held", 36)
    assert metrics["trust"]["coverage"][0]["mean"] > 0.85
    path = project.folder / "results/restored/scan/denoise/restored.ome.zarr"
    lower, values, upper = (
        open_volume(path / part).array[:, :, :] for part in ("lower", "restored", "upper")
    )
    assert (lower <= values).all() and (values <= upper).all() and (lower < upper).mean() > 0.99
    report = (project.folder / "results/report.html").read_text()
    # a single image has no interval, without which the report draws no conclusion
    assert metrics["gain"]["psnr"]["low"] is None and "Too little data to tell" in report
    assert "2 of 2 pairs are aligned, 1 of them" in report
    assert "were calibrated on held" in report and "a second noisy scan (second) stood in for it" in report
    calibration = json.loads((project.folder / "results/calibration/scan_truth/denoise.json").read_text())
    assert calibration["truth"] == "second" and calibration["noise"] == pytest.approx(25, rel=0.1)


def test_scans_are_denoised_by_a_self_supervised_model(tmp_path, specimen, commands):
    project = Project(tmp_path / "project", specimen, commands)
    clean = specimen[:40:10, :96, :96]
    noisy = np.clip(np.rint(np.random.default_rng(0).normal(clean, 15)), 0, 255).astype(np.uint8)
    project.config["datasets"] = {}
    for name, images in (("scans", noisy), ("truth", clean)):
        tifffile.imwrite(project.folder / f"{name}.tif", images, photometric="minisblack")
        size = {"z": 20, "y": 4, "x": 4}
        project.config["datasets"][name] = {"source": f"{name}.tif", "images": True, "voxel_size": size}
    model = project.config["models"].pop("gap v1.2")
    del model["factor"]
    training = {**model["training"], "steps": 40, "learning_rate": 3e-3, "ema": 0.9}
    project.config["models"]["alone"] = {
        **model,
        "task": "emdiffuse-n",
        "training": training,
        "datasets": ["scans"],
    }
    project.config["restorations"] = [{"dataset": "scans", "model": "alone", "truth": "truth"}]
    project.run(*ONE_WORKER)

    metrics = json.loads((project.folder / "results/evaluation/scans/alone.json").read_text())
    assert metrics["gain"]["psnr"]["mean"] > 2  # over the input
    described = json.loads((project.folder / "experiments/alone/best/model.json").read_text())
    assert described["learned_from"] == "hidden pixels" and described["network"]["blind_spot"] == [0, 0]
    report = (project.folder / "results/report.html").read_text()
    for sentence in (
        "single pixels are hidden (Noise2Void), because the",
        "had been trained on noisy images alone",
    ):
        assert sentence in report, sentence


def test_noisy_volume_is_denoised_and_filled_by_an_adapted_model(tmp_path, specimen, small_model, commands):
    """`patches.context` in `real_slices`, and the equivalent of `emdiffuse adapt` in a configuration."""
    project = Project(tmp_path / "project", specimen, commands)
    noise = np.random.default_rng(0).normal(0, 15, specimen[:25:3, :100, :64].shape)
    noisy = np.clip(np.rint(specimen[:25:3, :100, :64] + noise), 0, 255).astype(np.uint8)
    tifffile.imwrite(project.folder / "noisy.tif", noisy, photometric="minisblack")
    project.config["datasets"] = {"noisy": {"source": "noisy.tif", "voxel_size": {"z": 30, "y": 10, "x": 10}}}
    small = project.config["models"].pop("gap v1.2")
    network = {"channels": 8, "multipliers": [1, 2], "blocks": 1}
    training = {**small["training"], "steps": 6, "validate_every": 3}
    project.config["models"] = {
        "denoise": {
            "task": "emdiffuse-n", "datasets": ["noisy"], "network": network, "training": training,
            "patches": {"size": 32, "validation": 0.2, "context": 1},
        },
        "mine": {
            "task": "vemdiffuse-a", "datasets": ["noisy"], "factor": 3, "network": network,
            "patches": {"size": 32, "validation": 0.25, "left_out_slices": True},
            "training": {**training, "init_from": str(small_model), "uncertainty_share": 0},
        },
    }  # fmt: skip
    tiling = project.config["restorations"][0]["tiling"]
    slices = {"dataset": "noisy", "model": "denoise", "sampler": {"samples": 1}, "tiling": tiling}
    project.config["restorations"] = [slices, {**slices, "model": "mine", "real_slices": "denoise"}]
    project.run(*ONE_WORKER)

    results = project.folder / "results/restored/noisy"
    denoised, filled = (
        open_volume(results / f"{model}/restored.ome.zarr").array[:, :, :] for model in ("denoise", "mine")
    )
    assert filled.shape == (25, 100, 64) and (denoised != noisy).mean() > 0.5
    np.testing.assert_array_equal(filled[::3], denoised)
    facts = open_volume(results / "mine/restored.ome.zarr").facts.real_slices
    assert facts.model == "denoise" and "mean" in facts.estimator
    described = json.loads((project.folder / "experiments/denoise/best/model.json").read_text())
    assert described["network"]["conditions"] == 3
    metrics = json.loads((project.folder / "experiments/mine/best/metrics.json").read_text())
    assert [entry["step"] for entry in metrics["history"]] == [0, 3, 6] and metrics["outlook"]["gain"] >= 0
    report = (project.folder / "results/report.html").read_text()
    assert "denoised (denoise)" in report
    slices["sampler"] = {"ensemble": 8}
    stages = {
        f"{stage} noisy {model}"
        for stage in ("plan", "restore", "stitch", "pyramid")
        for model in ("denoise", "mine")
    }
    assert project.pending(*ONE_WORKER) == stages | {"decide noisy denoise", "check noisy mine", "report"}, (
        "other slices redo what lies between them, but no training"
    )
