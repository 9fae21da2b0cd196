"""Report whether a model enlarges images better than interpolation does, and what it removes from them.

The measurements come from `binned_copy`, which bins regions of the acquired image (the *scan*), enlarges them
again, and compares the result with the scan. The error of a method has two terms: its squared difference from
the scan, and a penalty for keeping the scan's noise. Some of the apparent noise may be fine tissue, so gains
are computed both with the full penalty and with only its certain part.
"""

from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.evaluation.checks.answer import JUDGE_ADVICE, RESTORE_ADVICE, CheckResult
from emdiffuse.evaluation.checks.binned_copy import ENLARGEMENT_BASELINES, EnlargedRegion
from emdiffuse.evaluation.checks.drawing import draw_check_picture
from emdiffuse.evaluation.checks.pictures import enlarged_row
from emdiffuse.evaluation.checks.weave import WEAVE_ADVICE, WEAVE_CONCLUSION, Weave
from emdiffuse.evaluation.methods import method_phrase
from emdiffuse.evaluation.verdict import Gain, format_percent, overall_outcome, verdict_sentence
from emdiffuse.imaging.noise import excess_over_white
from emdiffuse.runtime.wording import plural

MAX_LOST_CONTRAST = 0.12
"""Lost contrast above which texture counts as erased. The true loss is about three times this lower limit."""


@dataclass(frozen=True)
class EnlargementCheck(CheckResult):
    """The result of testing a model that enlarges images; `str` gives the text that the user reads.

    * source, model: the names of the data and of the model.
    * regions: the tested regions; at least one.
    * pixel_size: the pixel size of the scan in nanometres, if it is known.
    * shipped: the result of the shipped model, if the user trained this one.
    * weave: what the model invents around particles, if that is visible.
    """

    source: str
    model: str
    regions: tuple[EnlargedRegion, ...]
    pixel_size: float | None = None
    shipped: EnlargementCheck | None = None
    weave: Weave | None = None

    def errors(self, method: str, noise_weight: float = 1.0) -> NDArray[np.float64]:
        """Return the mean squared errors of a method in all quarters of the regions.

        `noise_weight` is the fraction of the apparent noise that is assumed to be real noise.
        """
        errors = [region.errors[method] for region in self.regions]
        totals = [
            region_errors.against_scan + noise_weight * region_errors.shared_noise for region_errors in errors
        ]
        return np.maximum(np.concatenate(totals), 1e-9)

    @cached_property
    def certain_noise(self) -> float:
        """Fraction of the apparent noise that cannot be tissue; that of white noise is 1."""
        return max(1 - excess_over_white(region.scan for region in self.regions), 0.0)

    @cached_property
    def baseline(self) -> str:
        """The best classical method for these images."""

        def log_error(name: str) -> float:
            return float(np.log([self.errors(name), self.errors(name, self.certain_noise)]).mean())

        return min(ENLARGEMENT_BASELINES, key=log_error)

    def _gain_over_method(self, other: EnlargementCheck, method: str, name: str) -> Gain:
        """Return the gain of this model over one of the methods in `other`, which may be this same check.

        `name` is that method's name in a sentence. The interval spans the intervals for both noise penalties.
        """
        gains = []
        for weight in (1, self.certain_noise):
            ratios = other.errors(method, weight) / self.errors("restored", weight)
            gains.append(Gain.from_regions("PSNR", name, 10 * np.log10(ratios)))
        ends = [end for gain in gains for end in (gain.low, gain.high) if end is not None]
        mean = np.mean([gain.mean or 0.0 for gain in gains])
        return replace(gains[0], mean=float(mean), low=min(ends), high=max(ends))

    @cached_property
    def comparisons(self) -> list[Gain]:
        """The gain over the best classical method."""
        return [self._gain_over_method(self, self.baseline, method_phrase(self.baseline))]

    def gain_over(self, other: EnlargementCheck, baseline: str) -> Gain:
        """Return the gain over another model that enlarged the same regions."""
        return self._gain_over_method(other, "restored", baseline)

    @property
    def gain(self) -> float:
        """Estimated gain over the best classical method, in dB."""
        return self.comparisons[0].mean or 0.0

    @property
    def worst_region(self) -> EnlargedRegion:
        """The region with the largest local loss of fine contrast."""
        return max(self.regions, key=lambda region: region.lost_contrast)

    @property
    def lost_contrast(self) -> float:
        """Lower limit of the largest local loss of fine contrast, as a fraction."""
        return self.worst_region.lost_contrast

    @property
    def erases_detail(self) -> bool:
        """Whether the model erases detail that was measured."""
        return self.lost_contrast > MAX_LOST_CONTRAST

    @property
    def verdict(self) -> str:
        """The outcome of the comparison, unless the model "weaves", or "smooths" measured detail away."""
        if self.weave:
            return "weaves"
        return "smooths" if self.erases_detail else overall_outcome(self.comparisons)

    @property
    def conclusion(self) -> str:
        """The first sentence of the answer: whether the model helps."""
        if self.weave:
            return WEAVE_CONCLUSION.format(model=self.model, source=self.source)
        if self.erases_detail:
            return f"{self.model} erases dense texture in {self.source}."
        return verdict_sentence(self.model, f"the best interpolation of {self.source}", self.comparisons)

    @property
    def sentence(self) -> str:
        """A sentence that says what was measured."""
        return (
            f"A binned copy of {self.source} was enlarged again ({plural(len(self.regions), 'region')}), and "
            "compared with the original; keeping its noise does not count as a gain."
        )

    @property
    def remarks(self) -> list[str]:
        """The gain over the other classical method, and the largest local loss of contrast."""
        others = [
            self._gain_over_method(self, name, method_phrase(name))
            for name in ENLARGEMENT_BASELINES
            if name != self.baseline
        ]
        return [
            *(f"The gain over {gain.rival} is {gain.amount} ({gain.interval})." for gain in others),
            f"When the image itself is enlarged, the worst place ({self._worst_position}) loses at least "
            f"{format_percent(self.lost_contrast)} of its fine contrast; the picture marks it.",
            *([self.weave.remark] if self.weave else []),
        ]

    @property
    def advice(self) -> str:
        """What to do next."""
        if self._shipped_model_advice:
            return self._shipped_model_advice
        if self.weave:
            return WEAVE_ADVICE
        if self.erases_detail:
            return "Look at the marked region; if its texture is tissue, restore it with `strength: 0.5`."
        if self.verdict == "better":
            return RESTORE_ADVICE
        if self.verdict == "worse":
            return (
                "Interpolate these images, or fine-tune the model on finer ones with `emdiffuse init --task`."
            )
        return JUDGE_ADVICE

    @property
    def _worst_position(self) -> str:
        z, y, x = self.worst_region.window
        row, column = self.worst_region.centre
        position = f"around row {y.start + row}, column {x.start + column}"
        in_stack = any(region.window.z for region in self.regions)
        return f"slice {z}, {position}" if in_stack else position

    def save(self, path: str | Path) -> None:
        """Write a PNG of the worst region beside its back-projection, with what was removed."""
        scale = len(self.worst_region.restored) // len(self.worst_region.scan)
        row = enlarged_row(f"Scan ({self._worst_position})", self.worst_region, self.model)
        pixel_size = self.pixel_size / scale if self.pixel_size else self.pixel_size
        rows = [row, self.weave.panels(self.model)] if self.weave else [row]
        draw_check_picture(path, self.conclusion, rows, pixel_size)

    def as_json(self) -> dict[str, Any]:
        """Return the numbers and sentences as JSON data."""
        return {
            "kind": "binned copy",
            **self._common_json(),
            "verdict": self.verdict,
            "baseline": self.baseline,
            "gain": round(self.gain, 3),
            "smooths": self.erases_detail,
            "lost_contrast": round(self.lost_contrast, 4),
            "weave": self.weave.as_json() if self.weave else None,
            "places": [region.window.as_json() for region in self.regions],
            "worst_place": self.worst_region.window.as_json(),
        }
