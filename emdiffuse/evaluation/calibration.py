"""Calibration of intervals that contain the truth, with a statistical guarantee.

Conventions
-----------
* The interval of a voxel is its restored value plus and minus ``scale`` times its uncertainty
  (`output.intervals`). Calibration finds the smallest scale that gives the guarantee.
* The *loss* is the fraction of voxels whose true value is outside the interval; the *risk* is the mean loss.
* The guarantee is that of risk-controlling prediction sets: with a confidence of 1 - delta over the choice of
  the held-out data, the expected fraction of voxels outside is at most alpha. Bates, Angelopoulos, Lei, Malik
  and Jordan 2021, doi 10.1145/3478535.
* The bound needs exchangeable samples, called *units*, which single voxels are not. A unit is a whole image,
  if there are enough images. Otherwise it is a square block of one image, or of the slices between two
  acquired ones (a *gap*). Blocks of one field of view resemble each other, so the guarantee then holds for
  other blocks of similar fields, not for other specimens.
* Acquired slices that are copied to the result do not count. Training data are refused (`comparison`).
"""

from bisect import bisect_left
from math import ceil, exp, log
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Calibration
from emdiffuse.config.settings import parse_record
from emdiffuse.evaluation.blocks import equal_parts, sample_boxes
from emdiffuse.evaluation.comparison import Comparison, open_comparison, read_finite
from emdiffuse.evaluation.provenance import calibration_provenance
from emdiffuse.evaluation.second_scan import (
    estimate_squared_errors,
    gauss_inequality_factor,
    upper_confidence_limit,
)
from emdiffuse.restoration.output.intervals import MIN_UNCERTAINTY
from emdiffuse.runtime.errors import DataError, StoreError
from emdiffuse.runtime.files.outputs import require_replaceable_file
from emdiffuse.runtime.progress import logger, progress
from emdiffuse.stores.array import Box
from emdiffuse.stores.facts import CalibrationMetadata, Coverage
from emdiffuse.stores.provenance import restore_from_backup, write_with_backup

CANDIDATE_SCALES = np.geomspace(0.01, 1000, 2001)
"""Candidate scales, 0.6 % apart."""
FAILURE_PROBABILITY = 0.1
"""Probability that more voxels than promised lie outside their interval."""
MAX_CALIBRATION_UNITS = 8192
"""If there are more units, a fixed random sample is used, and the bound is that of the sample."""
REPORTED_ALPHAS = (0.5, 0.4, 0.3, 0.2, 0.1, 0.05)
"""Values of alpha for which the report needs a scale, if there are enough units."""


def hoeffding_bentkus_p_value(risk: float, alpha: float, units: int) -> float:
    """Return the p-value of the hypothesis that the true risk is above alpha.

    `risk` is the mean loss, in [0, 1], of n independent `units`. The result is the smaller of Hoeffding's
    bound, exp(-n h(min(risk, alpha), alpha)) with h the relative entropy of two Bernoulli distributions, and
    Bentkus's, e P(Binomial(n, alpha) <= ceil(n risk)).
    """
    from scipy.special import bdtr, rel_entr

    capped_risk = min(risk, alpha)
    entropy = rel_entr(capped_risk, alpha) + rel_entr(1 - capped_risk, 1 - alpha)
    # subtract 1e-9 so that a sum that is an integer up to rounding is not rounded up
    tail = float(bdtr(ceil(units * risk - 1e-9), units, alpha))
    return min(exp(-units * entropy), exp(1) * tail)


def units_needed(alpha: float, delta: float) -> int:
    """Return the minimum number of units n: without any loss, (1 - alpha)**n must be at most delta."""
    return ceil(log(delta) / log(1 - alpha))


def smallest_valid_scale(losses: NDArray[np.float64], alpha: float, delta: float) -> float | None:
    """Return the smallest scale whose risk is controlled, or None with too few units.

    * losses: the fraction of each unit's voxels outside their interval, (units, candidate scales)
    * alpha: the highest acceptable risk
    * delta: the probability with which the risk may exceed alpha
    """

    def is_controlled(risk: float) -> bool:
        return hoeffding_bentkus_p_value(risk, alpha, len(losses)) <= delta

    # The risk falls as the scale grows, so bisection finds the first scale at which it is controlled.
    first = bisect_left(losses.mean(axis=0), True, key=is_controlled)
    return float(CANDIDATE_SCALES[first]) if first < len(CANDIDATE_SCALES) else None


def miscoverage_by_scale(ratios: NDArray[Any]) -> NDArray[np.float64]:
    """Return the fraction of voxels outside their interval at each scale, given their normalised errors."""
    inside = np.searchsorted(np.sort(ratios, axis=None), CANDIDATE_SCALES, side="right")
    return 1 - inside / ratios.size


def calibrate(
    restored: Path, dataset: Path, truth: Path, out: Path, settings: Calibration, second_scan: bool = False
) -> CalibrationMetadata:
    """Calibrate the scale of the intervals of a model and sampler on held-out data.

    * restored, dataset, truth: the stores of the result, its input and the ground truth
    * out: the JSON file to which the result is written
    * second_scan: whether the truth is a second noisy scan of the same fields; `evaluation.second_scan`
      states the assumptions
    """
    require_replaceable_file(out, [restored, dataset, truth])
    # A second scan is not shifted onto the input, because resampling would change its noise.
    comparison = open_comparison(restored, dataset, truth, move=not second_scan)
    if comparison.uncertainty is None:
        raise DataError(f"{restored}: no uncertainty to calibrate; restore with `samples` or `uncertainty`")
    metadata = comparison.restored.restoration
    if metadata.sampler is None or metadata.weights is None:
        raise DataError(
            f"{restored}: its metadata do not state how it was restored; run the stage `plan` again", restored
        )

    # Reuse an earlier calibration on the same data.
    input_provenances = [volume.made for volume in (comparison.restored, comparison.input, comparison.truth)]
    provenance = calibration_provenance(metadata.dataset or "", settings, second_scan, *input_provenances)
    if cached := restore_from_backup(out, provenance, **comparison.names()):
        logger.info("%s: already calibrated on the same data; nothing to do", out)
        return parse_record(CalibrationMetadata, cached, out, StoreError)

    boxes, unit = _choose_units(restored, comparison, settings)
    estimate_scales = _scales_from_second_scan if second_scan else _scales_from_truth
    scales = estimate_scales(comparison, boxes, settings)
    if scales["scale"] is None:
        raise DataError(
            f"{restored}: even intervals of {CANDIDATE_SCALES[-1]:g} times the uncertainty miss too much of "
            "the truth; are these the same fields?"
        )
    result = CalibrationMetadata(
        **comparison.names(),
        made=provenance,
        **scales,
        floor=MIN_UNCERTAINTY,
        alpha=settings.alpha,
        delta=FAILURE_PROBABILITY,
        unit=unit,
        units=len(boxes),
        sampler=metadata.sampler,
        weights=metadata.weights,
        sources=metadata.sources,
    )
    write_with_backup(out, result.as_json())
    logger.info("%s: intervals of %.3g standard deviations, from %d units", out, result.scale, len(boxes))
    return result


def _choose_units(restored: Path, comparison: Comparison, settings: Calibration) -> tuple[list[Box], str]:
    """Return the boxes to calibrate on, and their kind: whole images if there are enough, else blocks."""
    needed = units_needed(settings.alpha, FAILURE_PROBABILITY)
    whole_images = comparison.images and comparison.shape[0] >= needed
    side = max(comparison.shape) if whole_images else settings.block
    boxes = calibration_units(comparison, side, max(needed, MAX_CALIBRATION_UNITS))
    if len(boxes) < needed:
        raise DataError(
            f"{restored}: {len(boxes)} blocks are too few to calibrate on, alpha {settings.alpha:g} and "
            f"delta {FAILURE_PROBABILITY:g} need {needed}; take more data, or a smaller `block`"
        )
    return boxes, "image" if whole_images else f"block of {settings.block} x {settings.block} pixels"


def _scales_from_truth(comparison: Comparison, boxes: list[Box], settings: Calibration) -> dict[str, Any]:
    """Return the scale, its risk, and the scales for `REPORTED_ALPHAS` (``levels``), from ground truth."""
    rows = [
        miscoverage_by_scale(normalised_errors(comparison, box))
        for box in progress(boxes, len(boxes), "calibrate", "unit")
    ]
    losses = np.stack(rows)  # (units, candidate scales)
    scale = smallest_valid_scale(losses, settings.alpha, FAILURE_PROBABILITY)
    risk = None if scale is None else float(losses.mean(axis=0)[np.searchsorted(CANDIDATE_SCALES, scale)])
    levels = [
        Coverage(alpha=alpha, scale=smallest_valid_scale(losses, alpha, FAILURE_PROBABILITY))
        for alpha in REPORTED_ALPHAS
    ]
    return {"scale": scale, "levels": tuple(levels), "risk": risk}


def _scales_from_second_scan(
    comparison: Comparison, boxes: list[Box], settings: Calibration
) -> dict[str, Any]:
    """Return the scale, the scales for `REPORTED_ALPHAS` (``levels``) and the noise, from a second scan."""
    errors, noise = estimate_squared_errors(comparison, boxes)
    # An upper confidence limit of the root mean square error, in multiples of the uncertainty.
    rms = max(upper_confidence_limit(errors, FAILURE_PROBABILITY), 0.0) ** 0.5
    levels = [
        Coverage(alpha=alpha, scale=max(rms * gauss_inequality_factor(alpha), CANDIDATE_SCALES[0]))
        for alpha in REPORTED_ALPHAS
    ]
    scale = max(rms * gauss_inequality_factor(settings.alpha), float(CANDIDATE_SCALES[0]))
    return {
        "scale": scale if scale <= CANDIDATE_SCALES[-1] else None,
        "levels": tuple(levels),
        "noise": noise,
    }


def calibration_units(comparison: Comparison, side: int, limit: int) -> list[Box]:
    """Return the units: images or gaps, divided into blocks of about `side` pixels.

    Beyond `limit` units, a fixed random sample is taken.
    """
    grid = comparison.grid
    gap_slices = [grid.generated(gap) for gap in range(grid.gaps)]
    gaps = [slice(indices.start, indices.stop) for indices in gap_slices if indices]
    rows, columns = (equal_parts(length, max(round(length / side), 1)) for length in comparison.shape[1:])
    return sample_boxes([gaps, rows, columns], limit)


def normalised_errors(comparison: Comparison, box: Box) -> NDArray[np.float32]:
    """Return the error of every voxel divided by its uncertainty."""
    error = read_finite(comparison.restored, box).astype(np.float32) - read_finite(comparison.truth, box)
    return abs(error) / comparison.floored_uncertainty(box)
