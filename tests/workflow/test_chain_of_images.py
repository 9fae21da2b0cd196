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
    assert metrics["gain"]["psnr"]["low"] is None and "too little data" in report.lower()
    assert "2 of 2 pairs are aligned, 1 of them" in report
    assert "were calibrated on held" in report and "a second noisy scan (second) stood in for it" in report
    calibration = json.loads((project.folder / "results/calibration/scan_truth/denoise.json").read_text())
    assert calibration["truth"] == "second" and calibration["noise"] == pytest.approx(25, rel=0.1)
