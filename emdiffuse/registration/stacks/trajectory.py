"""Tell the motion of the microscope from that of tissue, in a window of slices.

Motion on which the whole field agrees is the microscope's. Tissue moves each patch in its own way, so the
scatter of the patches limits how much of a common step it can explain. See `motion_model`.

Windows begin at fixed slice numbers and fade into each other. One passes on only a position in whole pixels
to the next, and the small moves of a wandering field are forgotten again. Their errors therefore do not add
up, and replacing or appending a slice leaves distant ones exactly as they were.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.slice_matching.patches import Values
from emdiffuse.registration.stacks.measuring import STRETCH
from emdiffuse.registration.stacks.motion_model import Component, decompose

PENALTIES = {
    "jitter": 2.0,
    "drift": 3.0,
    "turn": 6.0,
    "walk": 10.0,
    "displaced": 9.0,
    "jump": 11.0,
}
"""Log-likelihood that a component must gain. Those that last cost most, because their errors never end."""
JUMP_AT_GAP = 4.0
"""Penalty of a jump where sections were lost, as the two usually come together."""
EVENTS = ("turn", "displaced", "jump")
"""Components of which each path is admitted on its own."""
QUIET_WALK = 0.3
"""Steps of a random walk that is left alone, in pixels. Aligned medulla has up to 0.28, a real run 0.44."""
SETTLING_TIMES = (4, 12, 36)
"""Numbers of slices within which a field settles after a disturbance."""
SETTLING = (0.2, 1.0)
"""Range of the variance of each such creep, in squares of its jump. A real run crept after 15 of 19 jumps."""
PERSISTENCE = 25.0
"""Distance along z over which tissue keeps its direction, in pixels."""
ERRATIC, STEADY = (0.4, 1.5), (2.0, 8.0)
"""Ranges of the variances of erratic and of steady tissue, in squared standard errors.

Side views of medulla, which no microscope has displaced, have 0.2 to 1 and 0.5 to 3. A large field may have
more steady motion; see `COHERENT`.
"""
COHERENT = 0.3
"""Largest share of the variance among patches that the whole field can have in common.

The constants of tissue were chosen on three volumes of medulla, still and displaced, at factors of 1 to 10.
"""
OBLIQUE, STEEPEST = 12.0, 0.5
"""Typical slope of oblique tissue in standard errors, and its limit in pixels per pixel of spacing.

Aligned medulla has up to 6 standard errors. With 12, less than 5 % of such a slope is taken for jitter.
"""
CERTAIN = 6.0
"""Standard errors of a step from which a jump lasts, and a drift can be too fast for tissue."""
WIDE_JITTER = 12.0
"""Jitter in pixels above which windows differ so much in their mean that fading would shear the tissue."""
ORIGIN_STEP = 8
"""Precision in pixels of the position at which a wandering stack begins."""
LASTING_MOVE = 8
"""Pixels from which the wandering of a window lasts."""
MEMORY = (1, 1, 1, 2 / 3, 1 / 3)
"""Share of a smaller move that each of the next windows keeps."""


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

    The `isolated` part of the total is that of single slices among aligned ones. A field that `wanders` has
    no position to return to.
    """

    total: Values
    resting: Values
    isolated: Values
    wanders: bool = False

    def moved(self, offset: Values) -> Path:
        """Return the path with the same offset added to all slices."""
        return self._replace(total=self.total + offset, resting=self.resting + offset)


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
        self.components = {}
        for name, each in paths.items():
            is_event = name in EVENTS
            self.components[name] = Component(name, each, self.steps_of(each), PENALTIES[name], is_event)
        self.components["turn"] = replace(self.components["turn"], limits=(0, 2 * self.spacing**2))
        across = self.gaps[:, 0] > 1
        if across.any():
            after = onwards[:, self.ranks[self.earlier[across]]]
            jump = Component("jump", after, self.steps_of(after), JUMP_AT_GAP, is_event=True)
            self.components["gap"] = jump
        distances = np.abs(zs[:, None] - zs) * self.spacing / PERSISTENCE
        directions = np.linalg.cholesky((1 + distances) * np.exp(-distances))  # a Matérn process
        self._courses = self.steps_of(onwards) @ directions

    def candidates(self, caution: float, *names: str) -> list[Component]:
        """Return some components at a multiple of their penalty, and the drift and the turns of tissue."""
        chosen = [replace(self.components[name], penalty=caution * PENALTIES[name]) for name in names]
        return [self.components["drift"], self.components["turn"], *chosen]

    def steps_of(self, path: Values) -> Values:
        """Return the step of each link along a path (slices, ...)."""
        return path[self.later] - path[self.earlier]

    def tissue(self, errors: Values, coherence: float, erratic: float = ERRATIC[1]) -> list[Component]:
        """Return the components that are tissue, given the standard errors (links,) for independent patches.

        Up to `coherence` patches may move as one, and `erratic` limits the variance from slice to slice.
        """
        none = np.zeros(0)
        limits = (STEADY[0], max(STEADY[1], COHERENT * coherence))
        # The patches of a link across a gap scatter more, but their tissue is as fast as elsewhere.
        speeds = np.where(np.abs(self.gaps[:, 0]) > 1, errors.min(initial=np.inf), errors)
        steady = Component("tissue", none, speeds[:, None] * self._courses, limits=limits)
        return [Component("tissue", none, np.diag(errors), limits=(ERRATIC[0], erratic)), steady]

    def slope(self, error: float) -> Component:
        """Return the straight course of oblique tissue, given the standard error of a step."""
        variance = min(OBLIQUE * error, STEEPEST * self.spacing) ** 2
        return Component("tissue", np.zeros(0), self.gaps, limits=(variance, variance))

    def jumps_among(self, motions: dict[str, Values]) -> dict[int, float]:
        """Return the size of each jump, by the rank of the slice after it."""
        if "jump" not in motions:
            return {}
        sizes = np.linalg.norm(self.steps_of(motions["jump"]), axis=1)
        return dict(zip(self.ranks[self.later[sizes > 0]], sizes[sizes > 0], strict=True))

    def settling(self, jumps: dict[int, float], penalty: float) -> Component:
        """Return the creep, back or onwards, after jumps of some sizes at some ranks."""
        since = (self.ranks[:, None] - list(jumps)).clip(0)
        paths = np.hstack([np.exp(-since / time) * list(jumps.values()) for time in SETTLING_TIMES])
        return Component("settling", paths - paths[0], self.steps_of(paths), penalty, limits=SETTLING)

    def fleeting(self, steps: Values, tissue: list[Component], candidates: list[Component]) -> Values:
        """Return the total and the isolated displacements (2, slices, series) of a deformation.

        A deformation ends with the window.
        """
        motions = decompose(steps, tissue, candidates)
        still = np.zeros((len(self.ranks), steps.shape[1]))
        removed = [motion for name, motion in motions.items() if name not in ("drift", "turn")]
        return np.stack([sum(removed, still), motions.get("displaced", still)])


class Trajectory:
    """The path of a shift or a rotation, which lasts from one window to the next.

    A drift is kept, unless it is too fast for tissue or the trajectory `removes_drift`.
    """

    def __init__(self, tolerance: float, removes_drift: bool = False) -> None:
        self.tolerance = tolerance
        self.removes_drift = removes_drift
        self._previous: Path | None = None
        self._walked = False
        self._jumps: dict[int, float] = {}
        self._origin = np.zeros(1)
        self._recent_moves: deque[Values] = deque(maxlen=len(MEMORY))

    def extend(self, chain: Chain, steps: Values, tissue: list[Component]) -> Path:
        """Return the path of the next window, given the steps (links, series) of its chain.

        The `tissue` begins with the two components of `Chain.tissue`.
        """
        still = np.zeros((len(chain.ranks), steps.shape[1]))
        errors = tissue[0].steps.diagonal()
        error = float(np.median(errors)) if errors.size else 0.0
        motions = defaultdict(lambda: still, self._motions(chain, steps, tissue, error))
        jumps = motions["jump"]
        fleeting = motions["jitter"] + motions["displaced"]
        wandering = motions["walk"] + motions["settling"]

        weights = (error / errors.clip(error)) ** 2  # a doubtful step must not tilt the stack
        remaining = steps - chain.steps_of(fleeting + jumps + wandering)
        drift = weights @ remaining / (weights @ chain.gaps).clip(1)
        fastest = max(self.tolerance * chain.spacing, CERTAIN * error)
        drifts = self.removes_drift or np.linalg.norm(drift) > fastest
        if drifts:
            wandering = wandering + np.outer(chain.ranks, drift)
        is_scattered = motions["jitter"].std() > WIDE_JITTER
        wanders = bool(is_scattered or np.abs(wandering - wandering.mean(0)).max() > self.tolerance)
        # Whole pixels need no interpolation, and rarely change if a slice nearby is replaced.
        resting = np.rint(jumps) * (np.linalg.norm(jumps, axis=1).max() > self.tolerance + CERTAIN * error)
        path = Path(fleeting + jumps + wandering, resting, motions["displaced"], wanders)
        return self._continued(path, chain, must_last=bool(drifts or is_scattered))

    def _motions(
        self, chain: Chain, steps: Values, tissue: list[Component], error: float
    ) -> dict[str, Values]:
        """Decompose steps. Smooth motion may be the microscope's only where abrupt motion gives it away.

        That may have happened in the previous window, but a window passes on only what it has found itself.
        """
        erratic, steady, *_ = tissue
        calm = [erratic, replace(steady, limits=(STEADY[0], STEADY[0]))]
        motions = decompose(steps, tissue, list(chain.components.values()), self.tolerance)
        if "jitter" in motions and motions["jitter"].std() > WIDE_JITTER:
            # The chance trend of such offsets is far steeper than tissue, and must not be kept as its slope.
            tissue = calm
            motions = decompose(steps, tissue, list(chain.components.values()), self.tolerance)
        walked = self._walked
        jumps = {rank - STRETCH: size for rank, size in self._jumps.items() if rank <= STRETCH}
        walk = motions.pop("walk", None)
        quiet = max(QUIET_WALK * np.sqrt(chain.spacing), CERTAIN / 2 * error)
        self._walked = walk is not None and chain.steps_of(walk).std() > quiet
        self._jumps = chain.jumps_among(motions)
        jumps |= self._jumps

        if walked or self._walked:
            tissue = calm
            candidates = [chain.components[name] for name in ("jitter", "drift", "displaced", "jump")]
            candidates.append(replace(chain.components["walk"], penalty=0))
            penalty = 0.0
        elif jumps:
            candidates = [component for name, component in chain.components.items() if name != "walk"]
            penalty = PENALTIES["jump"]
        else:
            return motions
        if jumps:
            candidates.append(chain.settling(jumps, penalty))
        return decompose(steps, tissue, candidates, self.tolerance)

    def _continued(self, path: Path, chain: Chain, must_last: bool) -> Path:
        """Move a path so that it continues the previous one, in the middle of their overlap."""
        anchor = min(chain.later, key=lambda z: abs(z - STRETCH // 2), default=0) % STRETCH
        previous = self._previous
        if path.wanders:
            start, precision = (path.total[anchor], 1) if previous else (path.total[0], ORIGIN_STEP)
            path = path.moved(np.rint(start / precision) * precision - start)
        self._previous = path
        if previous is None:
            return path

        if path.wanders or previous.wanders:
            move = np.rint(previous.total[STRETCH + anchor] - path.total[anchor])
            lasts = must_last or np.linalg.norm(move) > LASTING_MOVE
        else:
            move = previous.resting[STRETCH + anchor] - path.resting[anchor]
            lasts = True
        self._origin = self._origin + move * lasts
        self._recent_moves.appendleft(move * (not lasts))
        remembered = np.dot(MEMORY[: len(self._recent_moves)], self._recent_moves)
        return path.moved(self._origin + np.rint(remembered))
