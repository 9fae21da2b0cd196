"""Report how much noise a denoiser removes, what structure it loses, and what it invents.

There is no clean image to compare with. The module `removed` therefore denoises a few regions twice, once as
they are and once with added noise, and this module turns its measurements into a verdict. A gain
over Gaussian filters is stated only for a stack of close slices; a single image can show only a clear loss.

* The *scan* is the noisy image, and the *removed part* is the scan minus its restoration.
* *Fine structure* is the high-pass filtered image without its noise. *Weakening* is its loss of contrast.
* A *response* (`DenoiserResponse`) holds the statistics of what one method does to a region and to the added
  noise. The methods are the model, Gaussian filters, and ``unchanged``, which is the identity.
* The added noise is modelled on what a reference denoiser removes, which is only the `removable_fraction` of
  the variance. The true noise is thus between 1 and ``1 / removable_fraction`` times as strong in variance.
* A *lattice* is a periodic pattern. *Points* are percentage points.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from itertools import combinations
from pathlib import Path
from typing import Any

import numpy as np

from emdiffuse.config.removed_keys import SCAN_AGAIN
from emdiffuse.evaluation.checks.answer import JUDGE_ADVICE, RESTORE_ADVICE, CheckResult
from emdiffuse.evaluation.checks.dense_texture import LostTexture
from emdiffuse.evaluation.checks.drawing import Panel, draw_check_picture
from emdiffuse.evaluation.checks.pictures import denoised_row, mark_block
from emdiffuse.evaluation.checks.removed import GAUSSIAN_SIGMAS, DenoiserResponse, RemovalMeasurement
from emdiffuse.evaluation.checks.second_scan import ScanComparison, lost_structure_fraction, scan_resolutions
from emdiffuse.evaluation.checks.spectra import InventedDetail, LostLattice
from emdiffuse.evaluation.checks.stack_denoising import StackGain
from emdiffuse.evaluation.checks.weave import WEAVE_ADVICE, WEAVE_CONCLUSION, Weave
from emdiffuse.evaluation.verdict import Gain, format_percent, verdict_sentence
from emdiffuse.imaging.noise import excess_over_white
from emdiffuse.runtime.wording import format_two_digits, plural

MIN_STRUCTURE_FRACTION = 0.1
"""Fraction of the fine detail that must be more than noise for its loss to be measured."""
MIN_NOISE_REMOVED = 0.25
"""Fraction of the noise below which a denoiser has left it in place."""
MAX_INVENTED_CONTRAST = 0.04
"""Invented detail, as a fraction of the contrast, above which it is visible."""
MAX_LATTICE_LOSS = 0.3
"""Loss of contrast above which a periodic pattern is reported."""
MIN_REPORTED_TEXTURE_LOSS = 0.25
"""Loss of contrast from which dense texture is pointed out."""
MAX_TEXTURE_LOSS = 0.5
"""Loss of contrast above which dense texture counts as erased."""
ACCURACY_POINTS = 5.0
"""Accuracy of the estimates from single images, in percentage points."""
STACK_ACCURACY_DB = 0.6
"""Accuracy of the estimates from a stack, in dB."""
NETWORK_BIAS_POINTS = 5.0
"""Further points by which the error reduction of a network may be overestimated, unlike that of a filter."""
DOUBT_LIMITS = (0.1, 0.5)
"""Two limits of `NoiseCheck.doubt`: above the first, an unclear gain is hidden; the second is its cap."""
CONCLUSIONS = {
    "erases": "{model} erases a periodic pattern in {source}.",
    "smooths": "{model} erases dense texture in {source}.",
    "weaves": WEAVE_CONCLUSION,
    "invents": "{model} invents detail in noise like that of {source}.",
    "ineffective": "{model} leaves most of the noise in {source}.",
    "unclear": "The test cannot tell whether {model} is better than a Gaussian filter on {source}, whose "
    "fine structure it cannot separate from the noise.",
    "good": "{model} shows no fault on {source}; its gain cannot be measured without close slices or a "
    "clean image.",
}
"""Conclusions that replace the comparison with a Gaussian filter, by outcome."""


@dataclass(frozen=True)
class NoiseCheck(CheckResult):
    """The result of testing a denoiser; `str` gives the text that the user reads.

    * source, model: the names of the data and of the model.
    * removals: the measurements in the tested regions; at least one.
    * stack_gain: the gain over the best Gaussian filter, if the data are a stack of similar slices.
    * neighbours, strength: the values of these settings in the tested restoration.
    * pixel_size: in nanometres, if it is known.
    * shipped: the result of the shipped model, if the user trained this one.
    * interpolator: the model that the user asked to check, if that one mostly just interpolates, so that the
      denoiser which it runs first was tested instead.
    * texture: the largest loss of dense texture, if any was found.
    * weave: what the model invents around particles, if that is visible.
    """

    source: str
    model: str
    removals: tuple[RemovalMeasurement, ...]
    stack_gain: StackGain | None = None
    neighbours: bool = False
    strength: float = 1.0
    pixel_size: float | None = None
    shipped: NoiseCheck | None = None
    interpolator: str | None = None
    texture: LostTexture | None = None
    weave: Weave | None = None

    @cached_property
    def second_scans(self) -> list[ScanComparison]:
        """Comparisons with a second scan, if there is one."""
        return [removal.second for removal in self.removals if removal.second is not None]

    @property
    def noise_removed(self) -> float:
        """Fraction by which the standard deviation of the noise falls, 0 to 1."""
        return _noise_removed(self.removals)

    @property
    def noise(self) -> float:
        """Standard deviation of the removed part, in grey levels."""
        variances = [
            np.var(removal.scan - removal.restored, where=removal.usable) for removal in self.removals
        ]
        return float(np.sqrt(np.mean(variances)))

    @property
    def is_measurable(self) -> bool:
        """Whether a loss of fine structure can be measured, which needs a second scan or enough structure."""
        detail = sum(removal.unchanged.kept for removal in self.removals)  # power of structure plus noise
        structure = _structure_power(
            self.removals, [removal.unchanged for removal in self.removals], strong_noise=True
        )
        return bool(self.second_scans) or structure > MIN_STRUCTURE_FRACTION * detail

    @cached_property
    def doubt(self) -> float:
        """Fraction of the apparent noise that may be tissue; it lowers the lower limit of a gain.

        Neither the model nor this test can tell noise from tissue that is equally fine. The only sign of such
        tissue is a power spectrum that still falls at the highest frequencies, where that of white noise is
        flat. Spatially correlated noise gives the same sign.
        """
        return min(excess_over_white(removal.scan for removal in self.removals), DOUBT_LIMITS[1])

    @property
    def weakening(self) -> float:
        """Estimated loss of contrast in membranes and other fine structure, 0 to 1."""
        return float(np.clip(np.mean(_contrast_loss_bounds(self.removals)), 0, 1))

    @cached_property
    def limits(self) -> tuple[float, float]:
        """Lower and upper limit of the loss of contrast, widened by its spread among the regions."""
        low, high = sorted(_contrast_loss_bounds(self.removals))
        count = len(self.removals)
        if count > 1:
            # Widen the limits by their jackknife standard errors.
            subsets = combinations(self.removals, count - 1)
            subset_limits = [sorted(_contrast_loss_bounds(subset)) for subset in subsets]
            errors = np.std(subset_limits, axis=0) * np.sqrt(count - 1)
            low = low - errors[0]
            high = high + errors[1]
        return float(np.clip(low, 0, 1)), float(np.clip(high, 0, 1))

    @property
    def worst_region(self) -> RemovalMeasurement:
        """The region in which the model removes the most fine structure."""
        return max(self.removals, key=_lost_structure)

    @property
    def lost_texture(self) -> LostTexture | None:
        """The dense texture that loses the most contrast, if it loses much."""
        if self.texture is None or self.texture.fraction < MIN_REPORTED_TEXTURE_LOSS:
            return None
        return self.texture

    @property
    def gaussian_sigma(self) -> float:
        """Sigma in pixels of the Gaussian filter that removes as much noise as the model.

        It is capped at `best_gaussian`: a wider filter would be easy to beat in contrast, and nobody would
        use it.
        """
        removed = [0.0, *(_noise_removed(self.removals, sigma) for sigma in GAUSSIAN_SIGMAS)]
        return min(float(np.interp(self.noise_removed, removed, (0, *GAUSSIAN_SIGMAS))), self.best_gaussian)

    @property
    def gaussian_weakening(self) -> float:
        """The loss of contrast in fine structure that the filter with `gaussian_sigma` causes."""
        lost = [
            0.0,
            *(float(np.mean(_contrast_loss_bounds(self.removals, sigma))) for sigma in GAUSSIAN_SIGMAS),
        ]
        return float(np.clip(np.interp(self.gaussian_sigma, (0, *GAUSSIAN_SIGMAS), lost), 0, 1))

    @property
    def invented(self) -> float | None:
        """The most fine detail drawn into structureless noise, as a fraction of its contrast."""
        return self._worst_invention.fraction if self._worst_invention else None

    @property
    def _worst_invention(self) -> InventedDetail | None:
        inventions = [removal.invention for removal in self.removals if removal.invention]
        return max(inventions, key=lambda invention: invention.fraction, default=None)

    @property
    def lattice(self) -> LostLattice | None:
        """The periodic pattern that loses the most contrast, if any loses much."""
        lattices = [removal.lattice for removal in self.removals if removal.lattice]
        lattice = max(lattices, key=lambda candidate: candidate.lost, default=None)
        return lattice if lattice and lattice.lost > MAX_LATTICE_LOSS else None

    @cached_property
    def resolutions(self) -> tuple[float, float] | None:
        """Resolution before and after in pixels, by Fourier ring correlation; None without a second scan."""
        return scan_resolutions(self.second_scans) if self.second_scans else None

    def error_reduction(self, sigma: float | None = None) -> float:
        """Estimate by how many percent the model, or a Gaussian of `sigma`, lowers the squared error.

        This can be 10 points too high, which is more than a good model gains over a Gaussian.

        By Stein's unbiased risk estimate, the squared error grows by the mean squared change, plus twice the
        covariance of that change with the noise. The true noise variance is taken to lie midway between its
        two limits, so twice the variance is ``1 + 1 / removable_fraction`` times that of the added noise.
        """
        error_increase = sum(
            response.change
            + (response.noise_covariance - removal.unchanged.noise_covariance)
            * (1 + 1 / removal.removable_fraction)
            for removal, response in zip(self.removals, _responses(self.removals, sigma), strict=True)
        )
        noise_variance = sum(
            removal.unchanged.noise_covariance * (1 + 1 / removal.removable_fraction) / 2
            for removal in self.removals
        )
        return -100 * error_increase / (noise_variance or 1)

    @property
    def best_gaussian(self) -> float:
        """Sigma in pixels of the Gaussian with the smallest estimated error."""
        return max(GAUSSIAN_SIGMAS, key=self.error_reduction)

    @property
    def better_gaussian(self) -> float | None:
        """The `best_gaussian` if its estimated error is clearly below the model's, or None."""
        return self.best_gaussian if self.is_measurable and self._image_gain.outcome == "worse" else None

    @property
    def _image_gain(self) -> Gain:
        """The error reduction of the model minus that of the best Gaussian, in points."""
        gain = self.error_reduction() - self.error_reduction(self.best_gaussian)
        baseline = f"the best Gaussian (sigma = {self.best_gaussian:g})"
        return _gain_with_interval(
            "error reduction", baseline, gain, doubt=NETWORK_BIAS_POINTS + 100 * self.doubt
        )

    @property
    def comparisons(self) -> list[Gain]:
        """The gain in a stack, unless a large `doubt` leaves it open; in single images, only a clear loss."""
        if not self.is_measurable:
            return []
        if self.stack_gain is None:
            return [self._image_gain] if self.better_gaussian else []
        baseline = f"the best {self.stack_gain.dimensions}-D Gaussian"
        doubt = float(10 * np.log10(1 + self.doubt))
        gain = _gain_with_interval("PSNR", baseline, self.stack_gain.decibels, STACK_ACCURACY_DB, doubt)
        return [] if self._is_doubtful and gain.outcome == "same" else [gain]

    @property
    def _is_doubtful(self) -> bool:
        return self.doubt > DOUBT_LIMITS[0]

    def gain_over(self, other: NoiseCheck, baseline: str) -> Gain:
        """Return the gain over another model that denoised the same regions."""
        gain = self.error_reduction() - other.error_reduction()
        estimate = _gain_with_interval("error reduction", baseline, gain)
        return estimate if self.is_measurable else replace(estimate, low=None, high=None)

    @property
    def outcome(self) -> str:
        """The most serious fault, or else the outcome of the comparison, or "good" if there is none."""
        faults = {
            "weaves": self.weave,
            "erases": self.lattice,
            "smooths": self.texture is not None and self.texture.fraction > MAX_TEXTURE_LOSS,
            "invents": round(self.invented or 0, 3) > MAX_INVENTED_CONTRAST,
            "ineffective": self.noise_removed < MIN_NOISE_REMOVED,
            "unclear": not self.comparisons and (self._is_doubtful or not self.is_measurable),
        }
        outcome = self.comparisons[0].outcome if self.comparisons else "good"
        return next((fault for fault, applies in faults.items() if applies), outcome)

    @property
    def verdict(self) -> str:
        """The `outcome` if it is a fault or "worse", and otherwise "good"."""
        return "good" if self.outcome in ("better", "same") else self.outcome

    @property
    def conclusion(self) -> str:
        """The first sentence of the answer: whether the model helps."""
        if self.outcome in CONCLUSIONS:
            return CONCLUSIONS[self.outcome].format(model=self.model, source=self.source)
        return verdict_sentence(self.model, f"a Gaussian filter on {self.source}", self.comparisons)

    @property
    def advice(self) -> str:
        """What to do next; the settings that a measurement favours come first."""
        if self.interpolator:
            harmful = self.outcome in ("weaves", "erases", "smooths", "invents", "worse")
            return "Restore it with `denoise_first: false`." if harmful else RESTORE_ADVICE
        if self._shipped_model_advice:
            return self._shipped_model_advice
        if self.outcome == "weaves":
            return WEAVE_ADVICE
        if self.outcome == "erases":
            return "Use the model only if that pattern is an artefact."
        if self.outcome == "smooths":
            return "Look at the marked region; if its texture is tissue, restore it with `strength: 0.5`."
        if self.outcome == "invents":
            return "Do not trust fine texture in the result."
        if self.strength < 1 and self.outcome in ("ineffective", "worse"):
            return "Check again with a higher `strength`, which removes more of the noise."
        if self.stack_gain and not self.neighbours:
            return "Check again with `--neighbours`, which denoises it as a volume."
        if self._meets_unfamiliar_noise:
            return f"The model does not know this noise. To train one that does, {SCAN_AGAIN}."
        if self.outcome == "better":
            return RESTORE_ADVICE
        if self.outcome == "good":
            return f"{JUDGE_ADVICE} {RESTORE_ADVICE}"
        return JUDGE_ADVICE

    @property
    def _meets_unfamiliar_noise(self) -> bool:
        """Whether the shipped model leaves noise that a Gaussian removes; training helps in that case."""
        loses_to_gaussian = any(gain.outcome == "worse" for gain in self.comparisons)
        return loses_to_gaussian and self.outcome == "ineffective" and self.shipped is None

    @property
    def sentence(self) -> str:
        """A sentence that says how much noise was removed."""
        count = plural(len(self.removals), "region")
        return (
            f"{self.model} removes about {format_percent(self.noise_removed)} of the noise in {self.source} "
            f"({count}; the removed part has sigma = {format_two_digits(self.noise)} grey levels)."
        )

    @property
    def remarks(self) -> list[str]:
        """What was lost, what was invented, and why this model was tested."""
        remarks = ["The image has too little fine structure beside its noise to measure any loss."]
        if self.is_measurable:
            low, high = (round(100 * end) for end in self.limits)
            remarks = [
                f"Fine structure loses {format_percent(self.weakening)} of its contrast ({low} to {high} %). "
                f"Some loss is unavoidable; a Gaussian with sigma = {self.gaussian_sigma:.2g} costs "
                f"{format_percent(self.gaussian_weakening)}."
            ]
        if self.lost_texture is not None:
            remarks.append(
                f"Dense texture loses at least {format_percent(self.lost_texture.fraction)} of its contrast "
                f"in the region that loses most ({self._describe_position(self.lost_texture)}), "
                "which the picture marks."
            )
        elif self.is_measurable and len(self.removals) > 1:
            remarks[0] += (
                f" Look at the region that loses most ({self._describe_position(self.worst_region)})."
            )
        if self.is_measurable and self._is_doubtful:
            remarks.append("The test cannot tell this grain from fine tissue, so more of it may be lost.")
        if self.lattice is not None:
            remarks.append(
                f"A periodic pattern with a period of {self.lattice.period:.1f} pixels loses "
                f"{format_percent(self.lattice.lost)} of its contrast."
            )
        if self.weave:
            remarks.append(self.weave.remark)
        if self.resolutions is not None:
            before, after = self.resolutions
            remarks.append(
                f"The two scans agree down to {before:.1f} pixels, the restored ones to {after:.1f}; detail "
                "that the model adds to both counts as agreement (Fourier ring correlation, 1/7)."
            )
        if self.invented is not None:
            remarks.append(
                f"In pure noise like that of this image, the model invents detail "
                f"with {format_percent(self.invented, 1)} of the contrast; "
                f"up to {format_percent(MAX_INVENTED_CONTRAST)} is hardly visible."
            )
        if self.interpolator:
            remarks.append(
                f"The slices are less than two pixels apart, so {self.interpolator} stays close to their "
                "interpolation. It uses this denoiser first, as far as they are noisy."
            )
        return remarks

    def save(self, path: str | Path) -> None:
        """Write a PNG of the region that lost most and of the test for invented detail, beside a Gaussian."""
        make_row = partial(denoised_row, sigma=self.better_gaussian or self.gaussian_sigma, model=self.model)

        def region_row(region: RemovalMeasurement | LostTexture) -> list[Panel]:
            return make_row(f"Scan ({self._describe_position(region)})", region.scan, region.restored)

        rows = [self.weave.panels(self.model)] if self.weave else []
        if lost := self.lost_texture:
            rows.append(mark_block(region_row(lost), lost.centre))
        if self.lattice:
            rows.append(
                region_row(next(removal for removal in self.removals if removal.lattice == self.lattice))
            )
        if not rows:
            rows.append(region_row(self.worst_region))
        if invention := self._worst_invention:
            rows.append(
                make_row("Pure noise: shapes in its result are invented", invention.field, invention.restored)
            )
        draw_check_picture(path, self.conclusion, rows, self.pixel_size)

    def _describe_position(self, region: RemovalMeasurement | LostTexture) -> str:
        """Return where a tested region begins, or where the lost texture lies, in words."""
        z, y, x = region.window
        position = f"from row {y.start}, column {x.start}"
        if isinstance(region, LostTexture):
            row, column = region.centre
            position = f"around row {y.start + row}, column {x.start + column}"
        in_stack = any(removal.window.z for removal in self.removals)
        return f"slice {z}, {position}" if in_stack else position

    def as_json(self) -> dict[str, Any]:
        """Return the numbers and sentences as JSON data."""
        lost = self.lost_texture
        worst_region = lost or self.worst_region
        return {
            "kind": "removed noise",
            **self._common_json(),
            "outcome": self.outcome,
            "verdict": self.verdict,
            "noise_removed": round(self.noise_removed, 4),
            "weakening": round(self.weakening, 4) if self.is_measurable else None,
            "limits": [round(end, 4) for end in self.limits] if self.is_measurable else None,
            "gaussian_weakening": round(self.gaussian_weakening, 4) if self.is_measurable else None,
            "invented": None if self.invented is None else round(self.invented, 4),
            "lattice": None if self.lattice is None else self.lattice._asdict(),
            "noise": round(self.noise, 3),
            "better_gaussian": self.better_gaussian,
            "resolutions": self.resolutions,
            "places": [removal.window.as_json() for removal in self.removals],
            "worst_place": worst_region.window.as_json(),
            "lost_texture": None if lost is None else round(lost.fraction, 4),
            "weave": self.weave.as_json() if self.weave else None,
        }


def _gain_with_interval(
    measure: str, baseline: str, gain: float, accuracy: float = ACCURACY_POINTS, doubt: float = 0
) -> Gain:
    """Return an estimated gain whose interval is the `accuracy` on both sides, extended below by `doubt`."""
    return Gain(measure, baseline, gain, gain - accuracy - doubt, gain + accuracy)


def _responses(removals: Sequence[RemovalMeasurement], sigma: float | None) -> list[DenoiserResponse]:
    """Return the responses of a Gaussian, or of the model if there is no `sigma`."""
    return [removal.model if sigma is None else removal.gaussians[sigma] for removal in removals]


def _noise_removed(removals: Sequence[RemovalMeasurement], sigma: float | None = None) -> float:
    """Return the fraction by which the model, or a Gaussian, lowers the standard deviation of the noise."""
    before = sum(removal.unchanged.remaining_noise for removal in removals)
    after = sum(response.remaining_noise for response in _responses(removals, sigma))
    return max(1 - float(np.sqrt(after / before)), 0.0) if before else 0.0


def _structure_power(
    removals: Sequence[RemovalMeasurement], responses: Sequence[DenoiserResponse], strong_noise: bool
) -> float:
    """Return the power of the fine structure in some responses, without that of the noise.

    With `strong_noise`, the noise is scaled up to include the part that the reference denoiser leaves.
    """
    pairs = zip(removals, responses, strict=True)
    return sum(
        response.kept - response.kept_noise / (removal.removable_fraction if strong_noise else 1)
        for removal, response in pairs
    )


def _lost_structure(removal: RemovalMeasurement) -> float:
    """Return the power of the fine structure that the model removes.

    Unlike the fraction that is removed, this is small in regions without tissue, such as empty resin.
    """
    before = _structure_power([removal], [removal.unchanged], strong_noise=False)
    after = _structure_power([removal], [removal.model], strong_noise=False)
    return before - after


def _contrast_loss_bounds(removals: Sequence[RemovalMeasurement], sigma: float | None = None) -> list[float]:
    """Return the fraction of fine structure that is lost, for the strongest and the weakest plausible noise.

    `sigma` selects a Gaussian instead of the model. A second scan measures the model's loss directly, and
    both bounds are then equal.
    """
    if sigma is None and (scans := [removal.second for removal in removals if removal.second]):
        return [lost_structure_fraction(scans)] * 2
    after = _responses(removals, sigma)
    before = [removal.unchanged for removal in removals]
    return [
        1 - _structure_power(removals, after, strong) / max(_structure_power(removals, before, strong), 1e-30)
        for strong in (True, False)
    ]
