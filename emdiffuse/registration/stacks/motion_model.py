"""Decompose the measured shifts between slices into components of motion.

* A *link* is a pair of matched slices, and its *step* is the measured shift between them.
* A *series* is one measured quantity, such as the shift along y or along x.
* A *path* is a basis function: a displacement for each slice.
* A *component* moves the slices by a random combination of its paths. Jitter moves each slice alone, a random
  walk moves all later ones too, and tissue changes its direction slowly.
* An *event* is a component, such as a jump, whose paths are admitted to the model one at a time.

The steps are then normally distributed::

    covariance = sum over components of  variance * (steps of its paths) (steps of its paths)^T

The variances maximise the marginal likelihood, by the fixed point of sparse Bayesian learning (Tipping 2001).
A component is admitted only if it raises the log-likelihood by more than its penalty, so an aligned stack has
only the components of tissue. The displacements of a component are its posterior mean.

If a minority of the slices explains the jitter equally well, only these count as *displaced*, and each of
them is finally tested on its own.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from math import comb, log
from typing import NamedTuple

import numpy as np
from scipy.linalg.lapack import dpotrf, dtrtri
from scipy.ndimage import binary_dilation

from emdiffuse.imaging.slice_matching.patches import Float64Array

MAX_ITERATIONS = 25
"""Maximum number of updates of the variances."""
CONVERGENCE_TOLERANCE = 0.05
"""Change of the log-likelihood at which the updates end."""
MAX_EVENTS = 16
"""Maximum number of events in a window. Any more are common enough to count as jitter or as a walk."""
MIN_SHIFT_SIGNIFICANCE = 3.0
"""Standard errors by which the move of a slice among aligned ones must exceed the tolerance."""


@dataclass(frozen=True, eq=False)
class MotionComponent:
    """A kind of motion, with its `paths` (slices, n) and their `steps` (links, n).

    Each path of an event is a component of its own. The variance stays within the `limits`.
    """

    name: str
    paths: Float64Array
    steps: Float64Array
    penalty: float = 0.0
    is_event: bool = False
    limits: tuple[float, float] = (1e-8, 1e8)

    @cached_property
    def covariance(self) -> Float64Array:
        """The covariance of the steps, for a variance of 1."""
        return self.steps @ self.steps.T

    def of_slices(self, zs: Sequence[int], penalty: float = 0.0) -> MotionComponent:
        """Return the displacements of only some of the slices that this jitter moves."""
        return MotionComponent("displaced", self.paths[:, zs], self.steps[:, zs], penalty)


class _Posterior(NamedTuple):
    """The `means` (paths, series) of the sizes of some paths, and their `covariance` in each series."""

    means: Float64Array
    covariance: Float64Array

    def with_path_at_rest(self, path: int) -> _Posterior:
        """Condition on the size of one path being 0."""
        means, covariance = self
        gains = covariance[:, path] / max(covariance[path, path], 1e-12)
        return _Posterior(
            means - np.outer(gains, means[path]), covariance - np.outer(gains, covariance[path])
        )


class _MotionModel:
    """Some components, whose `variances` are fitted to steps (links, series).

    * start: the components, each with the first guess of its variance.
    * precision: the inverse (links, links) of the covariance of the steps.
    * weighted: the steps multiplied by the precision.
    * score: the log-likelihood minus the penalties, by which models are compared.
    """

    def __init__(self, steps: Float64Array, start: dict[MotionComponent, float]) -> None:
        self.steps = steps
        series = steps.shape[1]
        covariances = np.stack([component.covariance.ravel() for component in start])  # one flat row each
        lowest, highest = np.transpose([component.limits for component in start])
        variances = np.clip(list(start.values()), lowest, highest)
        penalties = sum(component.penalty for component in start)
        self.score = -np.inf
        for _ in range(MAX_ITERATIONS):
            # Invert the covariance of the steps by its Cholesky factor.
            factor, _ = dpotrf((variances @ covariances).reshape(len(steps), -1), lower=True)
            inverse, _ = dtrtri(factor, lower=True)
            self.precision = inverse.T @ inverse
            self.weighted = self.precision @ steps
            self.variances = dict(zip(start, variances, strict=True))

            # The score is the Gaussian log-likelihood, less the penalties.
            previous = self.score
            log_determinant = 2 * series * np.log(factor.diagonal()).sum()
            self.score = -(np.vdot(steps, self.weighted) + log_determinant) / 2 - penalties
            if abs(self.score - previous) < CONVERGENCE_TOLERANCE:
                break

            # Scale each variance by the ratio of the observed to the expected power along its paths.
            observed = covariances @ (self.weighted @ self.weighted.T).ravel()
            expected = series * covariances @ self.precision.ravel()
            variances = np.clip(variances * observed / expected, lowest, highest)

    def plus(self, component: MotionComponent) -> _MotionModel:
        """Return the model with one more component, or this one if the steps show no trace of it."""
        # Compare the power of the steps along each path with what the model expects there.
        observed = np.mean((component.steps.T @ self.weighted) ** 2, axis=1)
        expected = np.sum(component.steps * (self.precision @ component.steps), axis=0) + 1e-12
        min_power_ratio = 1.0
        if component.is_event:
            # Of an event, only the path with the largest excess is tried.
            best = [np.argmax(observed / expected)]
            component = replace(component, paths=component.paths[:, best], steps=component.steps[:, best])
            observed, expected = observed[best], expected[best]
            min_power_ratio += component.penalty / self.steps.shape[1] / 2

        # Without an excess, a fit is not worth its time. Otherwise the excess is its first guess.
        if component in self.variances or observed.sum() <= min_power_ratio * expected.sum():
            return self
        return _MotionModel(self.steps, self.variances | {component: observed.mean() / expected.mean() ** 2})

    def minus(self, component: MotionComponent) -> _MotionModel:
        """Return the model without a component."""
        return _MotionModel(
            self.steps, {other: variance for other, variance in self.variances.items() if other != component}
        )

    def motion(self, component: MotionComponent) -> Float64Array:
        """Return the posterior mean (slices, series) of the displacements by a component."""
        return np.asarray(self.variances[component] * component.paths @ (component.steps.T @ self.weighted))

    def posterior(self, component: MotionComponent) -> _Posterior:
        """Return what the steps say about the size of each path of a component."""
        variance = self.variances[component]
        steps = variance * component.steps
        covariance = variance * np.eye(steps.shape[1]) - steps.T @ self.precision @ steps
        return _Posterior(steps.T @ self.weighted, covariance)

    def ranked_paths(self, component: MotionComponent) -> tuple[list[int], Float64Array]:
        """Return the paths of a component from the smallest to the largest, and their mean squares.

        Each is measured with the smaller ones held at rest, so that outliers do not offset the others.
        """
        posterior = self.posterior(component)
        free = list(range(len(posterior.means)))
        held = []
        squares = []
        while free:
            path = free.pop(int(np.argmin(np.sum(posterior.means[free] ** 2, axis=1))))
            held.append(path)
            squares.append(np.mean(posterior.means[path] ** 2) + 1e-12)
            posterior = posterior.with_path_at_rest(path)
        return held, np.array(squares)

    def with_sparse_jitter(self) -> _MotionModel:
        """Return the model in which a minority of displaced slices replaces any jitter."""
        jitter = next((component for component in self.variances if component.name == "jitter"), None)
        if jitter is None or jitter.paths.shape[1] < 3:
            return self
        ranked_slices, squares = self.ranked_paths(jitter)
        count = len(ranked_slices)
        series = self.steps.shape[1]

        def penalty(outliers: int) -> float:
            return jitter.penalty + log(comb(count, outliers))  # pays for the choice among all subsets

        def cost(outliers: int) -> float:
            """Return the negative log-likelihood of a split into two groups with their own variances."""
            groups = np.split(squares, [-outliers])
            return sum(len(group) * log(group.mean()) for group in groups) * series / 2 + penalty(outliers)

        # Choose how many of the largest moves are outliers. Ordinary jitter may then be added again.
        outliers = min(range(1, (count + 1) // 2), key=cost)
        displaced = jitter.of_slices(ranked_slices[-outliers:], penalty(outliers))
        others = {
            component: variance for component, variance in self.variances.items() if component is not jitter
        }
        sparse = _MotionModel(self.steps, others | {displaced: squares[-outliers:].mean()})
        return max(sparse, sparse.plus(jitter), key=lambda other: other.score)

    def without_doubtful_moves(self, jitter: MotionComponent, tolerance: float) -> _MotionModel:
        """Return the model in which only slices that are certainly beyond a tolerance count as displaced.

        A run of displaced slices may include an intact one, or miss the right one beside it. All of these
        therefore get a move of their own, and the least certain are put to rest one by one. The error of a
        move grows with the distance from the slices at rest, and doubles at the end of a stack.
        """
        others = {
            component: size for component, size in self.variances.items() if component.name != "displaced"
        }
        moves = np.sum(
            [self.motion(component) for component in self.variances if component not in others], axis=0
        )
        if not moves.any():
            return self
        is_moved = moves.any(1)
        variance = float(np.mean(moves[is_moved] ** 2))

        # Give the displaced slices and their neighbours a move of their own, with a fixed variance.
        suspects = np.flatnonzero(binary_dilation(is_moved))
        movable = replace(jitter.of_slices(suspects.tolist()), limits=(variance, variance))
        posterior = _MotionModel(self.steps, others | {movable: variance}).posterior(movable)

        # Fix the least significant move at 0, until all that remain are significant.
        free = list(range(len(suspects)))
        while free:
            errors = np.sqrt(posterior.covariance.diagonal()[free].clip(1e-12))
            excess = (np.linalg.norm(posterior.means[free], axis=1) - tolerance) / errors
            if excess.min() > MIN_SHIFT_SIGNIFICANCE:
                others[jitter.of_slices(suspects[free].tolist())] = variance
                break
            posterior = posterior.with_path_at_rest(free.pop(int(excess.argmin())))
        model = _MotionModel(self.steps, others)
        return max(model, model.plus(jitter), key=lambda other: other.score)


def decompose(
    steps: Float64Array,
    tissue: Sequence[MotionComponent],
    candidates: Sequence[MotionComponent],
    tolerance: float | None = None,
) -> dict[str, Float64Array]:
    """Return the displacements (slices, series) of each kind of candidate that the steps call for.

    The `steps` are (links, series), and their series share the variances, as y and x do. With a
    `tolerance` in pixels, each displaced slice must certainly exceed it.
    """
    if not steps.size:
        return {}
    # Start with the tissue alone, each variance at the geometric mean of its limits.
    model = _MotionModel(
        steps, {component: float(np.sqrt(np.prod(component.limits))) for component in tissue}
    )
    # The two components with the lowest penalties enter together. Otherwise, one with a high penalty might be
    # chosen because it imitates their sum.
    for component in sorted(candidates, key=lambda component: component.penalty)[:2]:
        model = model.plus(component)
    # Forward selection: admit the best candidate for as long as the score rises.
    for _ in range(MAX_EVENTS):
        sparse = model.with_sparse_jitter()
        extended = [model.plus(candidate) for candidate in candidates]
        best = max([model, sparse, *extended], key=lambda other: other.score)
        if best is model:
            break
        model = best
    # Backward elimination: a component may have stood in for one that was admitted after it.
    for component in list(model.variances)[len(tissue) :]:
        model = max(model, model.minus(component), key=lambda other: other.score)
    if tolerance is not None:
        model = model.without_doubtful_moves(
            next(candidate for candidate in candidates if candidate.name == "jitter"), tolerance
        )

    # The posterior means of the admitted components are summed by their names.
    motions: dict[str, Float64Array] = {}
    for component in list(model.variances)[len(tissue) :]:
        motions[component.name] = motions.get(component.name, 0) + model.motion(component)
    return motions
