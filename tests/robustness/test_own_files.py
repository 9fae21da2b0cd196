"""A stage overwrites only its own earlier metrics and figures, never a foreign file or an input."""

import json
import shutil

import pytest
from helpers import snapshot
from restoring import settings

from emdiffuse.config import Alignment, Calibration, validate
from emdiffuse.evaluation.calibration import calibrate
from emdiffuse.evaluation.evaluate import evaluate, measure_baselines
from emdiffuse.evaluation.report.write import write_report
from emdiffuse.registration.register import register
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.runtime.errors import OutputError

CONFIG = validate(
    {
        "datasets": {
            "a": {
                "source": __file__,
                "voxel_size": {"z": 60, "y": 10, "x": 10},
            }
        },
        "models": {"m": {"task": "vemdiffuse-i", "weights": "vemdiffuse"}},
        "restorations": [{"dataset": "a", "model": "m"}],
    }
)
TASK = "vemdiffuse-i"
THIN, TRUE = "thin.ome.zarr", "volume.ome.zarr"
STAGES = {
    "register, numbers": (
        "q.json",
        lambda w, out: register(w / TRUE, Alignment(), w / "r.ome.zarr", out, w / "q.png"),
    ),
    "register, picture": (
        "q.png",
        lambda w, out: register(w / TRUE, Alignment(), w / "r.ome.zarr", w / "q.json", out),
    ),
    "plan": ("plan.json", lambda w, out: make_plan(w / THIN, w / "model", settings(), out)),
    "baselines": ("b.json", lambda w, out: measure_baselines(w / THIN, w / TRUE, TASK, out)),
    "evaluate": ("e.json", lambda w, out: evaluate(w / TRUE, w / THIN, w / TRUE, out)),
    "evaluate, table": (
        "e.csv",
        lambda w, out: evaluate(w / TRUE, w / THIN, w / TRUE, out.with_suffix(".json")),
    ),
    "calibrate": (
        "c.json",
        lambda w, out: calibrate(w / TRUE, w / THIN, w / TRUE, out, Calibration(dataset="a")),
    ),
    "report": ("r.html", lambda w, out: write_report(CONFIG, w, w, out)),
    "report, numbers": ("r.json", lambda w, out: write_report(CONFIG, w, w, out.with_suffix(".html"))),
    "report, tables": ("r.csv", lambda w, out: write_report(CONFIG, w, w, out.with_suffix(".html"))),
}
FOREIGN = {
    ".json": json.dumps({"program": "another", "made": None}).encode(),
    ".csv": b"plane,measure\nxy,1\n",
    ".html": b'<html><meta name="generator" content="another"></html>',
    ".png": b"\x89PNG\r\n\x1a\n",
}
"""What another program writes, by extension."""


@pytest.mark.parametrize("stage", STAGES)
def test_foreign_file_is_not_overwritten(workspace, stage):
    name, make = STAGES[stage]
    out = workspace / name
    for content in (b"years of work", b"", FOREIGN[out.suffix]):
        out.write_bytes(content)
        before = snapshot(workspace)
        with pytest.raises(OutputError, match=f"{name}: .*not written"):
            make(workspace, out)
        assert snapshot(workspace) == before


@pytest.mark.parametrize("stage", STAGES)
@pytest.mark.parametrize("what", ["folder", "link to an input"])
def test_folder_or_input_at_the_output_path_is_kept(workspace, stage, what):
    name, make = STAGES[stage]
    if what == "folder":
        shutil.copytree(workspace / "slices", workspace / name)
    else:
        (workspace / name).symlink_to(workspace / TRUE / "zarr.json")
    before = snapshot(workspace)
    with pytest.raises(OutputError, match=name):
        make(workspace, workspace / name)
    assert snapshot(workspace) == before


def test_stage_does_not_overwrite_its_input_metrics(workspace):
    baselines = workspace / "b.json"
    baselines.write_text(json.dumps({"program": "emdiffuse", "made": {"stage": "baselines"}}))
    with pytest.raises(OutputError, match=r"b\.json: .*the input"):
        evaluate(workspace / TRUE, workspace / THIN, workspace / TRUE, baselines, baselines)
    with pytest.raises(OutputError, match=r"b\.json: .*the input"):
        make_plan(workspace / THIN, workspace / "model", settings(), baselines, calibration=baselines)
