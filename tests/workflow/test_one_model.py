"""The specimens of one entry get one model, and the names of their exports say which."""

import json

import numpy as np
import pytest
import tifffile
from small_project import Project

from emdiffuse.writers.export_stamps import existing_exports

pytestmark = pytest.mark.slow


def exported(project):
    return sorted(file.name for file in (project.folder / "results/exported").glob("[!m]*.tif"))


def update(file, **values):
    file.write_text(json.dumps(json.loads(file.read_bytes()) | values))


def test_specimen_gets_the_model_that_has_won_or_no_result(tmp_path, specimen, commands):
    scan = np.random.default_rng(0).normal(specimen[0, :64, :64], 25).clip(1, 255).astype(np.uint8)
    tifffile.imwrite(tmp_path / "scan.tif", scan)
    tifffile.imwrite(tmp_path / "clean.tif", specimen[20:22, :96, :64])
    image = {"source": "scan.tif", "images": True, "voxel_size": "10,10,10"}
    pairs = {"degrade": {"dataset": "clean", "noise": {"gaussian": 0.1}}}
    network = {"channels": 8, "multipliers": [1, 2], "blocks": 1}
    model = {"task": "emdiffuse-n", "datasets": ["pairs"], "network": network, "patches": {"size": 32}}
    entry = {"dataset": "cell", "model": "mine"}
    config = {
        "datasets": {"cell": image, "other": image, "clean": image | {"source": "clean.tif"}, "pairs": pairs},
        "models": {"mine": model | {"training": {"steps": 1, "batch": 2}}},
        "restorations": [entry],
        "export": "tiff",
    }
    project = Project.existing(tmp_path, config, commands)
    project.run()
    assert exported(project) == ["cell-pretrained.tif", "other.tif"]
    assert (tmp_path / "results/exported/cell-pretrained.html").exists() and not project.pending()
    (store,) = set(existing_exports(tmp_path / "results", "cell").values())
    assert store.parent.name == "mine"

    # A network that has hardly been trained stands for a winner that does harm here.
    update(tmp_path / "experiments/mine/best/metrics.json", verdict="1.00 dB better")
    update(tmp_path / "experiments/mine/best/model.json", shortfall=None)
    refused = project.run("--forcerun", "results/restored/cell/mine/steps.json", check=False)
    report = (tmp_path / "results/report.html").read_text(encoding="utf-8")
    assert refused.returncode and "No result" in refused.stderr and exported(project) == ["other.tif"]
    assert all("cell refuses" in text for text in (refused.stderr, report))
    assert "decide cell mine" in project.pending()

    project.config["restorations"] = [entry | {"overrule_test": True}]
    assert "against the verdict" in project.run().stderr
    assert exported(project) == ["cell-mine.tif", "other.tif"]
    project.config["restorations"] = [entry]
    assert "decide cell mine" in project.pending()
