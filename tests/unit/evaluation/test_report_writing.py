"""The report hands the right parts to its page and to its numbers, and replaces no file of the user."""

import json
from types import SimpleNamespace
from unittest.mock import Mock

import jinja2
import pytest
from reporting import CALIBRATED, CONFIG

from emdiffuse.config import Config
from emdiffuse.config.settings import parse
from emdiffuse.decision.record import ModelChoice
from emdiffuse.evaluation.report import write
from emdiffuse.evaluation.report.overview import RestorationRow
from emdiffuse.runtime.errors import OutputError

PROJECT = parse(Config, CONFIG)
CHOICE = ModelChoice(trained="net", fallback="old", use_trained=True, reason="")
LOSS = {"mean": -1, "low": -2, "high": -0.5, "method": "linear"}
WORSE = {"best": {"psnr": LOSS, "ssim": LOSS}, "methods": {}, "estimator": ""}


@pytest.fixture
def parts(monkeypatch):
    """Replace the parts of the report that read voxels, and its template."""
    parts = Mock()
    parts._template().render.return_value = "<!doctype html>"
    parts.all_findings.return_value = {"noisy": [], "held": [], "thin": []}
    parts.alignment_sections.return_value = [{"image": "a" * 400}, {"image": None}]
    parts.training_section.return_value = {"batch": "a" * 4000}
    parts.report_hash.return_value = "hash"
    replaced = "_template all_findings alignment_sections training_section report_hash restoration_rows"
    for name in (*replaced.split(), "stack_sections", "methods_paragraphs", "copy_store_metadata"):
        monkeypatch.setattr(write, name, getattr(parts, name))
    return parts


def written(folder, parts, config, results, **options):
    """Write a report on these scores; return its rows, the values of its page, and its numbers."""
    rows = [
        RestorationRow(config, item, result, choices=[CHOICE])
        for item, result in zip(config.restorations, results, strict=True)
    ]
    for row in rows:
        row.procedure, row.section = Mock(), {"card": {"pictures": {}}}
    parts.restoration_rows.return_value = rows
    write.write_report(config, folder, folder, folder / "report.html", **options)
    return rows, parts._template().render.call_args.kwargs, json.loads((folder / "report.json").read_text())


def test_page_of_several_datasets_opens_with_the_warning(tmp_path, parts, monkeypatch):
    (tmp_path / "net/best").mkdir(parents=True)
    (tmp_path / "net/best/metrics.json").write_text('{"seconds": 5}')
    monkeypatch.setattr(write, "MAX_SHOWN_DATASETS", 0)
    monkeypatch.setattr(write, "spacing_caveats", lambda *_: ["spacing"])
    monkeypatch.setattr(write, "sample_data_caveats", lambda *_: ["samples"])
    monkeypatch.setattr(write, "stage_times", times := Mock(return_value=[]))
    failures, left_out, check = [{"name": "a"}], {"a": ["1.tif"]}, {"kind": "none"}
    config = parse(Config, CALIBRATED | {"title": "Title"})
    rows, page, numbers = written(
        tmp_path, parts, config, [check, WORSE], failures=failures, left_out=left_out
    )
    expected = {
        "title": "Title",
        "failures": failures,
        "left_out": left_out,
        "overview": rows[::-1],
        "restorations": rows[::-1],
        "warnings": rows[1:],
        "cards": rows[1:],
        "table_first": True,
        "more_alignments": True,
        "caveats": ["spacing", "samples"],
        "origins": ["The model net was trained on pairs."],
        "soundness": "No defect was found in the slices.",
        "findings": parts.all_findings(),
        "alignments": parts.alignment_sections(),
        "versions": numbers["versions"],
        "methods": parts.methods_paragraphs(),
        "stacks": parts.stack_sections(),
        "training_runs": [parts.training_section()],
    }
    assert {key: page[key] for key in expected} == expected
    assert page["summary"].startswith("Of the two") and len(page["parameters"]) == 3
    assert (numbers["checks"], numbers["evaluations"], "inputs" in numbers) == ([check], [WORSE], False)
    assert numbers["choices"][1] == {"dataset": "held", "model": "net", **CHOICE.model_dump()}
    assert times.call_args.args[2] == {"net": 5}
    assert page["pipeline"][0]["stage"] == "Acquire" and page["references"][0][2] == "EMDiffuse"
    assert (tmp_path / "report.html").read_text() == "<!doctype html>"
    assert len((tmp_path / "report.csv").read_text().splitlines()) == 3
    assert parts.restoration_rows.call_args.args[2] == (14_000_000 - 4_240_000 - 4400) * 3 // 4
    parts.copy_store_metadata.assert_called_once_with(config, tmp_path)


def test_page_of_one_stack_opens_with_its_side_views(tmp_path, parts, monkeypatch):
    monkeypatch.setattr(write, "MAX_SHOWN_DATASETS", 1)
    _, page, numbers = written(tmp_path, parts, PROJECT, [{}])
    assert (page["table_first"], page["cards"], page["more_alignments"]) == (False, [], False)
    assert numbers["inputs"] == "hash" and not {"checks", "failures", "left_out"} & numbers.keys()


@pytest.mark.parametrize("name", ["report.htm", "report.html", "report.csv", "report.json"])
def test_report_replaces_no_file_of_the_user(tmp_path, name):
    (tmp_path / name).write_text("mine")
    with pytest.raises(OutputError, match=name):
        write.write_report(PROJECT, tmp_path, tmp_path, tmp_path / "report.htm")


def test_cards_show_one_restoration_of_the_first_datasets_and_stacks_only_with_a_truth():
    def row(number, name, *pictures):
        return SimpleNamespace(number=number, name=name, section={"card": {"pictures": pictures}})

    rows = [row(6, "a"), row(5, "b"), row(1, "b"), row(2, "stack"), row(3, "stack", "truth"), row(4, "c")]
    assert [card.number for card in write._cards(rows, ["stack"])] == [3, 4, 5]


def test_restorations_keep_a_minimum_of_the_budget():
    assert write._bytes_left(used=13_000_000) == 3_000_000


def test_excerpts_are_kept_of_the_restorations_that_still_have_their_stores(tmp_path, parts, monkeypatch):
    item = PROJECT.restorations[0]
    monkeypatch.setattr(write, "has_stores", lambda config, item, results: item.name == "kept")
    write.keep_excerpts(PROJECT, [item, item.but(name="kept")], tmp_path)
    (config, _, budget), options = parts.restoration_rows.call_args
    assert [each.name for each in config.restorations] == ["kept"]
    assert (budget, options) == (10_500_000, {"test_gains": {}, "findings": {}})


def test_template_escapes_its_values_and_leaves_no_blank_lines(monkeypatch):
    source = "  {% if true %}\n{{ text }} {{ 0.5 | percent }} {{ 'new_measure' | heading }}{% endif %}"
    monkeypatch.setattr(
        jinja2, "PackageLoader", lambda package: jinja2.DictLoader({"report.html.j2": source})
    )
    assert write._template.__wrapped__().render(text="<b>") == "&lt;b&gt; 50 % new measure"
