"""Calibration without ground truth, from a second noisy scan of the same fields.

Conventions
-----------
* The first and second scan are y1 = c + n1 and y2 = c + n2, where c is the clean image; the restored image r
  depends only on y1. Three assumptions are made:
  1. n2 has zero mean and is independent of the first scan;
  2. both scans are equally noisy at equal intensity;
  3. the error c - r, in units of the uncertainty u, is unimodal about 0: small errors are more frequent than
     large ones.
  If the scans are misaligned or differ in brightness, the error is overestimated: intervals are too wide,
  not too narrow.
* Let ``s**2`` be the noise variance, which is half the mean of ``(y1 - y2)**2``. By assumptions 1 and 2, the
  mean of ``(y2 - r)**2 - s**2`` equals the mean squared error against the clean image. This holds for any
  distribution, even if the noise is so much larger than the error that one could not count the voxels outside
  an interval.
* The noise depends on intensity. ``s**2`` is measured over all data in `INTENSITY_BINS` bins of the
  restored intensity, and then scaled to each *unit*, which is one of the images or blocks that the
  calibration treats as independent samples.
* Student's t distribution gives an upper confidence limit of the mean squared error over the units.
* The width of an interval follows by the inequality of Gauss (1823): at most a fraction alpha of a unimodal
  error is beyond ``2 / (3 sqrt(alpha))`` times its root mean square. For alpha = 0.1 this factor is 2.11,
  where a normally distributed error would need 1.64. Intervals from a second scan are therefore wider than
  those from ground truth, and contain the truth more often than they promise.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.evaluation.comparison import Comparison, read_finite
from emdiffuse.stores.array import Box
from emdiffuse.stores.intensity import to_network_units

INTENSITY_BINS = 16
"""Number of intensity bins in which the noise variance is measured."""
MIN_BIN_VOXELS = 500
"""A bin with fewer voxels uses the variance of all voxels."""


def gauss_inequality_factor(alpha: float) -> float:
    """Return the multiple of its RMS that a unimodal error exceeds with at most probability `alpha`."""
    return float(2 / (3 * np.sqrt(alpha)) if alpha <= 1 / 3 else np.sqrt(3) * (1 - alpha))


def upper_confidence_limit(values: NDArray[np.float64], delta: float) -> float:
    """Return the upper limit that the population mean exceeds with probability `delta` (Student)."""
    from scipy.stats import sem, t

    return float(values.mean() + t.isf(delta, len(values) - 1) * sem(values))


def estimate_squared_errors(
    comparison: Comparison, boxes: Sequence[Box]
) -> tuple[NDArray[np.float64], float]:
    """Estimate each box's mean squared error against the clean image, relative to the squared uncertainty.

    `comparison.truth` is the second scan. Returns one error per box, which noise may make negative, and the
    standard deviation of the noise in intensities.
    """
    variances, noise_std = _noise_variances(comparison, boxes)
    errors = []
    for box in boxes:
        first, second, restored, bins = _read_scans(comparison, box)
        uncertainty = comparison.floored_uncertainty(box)
        # Predict each voxel's noise variance from its intensity, and scale it to the noise of this box.
        expected_variance = variances[bins]
        noise_scale = float((0.5 * (first - second) ** 2).mean() / max(expected_variance.mean(), 1e-12))
        squared_error = (second - restored) ** 2 - noise_scale * expected_variance
        errors.append(float((squared_error / uncertainty**2).mean()))
    return np.array(errors), noise_std


def _noise_variances(comparison: Comparison, boxes: Sequence[Box]) -> tuple[NDArray[np.float64], float]:
    """Return the noise variance at each intensity, and the standard deviation over all voxels."""
    sums = np.zeros(INTENSITY_BINS)
    counts = np.zeros(INTENSITY_BINS)
    for box in boxes:
        first, second, _, bins = _read_scans(comparison, box)
        sums += np.bincount(
            bins.ravel(), weights=0.5 * (first - second).ravel() ** 2, minlength=INTENSITY_BINS
        )
        counts += np.bincount(bins.ravel(), minlength=INTENSITY_BINS)
    overall_variance = sums.sum() / counts.sum()
    variances = np.where(counts >= MIN_BIN_VOXELS, sums / np.maximum(counts, 1), overall_variance)
    return variances, float(np.sqrt(overall_variance))


def _read_scans(comparison: Comparison, box: Box) -> tuple[NDArray[Any], ...]:
    """Return both scans and the restoration in a box, and the intensity bin of each restored voxel."""
    first, second, restored = (
        read_finite(volume, box).astype(np.float64)
        for volume in (comparison.input, comparison.truth, comparison.restored)
    )
    scaling = comparison.restored.intensity.at(range(box[0].start, box[0].stop))
    # Map the intensity range onto -1 to 1, and divide that into equal bins.
    normalised = np.clip(to_network_units(restored, scaling), -1, 1)
    bins = np.minimum(((normalised + 1) / 2 * INTENSITY_BINS).astype(int), INTENSITY_BINS - 1)
    return first, second, restored, bins
