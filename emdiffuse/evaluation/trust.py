"""Assess against ground truth how far a restoration's uncertainty can be trusted.

Conventions
-----------
* Everything is measured on data that were not used for calibration: the restoration's own ground truth,
  without the acquired slices. It is read in blocks, called *units*. Beyond `MAX_UNITS` units, a sample is
  taken, and beyond `MAX_VOXELS` voxels, only every n-th voxel is used.
* The interval of a voxel is its restored value plus and minus a multiple of its uncertainty
  (`output.intervals`). *Coverage* is the fraction of voxels whose true value is in the interval. Its 95 %
  confidence interval is bootstrapped over units, after merging neighbouring ones into at most
  `MAX_BOOTSTRAP_GROUPS` groups.
* *Sparsification*: voxels are removed in order of uncertainty, most uncertain first, and the root mean
  squared error of the rest is compared with that of an oracle that removes the largest errors first. AUSE is
  the area between the two, as a fraction of the total error (Ilg et al. 2018, doi
  10.1007/978-3-030-01234-2_40).
"""

from dataclasses import dataclass
from itertools import pairwise
from math import ceil, prod
from statistics import NormalDist
from typing import Any

import numpy as np
from numpy.typing import NDArray
from scipy.ndimage import gaussian_gradient_magnitude

from emdiffuse.core.boxes import shape_of
from emdiffuse.evaluation.calibration import REPORTED_ALPHAS, calibration_units
from emdiffuse.evaluation.comparison import Comparison, read_finite
from emdiffuse.evaluation.tables import mean_interval
from emdiffuse.restoration.output.intervals import interval_bounds
from emdiffuse.runtime.progress import progress
from emdiffuse.stores.facts import CalibrationMetadata
from emdiffuse.stores.volume import Volume

MAX_VOXELS = 2_000_000
"""Maximum number of voxels that are measured."""
MAX_UNITS = 2048
"""Maximum number of calibration units that are read."""
MAX_BOOTSTRAP_GROUPS = 400
"""Maximum number of groups of units that the bootstrap draws from."""
UNIT_SIDE = 64
"""Side of a unit in pixels, if intervals are not calibrated."""
QUANTILE_BINS = 5
"""Number of equally large bins into which voxels are sorted."""
REMOVED_FRACTIONS = np.linspace(0, 0.95, 20)
"""Fractions of the voxels that are removed for the sparsification curves."""
EDGE_SIGMA = 1.5
"""Width in pixels of the Gaussian for gradients; the steepest fifth counts as edges."""


@dataclass(frozen=True)
class VoxelSample:
    """Voxels sampled from a comparison, in flat arrays with one entry per voxel.

    * floor: the lower limit of the uncertainty, in intensities
    * gradient_magnitude: the gradient magnitude of the truth
    * unit: the index of the voxel's bootstrap group
    """

    restored: NDArray[Any]
    uncertainty: NDArray[Any]
    truth: NDArray[Any]
    floor: NDArray[np.float32]
    gradient_magnitude: NDArray[Any]
    unit: NDArray[np.int64]

    def covered(self, scale: float) -> NDArray[np.bool_]:
        """Return the mask of the voxels whose true value lies within `scale` standard deviations."""
        low, high = interval_bounds(self.restored, self.uncertainty, scale, self.floor)
        return np.asarray((self.truth >= low) & (self.truth <= high))


def assess_uncertainty(comparison: Comparison) -> dict[str, Any] | None:
    """Assess a restoration's uncertainty, and its intervals if calibrated.

    Returns None without an uncertainty. In the result, ``diagram`` is the `calibration_diagram`, and
    ``doubtful`` names the groups of `coverage_by_group` whose coverage is clearly below the promised one.
    """
    if comparison.uncertainty is None:
        return None
    metadata = comparison.restored.restoration
    calibration = metadata.calibration
    sample = sample_voxels(comparison, comparison.uncertainty)
    result: dict[str, Any] = {
        "voxels": len(sample.truth),
        "reliability": metadata.reliability.model_dump(mode="json") if metadata.reliability else None,
        "calibration": calibration.as_json() if calibration else None,
        "diagram": calibration_diagram(sample, calibration),
        **sparsification(np.abs(sample.restored.astype(np.float64) - sample.truth), sample.uncertainty),
    }
    if calibration:
        low, high = interval_bounds(sample.restored, sample.uncertainty, calibration.scale, sample.floor)
        result["width"] = float(np.mean(high.astype(np.float64) - low))
        result["coverage"] = coverage_by_group(sample, sample.covered(calibration.scale))
        promised = 1 - calibration.alpha
        result["doubtful"] = [row["group"] for row in result["coverage"] if row["high"] < promised]
    return result


def sample_voxels(comparison: Comparison, uncertainty: Volume) -> VoxelSample:
    """Read voxels, evenly thinned if there are many."""
    boxes = calibration_units(comparison, UNIT_SIDE, MAX_UNITS)
    total = sum(prod(shape_of(box)) for box in boxes)
    step = ceil(total / MAX_VOXELS)
    boxes_per_group = ceil(len(boxes) / MAX_BOOTSTRAP_GROUPS)
    parts = []
    for number, box in enumerate(progress(boxes, len(boxes), "assess", "unit")):
        truth = read_finite(comparison.truth, box)
        slopes = [gaussian_gradient_magnitude(plane.astype(np.float32), EDGE_SIGMA) for plane in truth]
        fields = (  # in the order of the fields of `VoxelSample`
            read_finite(comparison.restored, box),
            read_finite(uncertainty, box),
            truth,
            np.broadcast_to(comparison.floor(box), truth.shape),
            np.stack(slopes),
            np.broadcast_to(number // boxes_per_group, truth.shape),
        )
        parts.append([field.flat[::step] for field in fields])
    return VoxelSample(*(np.concatenate(field) for field in zip(*parts, strict=True)))


def calibration_diagram(
    sample: VoxelSample, calibration: CalibrationMetadata | None
) -> list[dict[str, float]]:
    """Return nominal and observed coverage of Gaussian and, if any, calibrated intervals."""
    scales = {row.alpha: row.scale for row in calibration.levels} if calibration else {}
    rows = []
    for alpha in REPORTED_ALPHAS:
        gaussian = sample.covered(NormalDist().inv_cdf(1 - alpha / 2))
        row = {"nominal": 1 - alpha, "gaussian": float(gaussian.mean())}
        scale = scales.get(alpha)
        if scale is not None:
            row["calibrated"] = float(sample.covered(scale).mean())
        rows.append(row)
    return rows


def coverage_by_group(sample: VoxelSample, is_covered: NDArray[np.bool_]) -> list[dict[str, Any]]:
    """Return the coverage of all voxels, and by restored intensity, edge, and uncertainty."""
    groups = {"all voxels": np.ones(len(is_covered), bool)}
    is_edge = sample.gradient_magnitude > np.quantile(sample.gradient_magnitude, 0.8)
    groups |= {"at structure edges": is_edge, "away from edges": ~is_edge}
    for quantity, values in (("intensity", sample.restored), ("uncertainty", sample.uncertainty)):
        limits = np.unique(np.quantile(values.astype(np.float64), np.linspace(0, 1, QUANTILE_BINS + 1)))
        bins = np.digitize(values, limits[1:-1])
        for number, (low, high) in enumerate(pairwise(limits)):
            members = bins == number
            if members.any():
                groups[f"{quantity} {low:.4g} to {high:.4g}"] = members
    return [
        {
            "group": name,
            "voxels": int(members.sum()),
            **_fraction_with_interval(is_covered[members], sample.unit[members]),
        }
        for name, members in groups.items()
    ]


def _fraction_with_interval(is_covered: NDArray[np.bool_], unit: NDArray[np.int64]) -> dict[str, float]:
    """Return a fraction, and its 95 % bootstrap interval over units."""
    low, high = mean_interval(is_covered, unit)
    return {"mean": float(is_covered.mean()), "low": low, "high": high}


def sparsification(error: NDArray[Any], uncertainty: NDArray[Any]) -> dict[str, Any]:
    """Return the sparsification curves by uncertainty and by an oracle, and AUSE.

    Takes one absolute error and uncertainty per voxel. AUSE is 0 if both rank the voxels identically.
    """
    squares = error.astype(np.float64) ** 2
    total_error = np.sqrt(squares.mean())
    kept_counts = np.maximum(np.rint(len(squares) * (1 - REMOVED_FRACTIONS)).astype(int), 1)

    # Sort the voxels by rising uncertainty or, for the oracle, by rising error. The root mean squared error
    # of the first k voxels then follows from a cumulative sum. It is given relative to that of all voxels.
    curve, oracle = (
        np.sqrt(np.cumsum(squares[order])[kept_counts - 1] / kept_counts) / (total_error or 1)
        for order in (np.argsort(uncertainty, kind="stable"), np.argsort(error))
    )
    rows = [
        {"share": float(fraction), "uncertainty": float(remaining), "oracle": float(best)}
        for fraction, remaining, best in zip(REMOVED_FRACTIONS, curve, oracle, strict=True)
    ]
    # Removing voxels at random would leave the relative error at 1.
    area, random_area = (
        float(np.trapezoid(remaining - oracle, REMOVED_FRACTIONS)) for remaining in (curve, 1.0)
    )
    return {"sparsification": rows, "ause": area, "ause_random": random_area}
