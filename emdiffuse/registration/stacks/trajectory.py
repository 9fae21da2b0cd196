"""Separate the motion of the microscope from the apparent motion of tissue, in a window of slices.

Motion on which the whole field agrees is the microscope's. Tissue moves each patch in its own way, so the
scatter of the patches limits how much of a common shift it can explain.

* A *link* is a pair of matched slices, and its *step* is the measured motion between them.
* A *series* is one measured quantity, such as the shift along y or along x.
* A *component* is a kind of motion, with basis functions called *paths*. `motion_model.decompose` chooses the
  components that explain the steps.
* The *rank* of a slice is its index after swapped slices have been put in order.
* Medulla is the fly brain tissue on which the constants were chosen, and a *factor* is its anisotropy.

Windows begin at fixed slice numbers, overlap by half, and are blended. Each passes only a position in whole
pixels on to the next, and small moves of a wandering field decay over the following windows. Errors therefore
do not add up, and replacing or appending a slice leaves distant ones exactly as they were.
"""

from collections import defaultdict, deque
from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.slice_matching.patches import Float64Array
from emdiffuse.registration.stacks.measuring import STRETCH_SLICES
from emdiffuse.registration.stacks.motion_model import MotionComponent, decompose

PENALTIES = {
    "jitter": 2.0,  # every slice is displaced independently
    "drift": 3.0,  # a constant step per slice
    "turn": 6.0,  # a change in the direction of a drift
    "walk": 10.0,  # a random walk
    "displaced": 9.0,  # a run of one to three slices is out of place
    "jump": 11.0,  # all slices after some point are shifted
}
"""Gain in log-likelihood that each component needs to be admitted.

Lasting motions cost most, because a wrong one displaces all later slices.
"""
GAP_JUMP_PENALTY = 4.0
"""Penalty of a jump where sections were lost, as the two usually come together."""
EVENT_COMPONENTS = ("turn", "displaced", "jump")
"""Components of which each path is admitted on its own."""
MAX_IGNORED_WALK_STEP = 0.3
"""Steps of a random walk that is left alone, in pixels. Aligned medulla has up to 0.28, a real run 0.44."""
SETTLING_TIMES = (4, 12, 36)
"""Numbers of slices within which a field settles after a disturbance."""
SETTLING_VARIANCE_RANGE = (0.2, 1.0)
"""Range of the variance of the slow creep after a jump, relative to the square of that jump.

A real acquisition crept after 15 of 19 jumps.
"""
PERSISTENCE_LENGTH = 25.0
"""Distance along z over which tissue keeps its direction, in pixels."""
ERRATIC_VARIANCE_RANGE = (0.4, 1.5)
"""Range of the variance of tissue that moves erratically from slice to slice, in squared standard errors.

Side views of medulla, which no microscope has displaced, have 0.2 to 1.
"""
STEADY_VARIANCE_RANGE = (2.0, 8.0)
"""The same range for tissue that keeps its direction.

Those side views have 0.5 to 3. A large field may have more; see `MAX_COHERENT_FRACTION`.
"""
MAX_COHERENT_FRACTION = 0.3
"""Largest fraction of the variance among patches that the whole field can have in common.

The constants of tissue were chosen on three volumes of medulla, still and displaced, at factors of 1 to 10.
"""
OBLIQUE_SLOPE = 12.0
"""Typical slope of oblique tissue, in standard errors.

Aligned medulla has up to 6. With 12, less than 5 % of such a slope is taken for jitter.
"""
MAX_TISSUE_SLOPE = 0.5
"""Upper limit of that slope, in pixels per pixel of spacing."""
MIN_STEP_SIGNIFICANCE = 6.0
"""Standard errors of a step by which a jump or a drift must exceed what is tolerated, to be removed."""
WIDE_JITTER = 12.0
"""Jitter in pixels above which windows differ so much in their mean that fading would shear the tissue."""
ORIGIN_STEP = 8
"""Precision in pixels of the position at which a wandering stack begins."""
MIN_LASTING_MOVE = 8
"""Pixels from which the wandering of a window lasts."""
MOVE_DECAY_WEIGHTS = (1, 1, 1, 2 / 3, 1 / 3)
"""Fraction of a smaller move that each of the next windows keeps."""


def fading_windows(length: int, step: int = STRETCH_SLICES) -> list[tuple[slice, Float64Array]]:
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


class WindowPath(NamedTuple):
    """The displacements (slices, series) of the slices in a window.

    * total: all motion that is to be undone.
    * resting: the positions at which the field rests between its jumps.
    * isolated: the part of the total that belongs to single displaced slices among aligned ones.
    * wanders: whether the field has no resting position to return to.
    * drift: the speed of the steady drift that is part of the total, in pixels per slice.
    """

    total: Float64Array
    resting: Float64Array
    isolated: Float64Array
    wanders: bool = False
    drift: float = 0.0

    def moved(self, offset: Float64Array) -> WindowPath:
        """Return the path with the same offset added to all slices."""
        return self._replace(total=self.total + offset, resting=self.resting + offset)


class LinkChain:
    """The links in a window, and the components of motion that may explain their steps.

    * pairs: the indices (earlier, later) of the two slices of each link.
    * ranks: the index of each slice in the corrected order.
    * spacing: the distance between slices, in pixels.
    """

    def __init__(self, pairs: Sequence[tuple[int, int]], ranks: NDArray[np.int64], spacing: float) -> None:
        self.earlier, self.later = np.reshape(pairs, (-1, 2)).astype(int).T
        self.ranks = ranks - ranks.min()
        self.spacing = max(spacing, 1.0)
        self.gaps = self.steps_of(self.ranks[:, None] * 1.0)  # (links, 1): how many slices a link spans
        zs = np.arange(self.ranks.max() + 1)
        lags = self.ranks[:, None] - zs  # (slices, zs): how far each slice lies after each position
        is_after = 1.0 * (lags > 0)
        # Each column of a component's paths is one way in which it can move the slices.
        paths = {
            "jitter": 1.0 * (lags == 0),
            "drift": lags[:, :1] * 1.0,
            # A turn is a kink at one slice; the first two and the last two slices cannot have one.
            "turn": np.abs(lags) * ((zs > 1) & (zs < zs[-1] - 1)) * 1.0,
            "walk": is_after,
            "displaced": np.hstack([1.0 * ((lags >= 0) & (lags < run)) for run in (1, 2, 3)]),
            "jump": is_after,
        }
        self.components = {}
        for name, columns in paths.items():
            is_event = name in EVENT_COMPONENTS
            self.components[name] = MotionComponent(
                name, columns, self.steps_of(columns), PENALTIES[name], is_event
            )
        self.components["turn"] = replace(self.components["turn"], limits=(0, 2 * self.spacing**2))
        # Where a link skips slices, a jump gets a lower penalty.
        is_gap = self.gaps[:, 0] > 1
        if is_gap.any():
            after = is_after[:, self.ranks[self.earlier[is_gap]]]
            jump = MotionComponent("jump", after, self.steps_of(after), GAP_JUMP_PENALTY, is_event=True)
            self.components["gap"] = jump
        # Steady tissue changes its direction smoothly along z.
        distances = np.abs(zs[:, None] - zs) * self.spacing / PERSISTENCE_LENGTH
        directions = np.linalg.cholesky((1 + distances) * np.exp(-distances))  # a Matérn process
        self._steady_steps = self.steps_of(is_after) @ directions

    def candidates(self, penalty_factor: float, *names: str) -> list[MotionComponent]:
        """Return the named components with their penalties multiplied, and the tissue's drift and turns."""
        chosen = [replace(self.components[name], penalty=penalty_factor * PENALTIES[name]) for name in names]
        return [self.components["drift"], self.components["turn"], *chosen]

    def steps_of(self, path: Float64Array) -> Float64Array:
        """Return the step of each link along a path (slices, ...)."""
        return path[self.later] - path[self.earlier]

    def tissue(
        self, errors: Float64Array, coherence: float, erratic: float = ERRATIC_VARIANCE_RANGE[1]
    ) -> list[MotionComponent]:
        """Return the erratic and the steady component of the motion of tissue.

        * errors: the standard errors (links,) of the steps, if the patches were independent.
        * coherence: the largest number of patches that may move as one.
        * erratic: the largest variance from slice to slice, in squared standard errors.
        """
        no_paths = np.zeros(0)
        limits = (STEADY_VARIANCE_RANGE[0], max(STEADY_VARIANCE_RANGE[1], MAX_COHERENT_FRACTION * coherence))
        # The patches of a link across a gap scatter more, but their tissue is as fast as elsewhere.
        speeds = np.where(np.abs(self.gaps[:, 0]) > 1, errors.min(initial=np.inf), errors)
        steady = MotionComponent("tissue", no_paths, speeds[:, None] * self._steady_steps, limits=limits)
        return [
            MotionComponent("tissue", no_paths, np.diag(errors), limits=(ERRATIC_VARIANCE_RANGE[0], erratic)),
            steady,
        ]

    def slope(self, error: float) -> MotionComponent:
        """Return the straight course of oblique tissue, given the standard error of a step."""
        variance = min(OBLIQUE_SLOPE * error, MAX_TISSUE_SLOPE * self.spacing) ** 2
        return MotionComponent("tissue", np.zeros(0), self.gaps, limits=(variance, variance))

    def jumps_among(self, motions: dict[str, Float64Array]) -> dict[int, float]:
        """Return the size of each jump, by the rank of the slice after it."""
        if "jump" not in motions:
            return {}
        sizes = np.linalg.norm(self.steps_of(motions["jump"]), axis=1)
        is_jump = sizes > 0
        ranks = self.ranks[self.later[is_jump]]
        return dict(zip(ranks, sizes[is_jump], strict=True))

    def settling(self, jumps: dict[int, float], penalty: float) -> MotionComponent:
        """Return the component of the creep after jumps, given each jump's size by the rank of its slice."""
        lags = (self.ranks[:, None] - list(jumps)).clip(0)
        paths = np.hstack([np.exp(-lags / time) * list(jumps.values()) for time in SETTLING_TIMES])
        return MotionComponent(
            "settling", paths - paths[0], self.steps_of(paths), penalty, limits=SETTLING_VARIANCE_RANGE
        )

    def deformation(
        self, steps: Float64Array, tissue: list[MotionComponent], candidates: list[MotionComponent]
    ) -> Float64Array:
        """Return the total and the isolated displacements (2, slices, series) of a deformation.

        Unlike a shift or a rotation, a deformation is not carried over to the next window.
        """
        motions = decompose(steps, tissue, candidates)
        still = np.zeros((len(self.ranks), steps.shape[1]))
        removed = [motion for name, motion in motions.items() if name not in ("drift", "turn")]
        # Drift and turns are attributed to the tissue, so they are not part of the total.
        return np.stack([sum(removed, still), motions.get("displaced", still)])


class Trajectory:
    """The path of a shift or a rotation, which lasts from one window to the next.

    A drift is kept, unless it is too fast for tissue or the trajectory `removes_drift`. If it `keeps_course`,
    then drifts, jumps and walks are all left to the tissue, and only slices that leave their course move.
    """

    def __init__(self, tolerance: float, removes_drift: bool = False, keeps_course: bool = False) -> None:
        self.tolerance = tolerance
        self.removes_drift = removes_drift
        self.keeps_course = keeps_course
        self._previous: WindowPath | None = None
        self._walked = False  # whether the previous window had a random walk
        self._jumps: dict[int, float] = {}  # the sizes of its jumps, by rank
        self._origin = np.zeros(1)  # the sum of the lasting moves between windows
        self._recent_moves: deque[Float64Array] = deque(maxlen=len(MOVE_DECAY_WEIGHTS))

    def extend(self, chain: LinkChain, steps: Float64Array, tissue: list[MotionComponent]) -> WindowPath:
        """Return the path of the next window, given the steps (links, series) of its chain.

        The `tissue` begins with the two components of `LinkChain.tissue`.
        """
        no_motion = np.zeros((len(chain.ranks), steps.shape[1]))
        errors = tissue[0].steps.diagonal()
        error = float(np.median(errors)) if errors.size else 0.0
        motions = defaultdict(lambda: no_motion, self._motions(chain, steps, tissue, error))
        jumps = motions["jump"]
        transient = motions["jitter"] + motions["displaced"]
        wandering = motions["walk"] + motions["settling"]

        # The steps that no component explains give the drift.
        weights = (error / errors.clip(error)) ** 2  # a doubtful step must not tilt the stack
        remaining = steps - chain.steps_of(transient + jumps + wandering)
        drift = weights @ remaining / (weights @ chain.gaps).clip(1)
        speed = float(np.linalg.norm(drift))
        max_speed = self.tolerance * chain.spacing + MIN_STEP_SIGNIFICANCE * error
        corrects_drift = self.removes_drift or speed > max_speed
        if self.keeps_course:
            jumps = wandering = no_motion
            corrects_drift = False
        if corrects_drift:
            wandering = wandering + np.outer(chain.ranks, drift)
        is_scattered = motions["jitter"].std() > WIDE_JITTER
        wanders = bool(is_scattered or np.abs(wandering - wandering.mean(0)).max() > self.tolerance)
        # Whole pixels need no interpolation, and rarely change if a slice nearby is replaced.
        has_clear_jump = np.linalg.norm(jumps, axis=1).max() > self.tolerance + MIN_STEP_SIGNIFICANCE * error
        resting = np.rint(jumps) * has_clear_jump
        removed_speed = speed if corrects_drift and wanders else 0.0
        path = WindowPath(
            transient + jumps + wandering, resting, motions["displaced"], wanders, removed_speed
        )
        return self._continue_previous(path, chain, must_last=bool(corrects_drift or is_scattered))

    def _motions(
        self, chain: LinkChain, steps: Float64Array, tissue: list[MotionComponent], error: float
    ) -> dict[str, Float64Array]:
        """Decompose the steps into the displacements (slices, series) of each component, by name.

        Smooth motion is attributed to the microscope only if there is abrupt motion too, in this window or
        the previous one. A window passes on only the walk and the jumps that it has found itself.
        """
        erratic, steady, *_ = tissue
        # In this stricter model, the steady motion of tissue is held at its lowest variance.
        calm_tissue = [erratic, replace(steady, limits=(STEADY_VARIANCE_RANGE[0], STEADY_VARIANCE_RANGE[0]))]
        motions = decompose(steps, tissue, list(chain.components.values()), self.tolerance)
        if "jitter" in motions and motions["jitter"].std() > WIDE_JITTER:
            # The chance trend of such offsets is far steeper than tissue, and must not be kept as its slope.
            tissue = calm_tissue
            motions = decompose(steps, tissue, list(chain.components.values()), self.tolerance)
        # A small random walk is left alone, since tissue can imitate it.
        previous_walked = self._walked
        # Take over the jumps that precede this window, which begins `STRETCH_SLICES` after the previous one.
        jumps = {rank - STRETCH_SLICES: size for rank, size in self._jumps.items() if rank <= STRETCH_SLICES}
        walk = motions.pop("walk", None)
        max_quiet_step = max(
            MAX_IGNORED_WALK_STEP * np.sqrt(chain.spacing), MIN_STEP_SIGNIFICANCE / 2 * error
        )
        self._walked = walk is not None and bool(chain.steps_of(walk).std() > max_quiet_step)
        self._jumps = chain.jumps_among(motions)
        jumps |= self._jumps

        # After a walk or a jump, the steps are decomposed again with the components that then become likely.
        if previous_walked or self._walked:
            tissue = calm_tissue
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

    def _continue_previous(self, path: WindowPath, chain: LinkChain, must_last: bool) -> WindowPath:
        """Move a path so that it continues the previous one, in the middle of their overlap."""
        # The anchor is the linked slice nearest to the middle of the overlap. In the previous window, its
        # index is higher by `STRETCH_SLICES`.
        anchor = min(chain.later, key=lambda z: abs(z - STRETCH_SLICES // 2), default=0) % STRETCH_SLICES
        previous = self._previous
        if path.wanders:
            # Shift the path so that it passes through a round position.
            start, precision = (path.total[anchor], 1) if previous else (path.total[0], ORIGIN_STEP)
            path = path.moved(np.rint(start / precision) * precision - start)
        self._previous = path
        if previous is None:
            return path

        if path.wanders or previous.wanders:
            move = np.rint(previous.total[STRETCH_SLICES + anchor] - path.total[anchor])
            lasts = must_last or np.linalg.norm(move) > MIN_LASTING_MOVE
        else:
            move = previous.resting[STRETCH_SLICES + anchor] - path.resting[anchor]
            lasts = True
        # A lasting move is added to the origin for good. Any other decays over the next windows.
        self._origin = self._origin + move * lasts
        self._recent_moves.appendleft(move * (not lasts))
        remembered = np.dot(MOVE_DECAY_WEIGHTS[: len(self._recent_moves)], self._recent_moves)
        return path.moved(self._origin + np.rint(remembered))
