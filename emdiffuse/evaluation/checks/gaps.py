"""Say whether a model fills the gaps of a volume better than interpolation.

* The gain is the mean over the windows of the ratio of squared errors against the measured slices, in dB,
  with its 95 % confidence interval (Student). The baseline is the best plain or smoothed interpolation.
* The noise of the measured slices pulls this ratio towards 0 dB, so that neither a gain nor a loss is
  exaggerated. `clean_gain` is the ratio without it.
* Whether a window is restored worse than interpolated is judged by the difference of the errors, where the
  noise cancels.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.evaluation.checks.left_out import Image, LeftOutSlice
from emdiffuse.evaluation.checks.pictures import draw, left_out_row, side_row
from emdiffuse.restoration.planning.probes import Window
from emdiffuse.runtime.wording import plural, significant

SIGNIFICANT = 2.0
"""Standard errors by which interpolation must be better in a region for the model to have failed there."""
MARGIN = 0.1
"""Fraction of the error of interpolation by which it must be better there."""
LARGE, UNEXPLAINED = 2.5, 0.8
"""Multiple of the typical error, and fraction of the contrast, that the error has where slices are unlike."""
CLEAR_GAIN, CLEAR_LOSS = 0.5, 0.25
"""Gain and loss in dB below which a model is about as good as interpolation."""
NARROW = 3
"""Slice spacing in pixels below which the test, with its wider gaps, overestimates the gain."""
EQUIVALENCE = 1.0
"""Difference in dB that must be excluded to call two methods equally good."""
HIDDEN = 0.3
"""Gain in dB that the noise of the measured slices must hide to be mentioned."""
CONCLUSIONS = {
    "better": "{model} is clearly better than interpolation on {source}: restore it with the same options.",
    "same": "{model} is about as good as interpolation on {source}: expect little more from it, or train it "
    "on this volume with `emdiffuse adapt`.",
    "worse": "{model} is worse than interpolation on {source}: make sure that the slices are aligned and try "
    "`emdiffuse adapt`, or use the model linear.",
    "unknown": "The test cannot tell whether {model} is better than interpolation on {source}: judge by the "
    "picture, or check a larger part.",
}


@dataclass(frozen=True)
class GapCheck:
    """The result of a test on left-out slices; as text, it is the answer.

    * source, model: names.
    * factor: slice spacing of the volume, in pixels.
    * compared: the left-out slices beside their estimates; at least one.
    * side: a side view at the real spacing, if there are gaps to fill; see `side_view`.
    * pixel_size: in nanometres, if it is known.
    """

    source: str
    model: str
    factor: float
    compared: tuple[LeftOutSlice, ...]
    side: dict[str, Image] | None = None
    pixel_size: float | None = None

    @cached_property
    def errors(self) -> dict[str, NDArray[np.float64]]:
        """Mean squared error of each method in each window."""
        names = self.compared[0].errors
        return {
            name: np.maximum([comparison.error(name) for comparison in self.compared], 1e-9) for name in names
        }

    @cached_property
    def baseline(self) -> str:
        """The best interpolation for this volume."""
        return self._best_of(self.errors.keys() - {"restored"})

    def _best_of(self, names: set[str]) -> str:
        return min(sorted(names), key=lambda name: float(np.log(self.errors[name]).mean()))

    @cached_property
    def gains(self) -> NDArray[np.float64]:
        """Gain over the best interpolation in each window, in dB."""
        return _decibels(self.errors[self.baseline], self.errors["restored"])

    @property
    def gain(self) -> float:
        """Mean gain in dB."""
        return float(self.gains.mean())

    @property
    def typical(self) -> int:
        """Index of the window with the median gain."""
        return int(np.argsort(self.gains)[len(self.gains) // 2])

    @cached_property
    def interval(self) -> tuple[float, float] | None:
        """95 % confidence interval of the gain in dB; None for a single window."""
        return mean_interval(self.gains)

    @property
    def noise(self) -> float:
        """Standard deviation of the noise of the measured slices, in grey levels."""
        return float(np.median([comparison.noise for comparison in self.compared]))

    @property
    def clean_gain(self) -> float | None:
        """Gain in dB without this noise, from the sums of all windows; None if little else is left."""
        clean = [float(self.errors[name].mean()) - self.noise**2 for name in (self.baseline, "restored")]
        return None if min(clean) < 0.1 * self.noise**2 else float(_decibels(*clean))

    @cached_property
    def worse(self) -> list[Window]:
        """Regions that interpolation restores significantly better."""
        windows = []
        for comparison in self.compared:
            restored, interpolated = comparison.errors["restored"], comparison.errors[self.baseline]
            for window, part in comparison.parts():
                lost = restored[part] - interpolated[part]
                error = lost.std(ddof=1) / np.sqrt(lost.size) if lost.size > 1 else 0.0
                if lost.mean() > max(SIGNIFICANT * error, MARGIN * interpolated[part].mean()):
                    windows.append(window)
        return windows

    @cached_property
    def unusual(self) -> list[Window]:
        """Regions where a slice is unlike its neighbours, so that no method restores it.

        Smoothing does not count: it lowers the error of an unrelated slice merely by erasing the estimate.
        """
        plain = self._best_of(self.errors.keys() - {"restored", "smoothed"})
        least = [
            np.minimum(comparison.errors["restored"], comparison.errors[plain])
            for comparison in self.compared
        ]
        typical = np.median([errors.mean() for errors in least])
        return [
            window
            for comparison, errors in zip(self.compared, least, strict=True)
            for window, part in comparison.parts()
            if errors[part].mean() > max(LARGE * typical, UNEXPLAINED * comparison.contrast[part].mean())
        ]

    @property
    def verdict(self) -> str:
        """Return "better", "worse" or "unclear", for the model against interpolation."""
        low, high = self.interval or (self.gain, self.gain)
        return "better" if low > 0 else "worse" if high < 0 else "unclear"

    @property
    def outcome(self) -> str:
        """Return the key in `CONCLUSIONS`: unlike the `verdict`, it ignores differences that are small."""
        expected = self.gain / 2 if self.factor < NARROW else self.gain
        if self.verdict == "better" and expected >= CLEAR_GAIN:
            return "better"
        if self.verdict == "worse" and self.gain <= -CLEAR_LOSS:
            return "worse"
        reach = max(map(abs, self.interval or ()), default=0)
        return "unknown" if self.verdict == "unclear" and reach > EQUIVALENCE else "same"

    @property
    def conclusion(self) -> str:
        """Return the first sentence of the answer: whether the model helps, and what to do next."""
        return CONCLUSIONS[self.outcome].format(model=self.model, source=self.source)

    @property
    def sentence(self) -> str:
        """Return the measurement in one sentence."""
        count = plural(len(self.compared), "region")
        rival = "smoothed interpolation" if self.baseline == "smoothed" else "the best interpolation"
        ends = [] if self.interval is None else [_number(end) for end in self.interval]
        if self.outcome == "unknown":
            do = "do" if len(self.compared) > 1 else "does"
            return (
                f"{count} {do} not show whether {self.model} restores "
                f"left-out slices of {self.source} better than {rival} ({' to '.join(ends)} dB)."
            )
        if self.verdict == "unclear":
            return (
                f"{self.model} restores left-out slices of {self.source} as well as {rival} "
                f"({' to '.join(ends)} dB; {count})."
            )
        winner, loser = self.model, rival
        if self.verdict == "worse":
            winner, loser = rival.capitalize(), self.model
            ends = [_number(-end) for end in reversed(self.interval or ())]
        spread = f"{' to '.join(ends)}; " if ends else ""
        return (
            f"{winner} restores left-out slices of {self.source} {_number(abs(self.gain))} dB better than "
            f"{loser} ({spread}{count})."
        )

    @property
    def remarks(self) -> list[str]:
        """Return what else the user should know, one sentence each."""
        remarks = []
        if self.factor < NARROW and self.verdict == "better":
            remarks.append(
                f"The gaps to fill are half as wide as in this test: with slices only {self.factor:.2g} "
                "pixels apart, expect half of this gain or less."
            )
        if self.clean_gain is not None and abs(self.clean_gain) > abs(self.gain) + HIDDEN:
            remarks.append(
                f"The noise of the measured slices (sigma = {significant(self.noise)}) masks part of the "
                f"difference; corrected for it, the difference is {_number(abs(self.clean_gain))} dB."
            )
        if self.worse and self.verdict != "worse":
            remarks.append(f"Interpolation is better in {_listed(self.worse)}.")
        if self.unusual:
            remarks.append(
                f"No method restores {_listed(self.unusual)}: the slice is unlike its neighbours, as after "
                "damage or a jump."
            )
        return remarks

    def __str__(self) -> str:
        return "\n".join([self.conclusion, self.sentence, *self.remarks])

    def save(self, path: str | Path) -> None:
        """Write the picture, a PNG: a side view, a typical left-out slice and that with the least gain."""
        rows = [side_row(self.side, self.baseline, self.model)] if self.side else []
        for index in dict.fromkeys((self.typical, int(self.gains.argmin()))):
            remark = "typical" if index == self.typical else "the least"
            title = f"{self.model}: {self.gains[index]:+.1f} dB ({remark}); largest errors marked"
            rows.append(left_out_row(self.compared[index], self.baseline, title))
        draw(path, self.conclusion, rows, self.pixel_size)

    def as_json(self) -> dict[str, Any]:
        """Return the figures and sentences as JSON data."""
        places = [
            {**comparison.window.as_json(), "gain": round(gain, 3)}
            for comparison, gain in zip(self.compared, self.gains.tolist(), strict=True)
        ]
        return {
            "kind": "left-out slices",
            "conclusion": self.conclusion,
            "outcome": self.outcome,
            "sentence": self.sentence,
            "remarks": self.remarks,
            "verdict": self.verdict,
            "baseline": self.baseline,
            "gain": round(self.gain, 3),
            "interval": None if self.interval is None else [round(end, 3) for end in self.interval],
            "clean_gain": None if self.clean_gain is None else round(self.clean_gain, 3),
            "noise": round(self.noise, 3),
            "places": places,
        }


def mean_interval(values: NDArray[np.float64]) -> tuple[float, float] | None:
    """Return the 95 % confidence interval of a mean (Student); None for a single value."""
    from scipy.stats import t

    if len(values) < 2:
        return None
    reach = float(t.ppf(0.975, len(values) - 1) * values.std(ddof=1) / np.sqrt(len(values)))
    return float(values.mean()) - reach, float(values.mean()) + reach


def _decibels(baseline: Any, restored: Any) -> NDArray[np.float64]:
    return np.asarray(10 * np.log10(baseline / restored), np.float64)


def _number(value: float) -> str:
    """Return a number of dB with one decimal, without a negative zero."""
    return f"{round(value, 1) + 0.0:.1f}"


def _listed(windows: Sequence[Window]) -> str:
    """Return the positions of windows in words, at most three."""
    named = "; ".join(map(str, windows[:3]))
    return f"{named}; and {len(windows) - 3} more regions" if len(windows) > 3 else named
