"""The first screen of the report: a table of all restorations, one row each."""

from __future__ import annotations

from collections import Counter
from typing import Any, NamedTuple

from emdiffuse.config import Config, Restoration
from emdiffuse.config.tasks import TASKS
from emdiffuse.evaluation.report.captions import nature, restoration_name
from emdiffuse.evaluation.report.shipped import shipped_beside
from emdiffuse.evaluation.report.verdicts import gains_of, verdict_of, warning_of
from emdiffuse.evaluation.verdict import Gain, overall, percent
from emdiffuse.runtime.wording import first_few, in_letters
from emdiffuse.stores.findings import Finding


class Predicate(NamedTuple):
    """The predicate of a sentence on restorations: its verb in the singular and plural, and the rest."""

    singular: str
    plural: str
    rest: str

    def of(self, count: int) -> str:
        """Return the predicate for a number of restorations."""
        return f"{self.singular if count == 1 else self.plural} {self.rest}"


AGAINST_TRUTH = {
    "better": Predicate("is", "are", "better than the best classical method"),
    "worse": Predicate("is", "are", "worse than the best classical method"),
    "same": Predicate("is", "are", "not clearly different from the best classical method"),
    "mixed": Predicate(
        "is", "are", "better than the best classical method in one measure but worse in another"
    ),
    "equal": Predicate("equals", "equal", "the ground truth"),
    "unknown": Predicate("has", "have", "too little data for a verdict"),
    "warning": Predicate("erases", "erase", "detail that was measured"),
    "unmeasured": Predicate("has", "have", "not been compared with a ground truth"),
}
ON_LEFT_OUT_SLICES = {
    "better": "better than interpolation",
    "worse": "worse than interpolation",
    "same": "about as well as interpolation",
    "mixed": "better than interpolation in one measure but worse in another",
}
ON_REMOVED_NOISE = {
    "better": Predicate("is", "are", "estimated to be better than a Gaussian filter"),
    "worse": Predicate("is", "are", "estimated to be worse than a Gaussian filter"),
    "same": Predicate("is", "are", "estimated to be about as good as a Gaussian filter"),
    "mixed": Predicate("is", "are", "better than a Gaussian filter in one measure but worse in another"),
    "warning": Predicate("has", "have", "a warning about the denoising"),
    "unmeasured": Predicate("shows", "show", "no fault in a check of the removed noise"),
}
"""The predicates by outcome: against a ground truth, and in the two checks without one."""


def overview_row(
    config: Config, item: Restoration, result: dict[str, Any], shipped: Gain | None = None
) -> dict[str, Any]:
    """Return a restoration's row. Its `result` is an evaluation, a check, or empty.

    `shipped` is the gain of a trained model over the shipped one.
    """
    gains = gains_of(result)
    outcome: str = overall(gains) if gains else "unmeasured"
    if warning_of(result):
        outcome = "warning"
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
        "trust": _trust(item, result),
    }


def summary(rows: list[dict[str, Any]]) -> str:
    """Return one sentence that compares the restorations with the best classical methods."""
    if not rows:
        return "There are no restorations to report."
    counts = Counter(map(_predicate, rows))
    total = in_letters(len(rows))
    if len(counts) == 1:
        (predicate,) = counts
        subjects = {1: "The restoration", 2: "Both restorations"}
        subject = subjects.get(len(rows), f"All {total} restorations")
        sentence = f"{subject} {predicate.of(len(rows))}."
    else:
        *others, last = [
            f"{in_letters(count)} {predicate.of(count)}" for predicate, count in counts.most_common()
        ]
        sentence = f"Of the {total} restorations, {', '.join(others)}, and {last}."
    return " ".join([sentence, *_training_summary(rows)])


def soundness(findings: dict[str, list[Finding]]) -> str:
    """Return one sentence on the findings of all stacks, if there are any stacks."""
    if not findings:
        return ""
    if names := [name for name in findings if any(finding.is_open for finding in findings[name])]:
        return f"Some defects of {first_few(names, 5)} are still in the result; see the open findings below."
    if any(findings.values()):
        return "There are findings about the slices, but none is open."
    return "No defect was found in the slices."


def _predicate(row: dict[str, Any]) -> Predicate:
    """Return what is known about a restoration. One that repeats the shipped model's is no new evidence."""
    if row["repeats"]:
        return Predicate("is", "are", "identical to that of the shipped model")
    test = row["result"].get("kind")
    outcome = row["outcome"]
    if test == "left-out slices" and outcome in ON_LEFT_OUT_SLICES:
        return Predicate("predicts", "predict", f"left-out slices {ON_LEFT_OUT_SLICES[outcome]}")
    if test == "removed noise" and outcome in ON_REMOVED_NOISE:
        return ON_REMOVED_NOISE[outcome]
    return AGAINST_TRUTH[outcome]


def _training_summary(rows: list[dict[str, Any]]) -> list[str]:
    """Return a sentence on how often a trained model is better than the shipped one, if any was trained."""
    outcomes = [row["shipped"].outcome for row in rows if row["shipped"]]
    compared = [outcome for outcome in outcomes if outcome in ("better", "worse", "same")]
    if not compared:
        return ["Whether training gained anything over the shipped model is unknown."] if outcomes else []
    better = compared.count("better")
    count = len(compared)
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
        if item.sampler.samples > 1:
            return f"Spread of {item.sampler.samples} diffusion samples"
        return "Predicted error" if item.sampler.uncertainty else ""
    promised = 1 - item.calibration.alpha
    intervals = f"Calibrated {percent(promised)} intervals"
    coverage = (result.get("trust") or {}).get("coverage")
    if not coverage:
        return intervals
    only = "only " if coverage[0]["high"] < promised else ""
    return f"{intervals}, which contain {only}{percent(coverage[0]['mean'], 1)} of the true values"
