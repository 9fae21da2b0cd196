"""A tissue mask in the configuration reaches the plan and the check, and an edited one reruns only those."""

import numpy as np
import pytest
import simulated
import tifffile
from small_project import Project

from emdiffuse.restoration.planning.plan import read_plan
from emdiffuse.stores.provenance import read_link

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
    assert plan.skipped >= 0.5 and plan.tissue in read_link(tmp_path / TARGETS[2]).inputs[0].inputs
    tifffile.imwrite(tmp_path / "my mask.tif", mask[:, ::-1])
    rules = {job.split()[0] for job in project.pending(*TARGETS)}
    assert rules == {"plan", "restore", "stitch", "pyramid", "check"}
