"""Tell the motion of the microscope from that of tissue, in a window of slices.

Motion on which the whole field agrees is the microscope's. Tissue moves each patch in its own way, so the
scatter of the patches limits how much of a common step it can explain. See `causes` for the division.

Windows begin at fixed slice numbers and fade into each other. One passes on only a position in whole pixels
to the next, so replacing or appending a slice leaves distant ones exactly as they were.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.registration.stacks.causes import Cause, explain
from emdiffuse.registration.stacks.measuring import STRETCH
from emdiffuse.registration.stacks.patches import Values

PRICES = {"jitter": 2.0, "drift": 3.0, "turn": 6.0, "walk": 10.0, "displaced": 9.0, "jump": 11.0}
"""Log-likelihood that a cause must gain. Those that last cost most, because their errors never end."""
QUIET_WALK = 0.25
"""Steps of a random walk that is left alone, in pixels. Aligned medulla has up to 0.2, a real run 0.44."""
SETTLING_TIMES = (4, 12, 36)
"""Numbers of slices within which a field settles after a disturbance."""
PERSISTENCE = 25.0
"""Distance along z over which tissue keeps its direction, in pixels."""
ERRATIC, STEADY = (0.5, 1.5), 8.0
"""Range of the variance of erratic tissue, and the least of steady tissue, in squared standard errors."""
COHERENT = 0.3
"""Largest share of the variance among patches that the whole field can have in common.

The constants of tissue were chosen on three volumes of medulla, still and displaced, at factors of 1 to 10.
"""
WIDE_JITTER = 12.0
"""Jitter in pixels above which windows differ so much in their mean that fading would shear the tissue."""
ORIGIN_STEP = 8
"""Precision in pixels of the position at which a wandering stack begins."""


def fading_windows(length: int, step: int = STRETCH) -> list[tuple[slice, Values]]:
    """Return windows of two steps, and weights that fade from one window to the next."""
    rising = np.sin(np.pi / 2 * (np.arange(step) + 0.5) / step) ** 2
    starts = range(0, max(length - step, 1), step)
    windows = []
    for start in starts:
        weights = np.ones(2 * step)
        if start != starts[0]:
            weights[:step] = rising
        if start != starts[-1]:
            weights[step:] = 1 - rising
        windows.append((slice(start, min(start + 2 * step, length)), weights[: length - start]))
    return windows


class Path(NamedTuple):
    """The `total` displacements (slices, series) of a window, and the `resting` positions between its jumps.

    A field that `wanders` has no position to return to.
    """

    total: Values
    resting: Values
    wanders: bool = False

    def after(self, previous: Path | None, anchor: int) -> Path:
        """Return the path that continues that of the previous window at the slice `anchor` of this one."""
        if previous is None and self.wanders:
            offset = np.rint(self.total[0] / ORIGIN_STEP) * ORIGIN_STEP - self.total[0]
        elif previous is None:
            offset = np.zeros_like(self.total[0])
        elif self.wanders:
            offset = np.rint(previous.total[STRETCH + anchor]) - self.total[anchor]
        elif previous.wanders:
            offset = np.rint(previous.total[STRETCH + anchor] - self.total[anchor])
        else:
            offset = previous.resting[STRETCH + anchor] - self.resting[anchor]
        return Path(self.total + offset, self.resting + offset, self.wanders)


class Chain:
    """The `pairs` of linked slices in a window, given the `ranks` of its slices and their `spacing`."""

    def __init__(self, pairs: Sequence[tuple[int, int]], ranks: NDArray[np.int64], spacing: float) -> None:
        self.earlier, self.later = np.reshape(pairs, (-1, 2)).astype(int).T
        self.ranks = ranks - ranks.min()
        self.spacing = max(spacing, 1.0)
        self.gaps = self.steps_of(self.ranks[:, None] * 1.0)
        zs = np.arange(self.ranks.max() + 1)
        since = self.ranks[:, None] - zs
        onwards = 1.0 * (since > 0)
        paths = {
            "jitter": 1.0 * (since == 0),
            "drift": since[:, :1] * 1.0,
            "turn": np.abs(since) * ((zs > 1) & (zs < zs[-1] - 1)) * 1.0,
            "walk": onwards,
            "displaced": np.hstack([1.0 * ((since >= 0) & (since < run)) for run in (1, 2, 3)]),
            "jump": onwards,
        }
        self.causes = {}
        for name, each in paths.items():
            is_event = name in ("turn", "displaced", "jump")
            self.causes[name] = Cause(name, each, self.steps_of(each), PRICES[name], is_event)
        self.causes["turn"] = replace(self.causes["turn"], limits=(0, 2 * self.spacing**2))
        distances = np.abs(zs[:, None] - zs) * self.spacing / PERSISTENCE
        directions = np.linalg.cholesky((1 + distances) * np.exp(-distances))  # a Matérn process
        self._courses = self.steps_of(onwards) @ directions / np.abs(self.gaps)

    def candidates(self, caution: float, *names: str) -> list[Cause]:
        """Return some causes at a multiple of their price, and the drift and the turns of tissue."""
        chosen = [replace(self.causes[name], price=caution * PRICES[name]) for name in names]
        return [self.causes["drift"], self.causes["turn"], *chosen]

    def steps_of(self, path: Values) -> Values:
        """Return the step of each link along a path (slices, ...)."""
        return path[self.later] - path[self.earlier]

    def tissue(self, errors: Values, coherence: float, erratic: float = ERRATIC[1]) -> list[Cause]:
        """Return the causes that are tissue, given the standard errors (links,) for independent patches.

        Up to `coherence` patches may move as one, and `erratic` limits the variance from slice to slice.
        """
        none = np.zeros(0)
        limits = (STEADY, max(STEADY, COHERENT * coherence))
        steady = Cause("tissue", none, errors[:, None] * self._courses, limits=limits)
        return [Cause("tissue", none, np.diag(errors), limits=(ERRATIC[0], erratic)), steady]

    def fleeting(self, steps: Values, tissue: list[Cause], candidates: list[Cause]) -> Values:
        """Return the displacements (slices, series) of a deformation, which ends with the window."""
        shares = explain(steps, tissue, candidates)
        removed = [share for name, share in shares.items() if name not in ("drift", "turn")]
        return sum(removed, np.zeros((len(self.ranks), steps.shape[1])))

    def lasting(self, steps: Values, tissue: list[Cause], tolerance: float, removes_drift: bool) -> Path:
        """Return the path of a shift or a rotation. A drift is kept, unless it is too fast for tissue."""
        shares = self._shares(steps, tissue)
        has_drift = "drift" in shares
        still = np.zeros((len(self.ranks), steps.shape[1]))
        jitter, displaced, jumps = (shares.get(name, still) for name in ("jitter", "displaced", "jump"))
        wandering = shares.get("walk", still) + shares.get("settling", still)
        remaining = steps - self.steps_of(jitter + displaced + jumps + wandering)
        drift = remaining.sum(0) / max(self.gaps.sum(), 1)
        if removes_drift or (has_drift and np.linalg.norm(drift) > tolerance * self.spacing):
            wandering = wandering + np.outer(self.ranks, drift)
        wanders = bool(np.abs(wandering - wandering.mean(0)).max() > tolerance or jitter.std() > WIDE_JITTER)
        # Whole pixels need no interpolation, and rarely change if a slice nearby is replaced.
        resting = np.rint(jumps) * (np.linalg.norm(jumps, axis=1).max() > tolerance)
        total = jitter + displaced + jumps + wandering
        return Path(total, resting, wanders)

    def _shares(self, steps: Values, tissue: list[Cause]) -> dict[str, Values]:
        """Explain steps. Smooth motion may be the microscope's only where abrupt motion has given it away."""
        candidates = list(self.causes.values())
        shares = explain(steps, tissue, candidates)
        walk = shares.pop("walk", None)
        erratic, steady = tissue
        quiet = np.maximum(QUIET_WALK * np.sqrt(self.spacing), 2 * erratic.steps.diagonal())
        walks = walk is not None and self.steps_of(walk).std() > np.median(quiet)
        if walks:
            candidates.remove(self.causes["turn"])
            tissue = [erratic, replace(steady, limits=(STEADY / 2, STEADY / 2))]
        elif "jump" not in shares:
            return shares
        else:
            candidates.remove(self.causes["walk"])
        if "jump" in shares:
            sizes = np.linalg.norm(self.steps_of(shares["jump"]), axis=1)
            since = (self.ranks[:, None] - self.ranks[self.later[sizes > 0]]).clip(0)
            paths = np.hstack([sizes[sizes > 0] * np.expm1(-since / time) for time in SETTLING_TIMES])
            price = 0 if walks else PRICES["jump"]
            candidates.append(Cause("settling", paths, self.steps_of(paths), price, limits=(1e-3, 1)))
        return explain(steps, tissue, candidates)
