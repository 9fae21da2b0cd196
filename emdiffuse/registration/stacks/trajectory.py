"""Separate the displacement of slices from the motion of tissue.

Each mode of motion (`motion_modes`) is solved separately, in pixels. A displacement has two parts:

* *Jitter* moves single slices. Tissue is continuous: an oblique process keeps its direction over several
  slices, whereas a displaced slice deviates as a whole from the lines through its neighbours. For
  displacements d, each lag k measures::

      offsets[k - 1, z] = d(z) - (d(z - k) + d(z + k)) / 2  +  curvature of the tissue

  These measurements do not constrain slow trends. A prior keeps d small, with a width estimated from the
  measurements, so slopes and slow turns are kept as tissue. Only in a very short stack can jitter explain a
  part of the slope.
* *Lasting motion* moves all later slices too, so an error in it would never end. It is therefore only what
  tissue and jitter cannot do: a step that is unlike all those around it, or a steady drift that is too fast.

Both are found in windows of two stretches, which begin at fixed slice numbers. The displacement of a slice
thus depends, bit for bit, only on the measurements within two stretches of it and on the lasting motion
before it. All fits use Cauchy weights, so single measurements and slices may be arbitrarily wrong.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray
from scipy.linalg import solveh_banded
from scipy.ndimage import median_filter, percentile_filter
from scipy.special import chdtri

MAX_LAG = 3
"""Number of neighbours on each side that a slice is compared with."""
STRETCH = 32
"""Number of slices that are measured together, and by which the windows of a fit advance."""
SHIFTS = slice(0, 2)
ROTATION = 2
RIGID = slice(0, 3)
"""Positions among the modes."""
SIGNIFICANCE = 5.5
"""Standard deviations by which lasting motion must stand out."""
MIN_JUMP_DEPTH = 6
"""Number of slices that are needed to tell a jump from displaced slices."""
SLOPE_WINDOW, SPREAD_WINDOW = 13, 49
"""Numbers of steps that give the usual step near a slice, and the spread around it."""
LONGEST_RUN = 3
"""Number of slices in a row that count as jitter if the stack returns after them."""
MARGIN = 3.0
"""Standard errors of a step by which a drift must exceed the limit of tissue. Patches disagree about the
motion of tissue, but not about that of a slice."""
ITERATIONS = 10
CAUCHY = 9.0
"""Squared standardised residual at which a measurement has half weight."""
MIN_SCATTER = 0.1
"""Minimum width of the prior, in measurement errors; a narrower one would pin a lone displaced slice."""
OUTLIER = 5.0
"""Multiple of the usual offset beyond which a slice is displaced on its own, and not by a general jitter.
A short stack with such a slice keeps the alignment that earlier versions gave it."""
UNMEASURED = 1e3
"""Standard error in pixels with which a step that was not measured still holds a path together."""
MEDIAN_DEVIATION, UPPER_QUARTILE = 0.6745, 1.1503
"""Median and upper quartile of the absolute values of a standard normal distribution."""
OFFSET, STEP = (-0.5, 1.0, -0.5), (-1.0, 1.0)
"""Coefficients of the slices that a measurement combines."""
LAGS = np.arange(1, MAX_LAG + 1)[:, None, None]
Values = NDArray[np.float64]


@dataclass(frozen=True)
class TissueLimits:
    """How far a whole field of tissue can move between two slices, in pixels.

    `slope` is the largest steady step, and `bend` the typical offset from the line between neighbours. A jump
    below `tolerance` is never removed. If steps vary by more than `scatter`, as for sections that lie at any
    angle, the slices have no common position to return to, and every step lasts.
    """

    slope: float
    bend: float
    tolerance: float = 1.0
    scatter: float = np.inf


@dataclass(frozen=True)
class Motion:
    """Measurements (MAX_LAG, z, modes) in pixels, whose errors are infinite where nothing was measured.

    `offsets` are defined above, and `steps` are the motion from slice z to z + k.
    """

    offsets: Values
    offset_errors: Values
    steps: Values
    step_errors: Values

    @classmethod
    def of_path(cls, path: Values, errors: Values) -> Motion:
        """Return the measurements of a path (z, modes), given the standard errors (z, 1) of its points."""
        offset_errors = np.full((MAX_LAG, *path.shape), np.inf)
        step_errors = offset_errors.copy()
        for k in range(1, MAX_LAG + 1):
            step_errors[k - 1, :-k] = np.maximum(errors[:-k], errors[k:])
            offset_errors[k - 1, k:] = np.maximum(step_errors[k - 1, :-k], step_errors[k - 1, k:])
        return cls(_offsets_of(path), offset_errors, _steps_of(path), step_errors)

    def plus(self, path: Values) -> Motion:
        """Return the motion of slices that are further displaced by a path (z, modes)."""
        offsets = self.offsets + _offsets_of(path)
        steps = self.steps + _steps_of(path)
        return Motion(offsets, self.offset_errors, steps, self.step_errors)

    def within(self, window: slice) -> Motion:
        """Return the measurements that involve only the slices of a window."""
        offset_errors = self.offset_errors[:, window].copy()
        step_errors = self.step_errors[:, window].copy()
        for k in range(1, MAX_LAG + 1):
            offset_errors[k - 1, :k] = np.inf
            offset_errors[k - 1, -k:] = np.inf
            step_errors[k - 1, -k:] = np.inf
        return Motion(self.offsets[:, window], offset_errors, self.steps[:, window], step_errors)

    def bridged(self) -> Motion:
        """Return the motion with offsets beside missing slices, which lie on a line between their neighbours.

        Without them, little would hold the slices on the two sides of a gap together.
        """
        steps = self.steps[0].copy()
        errors = self.step_errors[0].copy()
        for k in range(2, MAX_LAG + 1):
            for z in np.flatnonzero(np.isfinite(self.step_errors[k - 1, :, 0])):
                gap = slice(z, z + k)
                if np.isinf(errors[gap, 0]).all():
                    steps[gap] = self.steps[k - 1, z] / k
                    errors[gap] = self.step_errors[k - 1, z] / k
        offsets = self.offsets.copy()
        offset_errors = self.offset_errors.copy()
        is_unknown = np.isinf(offset_errors[0, 1:])
        np.copyto(offsets[0, 1:], (steps[:-1] - steps[1:]) / 2, where=is_unknown)
        np.copyto(offset_errors[0, 1:], np.hypot(errors[:-1], errors[1:]) / 2, where=is_unknown)
        return Motion(offsets, offset_errors, self.steps, self.step_errors)

    def of_modes(self, modes: slice) -> Motion:
        """Return the measurements of some modes."""
        return Motion(*(values[..., modes] for values in vars(self).values()))


@dataclass(frozen=True)
class Trajectory:
    """The displacements of slices (z, modes) in pixels: `jumps` from one slice on, and `jitter` of one."""

    jumps: Values
    jitter: Values

    @property
    def displacements(self) -> Values:
        """The total displacement of each slice."""
        return self.jumps.cumsum(0) + self.jitter


def solve_trajectory(motion: Motion, tissue: TissueLimits, rigid: slice = RIGID) -> Trajectory:
    """Return the displacements of the slices; only motion in the `rigid` modes can last."""
    _, depth, count = motion.steps.shape
    jumps = np.zeros((depth, count))
    for start in range(0, depth, STRETCH):
        first = max(start - STRETCH // 2, 0)
        window = slice(first, start + STRETCH + STRETCH // 2)
        found = _lasting_steps(motion.within(window).of_modes(rigid), tissue)
        jumps[start : start + STRETCH, rigid] = found[start - first :][:STRETCH]

    jitter = np.zeros((depth, count))
    for window, weights in _overlapping_windows(depth):
        remaining = motion.within(window).plus(-jumps[window].cumsum(0))
        fitted = _jitter(remaining.bridged(), tissue, are_shifts=rigid == SHIFTS)
        fitted[:, rigid] += _chance_trend(remaining.of_modes(rigid), tissue)
        jitter[window] += weights[:, None] * fitted
    return Trajectory(jumps, jitter)


def _overlapping_windows(depth: int) -> list[tuple[slice, Values]]:
    """Return windows of two stretches, and weights (z,) that fade from one window to the next."""
    rising = np.sin(np.pi / 2 * (np.arange(STRETCH) + 0.5) / STRETCH) ** 2
    starts = range(0, max(depth - STRETCH, 1), STRETCH)
    windows = []
    for start in starts:
        weights = np.ones(2 * STRETCH)
        if start != starts[0]:
            weights[:STRETCH] = rising
        if start != starts[-1]:
            weights[STRETCH:] = 1 - rising
        windows.append((slice(start, start + 2 * STRETCH), weights[: depth - start]))
    return windows


def _lasting_steps(motion: Motion, tissue: TissueLimits) -> Values:
    """Return the lasting motion (z, modes) from the previous slice to each slice of a window."""
    path = _integrate(motion)
    lasting = np.zeros_like(path)
    lags, firsts = np.nonzero(np.isfinite(motion.step_errors[..., 0]))
    zs = np.union1d(firsts, firsts + lags + 1)  # without the slices that match no other
    if len(zs) < 3:
        return lasting
    gaps = np.diff(zs)
    steps = np.diff(path[zs], axis=0)
    direct = (gaps.clip(max=MAX_LAG) - 1, zs[:-1])
    # Distant slices have little in common, so a step is in doubt if only they suggest it.
    errors = np.maximum(motion.step_errors[direct], np.abs(steps) - np.abs(motion.steps[direct]))
    errors[~np.isfinite(errors)] = tissue.slope  # such a step is known only from the coarse alignment
    lasting[zs[1:]] = _lasting_part(steps, gaps[:, None], errors, tissue)
    return lasting


def _lasting_part(steps: Values, gaps: NDArray[np.int64], errors: Values, tissue: TissueLimits) -> Values:
    """Return the part of each step (z, modes) that lasts; they lead to slices that are `gaps` further on."""
    slopes = steps / gaps
    excess = steps - gaps * median_filter(slopes, (SLOPE_WINDOW, 1), mode="mirror")
    spread = percentile_filter(np.abs(excess), 75, (SPREAD_WINDOW, 1), mode="mirror") / UPPER_QUARTILE
    usual_spread = np.median(spread, 0)

    drift = np.median(slopes, 0)
    uncertainty = MARGIN * np.median(errors, 0) + SIGNIFICANCE * usual_spread / np.sqrt(len(steps))
    lasting = np.where(np.abs(drift) > tissue.slope + uncertainty, drift * gaps, 0)
    if len(steps) + 1 >= MIN_JUMP_DEPTH:
        if len(steps) < STRETCH:  # so few steps may be small by chance, but hardly along both axes
            spread[:, SHIFTS] = spread[:, SHIFTS].max(1, keepdims=True)
        limits = np.maximum(SIGNIFICANCE * np.maximum(errors, spread), tissue.tolerance)
        others = [slice(mode, mode + 1) for mode in range(SHIFTS.stop, steps.shape[1])]
        for modes in (SHIFTS, *others):
            lasting[:, modes] += _jumps(excess[:, modes], limits[:, modes])
    return np.where(usual_spread > tissue.scatter, steps, lasting)


def _jumps(steps: Values, limits: Values) -> Values:
    """Return the steps (z, axes) that exceed their limits, and from which the path does not soon return.

    If a jump is certain along one axis, half the limit is enough along the other.
    """
    jumps = np.zeros_like(steps)
    path = np.insert(steps.cumsum(0), 0, 0, axis=0)
    # A median filter keeps the edges of a path, but not its short excursions.
    levels = median_filter(path, (2 * LONGEST_RUN + 1, 1), mode="mirror")
    abrupt = np.flatnonzero((np.abs(steps) > limits).any(1))
    # Abrupt steps that are close together count as one, so that those of displaced slices cancel.
    groups = np.split(abrupt, np.flatnonzero(np.diff(abrupt) > LONGEST_RUN) + 1)
    for group in filter(len, groups):
        first = group[0]
        stop = group[-1] + 1
        size = steps[first:stop].sum(0)
        certainty = np.abs(size) / limits[group].min(0)
        lasts = (levels[stop] - levels[first]) * size > size**2 / 2
        if (lasts & (certainty > 1)).any():
            # Whole pixels need no interpolation, and rarely change if a slice nearby is replaced.
            jumps[group[np.argmax(steps[group] @ size)]] = np.rint(size) * (certainty > 0.5)
    return jumps


def _integrate(motion: Motion) -> Values:
    """Return the path (z, modes) that best fits the measured steps."""
    weights = 1 / motion.step_errors**2
    for _ in range(ITERATIONS):
        weights[0] += 1 / UNMEASURED**2
        equations = _Equations(motion.steps.shape[1:])
        equations.add(motion.steps, weights, STEP)
        equations.diagonal[0] += 1  # the path starts at 0
        path = equations.solve()
        weights = _cauchy_weights(_steps_of(path) - motion.steps, motion.step_errors)
    return path


def _jitter(motion: Motion, tissue: TissueLimits, are_shifts: bool) -> Values:
    """Return the displacements (z, modes) of the slices of a window that has no lasting motion."""
    offset_errors = np.hypot(motion.offset_errors, tissue.bend * LAGS)
    offsets, errors = motion.offsets[0].T, offset_errors[0].T
    scatter = np.array([*map(_scatter, offsets[:, None], errors[:, None])])
    if are_shifts and not _has_outlier(offsets, errors):
        # Oblique tissue bends in one direction, whereas jitter has none.
        scatter[:] = _scatter(offsets, errors)
        # With no outlier to bridge, the larger lags mostly repeat the errors of the first.
        offset_errors = np.hypot(motion.offset_errors, tissue.bend) * LAGS
    farthest = np.abs(motion.offsets).max((0, 1), where=np.isfinite(offset_errors), initial=0)
    # The prior narrows gradually, so that a lone outlier in an aligned stack can move.
    widths = [*np.geomspace(np.maximum(farthest, scatter), scatter, ITERATIONS), *[scatter] * ITERATIONS]

    offset_weights = 1 / offset_errors**2
    jitter = np.zeros(motion.offsets.shape[1:])
    for width in widths:
        equations = _Equations(jitter.shape)
        equations.add(motion.offsets, offset_weights, OFFSET)
        equations.diagonal[:] += _cauchy_weights(jitter, width)
        jitter = equations.solve()
        offset_weights = _cauchy_weights(_offsets_of(jitter) - motion.offsets, offset_errors)
    return jitter


def _chance_trend(motion: Motion, tissue: TissueLimits) -> Values:
    """Return the linear trend (z, modes) that the jitter of a window has by chance.

    Offsets cannot show it. The slope of the path is therefore divided between jitter and tissue by the
    ratio of their variances, which leaves nearly all of it to the tissue unless there are only a few slices.
    """
    path = _integrate(motion)
    depth = len(path)
    # Patches disagree where an outline moves through the tissue, and its slope must not count as jitter.
    has_doubtful_steps = (motion.step_errors[0, :-1] > tissue.slope / 2).any()
    if depth < 3 or has_doubtful_steps:
        return np.zeros_like(path)
    zs = np.arange(depth) - (depth - 1) / 2
    without_outliers = median_filter(path, (3, 1), mode="nearest")
    slopes, centres = np.polyfit(zs, without_outliers, 1)
    trend = np.outer(zs, slopes)
    # With the rounded constant of earlier versions, short stacks keep the alignment that those gave them.
    scatter = np.median(np.abs(path - centres - trend), axis=0) / round(MEDIAN_DEVIATION, 2)
    chance_variance = 12 * scatter**2 / depth**3
    tissue_variance = (tissue.slope / 3) ** 2  # the limit lies at three standard deviations
    return np.asarray(trend * chance_variance / (chance_variance + tissue_variance))


def _cauchy_weights(residuals: Values, errors: Values) -> Values:
    return 1 / (errors**2 + residuals**2 / CAUCHY)


def _has_outlier(offsets: Values, errors: Values) -> bool:
    """Return whether one of the offsets (modes, z) is far larger than the others."""
    distances = np.linalg.norm(offsets, axis=0)[np.isfinite(errors).all(0)]
    return len(distances) > 0 and bool(distances.max() > OUTLIER * np.median(distances))


def _scatter(offsets: Values, errors: Values) -> float:
    """Estimate the standard deviation of the displacements, beyond what tissue explains.

    The `offsets` and their `errors` (modes, z) are those of modes that have it in common.
    """
    known = np.isfinite(errors).all(0)
    if not known.any():
        return 1e-3
    error_variance = np.median(np.mean(errors[:, known] ** 2, axis=0))
    median_chi_squared = chdtri(len(offsets), 0.5)
    variance = np.median(np.sum(offsets[:, known] ** 2, axis=0)) / median_chi_squared - error_variance
    return float(np.sqrt(max(variance / np.square(OFFSET).sum(), MIN_SCATTER**2 * error_variance)))


def _steps_of(path: Values) -> Values:
    """Return the motion (MAX_LAG, z, modes) from each slice z to z + k."""
    steps = np.zeros((MAX_LAG, *path.shape))
    for k in range(1, MAX_LAG + 1):
        steps[k - 1, :-k] = path[k:] - path[:-k]
    return steps


def _offsets_of(path: Values) -> Values:
    """Return each slice's offset (MAX_LAG, z, modes) from the lines between its neighbours."""
    offsets = np.zeros((MAX_LAG, *path.shape))
    for k in range(1, MAX_LAG + 1):
        offsets[k - 1, k:-k] = path[k:-k] - (path[: -2 * k] + path[2 * k :]) / 2
    return offsets


class _Equations:
    """The banded normal equations of a weighted least-squares fit of a path of a `shape` (z, modes)."""

    def __init__(self, shape: tuple[int, ...]) -> None:
        self.bands = np.zeros((2 * MAX_LAG + 1, *shape))
        self.diagonal = self.bands[-1]
        self.right_side = np.zeros(shape)

    def add(self, values: Values, weights: Values, stencil: tuple[float, ...]) -> None:
        """Add offsets, which combine the slices z - k, z and z + k, or steps, which combine z and z + k."""
        for k in range(1, MAX_LAG + 1):
            count = max(len(self.diagonal) - k * (len(stencil) - 1), 0)
            first = k if stencil == OFFSET else 0
            weight = weights[k - 1, first : first + count]
            weighted = weight * values[k - 1, first : first + count]
            for i, coefficient in enumerate(stencil):
                self.right_side[k * i : k * i + count] += coefficient * weighted
                for j in range(i, len(stencil)):
                    self.bands[-1 - k * (j - i), k * j : k * j + count] += coefficient * stencil[j] * weight

    def solve(self) -> Values:
        """Return the path. The modes are independent, and follow each other in one system."""
        bands = self.bands.swapaxes(1, 2).reshape(len(self.bands), -1)
        solution: Values = solveh_banded(bands, self.right_side.T.ravel())
        return solution.reshape(self.right_side.T.shape).T
