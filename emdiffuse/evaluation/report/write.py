"""The report: one self-contained HTML file with images, tables, curves and parameters.

Conventions
-----------
* The report shows what the evaluation, the registration and the training have
  recorded. Missing results are omitted.
* Only a limited number of restorations are shown in detail, so that a large report stays quick to open.
* The file needs no network, and its content security policy forbids using one. It stays below 15 MB.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict
from functools import cache
from pathlib import Path
from typing import Any

import jinja2

from emdiffuse.config import Config, Restoration
from emdiffuse.decision.record import choices_of
from emdiffuse.evaluation.findings import findings_as_json
from emdiffuse.evaluation.methods import method_label
from emdiffuse.evaluation.provenance import has_stores, report_hash
from emdiffuse.evaluation.report.captions import faulty_version_warnings, sample_data_caveats
from emdiffuse.evaluation.report.excerpts import WRITE_ERRORS, copy_store_metadata
from emdiffuse.evaluation.report.files import read_json
from emdiffuse.evaluation.report.methods import cited_references, describe_model_origin, methods_paragraphs
from emdiffuse.evaluation.report.overview import RestorationRow, describe_soundness, summarise_restorations
from emdiffuse.evaluation.report.pipeline import pipeline_rows, stage_times
from emdiffuse.evaluation.report.preparation import (
    MAX_SHOWN_DATASETS,
    alignment_sections,
    datasets_with_alignment_section,
    spacing_caveats,
    training_section,
)
from emdiffuse.evaluation.report.restorations import MAX_CARDS, restoration_rows, urgent_first
from emdiffuse.evaluation.report.settings import (
    installed_versions,
    job_subjects,
    models_in_use,
    settings_groups,
)
from emdiffuse.evaluation.report.shipped import gains_on_test_data
from emdiffuse.evaluation.report.stacks import all_findings, reserved_characters, stack_sections
from emdiffuse.evaluation.report.tables import metric_heading, report_table
from emdiffuse.evaluation.verdict import format_percent, verdict_against_shipped
from emdiffuse.runtime.files.atomic import replace_non_finite, write_atomically, write_json
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.runtime.files.outputs import require_replaceable_file
from emdiffuse.runtime.wording import format_two_digits

IMAGE_BUDGET = 14_000_000
"""Maximum number of characters of all encoded images together."""
MIN_RESTORATION_BUDGET = 4_000_000
"""Number of characters that is reserved for the images of restorations."""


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

    # Make the other sections first, because the restorations get the bytes that their figures leave.
    aligned = alignment_sections(config, results)
    runs = _training_runs(config, results, experiments)
    test_gains = gains_on_test_data(config, results)
    trained = [
        training_section(config, experiments, name, entry, test_gains[name]) for name, entry in runs.items()
    ]
    findings = all_findings(config, results)
    figures = [entry["image"] for entry in aligned] + [entry["batch"] for entry in trained]
    budget = _bytes_left(sum(len(image) for image in figures if image) + reserved_characters(len(findings)))
    origins = [
        describe_model_origin(name, config.models[name], experiments / name / "best", runs[name])
        for name in runs
    ]
    restorations = restoration_rows(config, results, budget, test_gains, findings)
    stacks = stack_sections(config, results, findings, restorations)

    # Collect the numbers for the JSON file. Only evaluations have the key "best", and only checks "kind".
    evaluations = [row.result for row in restorations if "best" in row.result]
    checks = [row.result for row in restorations if "kind" in row.result]
    seconds = {name: entry["seconds"] for name, entry in runs.items() if "seconds" in entry}
    times = stage_times(results, job_subjects(config), seconds)
    numbers = {
        "program": PROGRAM,
        "title": config.title,
        **({"failures": failures} if failures else {"inputs": report_hash(config, results)}),
        **({"left_out": left_out} if left_out else {}),
        "verdicts": [row.verdict_line for row in urgent_first(restorations)],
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

    # Render the page, which shows the restorations with warnings first.
    detailed = [row for row in urgent_first(restorations) if row.section]
    used_models = [(row.name, row.procedure.model.name) for row in restorations]
    table_first = len({item.dataset for item in config.restorations}) > 1  # with several datasets
    caveats = faulty_version_warnings(used_models) + spacing_caveats(config, results)
    page = _template().render(
        title=config.title,
        failures=failures,
        left_out=left_out,
        overview=urgent_first(restorations),
        stacks=stacks,
        findings=findings,
        soundness=describe_soundness(findings, restorations),
        summary=summarise_restorations(restorations),
        caveats=caveats + sample_data_caveats(config),
        warnings=[row for row in restorations if row.warns],
        table_first=table_first,
        cards=_cards(detailed, findings) or (detailed[:1] if table_first else []),
        restorations=detailed,
        alignments=aligned,
        more_alignments=len(datasets_with_alignment_section(config)) > MAX_SHOWN_DATASETS,
        training_runs=trained,
        pipeline=pipeline_rows(config, results, times),
        parameters=settings_groups(config, [row.item for row in detailed]),
        methods=methods_paragraphs(results, restorations),
        origins=origins,
        versions=numbers["versions"],
        references=cited_references(config, evaluations),
    )
    write_json(out.with_suffix(".json"), numbers)
    write_atomically(out.with_suffix(".csv"), report_table(restorations))
    write_atomically(out, page)


def keep_excerpts(config: Config, finished: Sequence[Restoration], results: Path) -> None:
    """Save the regions that a report of the finished restorations would show, without writing the report.

    With these excerpts, a later report no longer needs the stores of the inputs and the ground truth.
    """
    shown = tuple(item for item in finished if has_stores(config, item, results))
    config = config.but(restorations=shown)
    restoration_rows(config, results, _bytes_left(used=0), test_gains={}, findings={})


def _training_runs(config: Config, results: Path, experiments: Path) -> dict[str, Any]:
    """Return the metrics of each model that the project has trained, also if another was chosen."""
    candidates = [choice.trained for item in config.restorations for choice in choices_of(item, results)]
    trained = [name for name in (*models_in_use(config), *candidates) if not config.models[name].weights]
    histories = {name: read_json(experiments / name / "best" / "metrics.json") for name in trained}
    return {name: history for name, history in histories.items() if history}


def _cards(restorations: list[RestorationRow], stacks: Collection[str]) -> list[RestorationRow]:
    """Return the restorations to picture at the top of the page, at most one per dataset.

    A stack is already shown by its side views, so it gets a card only if there is a truth to compare with.
    """
    cards: dict[str, RestorationRow] = {}
    for row in restorations:
        if row.name not in stacks or "truth" in row.section["card"]["pictures"]:
            cards.setdefault(row.name, row)
    return sorted(cards.values(), key=lambda row: row.number)[:MAX_CARDS]


def _bytes_left(used: int) -> int:
    """Return how many bytes the pictures of the restorations may have, if some characters are `used`."""
    characters = max(IMAGE_BUDGET - used, MIN_RESTORATION_BUDGET)
    return characters * 3 // 4  # Base64 needs four characters for three bytes.


@cache
def _template() -> jinja2.Template:
    loader = jinja2.PackageLoader("emdiffuse.evaluation.report")
    environment = jinja2.Environment(loader=loader, autoescape=True, trim_blocks=True, lstrip_blocks=True)
    environment.filters |= {
        "label": method_label,
        "heading": metric_heading,
        "finite": replace_non_finite,
        "significant": format_two_digits,
    }
    environment.filters |= {
        "percent": format_percent,
        "against_shipped": verdict_against_shipped,
        "number": "{:.4g}".format,
    }
    return environment.get_template("report.html.j2")
