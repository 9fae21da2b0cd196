"""Measure the motion between all slices of a stack, in independent stretches.

A stretch is aligned on its own, from coarse to fine, until its patches can be matched at full resolution. The
result is the motion between the slices as they are stored. It depends only on these slices, on a few beside
them and on their coarse orientation, so no error passes from one stretch to the next.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import astuple, dataclass, replace
from functools import partial
from typing import NamedTuple, TypeVar

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.reading import Crop
from emdiffuse.imaging.warping import binning_for
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import Corrected, Corrections
from emdiffuse.registration.stacks.aligned_source import Aligned
from emdiffuse.registration.stacks.motion_modes import (
    AFFINE,
    MAX_DEGREE,
    MODE_COUNTS,
    equivalent_shifts,
    mode_basis,
    transforms_of,
)
from emdiffuse.registration.stacks.patch_motion import (
    CHANCE,
    SEARCH_RADIUS,
    PatchGrid,
    SliceMotions,
    measure_motions,
)
from emdiffuse.registration.stacks.poses import (
    CoarseAlignment,
    Link,
    Pose,
    chain_links,
    link_slices,
    linked_slices,
)
from emdiffuse.registration.stacks.trajectory import (
    MAX_LAG,
    RIGID,
    ROTATION,
    SHIFTS,
    STRETCH,
    Motion,
    TissueLimits,
    Values,
    solve_trajectory,
)
from emdiffuse.runtime.journal import Journal, slices_per_task
from emdiffuse.runtime.threads import thread_count
from emdiffuse.stores.digests import UNKNOWN, pixel_digests
from emdiffuse.stores.transforms import Transforms

SIDE = 512
"""Maximum side of a slice at the coarsest level, in binned pixels."""
MIN_BINNED_SIDE = 160
"""Smaller slices are not binned."""
BINNING_RATIO = 4
"""Ratio between the binnings of successive levels."""
SIGNIFICANCE = 3.0
"""Standard errors by which a more flexible stage must improve held-out patches."""
SWAP_GAIN = 1.1
"""Factor by which two slices must match their neighbours better in the other order."""
NEGLIGIBLE = 0.25
"""A rotation or stretch that moves the edge of a slice by fewer pixels has no notable effect on its shift."""
STAGES = ("shift", "rigid", "affine", "elastic")
Row = TypeVar("Row")


@dataclass(frozen=True)
class StackMotion:
    """The measurements of a stack, with its slices in their right `order`.

    * mirrored: whether a slice was mirrored for the measurements.
    * rotations: by how much it was rotated, in pixels at the edge; the shifts refer to these axes.
    * counts: the number of modes of each stage.
    """

    measured: SliceMotions
    order: NDArray[np.int64]
    mirrored: NDArray[np.bool_]
    rotations: Values
    counts: tuple[int, ...]


class _Row(NamedTuple):
    """The part of a `StackMotion` that belongs to one slice, which may be `swapped` with the next one."""

    offsets: Values
    offset_errors: Values
    steps: Values
    step_errors: Values
    gains: Values
    similarity: Values
    rotation: float
    swapped: bool


def measure_stack(source: Source, method: str, tissue: TissueLimits, journal: Journal) -> StackMotion:
    """Measure the motion between the slices of a stack, in the modes of a `method`."""
    depth = source.shape[0]
    size = source.shape[1:]
    unmoved = Aligned(source, Transforms.still(depth, size))
    pixels = _pixel_digests(source, journal)

    def identity(zs: Sequence[int]) -> object:
        """Return all that a measurement sees of some slices."""
        return size, source.dtype.name, source.valid, [(z, pixels[z], z in source.missing) for z in zs]

    def links(zs: range) -> list[Link]:
        inputs = ("links", zs, identity(linked_slices(source.missing, zs)))
        return journal.recalled(inputs, partial(link_slices, unmoved, zs))

    recorded = _map_stretches(journal, "links", "coarse alignment", source, links)
    coarse = chain_links([Link(lag, Pose(*pose)) for lag, pose in recorded], size, tissue)

    def measure(zs: range) -> list[_Row]:
        needed = _with_neighbours(zs, depth)
        inputs = ("motion", zs, identity(needed), astuple(coarse.within(needed)), method, astuple(tissue))
        return journal.recalled(inputs, partial(_measure_stretch, source, coarse, method, tissue, zs))

    rows = [_Row(*row) for row in _map_stretches(journal, "stretches", "measuring shifts", source, measure)]
    motion = Motion(
        np.stack([row.offsets for row in rows], 1),
        np.stack([row.offset_errors for row in rows], 1),
        np.stack([row.steps for row in rows], 1),
        np.stack([row.step_errors for row in rows], 1),
    )
    gains = np.stack([row.gains for row in rows])
    similarity = np.stack([row.similarity for row in rows], 1)
    rotations = np.array([row.rotation for row in rows])
    order = _order(depth, [z for z, row in enumerate(rows) if row.swapped])
    counts = _mode_counts(method, _degree(size, method))
    return StackMotion(
        SliceMotions(motion, gains, similarity), order, coarse.mirrored[order], rotations, counts
    )


def _pixel_digests(source: Source, journal: Journal) -> list[str]:
    """Return a digest of each slice, by which a journal recalls the stretches that it has measured before."""
    if journal.memory is None:
        return [UNKNOWN] * source.shape[0]
    return pixel_digests(source.voxels, "unaligned", "digests of the slices", journal, thread_count(4))


def _with_neighbours(zs: range, depth: int) -> range:
    """Return the slices that are read to measure a stretch."""
    return range(max(zs.start - MAX_LAG, 0), min(zs.stop + MAX_LAG, depth))


def _map_stretches(
    journal: Journal, step: str, label: str, source: Source, compute: Callable[[range], list[Row]]
) -> list[Row]:
    """Return a row for each slice, which is computed with the rest of its stretch."""
    depth = source.shape[0]

    def compute_task(task: range) -> Iterator[Row]:
        for start in range(task.start, task.stop, STRETCH):
            yield from compute(range(start, min(start + STRETCH, depth)))

    return journal.map(step, compute_task, depth, label, "slice", size=slices_per_task(source.shape))


def _measure_stretch(
    source: Source, coarse: CoarseAlignment, method: str, tissue: TissueLimits, zs: range
) -> list[_Row]:
    """Measure the motion of the slices of a stretch relative to their neighbours."""
    needed = _with_neighbours(zs, source.shape[0])
    part = Corrected(source, Corrections())
    part.crop(Crop(z=(needed.start, needed.stop)))
    found = _coarse_to_fine(part, coarse.within(needed), method, tissue)
    motion = found.measured.motion
    return [
        _Row(
            motion.offsets[:, z],
            motion.offset_errors[:, z],
            motion.steps[:, z],
            motion.step_errors[:, z],
            found.measured.gains[z],
            found.measured.similarity[:, z],
            float(found.rotations[z]),
            swapped=bool(found.order[z] > z),
        )
        for z in range(zs.start - needed.start, zs.stop - needed.start)
    ]


def _coarse_to_fine(
    source: Source, coarse: CoarseAlignment, method: str, tissue: TissueLimits
) -> StackMotion:
    """Measure a short stack at each binning, after it was aligned by the previous measurements."""
    depth = source.shape[0]
    size = source.shape[1:]
    order = np.arange(depth)
    moves = np.zeros((depth, AFFINE))
    moves[:, SHIFTS] = np.rint(
        solve_trajectory(Motion.of_path(coarse.path, coarse.errors), tissue).displacements
    )
    coarse_rotation = np.zeros_like(moves)
    coarse_rotation[:, ROTATION] = coarse.rotations

    def measure(binning: int, degree: int) -> SliceMotions:
        """Return the motion that remains after the present moves."""
        transforms = transforms_of(moves + coarse_rotation[order], coarse.mirrored[order], size)
        stack = Aligned(source, replace(transforms, order=tuple(order.tolist())))
        return measure_motions(stack, PatchGrid(size, binning), _mode_counts(method, degree), degree)

    def refined(measured: SliceMotions) -> Values:
        """Return the moves that also undo the motion that remains."""
        counts = _mode_counts(method, 1)
        modes = slice(0, counts[-1])
        total = measured.motion.of_modes(modes).plus(moves[:, modes])
        solution = np.zeros_like(moves)
        solution[:, modes] = solve_trajectory(total, tissue).displacements
        stages = stages_needed(measured.gains).clip(max=len(counts) - 1)  # moves have no bends
        solution = restricted(solution, stages, counts)
        solution[:, SHIFTS] = equivalent_shifts(solution[:, SHIFTS], moves, solution, size)
        return solution

    for level, binning in enumerate(_binnings(size)):
        binned = measure(binning, 1)
        moves = refined(binned)
        if level == 0:
            order = _order(depth, _swapped(binned.similarity))
            moves = moves[order]

    degree = _degree(size, method)
    counts = _mode_counts(method, degree)
    measured = measure(1, degree)
    # Very noisy slices may match only when they are binned. Their moves then stand for the measurement.
    remaining = measured.motion
    _fill_in(remaining.offset_errors, binned.motion.offset_errors)
    _fill_in(remaining.step_errors, binned.motion.step_errors)

    # The shifts must suit the rotations and stretches that the slices will get, not the preliminary ones.
    expected = np.rint(refined(measured) / NEGLIGIBLE) * NEGLIGIBLE
    applied = moves + coarse_rotation[order]
    applied[:, SHIFTS] = equivalent_shifts(moves[:, SHIFTS], moves, expected, size)
    motion = remaining.plus(np.pad(applied, ((0, 0), (0, counts[-1])))[:, : counts[-1]])
    rotations = expected[:, ROTATION] + coarse.rotations[order]
    return StackMotion(replace(measured, motion=motion), order, coarse.mirrored[order], rotations, counts)


def _fill_in(errors: Values, coarser: Values) -> None:
    """Replace the infinite errors of the rigid modes by those of a coarser level."""
    np.copyto(errors[..., RIGID], coarser[..., RIGID], where=np.isinf(errors[..., RIGID]))


def _binnings(size: tuple[int, int]) -> list[int]:
    """Return the binnings of the levels that precede the final measurement at full resolution."""
    least = 2 if min(size) >= MIN_BINNED_SIDE else 1
    binnings = [max(least, binning_for(size, SIDE, shortest=2 * SEARCH_RADIUS + 8))]
    while binnings[-1] > BINNING_RATIO:
        binnings.append(-(-binnings[-1] // BINNING_RATIO))
    return binnings


def _degree(size: tuple[int, int], method: str) -> int:
    """Return the highest degree of bends that leaves eight measurements per mode; 1 stands for none."""
    if method != "elastic":
        return 1
    patches = len(PatchGrid(size).centres)
    fitting = [degree for degree in range(2, MAX_DEGREE + 1) if 4 * (degree + 1) * (degree + 2) <= patches]
    return max(fitting, default=1)


def _mode_counts(method: str, degree: int) -> tuple[int, ...]:
    """Return the number of modes of each stage up to a `method`."""
    stages = STAGES[: STAGES.index(method) + 1]
    counts = [MODE_COUNTS[stage] for stage in stages if stage in MODE_COUNTS]
    if degree > 1:
        counts.append(mode_basis(np.zeros((1, 2)), degree).shape[-1])
    return tuple(counts)


def stages_needed(gains: Values) -> NDArray[np.int64]:
    """Return the most flexible stage that improves each slice, or the slices around it, significantly."""
    depth, count = gains.shape
    stages = np.full(depth, min(count - 1, STAGES.index("rigid")))
    for z in range(depth):
        pooled = gains[around(z)].mean(0) * np.sqrt(len(gains[around(z)]))
        significant = np.flatnonzero(np.maximum(gains[z], pooled) > SIGNIFICANCE)
        stages[z] = significant.max(initial=stages[z])
    return stages


def around(z: int) -> slice:
    """Return the slices whose evidence counts for slice z."""
    return slice(max(z - STRETCH // 2, 0), z + STRETCH // 2 + 1)


def restricted(moves: Values, stages: NDArray[np.int64], counts: tuple[int, ...]) -> Values:
    """Return displacements (z, modes) without the modes beyond the stage of each slice."""
    allowed = np.arange(moves.shape[1]) < np.array(counts)[stages, None]
    return np.where(allowed, moves, 0)


def _swapped(similarity: Values) -> list[int]:
    """Return each z for which swapping slices z and z + 1 makes both match their neighbours better."""
    adjacent, skipping = similarity[:2]
    swapped = []
    for z in range(1, similarity.shape[1] - 2):
        stored = adjacent[[z - 1, z + 1]]
        exchanged = skipping[[z - 1, z]]
        if (stored > 0).all() and (exchanged > np.maximum(SWAP_GAIN * stored, CHANCE)).all():
            swapped.append(z)
    return swapped


def _order(depth: int, swapped: Sequence[int]) -> NDArray[np.int64]:
    """Return the order of a stack in which some slices, if not yet moved, change places with the next one."""
    order = np.arange(depth)
    for z in swapped:
        if order[z] == z:
            order[[z, z + 1]] = z + 1, z
    return order
