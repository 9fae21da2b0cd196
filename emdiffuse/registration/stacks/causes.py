"""Divide the steps between slices among their possible causes.

Each cause moves the slices along a random combination of its paths: jitter moves each slice alone, a random
walk moves all later ones too, and tissue changes its direction slowly. The measured steps are then normally
distributed::

    covariance = sum over causes of  variance * (steps of its paths) (steps of its paths)^T

The variances maximise the likelihood, by the fixed point of sparse Bayesian learning (Tipping 2001). A cause
is admitted only if it raises the log-likelihood by its price, so an aligned stack has none but tissue. Each
one then gets its expected share of the steps.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property

import numpy as np
from scipy.linalg.lapack import dpotrf, dtrtri

from emdiffuse.imaging.slice_matching.patches import Values

ITERATIONS, CONVERGED = 25, 0.05
"""Most updates of the variances, and the change of the log-likelihood at which they end."""
MAX_CAUSES = 16
"""Most events in a window. Any more are common enough to count as jitter or as a walk."""


@dataclass(frozen=True, eq=False)
class Cause:
    """A kind of motion, with its `paths` (slices, n) and their `steps` (links, n).

    An event has a `width`: any so many paths in a row are a cause of their own.
    The variance stays within the `limits`.
    """

    name: str
    paths: Values
    steps: Values
    price: float = 0.0
    width: int = 0
    limits: tuple[float, float] = (1e-8, 1e8)

    @cached_property
    def covariance(self) -> Values:
        """The covariance of the steps, for a variance of 1."""
        return self.steps @ self.steps.T


class _Model:
    """Some causes, whose `variances` are fitted to steps (links, series)."""

    def __init__(self, steps: Values, start: dict[Cause, float]) -> None:
        self.steps = steps
        series = steps.shape[1]
        covariances = np.stack([cause.covariance.ravel() for cause in start])
        lowest, highest = np.transpose([cause.limits for cause in start])
        variances = np.clip(list(start.values()), lowest, highest)
        prices = sum(cause.price for cause in start)
        self.score = -np.inf
        for _ in range(ITERATIONS):
            factor, _ = dpotrf((variances @ covariances).reshape(len(steps), -1), lower=True)
            inverse, _ = dtrtri(factor, lower=True)
            self.precision = inverse.T @ inverse
            self.weighted = self.precision @ steps
            self.variances = dict(zip(start, variances, strict=True))
            previous = self.score
            self.score = (
                -np.vdot(steps, self.weighted) / 2 - series * np.log(factor.diagonal()).sum() - prices
            )
            if abs(self.score - previous) < CONVERGED:
                break
            observed = covariances @ (self.weighted @ self.weighted.T).ravel()
            expected = series * covariances @ self.precision.ravel()
            variances = np.clip(variances * observed / expected, lowest, highest)

    def plus(self, cause: Cause) -> _Model:
        """Return the model with one more cause, or this one if the steps show no trace of it."""
        observed = np.mean((cause.steps.T @ self.weighted) ** 2, axis=1)
        expected = np.sum(cause.steps * (self.precision @ cause.steps), axis=0) + 1e-12
        needed = 1.0
        if cause.width:
            run = np.ones(min(cause.width, len(observed)))
            first = np.argmax(np.convolve(observed / expected, run, "valid"))
            best = slice(first, first + cause.width)
            cause = replace(cause, paths=cause.paths[:, best], steps=cause.steps[:, best])
            observed, expected = observed[best], expected[best]
            needed += cause.price / self.steps.shape[1] / 2
        if cause in self.variances or observed.sum() <= needed * expected.sum():
            return self
        return _Model(self.steps, self.variances | {cause: observed.mean() / expected.mean() ** 2})

    def minus(self, cause: Cause) -> _Model:
        """Return the model without a cause."""
        return _Model(self.steps, {other: size for other, size in self.variances.items() if other != cause})


def explain(steps: Values, tissue: Sequence[Cause], candidates: Sequence[Cause]) -> dict[str, Values]:
    """Return the displacements (slices, series) of each kind of candidate that the steps call for.

    The `steps` are (links, series), and their series share the variances, as y and x do.
    """
    if not steps.size:
        return {}
    model = _Model(steps, {cause: float(np.sqrt(np.prod(cause.limits))) for cause in tissue})
    # The cheap causes enter together, or an expensive one would pass for their sum.
    for cause in sorted(candidates, key=lambda cause: cause.price)[:2]:
        model = model.plus(cause)
    for _ in range(MAX_CAUSES):
        best = max([model, *map(model.plus, candidates)], key=lambda other: other.score)
        if best is model:
            break
        model = best
    # A cause may have stood in for one that was admitted after it.
    for cause in list(model.variances)[len(tissue) :]:
        model = max(model, model.minus(cause), key=lambda other: other.score)

    shares: dict[str, Values] = {}
    for cause, variance in list(model.variances.items())[len(tissue) :]:
        share = variance * cause.paths @ (cause.steps.T @ model.weighted)
        shares[cause.name] = shares.get(cause.name, 0) + share
    return shares
