"""Estimate the transforms that align the slices of a stack.

* `poses` finds large rotations and mirroring, which become a fixed matrix per slice.
* All other motion is a sum of `motion_modes`, measured by `patch_motion` from coarse to fine and solved for
  the whole stack by `trajectory`.
* A small specimen is aligned by the box around it, and the canvas or resin moves with it.
* A slice gets a non-rigid transform only if this improves the match of held-out patches.

Neighbouring slices of a small field have little tissue in common. Estimated displacements are then mostly
errors, which would pull good slices apart. So three solutions are compared: no slice moves, only those that
are displaced much further than the others, or all. More slices move only if neighbours then agree
significantly better.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any
from zipfile import BadZipFile

import numpy as np
from numpy.typing import NDArray
from scipy.ndimage import label, median_filter

from emdiffuse.config.reading import Crop
from emdiffuse.imaging.phase_correlation import BAND
from emdiffuse.imaging.sampling import is_padded, tissue_region
from emdiffuse.imaging.warping import about_centre, binning_for, smoothed
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import Corrected, Corrections
from emdiffuse.registration.stacks.aligned_source import Aligned
from emdiffuse.registration.stacks.alignment_check import describe_unrelated, smallest_field
from emdiffuse.registration.stacks.motion_modes import MODE_COUNTS, matrix_of_modes, mode_basis
from emdiffuse.registration.stacks.patch_motion import SEARCH_RADIUS, PatchGrid, SliceMotions, measure_motions
from emdiffuse.registration.stacks.poses import coarse_matrices
from emdiffuse.registration.stacks.quick_check import measure_source
from emdiffuse.registration.stacks.trajectory import TissueLimits, offsets_of, solve_displacements, steps_of
from emdiffuse.runtime.files.atomic import replaced_file
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.stores.transforms import Transforms

SIDE = 512
"""Maximum side of a slice at the coarsest level, in binned pixels."""
MIN_BINNED_SIDE = 160
"""Smaller slices are not binned."""
BINNING_RATIO = 4
"""Ratio between the binnings of successive levels."""
DEGREE = 4
"""Largest degree of a bend."""
FIELD = 200.0
"""Side of a field whose tissue bends by 0.1 pixels per pixel of spacing; larger fields average it out."""
GRID = 9
"""Nodes of a bend along a side."""
NOTABLE_ANGLE = 5.0
"""Rotations above this many degrees are reported."""
SIGNIFICANCE = 3.0
"""Standard errors by which a more flexible stage must improve held-out patches."""
TOO_SMALL = "the field is too small to tell their displacements from the motion of tissue"
SUSPECTS = 32
"""Number of the least similar pairs of slices that are tested for unrelated tissue."""
STAGES = ("shift", "rigid", "affine", "elastic")
FINDINGS = ("freedom", "notes", "unrelated")

SIGNIFICANCE_FEW, SIGNIFICANCE_ALL = 3.0, 4.5
"""Standard errors by which neighbours must correlate better; fitting every slice gains more by chance."""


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
) -> StackAlignment:
    """Estimate the alignment of a stack; see `align_stack.aligned` for the parameters."""
    y, x = tissue_region(source.voxels)
    specimen = Corrected(source, Corrections())
    specimen.crop(Crop(y=(y.start, y.stop), x=(x.start, x.stop)))
    if specimen.shape == source.shape:
        return _estimate(source, spacing, method, tolerance, journal)
    alignment = _estimate(specimen, spacing, method, tolerance, journal)
    return replace(alignment, transforms=alignment.transforms.extended((y.start, x.start), source.shape[1:]))


def _estimate(
    source: Source, spacing: float, method: str, tolerance: float, journal: Journal
) -> StackAlignment:
    """Estimate the alignment of a stack from the whole area of its slices."""
    depth, size = source.shape[0], source.shape[1:]
    still = Transforms.still(depth, size)
    base = coarse_matrices(Aligned(source, still), journal)
    frames, shifts = _split(base, size)
    limit = tolerance * max(spacing, 1.0)
    bend = 0.1 * min(FIELD / np.sqrt(size[0] * size[1]), 1.0)
    tissue = TissueLimits(2 * limit, limit, bend * limit, tolerance)
    stages = STAGES[: STAGES.index(method) + 1]
    binnings = [
        max(2 if min(size) >= MIN_BINNED_SIDE else 1, binning_for(size, SIDE, shortest=2 * SEARCH_RADIUS + 8))
    ]
    while binnings[-1] > 1:
        binnings.append(max(1, binnings[-1] // BINNING_RATIO))
    coefficients = np.zeros((depth, 6))
    coefficients[:, :2] = _large_steps(shifts, SEARCH_RADIUS * binnings[0] / 2)
    order, padded = np.arange(depth), is_padded(source.voxels)
    for number, binning in enumerate([*binnings, 1]):
        patches = PatchGrid(size, binning, padded)
        last = number == len(binnings)
        degree = _degree(len(patches.centres)) if stages[-1] == "elastic" and last else 1
        counts = tuple(MODE_COUNTS[stage] for stage in stages if stage in MODE_COUNTS)
        if degree > 1:
            counts = (*counts, mode_basis(np.zeros((1, 2)), degree).shape[-1])
        current = _transforms(frames, coefficients, size, order)
        measured = measure_motions(
            Aligned(source, current), patches, counts, degree, journal, f"motion {number}"
        )
        coefficients = journal.once(f"solution {number}", partial(_solve, measured, coefficients, tissue))
        if number == 0 and (swapped := _swapped(measured.similarity)):
            for z in swapped:
                for values in (frames, coefficients, order):
                    values[[z, z + 1]] = values[[z + 1, z]]
        stage_of_slice = _stages_needed(measured.gains)
        for z, stage in enumerate(stage_of_slice):
            coefficients[z, counts[stage] :] = 0
    transforms = _transforms(frames, coefficients, size, order)
    small = np.sqrt(size[0] * size[1]) < smallest_field(spacing)
    if small:
        transforms = fewest_moves(source, transforms)
    freedom, notes = [stages[stage] for stage in stage_of_slice], _notes(transforms, measured.similarity)
    if not _exceeds_tolerance(transforms, tolerance):
        transforms, freedom, notes = still, [stages[0]] * depth, [TOO_SMALL] if small else []
    unrelated = partial(_unrelated, Aligned(source, transforms), measured.similarity[0, :-1])
    return StackAlignment(transforms, freedom, notes, list(journal.once("unrelated", unrelated)))


def _unrelated(stack: Aligned, similarity: NDArray[np.float64]) -> tuple[int, ...]:
    """Return the stored slices that show other tissue than the next one, given the similarity to it.

    A patch finds something similar in any tissue, so a drop in similarity only marks the pairs to test.
    """
    drops = median_filter(similarity, 9, mode="mirror") - similarity
    present = [z for z in np.argsort(-drops).tolist() if not {z, z + 1} & set(stack.missing)]
    measured = measure_source(stack, sorted(present[:SUSPECTS]))
    return tuple(sorted(stack.transforms.order[z] for z in measured.unrelated)) if measured else ()


def _exceeds_tolerance(transforms: Transforms, tolerance: float) -> bool:
    """Return whether any slice is more than `tolerance` pixels off the line between its neighbours."""
    moved = np.stack([transforms.displacement(z, 3) for z in range(len(transforms.order))])
    offsets = moved[1:-1] - (moved[:-2] + moved[2:]) / 2 if len(moved) > 2 else np.diff(moved, axis=0)
    return bool(len(offsets) and np.sqrt((offsets**2).sum(1).mean((1, 2))).max() > tolerance)


def _solve(measured: SliceMotions, before: NDArray[np.float64], tissue: TissueLimits) -> NDArray[np.float64]:
    """Return the total displacements (z, modes), given those applied `before` the measurement."""
    count = measured.offsets.shape[-1]
    applied = np.zeros((len(before), count))
    applied[:, : before.shape[1]] = before[:, :count]
    displacements = np.zeros_like(applied)
    for mode, path in enumerate(applied.T):
        offsets = measured.offsets[..., mode] + offsets_of(path)
        steps = measured.steps[..., mode] + steps_of(path)
        errors = measured.offset_errors[..., mode], measured.step_errors[..., mode]
        displacements[:, mode] = solve_displacements(offsets, errors[0], steps, errors[1], tissue)
    return displacements


def _degree(patches: int) -> int:
    """Return the highest degree of bends that leaves eight measurements per mode."""
    fitting = [degree for degree in range(2, DEGREE + 1) if 4 * (degree + 1) * (degree + 2) <= patches]
    return max(fitting, default=1)


def _stages_needed(gains: NDArray[np.float64]) -> NDArray[np.int64]:
    """Return the most flexible stage with a significant gain, for each slice."""
    pooled = gains.mean(0) * np.sqrt(len(gains))
    stage_of_slice = np.full(len(gains), min(gains.shape[1] - 1, 1))  # rotation is always allowed
    for stage in range(2, gains.shape[1]):
        stage_of_slice[(gains[:, stage] > SIGNIFICANCE) | (pooled[stage] > SIGNIFICANCE)] = stage
    return stage_of_slice


def _split(
    base: NDArray[np.float64], size: tuple[int, int]
) -> tuple[NDArray[np.float64], NDArray[np.float64]]:
    """Split coarse matrices into rotations about the centre (z, 3, 3) and preceding shifts (y, x)."""
    frames = np.stack([about_centre(size, matrix[:2, :2]) for matrix in base])
    shifts = np.linalg.solve(base[:, :2, :2], (base - frames)[:, :2, 2:])
    return frames, np.asarray(shifts[:, ::-1, 0], np.float64)


def _large_steps(shifts: NDArray[np.float64], reach: float) -> NDArray[np.float64]:
    """Drop the steps below `reach` pixels from coarse shifts (z, 2): they may be tissue motion."""
    steps = np.diff(shifts, axis=0, prepend=np.zeros((1, 2)))
    steps[np.hypot(*steps.T) < reach] = 0
    return np.asarray(steps.cumsum(0))


def _transforms(
    frames: NDArray[np.float64],
    coefficients: NDArray[np.float64],
    size: tuple[int, int],
    order: NDArray[np.int64],
) -> Transforms:
    """Combine coarse rotations and mode coefficients (z, modes) into transforms."""
    matrices = np.stack(
        [frame @ matrix_of_modes(row, size) for frame, row in zip(frames, coefficients, strict=True)]
    )
    depth, count = coefficients.shape
    bends = np.zeros((depth, 2, 2, 2), np.float32)
    if count > 6 and coefficients[:, 6:].any():
        half = max(size) / 2
        rows, columns = (np.linspace(-1, 1, GRID) * (n - 1) / 2 / half for n in size)
        nodes = np.stack(np.meshgrid(rows, columns, indexing="ij"), -1).reshape(-1, 2)
        basis = mode_basis(nodes, DEGREE, PatchGrid(size).extent)[..., 6:count]
        moved = np.einsum("nam,zm->zan", basis, coefficients[:, 6:])
        bends = moved.reshape(depth, 2, GRID, GRID).astype(np.float32)
    return Transforms(size, matrices, bends, tuple(order.tolist()))


def _swapped(similarity: NDArray[np.float64]) -> list[int]:
    """Return each z for which swapping slices z and z + 1 makes both match their neighbours better."""
    lag1, lag2 = similarity[0], similarity[1]
    swapped: list[int] = []
    for z in range(1, similarity.shape[1] - 2):
        wrong = lag2[z - 1] > 1.1 * lag1[z - 1] and lag2[z] > 1.1 * lag1[z + 1]
        if wrong and lag1[z - 1] > 0 < lag1[z + 1] and z - 1 not in swapped:
            swapped.append(z)
    return swapped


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
        if 0 < z < len(transforms.order) - 1 and adjacent < 0.5 * similarity[1, z - 1]:
            notes.append(f"slice {stored} matches none of its neighbours and was bridged")
    return notes


def fewest_moves(source: Source, transforms: Transforms) -> Transforms:
    """Restrict estimated transforms to the slices whose displacement the images confirm."""
    depth = len(transforms.order)
    still = Transforms.still(depth, transforms.size)
    if transforms.order != still.order or depth < 3:
        return transforms
    moves = np.stack([transforms.displacement(z, 3) for z in range(depth)])
    anchor = np.abs(moves - np.median(moves, axis=0)).sum((1, 2, 3)).argmin()
    distances = np.sqrt(((moves - moves[anchor]) ** 2).sum(1).mean((1, 2)))
    outliers = distances > distances.max() / 2
    relative = transforms.matrices.copy()
    relative[:, :2, 2] -= np.median(moves[~outliers].mean((2, 3)), axis=0)[::-1]
    sparse = replace(still, matrices=np.where(outliers[:, None, None], relative, still.matrices))
    unmoved, few, every = (_neighbour_correlations(Aligned(source, t)) for t in (still, sparse, transforms))
    touched = outliers[:-1] | outliers[1:]
    # moving all slices must also help those that are not next to an outlier
    rest = ~touched if touched.mean() <= 0.5 else np.ones_like(touched)
    if _z_score((every - unmoved)[rest], transforms.size) > SIGNIFICANCE_ALL:
        return transforms
    runs, count = label(outliers)
    for run in (runs == number for number in range(1, count + 1)):
        gains = (few - unmoved)[np.diff(run)]
        if _z_score(gains, transforms.size) < SIGNIFICANCE_FEW or (gains < 0).any():
            sparse.matrices[run] = np.eye(3)
    return sparse


def _z_score(gains: NDArray[np.float64], size: tuple[int, int]) -> float:
    """Return the sum of gains in correlation, in standard errors for slices of this size."""
    independent_pixels = np.prod(size) / (4 * np.pi * BAND[0] ** 2)
    return float(gains.sum() / np.sqrt(max(len(gains), 1) / independent_pixels))


def _neighbour_correlations(stack: Aligned) -> NDArray[np.float64]:
    """Return the correlation of each slice with the next one; 0 if one of them is missing."""
    correlations, previous = np.zeros(stack.shape[0] - 1), None
    for z in range(stack.shape[0]):
        image = np.nan_to_num(stack.read(z, z + 1)[0])
        texture = smoothed(image, BAND[0]) - smoothed(image, BAND[1])
        current = None if z in stack.missing or not texture.any() else texture / np.linalg.norm(texture)
        if previous is not None and current is not None:
            correlations[z - 1] = float((previous * current).sum())
        previous = current
    return correlations
