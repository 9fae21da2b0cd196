"""Tune the Gaussian filter that a restoration has to beat."""

from collections.abc import Callable
from functools import cache

CANDIDATE_SIGMAS = (0.0, 0.4, 0.5, 0.6, 0.7, 0.8, 0.9, 1.0, 1.15, 1.3,
          1.5, 1.75, 2.0, 2.4, 2.8, 3.4, 4.0, 5.0, 6.5, 8.0)  # fmt: skip
"""The standard deviations that are tried, in pixels or slices."""


def best_sigmas(
    error: Callable[..., float], count: int = 1, largest: float = CANDIDATE_SIGMAS[-1]
) -> tuple[float, ...]:
    """Return the sigmas that minimize ``error(*sigmas)``, found by coordinate descent.

    * count: the number of sigmas.
    * largest: the upper limit of each.

    The search starts without smoothing, and moves one sigma at a time by up to two entries of
    `CANDIDATE_SIGMAS`.
    """
    cached = cache(error)
    best = (0.0,) * count
    while True:
        candidates = [best]
        for axis, sigma in enumerate(best):
            index = CANDIDATE_SIGMAS.index(sigma)
            for other in CANDIDATE_SIGMAS[max(index - 2, 0) : index + 3]:
                if other <= largest:
                    candidates.append((*best[:axis], other, *best[axis + 1 :]))
        winner = min(candidates, key=lambda sigmas: cached(*sigmas))
        if winner == best:
            return best
        best = winner
