"""The rule by which `check` and the report derive a verdict from measured gains.

A *gain* is the score of a model minus that of a baseline, in one measure such as PSNR. The model is better if
the whole confidence interval of the gain lies above zero, and worse if it lies below zero. The interval is
first rounded as it is printed, so that a reader can verify every verdict.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

import numpy as np
from numpy.typing import ArrayLike

Outcome = Literal["better", "worse", "same", "mixed", "unknown", "equal"]
"""``same`` means no clear difference, ``unknown`` means no interval, and ``equal`` a perfect result."""
GAIN_FORMATS = {"PSNR": (2, " dB"), "SSIM": (3, ""), "resolution": (1, " %")}
"""Number of decimals and unit of a gain, by measure."""
PERCENTAGE_POINT_FORMAT = (1, " points")
"""The same for all other measures, which are percentages."""
OUTCOME_PHRASES = {"better": "better than", "worse": "worse than", "same": "not clearly different from"}
SHIPPED_MODEL = "the pretrained model"


@dataclass(frozen=True)
class Gain:
    """The amount by which a model scores better than a baseline in one measure.

    * rival: the name of the baseline in a sentence; this is a stored key
    * mean: the mean gain, or None if the result equals the ground truth
    * low, high: the ends of its interval, or None if there is too little data
    """

    measure: str
    rival: str
    mean: float | None
    low: float | None = None
    high: float | None = None

    @classmethod
    def from_regions(cls, measure: str, baseline: str, gains: ArrayLike) -> Gain:
        """Return the mean of the gains in independent regions, with its 95 % interval (Student)."""
        from scipy.stats import sem, t

        values = np.asarray(gains, float)
        mean = float(values.mean())
        count = len(values)
        if count < 2:
            return cls(measure, baseline, mean)
        half_width = float(t.ppf(0.975, count - 1) * sem(values))
        return cls(measure, baseline, mean, mean - half_width, mean + half_width)

    @property
    def outcome(self) -> Outcome:
        """The outcome, which follows from the interval as it is printed."""
        if self.mean is None:
            return "equal"
        if self.low is None or self.high is None:
            return "unknown"
        low = float(self._format_value(self.low))
        high = float(self._format_value(self.high))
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
        if self.mean is None:
            return ""
        _, unit = GAIN_FORMATS.get(self.measure, PERCENTAGE_POINT_FORMAT)
        return self._format_value(self.mean) + unit

    @property
    def interval(self) -> str:
        """The interval as text; empty if there is none."""
        return " to ".join(self._format_value(end) for end in (self.low, self.high) if end is not None)

    def _format_value(self, value: float) -> str:
        decimals, _ = GAIN_FORMATS.get(self.measure, PERCENTAGE_POINT_FORMAT)
        return f"{value:+z.{decimals}f}"

    def __str__(self) -> str:
        if self.mean is None:
            return f"{capitalise_first(self.measure)}: equal to the ground truth."
        interval = f" ({self.interval})" if self.interval else ""
        return f"{capitalise_first(self.measure)}: {self.amount}{interval} against {self.rival}."


def overall_outcome(gains: Sequence[Gain]) -> Outcome:
    """Return the outcome of several measures: one clear difference decides, unless another opposes it."""
    outcomes = {gain.outcome for gain in gains}
    if {"better", "worse"} <= outcomes:
        return "mixed"
    ranking: tuple[Outcome, ...] = ("better", "worse", "same", "unknown", "equal")
    return next((outcome for outcome in ranking if outcome in outcomes), "unknown")


def verdict_sentence(subject: str, baseline: str, gains: Sequence[Gain]) -> str:
    """Return the verdict as a sentence that names every measure."""
    if overall_outcome(gains) == "unknown":
        return f"There is too little data to tell whether {subject} is better than {baseline}."
    clauses = []
    for outcome, measures in _measures_by_outcome(gains).items():
        if outcome in OUTCOME_PHRASES:
            clauses.append(f"{OUTCOME_PHRASES[outcome]} {baseline} in {measures}")
            baseline = "it"  # later clauses do not repeat the name
        else:
            clauses.append(f"equal to the ground truth in {measures}")
    conjunction = ", but " if overall_outcome(gains) == "mixed" else ", and "
    return f"{subject} is {conjunction.join(clauses)}."


def verdict_against_shipped(gain: Gain) -> str:
    """Return the verdict on a trained model, given its gain over the shipped one, without a full stop."""
    if gain.mean is None:
        return "Not compared with the pretrained model on test data"
    details = f"{gain.measure} {gain.amount}, {gain.interval or 'no interval'}"
    if gain.identical:
        details = "the scores are identical"
    if gain.outcome == "unknown":
        return f"Too little data to tell whether it is better than {gain.rival} ({details})"
    if gain.outcome == "better":
        return f"{gain.amount.lstrip('+')} better than {gain.rival} ({gain.measure}, {gain.interval})"
    relation = "Worse" if gain.outcome == "worse" else "No better"
    return f"{relation} than {gain.rival} ({details}): use the pretrained model"


def format_percent(fraction: float, digits: int = 0) -> str:
    """Return a fraction as a percentage."""
    return f"{100 * fraction:.{digits}f} %"


def capitalise_first(text: str) -> str:
    """Return a text with its first letter in upper case, and the others unchanged."""
    return text[:1].upper() + text[1:]


def _measures_by_outcome(gains: Sequence[Gain]) -> dict[str, str]:
    """Return the names of the measures with each outcome, the clear differences first."""
    names = {
        outcome: [gain.measure for gain in gains if gain.outcome == outcome]
        for outcome in ("equal", *OUTCOME_PHRASES)
    }
    return {outcome: " and ".join(measures) for outcome, measures in names.items() if measures}
