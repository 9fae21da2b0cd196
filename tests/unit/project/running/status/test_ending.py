"""The last lines of a run list its finished results, and the overview counts the disk space once."""

import json
import os
import re
from pathlib import Path

import pytest
from direct_project import settings

from emdiffuse.config import Config, layout
from emdiffuse.project.running.status.ending import print_results, print_unlisted
from emdiffuse.project.running.status.jobs import ScheduledJob
from emdiffuse.project.running.status.progress import disk_use


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def project(*names):
    """Return a configuration in which each dataset is interpolated."""
    datasets = {name: settings()["datasets"]["a"] for name in names}
    restorations = [{"dataset": name, "model": "m"} for name in names]
    return Config.model_validate(settings() | {"datasets": datasets, "restorations": restorations})


def restored(name, state="done"):
    metadata = layout.restored_store(layout.RESULTS, name, "m") / "zarr.json"
    metadata.parent.mkdir(parents=True)
    metadata.touch()
    return ScheduledJob("pyramid", {"dataset": name, "model": "m"}, [str(metadata)], log=name, state=state)


def table(capsys):
    return [re.split("  +", line) for line in capsys.readouterr().err.splitlines()]


@pytest.mark.parametrize("has_report", [True, False])
def test_table_has_the_finished_results_in_the_order_of_the_configuration(has_report, capsys):
    new, old, deleted = (restored(name) for name in ("new one", "old", "deleted"))
    Path(deleted.outputs[0]).unlink()
    entry = {"dataset": "old", "label": "m", "differences": "seed: 2", "verdict": "Better", "gain": "+1 dB"}
    Path("results/report.json").write_text(json.dumps({"results": [entry]}), encoding="utf-8")
    jobs = [new, restored("failed", "failed"), deleted, old]
    print_results(project("old", "failed", "deleted", "new one"), layout.RESULTS, jobs, [new], has_report)

    _, first, second, *_, (advice,) = table(capsys)
    judged = ["seed: 2", "Better (+1 dB)"] if has_report else []
    assert first == ["old", "linear", *judged, "results/restored/old/m/restored.ome.zarr", "no"]
    assert second == ["new one", "linear", "results/restored/new one/m/restored.ome.zarr", "yes"]
    assert advice.endswith("emdiffuse view 'results/restored/new one/m/restored.ome.zarr'")


@pytest.mark.parametrize(("check", "advises"), [(None, True), (True, False), (False, False)])
def test_untested_result_comes_with_the_way_to_test_it(check, advises, capsys):
    print_results(project("a").but(check=check), layout.RESULTS, [restored("a")], [], has_report=True)
    assert ("`check: true`" in capsys.readouterr().err) == advises


def test_long_table_keeps_the_new_results_and_counts_those_left_out(capsys):
    names = [f"s{number}" for number in range(100)]
    jobs = [restored(name) for name in names]
    print_results(project(*names), layout.RESULTS, jobs, jobs[-1:], has_report=False)
    _, *rows, (rest,), _ = table(capsys)
    assert [row[0] for row in rows] == [*names[: len(rows) - 1], "s99"] and f" {100 - len(rows)} more" in rest


def test_result_that_is_no_longer_listed_is_named_once_each_time_that_it_is_dropped(capsys):
    for name in "ab":
        restored(name)
    is_named = []
    for names in ("ab", "a", "a", "ab", "a"):
        print_unlisted(project(*names), Path())
        said = capsys.readouterr().err
        is_named.append("restored/b/m" in said)
        assert "restored/a/m" not in said
    assert is_named == [False, True, False, False, True]


def test_hard_links_count_once():
    for folder in ("results/acquired", "results/registered", "experiments/m"):
        Path(folder).mkdir(parents=True)
        Path(folder, "own").write_bytes(b"123")
    os.link("results/acquired/own", "results/registered/linked")
    Path("results/report.html").write_bytes(b"1")
    sizes = disk_use(Path(), Path("results"))
    assert sizes.pop("free") > 0 and sizes == {"acquired": 3, "registered": 3, "experiments": 3}
