"""A project passes the sections that a model restores to its training, which their changes do not repeat."""

import pytest
import tifffile
from small_project import Project

from emdiffuse.models.description import training_sources

TARGET = ("--", "experiments/m/best/model.json")


@pytest.mark.slow
def test_sections_reach_the_training_once(tmp_path, commands, specimen, small_model):
    sections = specimen[:28, :40, :40].reshape(7, 4, 40, 40).mean(1).astype("uint8")
    tifffile.imwrite(tmp_path / "iso.tif", specimen[:32, :32, :32], photometric="minisblack")
    tifffile.imwrite(tmp_path / "stack.tif", sections[:6], photometric="minisblack")
    stack = {"source": "stack.tif", "voxel_size": {"z": 40, "y": 10, "x": 10}, "slice_thickness": 1}
    model = {
        "task": "vemdiffuse-i",
        "datasets": ["iso"],
        "factor": 2,
        "patches": {"size": 16, "limit": 8, "validation": 0.4},
        "training": {"init_from": str(small_model), "steps": 1, "batch": 2},
    }
    config = {
        "datasets": {"iso": {"source": "iso.tif", "voxel_size": {"z": 10, "y": 10, "x": 10}}, "stack": stack},
        "models": {"m": model},
        "restorations": [{"dataset": "stack", "model": "m"}],
    }
    project = Project.existing(tmp_path, config, commands)
    project.run(*TARGET)
    sources = training_sources(tmp_path / "experiments/m/best")
    assert [file.seen_as for file in sources if file.path.endswith("stack.tif")] == ["noisy"]

    tifffile.imwrite(tmp_path / "stack.tif", sections, photometric="minisblack")
    project.config["datasets"]["second"] = stack | {"crop": {"z": [0, 5]}}
    project.config["restorations"].append({"dataset": "second", "model": "m"})
    rules = {job.split()[0] for job in project.pending()}
    assert "acquire" in rules and rules.isdisjoint({"patches", "train"})
