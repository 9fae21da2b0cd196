"""The tables of the report, on the page and as files: every metric of every method.

An evaluation is the result of `evaluation.evaluate`. The best value of a column is marked if higher or lower
is better by definition; other metrics are not ranked. Values that print the same are all marked.
"""

import math
from collections.abc import Iterator
from dataclasses import asdict
from typing import Any

from emdiffuse.evaluation.methods import other_model_method
from emdiffuse.evaluation.metrics import MEASURES
from emdiffuse.evaluation.report.files import evaluation_label
from emdiffuse.evaluation.report.overview import RestorationRow
from emdiffuse.evaluation.tables import as_csv, csv_rows
from emdiffuse.evaluation.verdict import GAIN_FORMATS, PERCENTAGE_POINT_FORMAT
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
TableCell = dict[str, Any]


def add_other_restorations(evaluation: dict[str, Any], others: list[dict[str, Any]]) -> dict[str, Any]:
    """Add other restorations, measured on the same voxels, to the table of an evaluation.

    Each becomes one more method, and ``beside`` holds their estimators. Evaluations of the same voxels have
    the same hash under ``ground``.
    """
    methods = dict(evaluation["methods"])
    restored = methods.pop("restored")
    estimators = {}
    for other in others:
        if evaluation.get("ground") and other.get("ground") == evaluation["ground"]:
            name = other_model_method(evaluation_label(other))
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
        {
            "plane": plane,
            "measure": name,
            "main": name in rank,
            "cells": _metric_cells(evaluation, plane, name),
        }
        for plane, name in sorted(keys, key=lambda key: (planes.index(key[0]), rank.get(key[1], len(rank))))
    ]


def metric_heading(measure: str) -> str:
    """Return the display name of a metric."""
    return MEASURES[measure].heading if measure in MEASURES else measure.replace("_", " ")


def _metric_cells(evaluation: dict[str, Any], plane: str, measure: str) -> dict[str, TableCell]:
    """Return a metric of every method as text, with the best marked."""
    definition = MEASURES.get(measure)
    digits, direction = (definition.digits, definition.better) if definition else (3, 0)
    cells: dict[str, TableCell] = {}
    ranks: dict[str, float] = {}
    for name, method in evaluation["methods"].items():
        value = method.get(plane, {}).get(measure, {})
        mean = value.get("mean")
        low = value.get("low")
        high = value.get("high")
        text = "\u2013"  # a dash, for a missing value
        if mean is not None:
            text = f"{mean:.{digits}f}"
            ranks[name] = direction * float(text)
        elif value.get("identical"):
            text = "identical"
            ranks[name] = math.inf
        interval = "" if low is None else f"{low:.{digits}f} to {high:.{digits}f}"
        cells[name] = {"mean": text, "interval": interval, "best": False}
    for name, rank in ranks.items():
        cells[name]["best"] = bool(direction) and len(ranks) > 1 and rank == max(ranks.values())
    return cells


def report_table(restorations: list[RestorationRow]) -> str:
    """Return ``report.csv``: a row for each restoration, and then all scores against a ground truth."""
    overview = []
    scores = []
    for row in restorations:
        names = {"dataset": row.name, "model": row.item.label, "truth": row.result.get("truth")}
        cells = names | {
            "verdict": row.verdict.headline,
            "findings": len(row.findings),
            "open_findings": sum(finding.is_open for finding in row.findings),
            "result": row.path,
        }
        for gain in row.gains[:1]:  # only the first gain, if there is one
            _, unit = GAIN_FORMATS.get(gain.measure, PERCENTAGE_POINT_FORMAT)
            cells |= asdict(gain) | _label_columns(f"gain in {gain.measure}", unit.strip())
        overview.append(cells)
        if "best" in row.result:  # only an evaluation against ground truth has this key
            scores += [names | score for score in _score_rows(row.result)]
    return as_csv(REPORT_HEADING, overview + scores)


def _score_rows(evaluation: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield the `csv_rows` of an evaluation, and rows on its uncertainty."""
    yield from csv_rows(evaluation)
    if trust := evaluation.get("trust"):
        for coverage in trust.get("coverage", []):
            yield coverage | _label_columns("coverage", "share of true values inside", coverage["group"])
        yield {"mean": trust["ause"]} | _label_columns("ause", "share of the error")


def _label_columns(measure: str, unit: str, method: str = "restored") -> dict[str, Any]:
    return {"measure": measure, "unit": unit, "method": method, "identical": 0}


def pair_rows(fields: list[dict[str, Any]]) -> list[list[str]]:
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
