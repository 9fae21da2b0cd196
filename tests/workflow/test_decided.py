"""A configuration names only the data and the instrument, and the workflow decides as `enhance` does."""

import json

import numpy as np
import pytest
import tifffile
from small_project import Project

import emdiffuse

pytestmark = pytest.mark.slow


def save(path, slices, spacing, sigma=0):
    noise = np.random.default_rng(0).normal(0, sigma, slices.shape)
    values = (slices + noise).clip(1, 255).astype(np.uint8)
    metadata = {"spacing": spacing, "unit": "nm", "axes": "ZYX"}
    tifffile.imwrite(path, values, imagej=True, resolution=(0.1, 0.1), metadata=metadata)


def result(project, name):
    return np.asarray(emdiffuse.open(project.folder / f"results/restored/{name}/restorer/restored.ome.zarr"))


def test_each_row_of_a_sheet_gets_its_own_steps(tmp_path, specimen, commands):
    crop = specimen[:, :64, :64]
    save(tmp_path / "noisy.tif", crop[:15:3], 30, sigma=25)
    save(tmp_path / "cubic.tif", crop[:5], 10, sigma=25)
    save(tmp_path / "thick.tif", crop[:20].reshape(5, 4, 64, 64).mean(1), 40)
    instruments = {"noisy": "fib-sem", "cubic": "fib-sem", "thick": "sbf-sem"}
    rows = [
        "name\tsource\tinstrument",
        *(f"{name}\t{name}.tif\t{kind}" for name, kind in instruments.items()),
    ]
    sheet = tmp_path / "sheet.tsv"
    sheet.write_text("\n".join(rows[:-1]))
    project = Project.existing(tmp_path, {"sheet": "sheet.tsv"}, commands)
    project.run()

    sheet.write_text("\n".join(rows))
    assert {job for job in project.pending() if "thick" not in job} == {"report"}
    project.run("--until", "pyramid")
    for name, instrument in instruments.items():
        expected = emdiffuse.restore(tmp_path / f"{name}.tif", instrument=instrument)
        np.testing.assert_array_equal(result(project, name), expected)
    steps = json.loads((tmp_path / "results/restored/cubic/restorer/steps.json").read_text())
    assert steps["model"] == "emdiffuse-n"

    project.config["restorations"] = [{"dataset": "noisy", "sampler": {"strength": 0.5}}]
    again = {job.split()[0] for job in project.pending() if "noisy" in job}
    assert again == {"decide", "plan", "restore", "stitch", "pyramid", "check"}


def test_trained_model_that_loses_gives_way_to_the_pretrained_one(tmp_path, specimen, commands):
    save(tmp_path / "stack.tif", specimen[:4, :96, :64], 10, sigma=25)
    save(tmp_path / "clean.tif", specimen[20:24, :96, :64], 10)
    pairs = {"degrade": {"dataset": "clean", "noise": {"gaussian": 0.1}}}
    network = {"channels": 8, "multipliers": [1, 2], "blocks": 1}
    model = {"task": "emdiffuse-n", "datasets": ["pairs"], "network": network, "patches": {"size": 32}}
    config = {
        "datasets": {"stack": {"source": "stack.tif"}, "clean": {"source": "clean.tif"}, "pairs": pairs},
        "models": {"mine": model | {"training": {"steps": 1, "batch": 2}}},
        "restorations": [{"dataset": "stack", "model": "mine", "name": "restorer"}],
    }
    project = Project.existing(tmp_path, config, commands)
    done = project.run()
    default = np.asarray(emdiffuse.restore(tmp_path / "stack.tif"), float)
    np.testing.assert_allclose(result(project, "stack"), default, atol=1)  # it was converted as a volume
    report = (tmp_path / "results/report.html").read_text(encoding="utf-8")
    assert "emdiffuse-n is used, and not the trained model" in report and "did not win" in report
    verdict = json.loads((tmp_path / "results/report.json").read_text())["trainings"]["mine"]["verdict"]
    log = (tmp_path / "logs/train/mine.log").read_text(encoding="utf-8")
    assert "than the pretrained" in verdict and all(verdict in text for text in (log, done.stderr, report))


def test_added_specimen_and_model_are_made_and_nothing_else(project):
    project.config["datasets"]["later"] = {"source": "test.tif", "instrument": "fib-sem"}
    project.config["models"]["spare"] = project.config["models"]["gap v1.2"]
    pending = project.pending()
    assert {"train spare", "restore later restorer"} <= pending
    assert not [job for job in pending if "gap v1.2" in job]
