"""A tissue mask in the configuration reaches the plan and the check, and an edited one reruns only those."""

import json
from dataclasses import replace

import numpy as np
import pytest
import simulated
import tifffile
from small_project import Project

import emdiffuse
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.stores.provenance import read_provenance
from emdiffuse.stores.tissue import TissueMask
from emdiffuse.writers import write
from emdiffuse.writers.export import export_volume
from emdiffuse.writers.output_image import OutputImage

TARGETS = ("--", "results/restored/a/m/restored.ome.zarr/zarr.json", "results/checks/a/m.json")


@pytest.mark.slow
def test_edited_mask_restores_again_without_converting_again(tmp_path, commands):
    tifffile.imwrite(tmp_path / "a.tif", simulated.tissue((13, 80, 256))[::3], photometric="minisblack")
    mask = np.zeros((10, 32), np.uint8)
    mask[:, :10] = 1
    tifffile.imwrite(tmp_path / "my mask.tif", mask)
    dataset = {"source": "a.tif", "voxel_size": {"z": 30, "y": 10, "x": 10}, "tissue_mask": "my mask.tif"}
    config = {
        "datasets": {"a": dataset},
        "models": {"m": {"task": "vemdiffuse-i", "weights": "linear"}},
        "restorations": [{"dataset": "a", "model": "m", "tiling": {"tile": 64, "halo": 8, "blend": 8}}],
        "check": True,
    }
    project = Project.existing(tmp_path, config, commands)
    project.run("--set-scatter", "restore=1", "stitch=1", *TARGETS)
    plan = read_plan(tmp_path / "results/restored/a/m/plan.json")
    assert plan.skipped >= 0.5 and plan.tissue in read_provenance(tmp_path / TARGETS[2]).inputs[0].inputs
    tifffile.imwrite(tmp_path / "my mask.tif", mask[:, ::-1])
    rules = {job.split()[0] for job in project.pending(*TARGETS)}
    assert rules == {"plan", "restore", "stitch", "pyramid", "check"}


@pytest.mark.slow
def test_mask_and_labels_follow_the_crop_and_the_alignment_of_a_project(tmp_path, commands):
    raw = simulated.tissue((13, 96, 160))[::3]
    tifffile.imwrite(tmp_path / "a.tif", raw, photometric="minisblack")
    shifts = [{"shift": [4 * z, 0]} for z in range(5)]
    (tmp_path / "moves.json").write_text(json.dumps({"slices": shifts}))
    box = OutputImage(np.ones((5, 4, 4), np.uint8), (30, 40, 40), (0, 335, 975))  # from row 32 and column 96
    write(tmp_path / "mask.ome.zarr", box)
    dataset = {
        "source": "a.tif",
        "voxel_size": {"z": 30, "y": 10, "x": 10},
        "crop": {"y": [16, 96], "x": [64, 160]},
        "alignment": {"method": "elastic", "transforms": "moves.json"},
        "tissue_mask": "mask.ome.zarr",
    }
    config = {
        "datasets": {"a": dataset},
        "models": {"m": {"task": "vemdiffuse-i", "weights": "linear"}},
        "restorations": [{"dataset": "a", "model": "m"}],
    }
    project = Project.existing(tmp_path, config, commands)
    project.run("--set-scatter", "restore=1", "stitch=1", *TARGETS[:2])
    plan = read_plan(tmp_path / "results/restored/a/m/plan.json")
    expected = np.zeros((5, 20, 24), bool)
    for z in range(5):
        expected[z, 4:8, 8 - z : 12 - z] = True
    np.testing.assert_array_equal(TissueMask.load(plan.tissue_file, plan.tissue).cells, expected)
    export_volume(tmp_path / "a.tif", tmp_path / "labels.tif", like=plan.restored)
    measured = emdiffuse.open(plan.restored)[::3, :, :80]
    np.testing.assert_array_equal(tifffile.imread(tmp_path / "labels.tif")[::3, :, :80], measured)
    assert not project.pending(*TARGETS[:2])
    write(tmp_path / "mask.ome.zarr", replace(box, origin=(0, 375, 975)))
    assert "plan" in {job.split()[0] for job in project.pending(*TARGETS[:2])}
