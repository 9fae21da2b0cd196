"""Report whether a model fills the gaps of a volume better than interpolation.

A *gap* is the space between two measured slices. In a few *windows*, the module `left_out` leaves out a
measured slice, and estimates it from the others by each method. This module turns the errors into a verdict.

* The gain in PSNR is the baseline's squared error over the model's, in dB, averaged over the windows. PSNR
  favours blur, so the overlap of the estimated membranes with the measured ones is a second measure.
* In each measure, the baseline is the best plain or smoothed interpolation.
* The noise of the measured slices pulls the ratio of errors towards 0 dB, so that neither a gain nor a
  loss is exaggerated. `clean_gain` is the ratio without it.
* Whether a window is restored worse than interpolated is judged by the difference of the errors, where the
  noise cancels.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.evaluation.checks.answer import RESTORE_ADVICE, CheckResult
from emdiffuse.evaluation.checks.drawing import draw_check_picture
from emdiffuse.evaluation.checks.left_out import Image, LeftOutSlice
from emdiffuse.evaluation.checks.pictures import left_out_row, section_row, side_row
from emdiffuse.evaluation.checks.section import RestoredSection
from emdiffuse.evaluation.methods import method_phrase
from emdiffuse.evaluation.verdict import Gain, overall_outcome, verdict_sentence
from emdiffuse.restoration.planning.probes import ProbeWindow
from emdiffuse.runtime.wording import format_two_digits, plural

MIN_STANDARD_ERRORS = 2.0
"""Standard errors by which interpolation must be better in a region for the model to have failed there."""
MIN_RELATIVE_LOSS = 0.1
"""The model's error must also exceed that of interpolation by this fraction."""
UNUSUAL_ERROR_RATIO = 2.5
"""A slice is unlike its neighbours where its error exceeds the typical error by this factor."""
UNUSUAL_CONTRAST_FRACTION = 0.8
"""Its error must also exceed this fraction of its own variance there."""
NARROW_SPACING = 3
"""Slice spacing in pixels below which the test, with its wider gaps, overestimates the gain."""
MIN_MASKED_GAIN_DB = 0.3
"""Gain in dB that the noise of the measured slices must hide to be mentioned."""


@dataclass(frozen=True)
class GapCheck(CheckResult):
    """The result of a test on left-out slices; `str` gives the text that the user reads.

    * source, model: the names of the data and of the model.
    * factor: slice spacing of the volume, in pixels.
    * compared: the left-out slices beside their estimates; at least one.
    * side: a side view at the real spacing, if there are gaps to fill; see `side_view`.
    * pixel_size: in nanometres, if it is known.
    * displaced: whether the slices need an alignment that they did not get.
    * shipped: the result of the shipped model, if the user trained this one.
    * section: the measured slice that has lost most at the real spacing, if there are gaps to fill.
    * wiped, remedy: the tested slices that have lost more than noise, and the advice for that case.
    """

    source: str
    model: str
    factor: float
    compared: tuple[LeftOutSlice, ...]
    side: dict[str, Image] | None = None
    pixel_size: float | None = None
    displaced: bool = False
    shipped: GapCheck | None = None
    section: RestoredSection | None = None
    wiped: tuple[int, ...] = ()
    remedy: str = ""

    @cached_property
    def errors(self) -> dict[str, NDArray[np.float64]]:
        """Mean squared error of each method in each window."""
        names = self.compared[0].errors
        return {
            name: np.maximum([comparison.errors[name].mean() for comparison in self.compared], 1e-9)
            for name in names
        }

    @cached_property
    def baseline(self) -> str:
        """The best interpolation for this volume."""
        return self._method_with_least_error(self.errors.keys() - {"restored"})

    def _method_with_least_error(self, names: set[str]) -> str:
        return min(sorted(names), key=lambda name: float(np.log(self.errors[name]).mean()))

    @cached_property
    def gains(self) -> NDArray[np.float64]:
        """Gain over the best interpolation in each window, in dB."""
        return _gain_in_decibels(self.errors[self.baseline], self.errors["restored"])

    @property
    def gain(self) -> float:
        """Mean gain in dB."""
        return float(self.gains.mean())

    @property
    def typical(self) -> int:
        """Index of the window with the median gain."""
        return int(np.argsort(self.gains)[len(self.gains) // 2])

    @property
    def interval(self) -> tuple[float, float] | None:
        """95 % confidence interval of the gain in dB; None for a single window."""
        psnr = self.comparisons[0]
        return None if psnr.low is None or psnr.high is None else (psnr.low, psnr.high)

    @cached_property
    def comparisons(self) -> list[Gain]:
        """The gains in PSNR and in the overlap of membranes, each over the best interpolation in it."""
        overlaps = {
            name: np.array([comparison.overlaps[name] for comparison in self.compared])
            for name in self.errors
        }
        restored = overlaps.pop("restored")
        best = max(overlaps, key=lambda name: overlaps[name].mean())
        return [
            Gain.from_regions("PSNR", interpolation_phrase(self.baseline), self.gains),
            Gain.from_regions("membrane overlap", interpolation_phrase(best), restored - overlaps[best]),
        ]

    def gain_over(self, other: GapCheck, baseline: str) -> Gain:
        """Return the gain in PSNR over another model that restored the same slices."""
        return Gain.from_regions(
            "PSNR", baseline, _gain_in_decibels(other.errors["restored"], self.errors["restored"])
        )

    @property
    def over_linear(self) -> Gain:
        """The gain over plain linear interpolation, the only baseline that a command writes."""
        gains = _gain_in_decibels(self.errors["linear"], self.errors["restored"])
        return Gain.from_regions("PSNR", method_phrase("linear"), gains)

    @property
    def noise(self) -> float:
        """Standard deviation of the noise of the measured slices, in grey levels."""
        return float(np.median([comparison.noise for comparison in self.compared]))

    @property
    def clean_gain(self) -> float | None:
        """Gain in dB after subtracting the noise from the mean errors; None if they are nearly all noise."""
        clean_errors = [
            float(self.errors[name].mean()) - self.noise**2 for name in (self.baseline, "restored")
        ]
        return None if min(clean_errors) < 0.1 * self.noise**2 else float(_gain_in_decibels(*clean_errors))

    @cached_property
    def worse_regions(self) -> list[ProbeWindow]:
        """Regions that interpolation restores significantly better."""
        windows = []
        for comparison in self.compared:
            restored = comparison.errors["restored"]
            interpolated = comparison.errors[self.baseline]
            # Test each quarter of the window; `part` selects its blocks in the arrays of errors.
            for window, part in comparison.parts():
                excess_error = restored[part] - interpolated[part]
                standard_error = (
                    excess_error.std(ddof=1) / np.sqrt(excess_error.size) if excess_error.size > 1 else 0.0
                )
                threshold = max(
                    MIN_STANDARD_ERRORS * standard_error, MIN_RELATIVE_LOSS * interpolated[part].mean()
                )
                if excess_error.mean() > threshold:
                    windows.append(window)
        return windows

    @cached_property
    def unusual_regions(self) -> list[ProbeWindow]:
        """Regions where a slice is unlike its neighbours, so that no method restores it.

        Smoothed interpolation is left out: it lowers the error even for an unrelated slice, merely by
        blurring the wrong structure away.
        """
        plain_method = self._method_with_least_error(self.errors.keys() - {"restored", "smoothed"})
        least_errors = [
            np.minimum(comparison.errors["restored"], comparison.errors[plain_method])
            for comparison in self.compared
        ]
        typical_error = np.median([errors.mean() for errors in least_errors])
        windows = []
        for comparison, errors in zip(self.compared, least_errors, strict=True):
            for window, part in comparison.parts():
                variance = comparison.contrast[part].mean()
                threshold = max(UNUSUAL_ERROR_RATIO * typical_error, UNUSUAL_CONTRAST_FRACTION * variance)
                if errors[part].mean() > threshold:
                    windows.append(window)
        return windows

    @property
    def outcome(self) -> str:
        """The outcome of both `comparisons` together."""
        return overall_outcome(self.comparisons)

    @property
    def verdict(self) -> str:
        """The verdict on the model against interpolation: "better", "worse" or "unclear"."""
        return self.outcome if self.outcome in ("better", "worse") else "unclear"

    @property
    def conclusion(self) -> str:
        """The first sentence of the result: whether the model helps."""
        sentence = verdict_sentence(self.model, f"the best interpolation of {self.source}", self.comparisons)
        if self.section and self.erases_detail:
            loss = self.section.describe_loss([*self.wiped, self.section.window.z])
            return f"{sentence} But it erases measured detail, as {loss}."
        return sentence

    @property
    def erases_detail(self) -> bool:
        """Whether a network removes anatomy from the measured slices."""
        return self.section is not None and self.section.is_smoothed and self.model != "linear"

    @property
    def sentence(self) -> str:
        """A sentence that says what was measured."""
        return (
            f"Slices of {self.source} were left out and restored in {plural(len(self.compared), 'region')}, "
            "across gaps twice as wide as the real ones; the ranges are 95 % intervals."
        )

    @property
    def advice(self) -> str:
        """What to do next; `adapt` is never advised, because it gains too little on gaps."""
        if self.displaced:
            return "The slices are not aligned, which limits all methods: check again with `--align`."
        if self._shipped_model_advice:
            return self._shipped_model_advice
        if self.model == "linear":
            return "This model only interpolates: try `--model vemdiffuse`."
        if self.erases_detail:
            return f"Look at what was removed. {self.remedy}".rstrip()
        if self.outcome == "better":
            return RESTORE_ADVICE
        if self.outcome == "worse" and self.over_linear.outcome == "worse":
            return f"Restore it with `--model linear`. {self.over_linear}"
        if self.over_linear.outcome == "better":
            return f"Judge by the picture; the model still beats plain interpolation. {self.over_linear}"
        return "Judge by the picture."

    @property
    def remarks(self) -> list[str]:
        """What else the user should know, one sentence each."""
        remarks = []
        if self.factor < NARROW_SPACING and self.verdict == "better":
            remarks.append(
                f"The gaps to fill are half as wide as in this test: with slices only {self.factor:.2g} "
                "pixels apart, expect a much smaller gain."
            )
        if self.outcome == "same" and self.side and self.model != "linear":
            remarks.append(
                "The model may look sharper, but across these gaps its detail is not measurably closer to "
                "the truth. The real gaps are easier, and the side view shows them."
            )
        if self.clean_gain is not None and abs(self.clean_gain) > abs(self.gain) + MIN_MASKED_GAIN_DB:
            remarks.append(
                f"The noise of the measured slices (sigma = {format_two_digits(self.noise)}) masks part of "
                f"the difference; corrected for it, the gain in PSNR is {self.clean_gain:+.2f} dB."
            )
        if self.worse_regions and self.verdict != "worse":
            remarks.append(f"Interpolation has the smaller error in {_list_windows(self.worse_regions)}.")
        if self.unusual_regions:
            remarks.append(
                f"No method restores {_list_windows(self.unusual_regions)}: the slice is unlike its "
                "neighbours, as after damage or a jump."
            )
        return remarks

    def save(self, path: str | Path) -> None:
        """Write the picture, a PNG: a slice, a side view, a typical left-out slice and the worst one."""
        rows = []
        if self.section and self.side:
            rows = [section_row(self.section, self.model), side_row(self.side, self.baseline, self.model)]
        for index in dict.fromkeys((self.typical, int(self.gains.argmin()))):
            remark = "typical" if index == self.typical else "lowest gain"
            title = f"{self.model}: {self.gains[index]:+.1f} dB ({remark}); largest errors marked"
            rows.append(left_out_row(self.compared[index], self.baseline, title))
        heading = f"{self.conclusion} {self.advice}" if self.displaced else self.conclusion
        draw_check_picture(path, heading, rows, self.pixel_size)

    def as_json(self) -> dict[str, Any]:
        """Return the numbers and sentences as JSON data."""
        places = [
            {**comparison.window.as_json(), "gain": round(gain, 3)}
            for comparison, gain in zip(self.compared, self.gains.tolist(), strict=True)
        ]
        return {
            "kind": "left-out slices",
            **self._common_json(),
            "outcome": self.outcome,
            "verdict": self.verdict,
            "smooths": self.erases_detail,
            "baseline": self.baseline,
            "gain": round(self.gain, 3),
            "interval": None if self.interval is None else [round(end, 3) for end in self.interval],
            "clean_gain": None if self.clean_gain is None else round(self.clean_gain, 3),
            "noise": round(self.noise, 3),
            "places": places,
        }


def interpolation_phrase(baseline: str) -> str:
    """Return the name of a baseline of this test in a sentence."""
    return "smoothed interpolation" if baseline == "smoothed" else method_phrase(baseline)


def _gain_in_decibels(baseline: Any, restored: Any) -> NDArray[np.float64]:
    return np.asarray(10 * np.log10(baseline / restored), np.float64)


def _list_windows(windows: Sequence[ProbeWindow]) -> str:
    """Return the positions of windows in words, at most three."""
    named = "; ".join(map(str, windows[:3]))
    return f"{named}; and {len(windows) - 3} more regions" if len(windows) > 3 else named
