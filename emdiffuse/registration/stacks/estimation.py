"""Estimate the transforms that align the slices of a stack.

* `stack_motion` measures the motion between neighbours as a sum of `motion_modes`, and `trajectory` separates
  the displacement of the slices from the motion of tissue.
* A small specimen is aligned by the box around it, and the canvas or resin moves with it.
* A slice gets a non-rigid transform only if this improves the match of held-out patches.
* Slices move only where one of them is displaced by more than the tolerance, and after a jump.

Each of these decisions rests on the neighbourhood of a slice. Replacing or appending slices therefore leaves
the transforms of distant ones exactly as they were, unless it changes a jump before them or that box.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any
from zipfile import BadZipFile

import numpy as np
from numpy.typing import NDArray
from scipy.ndimage import median_filter

from emdiffuse.config.reading import Crop
from emdiffuse.imaging.sampling import tissue_region
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import Corrected, Corrections
from emdiffuse.registration.stacks.aligned_source import Aligned
from emdiffuse.registration.stacks.alignment_check import describe_unrelated, smallest_field
from emdiffuse.registration.stacks.motion_modes import transforms_of
from emdiffuse.registration.stacks.patch_motion import CHANCE, PatchGrid
from emdiffuse.registration.stacks.quick_check import measure_source
from emdiffuse.registration.stacks.small_fields import confirmed
from emdiffuse.registration.stacks.stack_motion import (
    STAGES,
    StackMotion,
    around,
    measure_stack,
    restricted,
    stages_needed,
)
from emdiffuse.registration.stacks.trajectory import (
    RIGID,
    ROTATION,
    SHIFTS,
    STRETCH,
    TissueLimits,
    Trajectory,
    Values,
    solve_trajectory,
)
from emdiffuse.runtime.files.atomic import replaced_file
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.stores.transforms import Transforms

FIELD = 200.0
"""Side of a field whose tissue bends by 0.1 pixels per pixel of spacing; larger fields average it out."""
ANY_ANGLE = 45.0
"""Spread of the angles between neighbours, in degrees, above which sections have no common orientation."""
TURN_STEP = np.deg2rad(0.5)
"""Precision of the axes of the measurements; with a finer one, shifts would depend on distant rotations."""
JITTER_STEP = 1 / 8
"""Precision of the jitter in a long stack, in pixels. It adds an error of 0.04 pixels (RMS)."""
NOTABLE_ANGLE = 5.0
"""Rotations above this many degrees are reported."""
BRIDGE_GAIN = 1.5
"""Factor by which the neighbours of a ruined slice match each other better than they match it."""
TOO_SMALL = "the field is too small to tell their displacements from the motion of tissue"
SUSPECTS = 32
"""Number of the least similar pairs of slices that are tested for unrelated tissue."""
FINDINGS = ("freedom", "notes", "unrelated")


@dataclass(frozen=True)
class StackAlignment:
    """The transforms of a stack, the stage that each slice needed (`freedom`), and notes for the user.

    The `unrelated` slices show other tissue than the next one.
    """

    transforms: Transforms
    freedom: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    unrelated: list[int] = field(default_factory=list)

    def save(self, path: Path, key: str) -> None:
        """Save the alignment without rounding, under a `key` that stands for its stack and settings."""
        with replaced_file(path) as temporary, temporary.open("wb") as file:
            findings: dict[str, Any] = {name: getattr(self, name) for name in FINDINGS}
            np.savez(file, made=key, **findings, **vars(self.transforms))

    @classmethod
    def load(cls, path: Path, key: str) -> StackAlignment | None:
        """Return a saved alignment; None if it is missing, is damaged or has another key."""
        with suppress(FileNotFoundError, BadZipFile, EOFError, ValueError), path.open("rb") as file:
            arrays = np.load(file)
            if str(arrays["made"]) == key:
                size, order = (tuple(arrays[name].tolist()) for name in ("size", "order"))
                transforms = Transforms(size, arrays["matrices"], arrays["bends"], order)
                return cls(transforms, *(arrays[name].tolist() for name in FINDINGS if name in arrays))
        return None

    @property
    def sentence(self) -> str:
        """A summary for the user."""
        return self._moves + (f" However, {describe_unrelated(self.unrelated)}." if self.unrelated else "")

    @property
    def _moves(self) -> str:
        depth = len(self.transforms.order)
        moved = [z for z in range(depth) if self.transforms.moves(z)]
        if not moved and self.notes:
            return f"The slices were left as they are: {self.notes[0]}."
        if not moved:
            return "The slices are aligned, and were left as they are."
        sizes = {z: float(np.hypot(*self.transforms.displacement(z)).max()) for z in moved}
        worst = max(sizes, key=lambda z: sizes[z])
        bent = [z for z, stage in enumerate(self.freedom) if stage == "elastic"]
        summary = (
            f"{len(moved)} of {depth} slices were moved, at most by {sizes[worst]:.1f} pixels (slice {worst})"
        )
        summary += f", and {len(bent)} of them bent" if bent else "; none was bent"
        more = f"; and {len(self.notes) - 8} more" if len(self.notes) > 8 else ""
        return f"{summary}. {'; '.join(self.notes[:8]).capitalize()}{more}." if self.notes else f"{summary}."


def estimate(
    source: Source,
    spacing: float,
    method: str = "elastic",
    tolerance: float = 1.0,
    journal: Journal = NO_JOURNAL,
    suspects: Sequence[int] | None = None,
) -> StackAlignment:
    """Estimate the alignment of a stack; see `align_stack.aligned` for the parameters.

    If a check has named the `suspects`, only displacements around these slices are corrected.
    """
    y, x = tissue_region(source.voxels)
    specimen = Corrected(source, Corrections())
    specimen.crop(Crop(y=(y.start, y.stop), x=(x.start, x.stop)))
    if specimen.shape == source.shape:
        return _estimate(source, spacing, method, tolerance, journal, suspects)
    alignment = _estimate(specimen, spacing, method, tolerance, journal, suspects)
    return replace(alignment, transforms=alignment.transforms.extended((y.start, x.start), source.shape[1:]))


def tissue_limits(size: tuple[int, int], spacing: float, tolerance: float) -> TissueLimits:
    """Return how far the tissue can move between slices of a size and a spacing, which are in pixels."""
    slope = tolerance * max(spacing, 1.0)
    bend = 0.1 * slope * min(FIELD / np.sqrt(size[0] * size[1]), 1.0)
    return TissueLimits(slope, bend, tolerance, scatter=np.deg2rad(ANY_ANGLE) * max(size) / 2)


def _estimate(
    source: Source,
    spacing: float,
    method: str,
    tolerance: float,
    journal: Journal,
    suspects: Sequence[int] | None,
) -> StackAlignment:
    """Estimate the alignment of a stack from the whole area of its slices."""
    depth = source.shape[0]
    size = source.shape[1:]
    if (
        len(PatchGrid(size).centres) == 1
    ):  # only the disagreement of patches shows how far they can be trusted
        return StackAlignment(Transforms.still(depth, size), [STAGES[0]] * depth, [TOO_SMALL])
    tissue = tissue_limits(size, spacing, tolerance)
    found = measure_stack(source, method, tissue, journal)
    trajectory = _trajectory(found, size, tissue)
    stages = stages_needed(found.measured.gains)
    # Every method undoes the rotations that the coarse alignment has found.
    counts = tuple(max(count, RIGID.stop) for count in found.counts)
    trajectory = replace(trajectory, jitter=restricted(trajectory.jitter, stages, counts))

    is_small = np.sqrt(size[0] * size[1]) < smallest_field(spacing)
    if is_small and depth > 2:
        trajectory = confirmed(trajectory, lambda moves: Aligned(source, _transforms(found, size, moves)))
    if suspects is not None:
        allowed = _near(suspects, depth)[:, None]
        trajectory = Trajectory(trajectory.jumps * allowed, trajectory.jitter * allowed)
    jitter = transforms_of(trajectory.jitter, np.zeros(depth, np.bool_), size, PatchGrid(size).extent)
    displaced = _near(_exceeding(jitter, tolerance), depth)
    trajectory = replace(trajectory, jitter=_rounded(trajectory.jitter) * displaced[:, None])

    transforms = _transforms(found, size, trajectory.displacements)
    transforms = replace(transforms, order=_confirmed_order(transforms.order, trajectory))
    freedom = [STAGES[stage] for stage in stages * trajectory.jitter.any(1)]
    if any(map(transforms.moves, range(depth))):
        notes = _notes(transforms, found.measured.similarity)
    else:
        notes = [TOO_SMALL] if is_small else []
    unrelated = partial(_unrelated, Aligned(source, transforms), found.measured.similarity[0, :-1])
    return StackAlignment(transforms, freedom, notes, list(journal.once("unrelated", unrelated)))


def _trajectory(found: StackMotion, size: tuple[int, int], tissue: TissueLimits) -> Trajectory:
    """Return the displacements in the rigid modes and in all others that were measured."""
    motion = found.measured.motion
    if found.counts[-1] > ROTATION:
        others = solve_trajectory(motion.of_modes(slice(ROTATION, None)), tissue, rigid=slice(0, 1))
    else:
        rotations = found.rotations[:, None]
        others = Trajectory(np.diff(rotations, axis=0, prepend=0), np.zeros_like(rotations))
    turns = _turns(found, size, others.displacements[:, 0])
    shifts = motion.of_modes(SHIFTS)
    turned = replace(shifts, offsets=_turned(shifts.offsets, turns), steps=_turned(shifts.steps, turns))
    shifted = solve_trajectory(turned, tissue, rigid=SHIFTS)
    return Trajectory(np.hstack([shifted.jumps, others.jumps]), np.hstack([shifted.jitter, others.jitter]))


def _rounded(jitter: Values) -> Values:
    """Round the jitter of a long stack, so that a changed slice leaves most transforms as they are."""
    if len(jitter) <= 2 * STRETCH:  # all of a short stack is near any change
        return jitter
    return np.rint(jitter / JITTER_STEP) * JITTER_STEP


def _turns(found: StackMotion, size: tuple[int, int], rotations: Values) -> Values:
    """Return the angles (z,) in radians from the axes of the measurements to those of the aligned stack."""
    turns = (rotations - found.rotations) / (max(size) / 2)
    return np.rint(turns / TURN_STEP) * TURN_STEP


def _turned(shifts: Values, turns: Values) -> Values:
    """Return shifts (MAX_LAG, z, 2) along axes that are rotated by angles (z,) in radians."""
    y, x = shifts[..., 0], shifts[..., 1]
    return np.stack([y * np.cos(turns) - x * np.sin(turns), x * np.cos(turns) + y * np.sin(turns)], -1)


def _transforms(found: StackMotion, size: tuple[int, int], displacements: Values) -> Transforms:
    """Return the transforms that undo displacements (z, modes)."""
    turns = _turns(found, size, displacements[:, ROTATION])
    transforms = transforms_of(displacements, found.mirrored, size, PatchGrid(size).extent, turns)
    return replace(transforms, order=tuple(found.order.tolist()))


def _near(zs: Sequence[int], depth: int) -> NDArray[np.bool_]:
    """Return which slices of a stack are near one of some slices."""
    near = np.zeros(depth, np.bool_)
    for z in zs:
        near[around(z)] = True
    return near


def _exceeding(transforms: Transforms, tolerance: float) -> list[int]:
    """Return the slices that are more than `tolerance` pixels off the line between their neighbours."""
    moved = np.stack([transforms.displacement(z, 3) for z in range(len(transforms.order))])
    offsets = np.diff(moved, axis=0)
    if len(moved) > 2:
        offsets = np.diff(offsets, axis=0) / 2
    distances = np.sqrt((offsets**2).sum(1).mean((1, 2)))
    return [int(z) + 1 for z in np.flatnonzero(distances > tolerance)]


def _confirmed_order(order: tuple[int, ...], trajectory: Trajectory) -> tuple[int, ...]:
    """Return an order without the swaps among aligned slices, which were most likely recorded in order."""
    has_jitter = np.count_nonzero(trajectory.jitter, axis=1) > 0
    return tuple(stored if has_jitter[z] or has_jitter[stored] else z for z, stored in enumerate(order))


def _unrelated(stack: Aligned, similarity: NDArray[np.float64]) -> tuple[int, ...]:
    """Return the stored slices that show other tissue than the next one, given the similarity to it.

    A patch finds something similar in any tissue, so a drop in similarity only marks the pairs to test.
    """
    drops = median_filter(similarity, 9, mode="mirror") - similarity
    present = [z for z in np.argsort(-drops).tolist() if not {z, z + 1} & set(stack.missing)]
    measured = measure_source(stack, sorted(present[:SUSPECTS]))
    return tuple(sorted(stack.transforms.order[z] for z in measured.unrelated)) if measured else ()


def _notes(transforms: Transforms, similarity: NDArray[np.float64]) -> list[str]:
    """Describe the slices that were rotated, mirrored, swapped or bridged."""
    notes = []
    for z, (matrix, stored) in enumerate(zip(transforms.matrices, transforms.order, strict=True)):
        mirrored = np.linalg.det(matrix[:2, :2]) < 0
        angle = float(np.degrees(np.arctan2(matrix[1, 0], -matrix[0, 0] if mirrored else matrix[0, 0])))
        changes = ["mirrored"] if mirrored else []
        changes += [f"rotated by {abs(angle):.0f} degrees"] if abs(angle) > NOTABLE_ANGLE else []
        if changes:
            notes.append(f"slice {stored} was {' and '.join(changes)}")
        if stored == z + 1:
            notes.append(f"slices {z} and {z + 1} were in the wrong order")
        adjacent = similarity[0, max(z - 1, 0) : z + 1].max()
        if 0 < z < len(transforms.order) - 1 and adjacent < min(CHANCE, similarity[1, z - 1] / BRIDGE_GAIN):
            notes.append(f"slice {stored} matches none of its neighbours and was bridged")
    return notes
