"""Assessment of a training curve: its duration, why it ended, what was kept, and whether to continue.

Conventions
-----------
* A *history* lists the validations in order: `step`, `seconds`, `validation_psnr` (dB), ... Without clean
  images it has `validation_loss` instead, the squared error against noisy pixels: see `validation_score`. An
  entry of step 0 is the score of the starting model before training. The best of the other entries
  provides the trained weights; in a tie, the earliest does.
* The *slope* of the curve is that of a least-squares line through its last third, with its standard error
  from the residuals. Because the learning rate falls towards the end, a flat curve shows that more steps of
  this schedule would not help, not that nothing more could be learned.
"""

import math
import time
from dataclasses import dataclass
from typing import Any, Literal

import numpy as np
from pydantic import Field, JsonValue

from emdiffuse.config import Training
from emdiffuse.config.settings import Record, added_field
from emdiffuse.patches.provenance import Reference
from emdiffuse.runtime.progress import format_clock
from emdiffuse.training.choice import WeightsChoice

History = list[dict[str, float]]
CurveVerdict = Literal["more", "little", "past", "enough", "unclear"]
ADVICE: dict[CurveVerdict, str] = {
    "more": "the last third of the curve rose by {}: more steps would help",
    "little": "the last third of the curve rose by only {}: more steps would hardly help",
    "past": "the last third of the curve rose by {}, but stayed below an earlier state: more steps would "
    "hardly help",
    "enough": "the last third of the curve fell by {}: more steps would not help",
    "unclear": "the last third is flat within its error ({}): more steps would hardly help",
}
TAIL_FRACTION = 1 / 3
"""Fraction of the steps over which the slope is measured."""
MIN_VALIDATIONS = 5
"""Minimum number of validations for a slope; earlier ones are included if the last third has fewer."""
MIN_SLOPE_SIGNIFICANCE = 2.0
"""Number of standard errors by which a slope must differ from 0 to be significant."""
MIN_WORTHWHILE_RISE_DB = 0.05
"""Minimum rise of the PSNR, in dB, for which more steps are worthwhile."""
TIMED_SECONDS = 10.0
"""Seconds of training after which its total time is estimated."""


class Convergence(Record):
    """Assessment of a training curve, for ``metrics.json``, the card and the report.

    * ended: why training stopped.
    * kept_step: step of the saved weights; 0 is the starting model.
    * gain: gain of the saved weights over the starting model or, at another zoom, the best baseline, in dB.
    * reference: what that gain was scored against.
    * reason: the outcome of the comparison with a starting model, in words.
    * rise, error: rise of the last third of the curve in dB, and its standard error.
    """

    ended: str
    kept_step: int = Field(ge=0)
    gain: float | None = None
    rise: float | None = None
    error: float | None = None
    verdict: CurveVerdict = "unclear"
    reference: Reference | None = added_field(None)
    reason: str = added_field("")

    @property
    def sentences(self) -> list[str]:
        """The assessment in words."""
        return [self.ended, self.kept, self.sentence]

    def as_json(self) -> dict[str, JsonValue]:
        """Return the assessment for ``metrics.json``, with its sentences."""
        return {**self.model_dump(mode="json", exclude={"reason"}), "sentences": list(self.sentences)}

    @property
    def kept(self) -> str:
        """Return which weights were kept, and why."""
        if not self.reason:
            return f"kept: the state after step {self.kept_step}, the best on the held-out part"
        if self.kept_step:
            return f"kept: step {self.kept_step}, {self.reason}"
        return f"kept: the starting model, unchanged; {self.reason}"

    @property
    def sentence(self) -> str:
        """Return whether more steps would help, in words."""
        if self.rise is None or self.error is None:
            return "there are too few validations to tell whether more steps would help"
        rise = f"{self.rise:+.2f}" if self.verdict == "unclear" else f"{abs(self.rise):.2f}"
        return ADVICE[self.verdict].format(f"{rise} ± {self.error:.2f} dB")


def assess_convergence(history: History, ended: str, choice: WeightsChoice | None = None) -> Convergence:
    """Assess a training curve; `choice` is the outcome of the comparison with a starting model."""
    best = max((entry for entry in history if entry["step"]), key=validation_score)
    trend = tail_rise(history)
    fields: dict[str, Any] = {"ended": ended, "kept_step": int(best["step"])}
    if choice:
        measured = {"gain": choice.measurement.gain.decibels, "reference": choice.measurement.reference}
        fields |= measured if choice.trained else {"gain": 0.0, "kept_step": 0}
        has_lost = choice.measurement.data and not choice.trained
        fields["reason"] = f"the best step was {choice.reason}" if has_lost else choice.reason
    if trend is None:
        return Convergence(**fields)
    rise, error = trend
    verdict: CurveVerdict = "unclear"
    threshold = MIN_SLOPE_SIGNIFICANCE * error
    if rise < -threshold:
        verdict = "enough"
    elif rise > threshold and best["step"] < history[-1]["step"] * (1 - TAIL_FRACTION):
        verdict = "past"
    elif rise > threshold:
        # against noisy pixels, whose noise remains, even a small rise can be a large gain
        verdict = "little" if "validation_psnr" in best and rise < MIN_WORTHWHILE_RISE_DB else "more"
    return Convergence(**fields, rise=rise, error=error, verdict=verdict)


def validation_score(entry: dict[str, float]) -> float:
    """Return the score of a validation in dB, by which the best weights are selected.

    It is based on the continuous ranked probability score (CRPS) of samples, if any, and else is a PSNR.
    """
    if "validation_crps" in entry:
        # Intensities span [-1, 1], so the peak signal is 2 here, and its square is 4 below.
        return 20 * math.log10(2 / max(entry["validation_crps"], 1e-6))
    if "validation_psnr" in entry:
        return entry["validation_psnr"]
    return 10 * math.log10(4 / max(entry["validation_loss"], 1e-12))


def tail_rise(history: History) -> tuple[float, float] | None:
    """Return the rise of the last third of the curve in dB and its standard error, or None."""
    if len(history) < MIN_VALIDATIONS:
        return None
    steps = np.array([entry["step"] for entry in history])
    values = np.array([validation_score(entry) for entry in history])
    tail = np.searchsorted(steps, math.floor(steps[-1] * (1 - TAIL_FRACTION)))
    first = min(int(tail), len(steps) - MIN_VALIDATIONS)
    # Scale the steps to a span of 1, so that the fitted slope is the rise over the whole tail.
    x = steps[first:] / np.ptp(steps[first:])
    (rise, _), covariance = np.polyfit(x, values[first:] - values[first], deg=1, cov=True)
    return float(rise), math.sqrt(covariance[0, 0])


@dataclass
class DurationEstimator:
    """Estimates the duration of a training run once, when its first steps have been timed.

    * limit: total number of steps.
    * seconds: training time spent before this process started.
    * first: step and clock time at which timing began. The first step is not timed, because it loads
      libraries and connects the processes.
    """

    training: Training
    limit: int
    seconds: float
    first: tuple[int, float] | None = None
    reported: bool = False

    def after(self, step: int) -> str | None:
        """Return the estimate in words once, when enough steps have been timed; otherwise None."""
        self.first = self.first or (step, time.monotonic())
        first_step, start_time = self.first
        elapsed = time.monotonic() - start_time
        timed_steps = step - first_step
        if self.reported or timed_steps < 2 or elapsed < TIMED_SECONDS:
            return None
        self.reported = True
        rate = timed_steps / elapsed
        return describe_remaining_time(self.training, self.limit, first_step, self.seconds, rate)


def describe_remaining_time(training: Training, limit: int, step: int, seconds: float, rate: float) -> str:
    """Describe the remaining training time at `rate` steps per second.

    * limit, step: the last step and the current one.
    * seconds: training time spent so far.
    """
    seconds_for_steps = (limit - step) / rate
    seconds_allowed = 60 * training.minutes - seconds if training.minutes else math.inf
    remaining = min(seconds_for_steps, seconds_allowed)
    steps = limit if seconds_for_steps <= seconds_allowed else step + int(seconds_allowed * rate)
    early_stop = (
        f", less if {training.patience} validations in a row are no better" if training.patience else ""
    )
    return (
        f"{rate:.2g} steps per second here: {format_clock(remaining)} for the steps up to {steps}{early_stop}"
    )
