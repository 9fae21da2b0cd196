"""The last lines of a run list its finished results, and the overview counts the disk space once."""

import json
import os
from pathlib import Path

import pytest

from emdiffuse.config import layout
from emdiffuse.project.running.status.ending import print_results, print_verdicts
from emdiffuse.project.running.status.jobs import Job
from emdiffuse.project.running.status.progress import disk_use


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def finished(rule, name, state="done"):
    Path(name).mkdir()
    Path(name, "output.json").touch()
    job = Job(rule, {"dataset": name, "model": "m"}, [f"{name}/output.json"], log=name)
    job.state = state
    return job


def test_new_results_come_first_and_unfinished_ones_are_left_out(capsys):
    old, new, deleted = (finished("pyramid", name) for name in ("a", "new one", "deleted"))
    Path(deleted.outputs[0]).unlink()
    others = [finished("pyramid", "failed", "failed"), finished("train", "model"), finished("report", "page")]
    print_results([old, new, deleted, *others], submitted=[new])
    lines = capsys.readouterr().err.splitlines()
    assert lines[:5] == ["Trained models:", "  model", "Restored data:", "  new one", "  a"]
    assert lines[6] == "  page/output.html" and lines[-2] == "  emdiffuse view 'new one'"


def test_long_list_of_verdicts_is_cut_and_says_how_many_are_left_out(capsys):
    verdicts = [f"verdict {number}" for number in range(100)]
    report = layout.report(Path())
    report.parent.mkdir(exist_ok=True)
    report.with_suffix(".json").write_text(json.dumps({"verdicts": verdicts}), encoding="utf-8")
    print_verdicts(Path())
    _, *listed, rest = (line.strip() for line in capsys.readouterr().err.splitlines())
    assert listed == verdicts[: len(listed)] and f" {100 - len(listed)} more" in rest


def test_hard_links_count_once():
    for folder in ("results/acquired", "results/registered", "experiments/m"):
        Path(folder).mkdir(parents=True)
        Path(folder, "own").write_bytes(b"123")
    os.link("results/acquired/own", "results/registered/linked")
    Path("results/report.html").write_bytes(b"1")
    sizes = disk_use(Path(), Path("results"))
    assert sizes.pop("free") > 0 and sizes == {"acquired": 3, "registered": 3, "experiments": 3}
