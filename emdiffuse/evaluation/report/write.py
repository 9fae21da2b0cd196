"""Write the report of a project, and with `export` the `pages` of its specimens.

The report shows what the evaluation, the registration and the training have recorded; missing results are
omitted. Each page is one HTML file that needs no network, and whose content security policy forbids one.
"""

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any

from emdiffuse.config import Config, Restoration, layout
from emdiffuse.decision.record import choices_of
from emdiffuse.evaluation.findings import findings_as_json
from emdiffuse.evaluation.methods import variant_name
from emdiffuse.evaluation.provenance import has_stores, report_hash
from emdiffuse.evaluation.report.captions import faulty_version_warnings, model_name, sample_data_caveats
from emdiffuse.evaluation.report.excerpts import WRITE_ERRORS, copy_store_metadata
from emdiffuse.evaluation.report.files import read_json
from emdiffuse.evaluation.report.methods import cited_references
from emdiffuse.evaluation.report.overview import RestorationRow, urgent_first
from emdiffuse.evaluation.report.pages import draw_cards
from emdiffuse.evaluation.report.pictures import MAX_REGION_SIDE
from emdiffuse.evaluation.report.pipeline import pipeline_rows, stage_times
from emdiffuse.evaluation.report.preparation import (
    MAX_SHOWN_DATASETS,
    alignment_sections,
    datasets_with_alignment_section,
    training_section,
)
from emdiffuse.evaluation.report.rendering import render
from emdiffuse.evaluation.report.restorations import load_view, restoration_rows
from emdiffuse.evaluation.report.settings import installed_versions, job_subjects, models_in_use
from emdiffuse.evaluation.report.shipped import gains_on_test_data
from emdiffuse.evaluation.report.specimens import MAX_DETAILED, Specimen, show_specimens
from emdiffuse.evaluation.report.stacks import all_findings
from emdiffuse.evaluation.report.tables import report_table
from emdiffuse.runtime.files.atomic import write_atomically, write_json
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.runtime.files.outputs import require_replaceable_file
from emdiffuse.runtime.paths import make_absolute


def write_report(
    config: Config,
    results: Path,
    experiments: Path,
    out: Path,
    failures: Sequence[dict[str, str]] = (),
    left_out: Mapping[str, Sequence[str]] = {},
) -> None:
    """Write the report as HTML, with its numbers as ``.json`` and its tables as ``.csv`` beside it.

    * failures: the jobs that failed in a run, each with ``name``, ``stage``, ``reason`` and ``log``.
    * left_out: the raw files of each dataset that the run did not take.
    """
    require_replaceable_file(out)
    for suffix in (".html", ".csv", ".json"):
        require_replaceable_file(out.with_suffix(suffix))
    with suppress(*WRITE_ERRORS):
        copy_store_metadata(config, results)

    runs = _training_runs(config, results, experiments)
    test_gains = gains_on_test_data(config, results)
    findings = all_findings(config, results)
    restorations = restoration_rows(config, results, test_gains, findings)
    specimens = show_specimens(config, results, restorations, stacks=findings)
    exports = _write_pages(config, results, specimens, out)
    title = config.title or make_absolute(results).parent.name

    # Collect the numbers for the JSON file. Only evaluations have the key "best", and only checks "kind".
    evaluations = [row.result for row in restorations if "best" in row.result]
    checks = [row.result for row in restorations if "kind" in row.result]
    seconds = {name: entry["seconds"] for name, entry in runs.items() if "seconds" in entry}
    times = stage_times(results, job_subjects(config), seconds)
    numbers = {
        "program": PROGRAM,
        "title": title,
        **({"failures": failures} if failures else {"inputs": report_hash(config, results)}),
        **({"left_out": left_out} if left_out else {}),
        "results": _results_as_json(config, specimens),
        "findings": findings_as_json(findings),
        "kept_detail": [
            {"dataset": row.name, "model": row.item.label, **row.comparison.as_json()}
            for row in restorations
            if row.comparison
        ],
        "evaluations": evaluations,
        **({"checks": checks} if checks else {}),
        "against_shipped": [
            {"dataset": row.name, "model": row.item.label, **asdict(row.shipped)}
            for row in restorations
            if row.shipped
        ],
        "choices": [
            {"dataset": row.name, "model": row.item.label, **choice.model_dump()}
            for row in restorations
            for choice in row.choices
        ],
        "trainings": runs,
        "times": times,
        "versions": installed_versions(),
    }

    used_models = [(row.name, row.procedure.model.name) for row in restorations]
    page = render(
        "report",
        title=title,
        failures=failures,
        left_out=left_out,
        caveats=faulty_version_warnings(used_models) + sample_data_caveats(config),
        specimens=specimens,
        exports=exports,
        training_runs=[
            training_section(config, experiments, name, metrics, test_gains[name])
            for name, metrics in runs.items()
        ],
        alignments=alignment_sections(config, results),
        more_alignments=len(datasets_with_alignment_section(config)) > MAX_SHOWN_DATASETS,
        pipeline=pipeline_rows(times),
        versions=numbers["versions"],
        references=cited_references(config, evaluations),
    )
    write_json(out.with_suffix(".json"), numbers)
    write_atomically(out.with_suffix(".csv"), report_table(restorations))
    write_atomically(out, page)


def _results_as_json(config: Config, specimens: Sequence[Specimen]) -> list[dict[str, Any]]:
    """Return what the first table says of each restoration, in the order of the configuration."""
    entries = {
        (row.name, row.item.label): {
            "dataset": row.name,
            "label": row.item.label,
            "variant": variant_name(row.item.label),
            "model": model_name(config, row.item.model),
            "differences": differences,
            "verdict": row.verdict.headline,
            "mark": row.verdict.mark,
            "gain": row.gain,
            "warnings": row.warnings,
            "notes": row.notes,
            "path": row.path,
        }
        for specimen in specimens
        for row, differences in zip(specimen.rows, specimen.differences, strict=True)
    }
    return [entries[item.dataset, item.label] for item in config.restorations]


def _write_pages(
    config: Config, results: Path, specimens: Sequence[Specimen], report: Path
) -> dict[RestorationRow, dict[str, str]]:
    """Draw the page of each exported result; return the name of its file, and a link from the report."""
    exports = {}
    for row, export in draw_cards(config, results, specimens).items():
        group = config.datasets[row.name].group
        link = os.path.relpath(layout.delivery_folder(results, group) / export.page_name, report.parent)
        exports[row] = {"file": Path(group or "", export.path.name).as_posix(), "link": Path(link).as_posix()}
    return exports


def keep_excerpts(config: Config, finished: Sequence[Restoration], results: Path) -> None:
    """Save the regions that a report of the finished restorations would show, without writing the report.

    With these excerpts, a later report no longer needs the stores of the inputs and the ground truth.
    """
    config = config.but(restorations=tuple(item for item in finished if has_stores(config, item, results)))
    rows = restoration_rows(config, results, test_gains={}, findings=all_findings(config, results))
    for position, row in enumerate(urgent_first(rows)):
        load_view(config, row, results, MAX_REGION_SIDE, with_sample=position < MAX_DETAILED)


def _training_runs(config: Config, results: Path, experiments: Path) -> dict[str, Any]:
    """Return the metrics of each model that the project has trained, also if another was chosen."""
    candidates = [choice.trained for item in config.restorations for choice in choices_of(item, results)]
    trained = [name for name in (*models_in_use(config), *candidates) if not config.models[name].weights]
    histories = {name: read_json(experiments / name / "best" / "metrics.json") for name in trained}
    return {name: history for name, history in histories.items() if history}
