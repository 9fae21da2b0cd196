"""The first screen of the report: a table of all restorations, one row each, and a summary.

A restoration is tested by an *evaluation* against ground truth, or else by a *check* without it. Its
*outcome* is a key such as "better". A *predicate* puts the outcome in words, and completes the sentence "The
restoration ...". The *shipped* model is the pretrained one that comes with emdiffuse.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import Any

from emdiffuse.config import Config, Restoration, layout
from emdiffuse.config.tasks import TASKS
from emdiffuse.decision.record import ModelChoice
from emdiffuse.evaluation.findings import summarise_findings
from emdiffuse.evaluation.own_result import ResultComparison
from emdiffuse.evaluation.procedure import RestorationProcedure
from emdiffuse.evaluation.report.captions import describe_data_kind, restoration_name
from emdiffuse.evaluation.report.shipped import shipped_restorations
from emdiffuse.evaluation.report.verdicts import ERASES_DETAIL, check_warning, result_gains, summary_verdict
from emdiffuse.evaluation.verdict import Gain, format_percent, overall_outcome, verdict_against_shipped
from emdiffuse.runtime.wording import abbreviated_list, spell_count
from emdiffuse.stores.findings import KIND_DESCRIPTIONS, Finding, affected_slices

IRREGULAR_PLURALS = {"is": "are", "has": "have"}
"""The plurals of irregular verbs; all other verbs just lose their final s."""
TRUTH_PREDICATES = {
    "better": "is better than the best classical method",
    "worse": "is worse than the best classical method",
    "same": "is not clearly different from the best classical method",
    "mixed": "has mixed scores",
    "equal": "equals the ground truth",
    "unknown": "has too little data for a verdict",
    "sample": "is a diffusion sample beside the mean",
    "warning": "erases detail that was measured",
    "unmeasured": "has not been compared with a ground truth",
}
INTERPOLATION_PHRASES = {
    "better": "better than interpolation",
    "worse": "worse than interpolation",
    "same": "about as well as interpolation",
    "mixed": "with mixed scores",
}
REMOVED_NOISE_PREDICATES = {
    "better": "is estimated to be better than a Gaussian filter",
    "worse": "is estimated to be worse than a Gaussian filter",
    "same": "is estimated to be about as good as a Gaussian filter",
    "mixed": "has mixed scores",
    "warning": "has a warning about the denoising",
    "unmeasured": "shows no fault in a check of the removed noise",
}
"""The predicates by outcome: against a ground truth, and in the checks without one."""


class RestorationRow:
    """A restoration in the report.

    * item: its entry in the configuration.
    * result: its evaluation or its check; empty if it has neither.
    * shipped: the gain of a trained model over the shipped one, unless the `choices` state it.
    * findings: the defects of its stack.
    * number: its position in the configuration, counted from 1.
    * choices: the decisions between a trained model and its fallback.
    * comparison: how much of the measured detail it has kept, if it restores a stack.

    The template also reads these attributes:

    * done, trust: a few words on the task, and on the uncertainty.
    * warns: whether the outcome deserves a warning.
    * loss: the warning that it has erased measured detail, if any.
    * tally: a few words on the findings and on that loss.
    * is_open: whether a defect of the stack reaches the result.
    * repeats: whether it scores exactly as a restoration by the shipped model does.

    `restorations.restoration_rows` adds what comes from the voxels: the `procedure`, and for some rows
    `thumbnails` or a `section`.
    """

    procedure: RestorationProcedure
    thumbnails: dict[str, Any]

    def __init__(
        self,
        config: Config,
        item: Restoration,
        result: dict[str, Any],
        shipped: Gain | None = None,
        findings: Sequence[Finding] = (),
        number: int = 1,
        choices: Sequence[ModelChoice] = (),
        comparison: ResultComparison | None = None,
    ) -> None:
        self.item = item
        self.result = result
        self.shipped = shipped
        self.findings = list(findings)
        self.number = number
        self.choices = choices
        self.comparison = comparison
        self.section: dict[str, Any] = {}

        self.name = item.dataset
        self.model = restoration_name(config, item)
        self.path = layout.restored_store(layout.RESULTS, item.dataset, item.label).as_posix()
        self.data_kind = describe_data_kind(config, [item.dataset])
        self.done = _task_summary(config, item)
        self.trust = _describe_uncertainty(item, result)

        gains = result_gains(result)
        self.gains = gains
        self.verdict = summary_verdict(result)
        outcome = overall_outcome(gains) if gains else "unmeasured"
        self.outcome: str = "warning" if check_warning(result) else outcome
        if _is_sample_beside_mean(config, item):  # the model is judged by that mean
            shipped = None
            self.shipped = None
            if self.outcome == "worse":
                self.outcome = "sample"
                self.verdict = "A sample, which trades PSNR for texture"
        self.loss = comparison.warning if comparison else ""
        self.tally = summarise_findings(findings)
        if self.loss:
            self.outcome = "warning"
            self.verdict = ERASES_DETAIL
        if self.verdict == ERASES_DETAIL:
            self.tally = f"{self.tally}; detail erased" if findings else "Detail erased"
        self.warns = self.outcome in ("worse", "warning")
        self.is_open = any(finding.is_open for finding in findings)
        self.repeats = bool(shipped and shipped.identical and shipped_restorations(config, item))

    @property
    def verdict_line(self) -> str:
        """The verdict with the first gain, and with that over the shipped model, for the terminal."""
        sentences = [f"{self.name}, by {self.model}: {self.verdict}."]
        sentences += [str(gain) for gain in self.gains[:1]]
        if self.shipped:
            sentences.append(f"{verdict_against_shipped(self.shipped)}.")
        if self.comparison and self.comparison.is_doubtful:  # on a cluster, only a log has this warning
            sentences.append(f"Beside the measured slices, {self.comparison.verdict}")
        return " ".join(sentences)


def _is_sample_beside_mean(config: Config, item: Restoration) -> bool:
    """Return whether a restoration is one diffusion sample, and its model also made a mean of the dataset."""

    def is_sample(restoration: Restoration) -> bool:
        return restoration.sampler.draws and restoration.sampler.samples == 1

    others = (other for other in config.beside(item) if other.model == item.model)
    return is_sample(item) and not all(is_sample(other) for other in others)


def summarise_restorations(rows: list[RestorationRow]) -> str:
    """Return one sentence that compares the restorations with the best classical methods."""
    if not rows:
        return "There are no restorations to report."
    counts = Counter(_predicate(row) for row in rows)
    total = spell_count(len(rows))
    if len(counts) == 1:
        (predicate,) = counts
        subjects = {1: "The restoration", 2: "Both restorations"}
        subject = subjects.get(len(rows), f"All {total} restorations")
        sentence = f"{subject} {_conjugated(predicate, len(rows))}."
    else:
        *others, last = [
            f"{spell_count(count)} {_conjugated(predicate, count)}"
            for predicate, count in counts.most_common()
        ]
        sentence = f"Of the {total} restorations, {', '.join(others)}, and {last}."
    return " ".join([sentence, *_choice_summary(rows), *_training_summary(rows)])


def describe_soundness(findings: dict[str, list[Finding]], rows: Sequence[RestorationRow]) -> str:
    """Return `describe_data_quality`, but nothing that reassures the reader if a result has erased detail."""
    has_open = any(row.is_open for row in rows)
    is_wiped = any(row.verdict == ERASES_DETAIL for row in rows)
    return "" if is_wiped and not has_open else describe_data_quality(findings)


def describe_data_quality(findings: dict[str, list[Finding]]) -> str:
    """Return one sentence on the findings of all stacks, if there are any stacks."""
    if not findings:
        return ""
    uncorrected = {name: [finding for finding in findings[name] if finding.is_open] for name in findings}
    if names := [name for name in findings if uncorrected[name]]:
        count = sum(len(affected_slices(uncorrected[name])) for name in names)
        kinds = {finding.kind for name in names for finding in uncorrected[name]}
        state = KIND_DESCRIPTIONS[kinds.pop()] if len(kinds) == 1 else "faulty"
        slices = "One slice" if count == 1 else f"{spell_count(count).capitalize()} slices"
        return f"{slices} of {abbreviated_list(names, 5)} {_conjugated(f'is {state}', count)}."
    if any(findings.values()):
        return "The defects that were found in the slices are corrected or harmless."
    return "No defect was found in the slices."


def _predicate(row: RestorationRow) -> str:
    """Return what is known about a restoration. One that repeats the shipped model's is no new evidence."""
    if row.loss:
        return TRUTH_PREDICATES["warning"]
    if row.repeats:
        return "is identical to that of the pretrained model"
    test = row.result.get("kind")
    outcome = row.outcome
    if test == "left-out slices" and outcome in INTERPOLATION_PHRASES:
        return f"predicts left-out slices {INTERPOLATION_PHRASES[outcome]}"
    if test == "binned copy" and outcome in INTERPOLATION_PHRASES:
        return f"enlarges a binned copy {INTERPOLATION_PHRASES[outcome]}"
    if test == "removed noise" and outcome in REMOVED_NOISE_PREDICATES:
        return REMOVED_NOISE_PREDICATES[outcome]
    return TRUTH_PREDICATES[outcome]


def _conjugated(predicate: str, count: int) -> str:
    """Return a predicate with its verb in the singular or the plural, to suit a number of restorations."""
    verb, _, rest = predicate.partition(" ")
    plural = IRREGULAR_PLURALS.get(verb, verb.removesuffix("s"))
    return predicate if count == 1 else f"{plural} {rest}"


def _choice_summary(rows: list[RestorationRow]) -> list[str]:
    """Return a sentence for each trained model that was not used on some datasets."""
    rejected = defaultdict(list)
    for row in rows:
        for choice in row.choices:
            if not choice.use_trained:
                rejected[choice.trained, choice.fallback].append(row.name)
    return [
        f"On {abbreviated_list(names, 5)}, the trained model '{trained}' was no better than {fallback}, "
        "which was used instead."
        for (trained, fallback), names in rejected.items()
    ]


def _training_summary(rows: list[RestorationRow]) -> list[str]:
    """Return a sentence on how often a trained model is better than the shipped one, if any was trained."""
    outcomes = [row.shipped.outcome for row in rows if row.shipped]
    compared = [outcome for outcome in outcomes if outcome in ("better", "worse", "same")]
    if not compared:
        return ["Whether training gained anything over the pretrained model is unknown."] if outcomes else []
    scope = " on the test data" if any(row.choices for row in rows) else ""
    better = compared.count("better")
    count = len(compared)
    if not better:
        return [f"Training did not improve on the pretrained model{scope}."]
    portion = f" in {better} of {count} comparisons" if better < count else ""
    return [f"Training improved on the pretrained model{scope}{portion}."]


def _task_summary(config: Config, item: Restoration) -> str:
    task = TASKS[config.models[item.model].task]
    if task.volumetric:
        between = f" between slices denoised by {item.real_slices}" if item.real_slices else ""
        return f"gaps between slices filled{between}"
    return "images enlarged" if task.scale > 1 else "images denoised"


def _describe_uncertainty(item: Restoration, result: dict[str, Any]) -> str:
    """Describe the uncertainty of a restoration, with the observed coverage of its intervals if known."""
    if item.calibration is None:
        if item.sampler.samples > 1:
            return f"Spread of {item.sampler.samples} diffusion samples"
        return "Predicted error" if item.sampler.uncertainty else ""
    nominal = 1 - item.calibration.alpha
    intervals = f"Calibrated {format_percent(nominal)} intervals"
    coverage = (result.get("trust") or {}).get("coverage")
    if not coverage:
        return intervals
    only = "only " if coverage[0]["high"] < nominal else ""
    return f"{intervals}, which contain {only}{format_percent(coverage[0]['mean'], 1)} of the true values"
