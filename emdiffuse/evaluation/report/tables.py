"""The tables of the report, on the page and as files: every metric of every method.

An evaluation is the result of `evaluation.evaluate`. The best of a column is marked if higher, or lower, is
better by definition; other metrics are not ranked. Values that print the same share the mark.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any

from emdiffuse.config import Config, layout
from emdiffuse.evaluation.methods import beside
from emdiffuse.evaluation.metrics import MEASURES
from emdiffuse.evaluation.report.files import label_of
from emdiffuse.evaluation.tables import as_csv, csv_rows
from emdiffuse.evaluation.verdict import FORMATS, POINTS
from emdiffuse.runtime.files.embedded import REPORT_HEADING

MAIN_METRICS = (
    "psnr",
    "ssim",
    "fsim",
    "frc_resolution",
    "membranes_iou",
    "high_frequency_ratio",
    "step_ratio",
)
"""Metrics of the short table, in this order; the long table has all."""
Cell = dict[str, Any]


def with_others(evaluation: dict[str, Any], others: list[dict[str, Any]]) -> dict[str, Any]:
    """Add other restorations, measured on the same voxels, to the table of an evaluation.

    Each becomes one more method; ``beside`` holds their estimators.
    """
    methods = dict(evaluation["methods"])
    restored = methods.pop("restored")
    estimators = {}
    for other in others:
        if evaluation.get("ground") and other.get("ground") == evaluation["ground"]:
            name = beside(label_of(other))
            methods[name] = other["methods"]["restored"]
            estimators[name] = other["estimator"]
    return {**evaluation, "methods": {**methods, "restored": restored}, "beside": estimators}


def metric_table(evaluation: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the cells of all methods for each orientation and metric, the `MAIN_METRICS` first."""
    keys = dict.fromkeys(
        (plane, measure)
        for method in evaluation["methods"].values()
        for plane, measures in method.items()
        for measure in measures
    )
    planes = list(dict.fromkeys(plane for plane, _ in keys))
    rank = {measure: index for index, measure in enumerate(MAIN_METRICS)}
    return [
        {"plane": plane, "measure": name, "main": name in rank, "cells": _column(evaluation, plane, name)}
        for plane, name in sorted(keys, key=lambda key: (planes.index(key[0]), rank.get(key[1], len(rank))))
    ]


def heading(measure: str) -> str:
    """Return the display name of a metric."""
    return MEASURES[measure].heading if measure in MEASURES else measure.replace("_", " ")


def _column(evaluation: dict[str, Any], plane: str, measure: str) -> dict[str, Cell]:
    """Return a metric of every method as text, with the best marked."""
    definition = MEASURES.get(measure)
    digits, direction = (definition.digits, definition.better) if definition else (3, 0)
    cells: dict[str, Cell] = {}
    ranks: dict[str, float] = {}
    for name, method in evaluation["methods"].items():
        value = method.get(plane, {}).get(measure, {})
        cell = cells[name] = {"mean": "\u2013", "interval": "", "best": False}
        mean = value.get("mean")
        if mean is None and value.get("identical"):
            cell["mean"] = "identical"
            ranks[name] = math.inf
        elif mean is not None:
            cell["mean"] = f"{mean:.{digits}f}"
            ranks[name] = direction * float(f"{mean:.{digits}f}")
        if value.get("low") is not None:
            cell["interval"] = f"{value['low']:.{digits}f} to {value['high']:.{digits}f}"
    for name, rank in ranks.items():
        cells[name]["best"] = bool(direction) and len(ranks) > 1 and rank == max(ranks.values())
    return cells


def report_table(config: Config, entries: list[dict[str, Any]]) -> str:
    """Return ``report.csv``: a row for each restoration, and then all scores against a ground truth."""
    names = REPORT_HEADING.split(",")
    rows: list[list[object]] = []
    for item, entry in zip(config.restorations, entries, strict=True):
        row = {
            "dataset": item.dataset,
            "model": item.label,
            "truth": entry["result"].get("truth"),
            "verdict": entry["verdict"],
            "findings": len(entry["findings"]),
            "open_findings": sum(finding.is_open for finding in entry["findings"]),
            "result": layout.restored(layout.RESULTS, item.dataset, item.label).as_posix(),
        }
        for gain in entry["gains"][:1]:
            _, unit = FORMATS.get(gain.measure, POINTS)
            row |= {"measure": f"gain in {gain.measure}", "unit": unit.strip(), "method": "restored"}
            row |= {"mean": gain.mean, "low": gain.low, "high": gain.high, "identical": 0}
        rows.append([as_text(row.get(name)) for name in names])
    for scores in report_rows([entry["result"] for entry in entries if "best" in entry["result"]]):
        rows.append(scores + [None] * (len(names) - len(scores)))
    return as_csv(REPORT_HEADING, rows)


def report_rows(evaluations: list[dict[str, Any]]) -> Iterator[list[object]]:
    """Yield the `csv_rows` of all restorations after their names, and rows on their uncertainty."""
    for evaluation in evaluations:
        names = [
            as_text(name)
            for name in (evaluation.get("dataset"), label_of(evaluation), evaluation.get("truth"))
        ]
        yield from ([*names, *row] for row in csv_rows(evaluation))
        if trust := evaluation.get("trust"):
            for row in trust.get("coverage", []):
                numbers = [row[key] for key in ("mean", "low", "high")]
                yield [*names, "", "coverage", "share of true values inside", row["group"], *numbers, 0]
            yield [*names, "", "ause", "share of the error", "restored", trust["ause"], None, None, 0]


def as_text(value: object) -> object:
    """Escape a CSV cell that a spreadsheet would take for a formula, such as ``-5deg``."""
    return f"'{value}" if isinstance(value, str) and value.startswith(("=", "+", "-", "@", "\t")) else value


def field_rows(fields: list[dict[str, Any]]) -> list[list[str]]:
    """Return a row of text for each registered pair: its measurements, or why it is excluded."""
    rows = []
    for field in fields:
        quality = field.get("quality", {})
        ncc = quality.get("ncc", {})
        displacement = quality.get("displacement", {})
        numbers = [
            *(ncc.get(key) for key in ("before", "homography", "after")),
            *(displacement.get(key) for key in ("median", "percentile_95")),
            quality.get("forward_backward"),
        ]
        status = "warped" if quality.get("changed") else "left as it is"
        rejected = f"{quality['rejected']:.1%}" if quality else ""
        cells = ["" if number is None else f"{number:.3f}" for number in numbers]
        rows.append([field["name"], *cells, rejected, field.get("excluded", status)])
    return rows
