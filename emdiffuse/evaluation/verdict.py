"""The one rule by which `check` and the report turn figures into a verdict.

A model is better than its baseline in a measure if the whole interval of its gain lies above zero, and worse
if it lies below zero. The interval is judged as it is printed, so that a reader can verify every verdict.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

import numpy as np
from numpy.typing import ArrayLike

Outcome = Literal["better", "worse", "same", "mixed", "unknown", "equal"]
"""``same`` is no clear difference, ``unknown`` has no interval, and ``equal`` is equal to the truth."""
FORMATS = {"PSNR": (2, " dB"), "SSIM": (3, ""), "resolution": (1, " %")}
POINTS = (1, " points")
"""Decimals and unit of a gain; all other measures are percentages."""
RELATIONS = {"better": "better than", "worse": "worse than", "same": "not clearly different from"}
IN_SHORT = {"equal": "perfect", "better": "better", "worse": "worse", "same": "no clear difference"}
SHIPPED_MODEL = "the shipped model"


@dataclass(frozen=True)
class Gain:
    """How much better than its baseline (`rival`, a stored key) a model scores in one measure.

    The `mean` is None if the result equals the ground truth, and the ends of the interval are None if there
    is too little data.
    """

    measure: str
    rival: str
    mean: float | None
    low: float | None = None
    high: float | None = None

    @classmethod
    def of_regions(cls, measure: str, baseline: str, gains: ArrayLike) -> Gain:
        """Return the mean of the gains in independent regions, with its 95 % interval (Student)."""
        from scipy.stats import sem, t

        values = np.asarray(gains, float)
        mean = float(values.mean())
        count = len(values)
        if count < 2:
            return cls(measure, baseline, mean)
        reach = float(t.ppf(0.975, count - 1) * sem(values))
        return cls(measure, baseline, mean, mean - reach, mean + reach)

    @property
    def outcome(self) -> Outcome:
        """Apply the rule."""
        if self.mean is None:
            return "equal"
        if self.low is None or self.high is None:
            return "unknown"
        low, high = float(self._number(self.low)), float(self._number(self.high))
        if low > 0:
            return "better"
        return "worse" if high < 0 else "same"

    @property
    def identical(self) -> bool:
        """Whether both score the same everywhere, as when training has kept the weights it started from."""
        return self.mean == self.low == self.high == 0

    @property
    def amount(self) -> str:
        """The mean with its sign and unit."""
        return "" if self.mean is None else self._number(self.mean) + FORMATS.get(self.measure, POINTS)[1]

    @property
    def interval(self) -> str:
        """The interval as text; empty if there is none."""
        return " to ".join(self._number(end) for end in (self.low, self.high) if end is not None)

    def _number(self, value: float) -> str:
        return f"{value:+z.{FORMATS.get(self.measure, POINTS)[0]}f}"

    def __str__(self) -> str:
        if self.mean is None:
            return f"{capitalized(self.measure)}: equal to the ground truth."
        interval = f" ({self.interval})" if self.interval else ""
        return f"{capitalized(self.measure)}: {self.amount}{interval} against {self.rival}."


def overall(gains: Sequence[Gain]) -> Outcome:
    """Return the outcome of several measures: one clear difference decides, unless another opposes it."""
    outcomes = {gain.outcome for gain in gains}
    if {"better", "worse"} <= outcomes:
        return "mixed"
    ranking: tuple[Outcome, ...] = ("better", "worse", "same", "unknown", "equal")
    return next((outcome for outcome in ranking if outcome in outcomes), "unknown")


def conclusion(subject: str, baseline: str, gains: Sequence[Gain]) -> str:
    """Return the verdict as a sentence that names every measure."""
    if overall(gains) == "unknown":
        return f"There is too little data to tell whether {subject} is better than {baseline}."
    parts = []
    for outcome, measures in _by_outcome(gains).items():
        if outcome in RELATIONS:
            parts.append(f"{RELATIONS[outcome]} {baseline} in {measures}")
            baseline = "it"
        else:
            parts.append(f"equal to the ground truth in {measures}")
    link = ", but " if overall(gains) == "mixed" else ", and "
    return f"{subject} is {link.join(parts)}."


def short_verdict(gains: Sequence[Gain]) -> str:
    """Return the verdict in a few words."""
    outcome = overall(gains)
    if outcome == "unknown":
        return "Too little data to tell"
    if outcome == "equal":
        return "Equals the ground truth"
    if all(gain.outcome == outcome for gain in gains):
        return capitalized(IN_SHORT[outcome])
    parts = [f"{IN_SHORT[outcome]} in {measures}" for outcome, measures in _by_outcome(gains).items()]
    return capitalized(", ".join(parts))


def against_shipped(gain: Gain) -> str:
    """Return the verdict on a trained model, given its gain over the shipped one, without a full stop."""
    if gain.mean is None:
        return "Not compared with the shipped model on test data"
    figures = f"{gain.measure} {gain.amount}, {gain.interval or 'no interval'}"
    if gain.identical:
        figures = "the scores are identical"
    if gain.outcome == "unknown":
        return f"Too little data to tell whether it is better than {gain.rival} ({figures})"
    if gain.outcome == "better":
        return f"{gain.amount.lstrip('+')} better than {gain.rival} ({gain.measure}, {gain.interval})"
    relation = "Worse" if gain.outcome == "worse" else "No better"
    return f"{relation} than {gain.rival} ({figures}): use the shipped model"


def percent(fraction: float, digits: int = 0) -> str:
    """Return a fraction as a percentage."""
    return f"{100 * fraction:.{digits}f} %"


def capitalized(text: str) -> str:
    """Return a text with its first letter in upper case, and the others unchanged."""
    return text[:1].upper() + text[1:]


def _by_outcome(gains: Sequence[Gain]) -> dict[str, str]:
    """Return the names of the measures with each outcome, the clear differences first."""
    names = {outcome: [gain.measure for gain in gains if gain.outcome == outcome] for outcome in IN_SHORT}
    return {outcome: " and ".join(measures) for outcome, measures in names.items() if measures}
