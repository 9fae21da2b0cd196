"""Separate the displacement of slices from the motion of tissue.

* Each mode of motion (`motion_modes`) is solved separately, for all slices at once, in pixels.
* Tissue is continuous: an oblique process keeps its direction over several slices. A displaced slice deviates
  as a whole from the lines through its neighbours. For displacements d, each lag k measures::

      offsets[k - 1, z] = d(z) - (d(z - k) + d(z + k)) / 2  +  curvature of the tissue

* These measurements do not constrain the stack's position or slow trends. A prior keeps d small, with a width
  estimated from the measurements, so slow trends are kept as tissue.
* A jump, after which all slices stay displaced, is too abrupt to be tissue. Jumps are detected first, in the
  cumulative steps between slices: large ones in any stack, and small ones between slices that are aligned.
* All fits use Cauchy weights, so single measurements and slices may be arbitrarily wrong.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray
from scipy.linalg import solveh_banded
from scipy.ndimage import median_filter

MAX_LAG = 3
"""Number of neighbours on each side that a slice is compared with."""
JUMP_WINDOW, MIN_WINDOW = 8, 3
"""Maximum and minimum number of slices on each side of a jump that are fitted."""
SIGNIFICANCE = 5.0
"""Significance threshold for a jump, in standard errors."""
MARGIN = 3.0
"""Standard errors of a step by which a motion must exceed the limits of tissue. Patches disagree about the
motion of tissue, but not about that of a slice."""
ITERATIONS = 25
CAUCHY = 9.0
"""Squared standardised residual at which a measurement has half weight."""
MIN_SCATTER = 0.1
"""Minimum width of the prior, in measurement errors; a narrower one would pin a lone displaced slice."""
Values = NDArray[np.float64]


@dataclass(frozen=True)
class TissueLimits:
    """How far a whole field of tissue can move between two slices, in pixels.

    `jump` is the largest single step, `slope` the largest steady step, and `bend` the typical offset from the
    line between neighbours. A jump below `tolerance` is never removed.
    """

    jump: float
    slope: float
    bend: float
    tolerance: float = 1.0


def solve_displacements(
    offsets: Values, offset_errors: Values, steps: Values, step_errors: Values, tissue: TissueLimits
) -> Values:
    """Return the displacement (z,) of each slice along one mode, in pixels.

    All inputs are (MAX_LAG, z). `offsets` are defined above; `steps` are the motion from slice z to z + k.
    Standard errors are infinite where nothing was measured.
    """
    offset_errors = np.hypot(offset_errors, tissue.bend * np.arange(1, MAX_LAG + 1)[:, None])
    baseline = _baseline(_integrate(steps, step_errors), step_errors, tissue)
    scatter = _scatter(offsets[0], offset_errors[0])
    weights = np.ones_like(offsets)
    prior_weights = np.ones_like(baseline)
    farthest = max(float(np.abs(offsets[np.isfinite(offset_errors)]).max(initial=0)), scatter)
    # anneal the prior from wide to narrow, so that a lone outlier in an aligned stack can move
    for width in (*np.geomspace(farthest, scatter, ITERATIONS), *[scatter] * ITERATIONS):
        normal, rhs = _normal_equations(offsets, weights / offset_errors**2, (-0.5, 1.0, -0.5))
        normal[-1] += prior_weights / width**2
        rhs += baseline * prior_weights / width**2
        displacements: Values = solveh_banded(normal, rhs)
        weights = 1 / (1 + ((offsets_of(displacements) - offsets) / offset_errors) ** 2 / CAUCHY)
        prior_weights = 1 / (1 + ((displacements - baseline) / width) ** 2 / CAUCHY)
    return displacements


def _integrate(steps: Values, errors: Values) -> Values:
    """Return the zero-mean path (z,) that best fits the measured steps."""
    weights = np.ones_like(steps)
    for _ in range(ITERATIONS):
        normal, rhs = _normal_equations(steps, weights / errors**2, (-1.0, 1.0))
        normal[-1] += 1e-9
        path: Values = solveh_banded(normal, rhs)
        weights = 1 / (1 + ((steps_of(path) - steps) / errors) ** 2 / CAUCHY)
    return path - path.mean()


def _baseline(path: Values, step_errors: Values, tissue: TissueLimits) -> Values:
    """Return the jumps of a path (z,), and the part of its slope that is not tissue, with zero mean."""
    depth = len(path)
    baseline = np.zeros(depth)
    if depth < 3:
        return baseline
    errors = step_errors[0, np.isfinite(step_errors[0])]
    margin = MARGIN * np.median(errors) if len(errors) else 0.0
    residual = median_filter(path, 3, mode="nearest")  # a single displaced slice is not a jump
    for _ in range(depth if depth >= 2 * MIN_WINDOW else 0):
        jumps, errors = _jumps(residual)
        significance = np.where(np.abs(jumps) > tissue.jump + margin, np.abs(jumps) / errors, 0)
        z = int(significance.argmax())
        if significance[z] < SIGNIFICANCE:
            break
        baseline[z + 1 :] += jumps[z]
        residual[z + 1 :] -= jumps[z]
    small = _small_jumps(path - baseline, step_errors, tissue.tolerance).cumsum()
    baseline += small
    slope, start = np.polyfit(np.arange(depth), residual - small, 1)
    scatter = np.median(np.abs(path - baseline - start - slope * np.arange(depth))) / 0.67
    # random displacements produce a spurious slope; split the slope by the ratio of the variances
    slope_error, tissue_error = scatter * np.sqrt(12 / depth**3), tissue.slope / 3
    share = 1.0 if abs(slope) > tissue.slope + margin else slope_error**2 / (slope_error**2 + tissue_error**2)
    baseline += share * slope * np.arange(depth)
    return baseline - baseline.mean()


def _jumps(path: Values) -> tuple[Values, Values]:
    """Fit a line plus a step after each slice; return the steps and their standard errors."""
    depth = len(path)
    jumps, errors = np.zeros(depth - 1), np.full(depth - 1, np.inf)
    zs = np.arange(MIN_WINDOW - 1, depth - MIN_WINDOW)
    lags = np.arange(1 - JUMP_WINDOW, JUMP_WINDOW + 1)
    windows = zs[:, None] + lags
    inside = (windows >= 0) & (windows < depth)
    design = np.stack([np.ones(len(lags)), lags, lags > 0], 1) * inside[..., None]
    values = (path[windows.clip(0, depth - 1)] * inside)[..., None]
    transposed = design.swapaxes(1, 2)
    inverse = np.linalg.inv(transposed @ design)
    fitted = inverse @ (transposed @ values)
    variances = ((values - design @ fitted) ** 2).sum((1, 2)) / (inside.sum(1) - 3)
    jumps[zs], errors[zs] = fitted[:, 2, 0], np.sqrt(inverse[:, 2, 2] * variances) + 1e-3
    return jumps, errors


def _small_jumps(path: Values, step_errors: Values, tolerance: float) -> Values:
    """Return by how much a path (z,) jumps before each slice, where a step is unlike all those around it.

    A line plus a step also fits the curved path of tissue, which spreads its turns over several slices.
    """
    jumps = np.zeros(len(path))
    lags, firsts = np.nonzero(np.isfinite(step_errors))
    zs = np.union1d(firsts, firsts + lags + 1)  # without missing slices
    if len(zs) < 2 * MIN_WINDOW:
        return jumps
    gaps, window = np.diff(zs), 2 * JUMP_WINDOW + 1
    usual = gaps * median_filter(np.diff(path[zs]) / gaps, 2 * MIN_WINDOW + 1, mode="mirror")
    excess = np.diff(path[zs]) - usual
    lasting = np.diff(median_filter(np.append(0, excess.cumsum()), 3, mode="mirror"))
    jitter = median_filter(np.abs(excess), window, mode="mirror") / 0.67
    errors = np.maximum(step_errors[gaps.clip(max=MAX_LAG) - 1, zs[:-1]], jitter)
    abrupt = np.abs(excess) > np.maximum(SIGNIFICANCE * errors, tolerance)
    jumps[zs[1:]] = excess * (abrupt & (lasting * excess > excess**2 / 2))
    return jumps


def _scatter(offsets: Values, errors: Values) -> float:
    """Estimate the standard deviation of the displacements, beyond what tissue explains."""
    known = np.isfinite(errors)
    if not known.any():
        return 1e-3
    error = float(np.median(errors[known] ** 2))
    typical = float(np.median(offsets[known] ** 2)) / 0.455 - error
    return float(np.sqrt(max(typical / 1.5, MIN_SCATTER**2 * error)))


def steps_of(path: Values) -> Values:
    """Return the motion (MAX_LAG, z) from each slice z to z + k."""
    steps = np.zeros((MAX_LAG, len(path)))
    for k in range(1, MAX_LAG + 1):
        steps[k - 1, :-k] = path[k:] - path[:-k]
    return steps


def offsets_of(path: Values) -> Values:
    """Return each slice's offset (MAX_LAG, z) from the lines between its neighbours."""
    offsets = np.zeros((MAX_LAG, len(path)))
    for k in range(1, MAX_LAG + 1):
        offsets[k - 1, k:-k] = path[k:-k] - (path[: -2 * k] + path[2 * k :]) / 2
    return offsets


def _normal_equations(values: Values, weights: Values, stencil: tuple[float, ...]) -> tuple[Values, Values]:
    """Return the banded normal equations for measurements that combine slices k apart.

    A stencil of three coefficients applies to slices z - k, z and z + k; one of two, to z and z + k.
    """
    depth = values.shape[1]
    normal, rhs = np.zeros((2 * MAX_LAG + 1, depth)), np.zeros(depth)
    for k in range(1, MAX_LAG + 1):
        first = k if len(stencil) == 3 else 0
        zs = np.arange(first, depth - k)
        weight, value = weights[k - 1, zs], values[k - 1, zs]
        indices = [zs - first + k * number for number in range(len(stencil))]
        for i, coefficient in enumerate(stencil):
            np.add.at(rhs, indices[i], coefficient * weight * value)
            for j in range(i, len(stencil)):
                np.add.at(normal[-1 - k * (j - i)], indices[j], coefficient * stencil[j] * weight)
    return normal, rhs
