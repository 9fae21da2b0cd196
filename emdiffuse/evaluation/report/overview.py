"""The first screen of the report: a table of all restorations, one row each."""

from __future__ import annotations

from collections import Counter
from typing import Any

from emdiffuse.config import Config, Restoration
from emdiffuse.config.tasks import TASKS
from emdiffuse.evaluation.report.captions import nature, restoration_name
from emdiffuse.evaluation.report.shipped import shipped_beside
from emdiffuse.evaluation.report.verdicts import gains_of, verdict_of, warning_of
from emdiffuse.evaluation.verdict import Gain, overall, percent
from emdiffuse.runtime.wording import plural


def overview_row(
    config: Config, item: Restoration, result: dict[str, Any], shipped: Gain | None = None
) -> dict[str, Any]:
    """Return a restoration's row. Its `result` is an evaluation, a check, or empty.

    `shipped` is the gain of a trained model over the shipped one.
    """
    gains = gains_of(result)
    outcome = "warning" if warning_of(result) else overall(gains) if gains else "unmeasured"
    return {
        "name": item.dataset,
        "model": restoration_name(config, item),
        "nature": nature(config, [item.dataset]),
        "done": _task_summary(config, item),
        "result": result,
        "gains": gains,
        "verdict": verdict_of(result),
        "outcome": outcome,
        "shipped": shipped,
        "repeats": bool(shipped and shipped.identical and shipped_beside(config, item)),
        "warns": outcome in ("worse", "warning"),
        "tested": result.get("kind", "none") != "none",
        "trust": _trust(item, result),
    }


def summary(rows: list[dict[str, Any]]) -> str:
    """Return one sentence that compares the restorations with the best classical methods.

    A row that only repeats the shipped model's is not counted as another outcome.
    """
    kinds = (f"{row['outcome']} in a test" if row["tested"] else row["outcome"] for row in rows)
    counts = Counter("repeated" if row["repeats"] else kind for row, kind in zip(rows, kinds, strict=True))
    descriptions = {
        "better": "better than the best classical method",
        "worse": "worse",
        "same": "not clearly different",
        "mixed": "with mixed results",
        "equal": "equal to the ground truth",
        "unknown": "measured on too little data to tell",
        "better in a test": "better than the best classical method in a test without ground truth",
        "worse in a test": "worse in a test without ground truth",
        "same in a test": "not clearly different in a test without ground truth",
        "mixed in a test": "with mixed results in a test without ground truth",
        "unknown in a test": "checked on too little data to tell",
        "warning in a test": "denoised with a warning",
        "unmeasured in a test": "denoised and checked without a warning",
        "unmeasured": "without ground truth",
        "repeated": "identical to that of the shipped model",
    }
    parts = [f"{counts[kind]} {description}" for kind, description in descriptions.items() if counts[kind]]
    total = plural(len(rows), "restoration")
    return " ".join([f"{total}: {', '.join(parts)}.", *_training_summary(rows)])


def _training_summary(rows: list[dict[str, Any]]) -> list[str]:
    """Return a sentence on how often a trained model is better than the shipped one, if any was trained."""
    outcomes = [row["shipped"].outcome for row in rows if row["shipped"]]
    compared = [outcome for outcome in outcomes if outcome in ("better", "worse", "same")]
    if not compared:
        return ["Whether training gained anything over the shipped model is unknown."] if outcomes else []
    better, count = compared.count("better"), len(compared)
    if not better:
        return ["Training did not improve on the shipped model."]
    share = f" in {better} of {count} comparisons" if better < count else ""
    return [f"Training improved on the shipped model{share}."]


def _task_summary(config: Config, item: Restoration) -> str:
    task = TASKS[config.models[item.model].task]
    if task.volumetric:
        between = f" between slices denoised by {item.real_slices}" if item.real_slices else ""
        return f"gaps between slices filled{between}"
    return "images enlarged" if task.scale > 1 else "images denoised"


def _trust(item: Restoration, result: dict[str, Any]) -> str:
    """Describe the uncertainty of a restoration, with the observed coverage of its intervals if known."""
    if item.calibration is None:
        predicted = "Predicted error" * item.sampler.uncertainty
        return f"Spread of {item.sampler.samples} samples" if item.sampler.samples > 1 else predicted
    promised = 1 - item.calibration.alpha
    intervals = f"Calibrated {percent(promised)} intervals"
    coverage = (result.get("trust") or {}).get("coverage")
    if not coverage:
        return intervals
    only = "only " if coverage[0]["high"] < promised else ""
    return f"{intervals}, which contain {only}{percent(coverage[0]['mean'], 1)} of the true values"
