"""Choose between a trained model and the one that it would replace.

Every test of the two gives a `Measurement`, and `choose` applies the rule of the situation to it. A model
with a fault loses in any situation.
"""

from collections.abc import Callable
from math import inf, isfinite, log, sqrt
from typing import Literal, NamedTuple

import numpy as np
from numpy.typing import NDArray
from scipy.special import stdtrit

from emdiffuse.patches.provenance import Reference

BlockErrors = NDArray[np.float64]
Situation = Literal["held-out data", "simulated examples", "another zoom"]

CONFIDENCE_LEVEL = 0.95
"""Level of the two-sided interval around a gain."""
MIN_GAIN_DB = 0.05
"""Gain in dB below which a model is not replaced: gains differ by as much between parts of one volume."""

REQUIRED_GAINS: dict[Situation, Callable[[float], float]] = {
    "held-out data": lambda error: max(error, MIN_GAIN_DB),
    "simulated examples": lambda error: -max(error, MIN_GAIN_DB),  # the model is meant for other data too
    "another zoom": lambda error: -inf,  # the starting model cannot take its place
}
"""The gain that a trained model must exceed in each situation, given the uncertainty of that gain."""

CAVEATS: dict[Reference, str] = {
    "measured": "",
    "degraded": " (the gain on real scans is unknown)",
    "estimated": " (an estimate, as there is no ground truth)",
}


class Improvement(NamedTuple):
    """The gain of one model over another.

    * decibels: the gain in dB.
    * error: half width of its 95 % confidence interval, in dB.
    """

    decibels: float
    error: float

    @classmethod
    def of(cls, errors: BlockErrors, others: BlockErrors) -> Improvement:
        """Return the gain of a model over another, from their squared errors on the same blocks."""
        errors, others = (np.maximum(values, np.finfo(np.float32).tiny) for values in (errors, others))
        decibels = 10 * float(np.log10(others.mean() / errors.mean()))
        if len(errors) < 2:
            return cls(decibels, abs(decibels))
        # The standard error of the natural logarithm of the ratio of the means, by the delta method.
        standard_error = np.std(others / others.mean() - errors / errors.mean(), ddof=1) / sqrt(len(errors))
        t_quantile = stdtrit(len(errors) - 1, (1 + CONFIDENCE_LEVEL) / 2)  # of Student's t distribution
        decibels_per_log = 10 / log(10)
        return cls(decibels, decibels_per_log * float(t_quantile * standard_error))

    @property
    def is_clear(self) -> bool:
        """Whether the gain exceeds both its uncertainty and `MIN_GAIN_DB`."""
        return self.decibels > max(self.error, MIN_GAIN_DB)

    @property
    def reversed(self) -> Improvement:
        """The gain of the other model."""
        return Improvement(-self.decibels, self.error)


class Measurement(NamedTuple):
    """The outcome of one test of a trained model against another.

    * gain: its error is infinite if it is unknown.
    * reference: what the results were scored against.
    * data: what they were tested on, in words; empty if no test was possible.
    * fault: what speaks against the trained model, whatever its gain.
    * samples: the gain of its samples, if they were compared.
    * baseline: the other model, in words.
    * is_optimistic: whether a winner gains less elsewhere, as a denoiser does that was chosen on few fields.
    """

    gain: Improvement
    reference: Reference
    data: str
    fault: str = ""
    samples: Improvement = Improvement(0.0, 0.0)
    baseline: str = "the starting model"
    is_optimistic: bool = False

    @property
    def stated_gain(self) -> float:
        """The gain to state for a winner, in dB: the lower end of its interval, if it is optimistic."""
        return self.gain.decibels - (self.gain.error if self.is_optimistic else 0)

    def __str__(self) -> str:
        gain, error = self.gain
        amount = f"{abs(gain):.2f} ± {error:.2f}" if isfinite(error) else f"about {abs(gain):.2f}"
        direction = "better" if gain > 0 else "worse"
        comparison = f"dB {direction} than {self.baseline} on {self.data}{CAVEATS[self.reference]}"
        text = f"{amount} {comparison}"
        if self.gain.is_clear and self.is_optimistic:
            text = f"{self.stated_gain:.2f} {comparison}, by the lower end of {amount} dB"
        if self.samples.is_clear:
            text += f"; its samples were {self.samples.decibels:.2f} dB better (CRPS)"
        return text


class WeightsChoice(NamedTuple):
    """Whether the `trained` weights are kept, and the measurement that decided it."""

    trained: bool
    measurement: Measurement

    @classmethod
    def unmeasured(cls, reason: str) -> WeightsChoice:
        """Return the choice of the starting model when no comparison is possible."""
        return cls(False, Measurement(Improvement(0.0, inf), "measured", data="", fault=reason))

    @property
    def verdict(self) -> str:
        """What the model is that results from this choice, in words."""
        if self.trained:
            return str(self.measurement)
        return f"no better than {self.measurement.baseline}, whose weights it keeps"

    @property
    def reason(self) -> str:
        """The measurement in words, and why it does not suffice if the trained model has lost."""
        measurement = self.measurement
        if not measurement.data:
            return measurement.fault
        is_gain = measurement.gain.decibels > 0
        if measurement.fault:
            return f"{measurement}, {'but' if is_gain else 'and'} {measurement.fault}"
        return f"{measurement}, which is no clear gain" if is_gain and not self.trained else str(measurement)


def choose(situation: Situation, measurement: Measurement) -> WeightsChoice:
    """Keep a trained model if it has no fault, and the required gain or else clearly better samples."""
    gain = measurement.gain
    has_gain = gain.decibels > REQUIRED_GAINS[situation](gain.error)
    has_better_samples = measurement.samples.is_clear and not gain.reversed.is_clear
    return WeightsChoice((has_gain or has_better_samples) and not measurement.fault, measurement)
