"""Estimate the alignment of a stack: measure (`measuring`), solve (`solving`) and judge (`judging`).

If the specimen is small, only the box around it is measured, and the surrounding canvas or resin moves with
it.

* A *link* is the match of a slice to an earlier one, usually its predecessor.
* A slice is *bridged* if it matches no neighbour, so that the next link skips it.
* A *bend* is the elastic part of a slice's transform.
"""

import json
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any
from zipfile import BadZipFile

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.reading import Crop
from emdiffuse.core.boxes import Box
from emdiffuse.imaging.sampling import tissue_region
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import CorrectedSource, Corrections
from emdiffuse.registration.stacks.judging import (
    AlignmentQuality,
    describe_jumps,
    describe_lasting_motion,
    describe_reoriented,
    describe_unrelated,
    doubtful_slices,
    judge_alignment,
)
from emdiffuse.registration.stacks.measuring import StackMatches, finest_binning
from emdiffuse.registration.stacks.solving import SolverSettings, StackSolution, can_be_judged, solve
from emdiffuse.runtime.files.atomic import atomic_file
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.runtime.memory import current_build_digest, fingerprint
from emdiffuse.stores.placement import known_pixel_size
from emdiffuse.stores.transforms import SliceTransforms

NOTABLE_ANGLE = 5.0
"""Rotations above this many degrees are reported to the user."""
TOO_SMALL_NOTE = "the field is too small to tell their displacements from the motion of tissue"
SAVED_FIELDS = ("notes", "unrelated", "drift")
"""The fields of a `StackAlignment` that are saved beside its transforms and quality."""


@dataclass(frozen=True)
class StackAlignment:
    """The result of aligning a stack.

    * notes: remarks on single slices, or the reason why none was moved.
    * unrelated: the slices that show other tissue than the next one.
    * drift: a sentence on the lasting motion that was removed or remains.
    * quality: the content of the quality file; None if the transforms were given.
    """

    transforms: SliceTransforms
    notes: list[str] = field(default_factory=list)
    unrelated: list[int] = field(default_factory=list)
    drift: str = ""
    quality: AlignmentQuality | None = None

    def save(self, path: Path, key: str) -> None:
        """Save the alignment without rounding, under a `key` that identifies its stack and settings."""
        with atomic_file(path) as temporary, temporary.open("wb") as file:
            findings: dict[str, Any] = {name: getattr(self, name) for name in SAVED_FIELDS}
            np.savez(
                file, made=key, quality=json.dumps(self.quality).encode(), **findings, **vars(self.transforms)
            )

    @classmethod
    def load(cls, path: Path, key: str) -> StackAlignment | None:
        """Return a saved alignment; None if it is missing, is damaged or has another key."""
        with suppress(FileNotFoundError, BadZipFile, EOFError, ValueError), path.open("rb") as file:
            arrays = np.load(file)
            if str(arrays["made"]) == key:
                size, order = (tuple(arrays[name].tolist()) for name in ("size", "order"))
                transforms = SliceTransforms(size, arrays["matrices"], arrays["bends"], order)
                findings = {name: arrays[name].tolist() for name in SAVED_FIELDS if name in arrays}
                quality = json.loads(arrays["quality"].item()) if "quality" in arrays else None
                return cls(transforms, **findings, quality=quality)
        return None

    @property
    def sentence(self) -> str:
        """A summary for the user."""
        warning = f"However, {describe_unrelated(self.unrelated)}." if self.unrelated else ""
        caveat = (self.quality or {}).get("caveat")
        return " ".join(part for part in (self._describe_moves, warning, self.drift, caveat) if part)

    @property
    def warnings(self) -> list[str]:
        """The problems that the user should check, each as a message."""
        warnings = [describe_unrelated(self.unrelated)] if self.unrelated else []
        quality = self.quality or {}
        if quality.get("mirrored") or quality.get("rotated"):
            warnings.append(describe_reoriented(quality["mirrored"], quality["rotated"]))
        if quality.get("jumps"):
            warnings.append(describe_jumps(quality["jumps"]))
        if quality and not quality["aligned"]:
            warnings.append(f"some slices remain displaced: {quality['reason']}")
        return warnings

    @property
    def _describe_moves(self) -> str:
        depth = len(self.transforms.order)
        moved = self.transforms.moved
        if not moved and self.notes:
            return f"The slices were left as they are: {self.notes[0]}."
        if not moved and self.drift:
            return "No slice is displaced from its neighbours, so all were left as they are."
        if not moved:
            return "The slices were left as they are."
        sizes = {z: self.transforms.max_displacement(z) for z in moved}
        worst = max(sizes, key=lambda z: sizes[z])
        bent = [z for z in moved if self.transforms.bends[z].any()]
        summary = (
            f"{len(moved)} of {depth} slices were moved, at most by {sizes[worst]:.1f} pixels (slice {worst})"
        )
        summary += f", and {len(bent)} of them bent" if bent else "; none needed elastic warping"
        more = f"; and {len(self.notes) - 8} more" if len(self.notes) > 8 else ""
        return f"{summary}. {'; '.join(self.notes[:8]).capitalize()}{more}." if self.notes else f"{summary}."


def estimate_alignment(
    source: Source,
    spacing: float,
    method: str = "elastic",
    tolerance: float = 1.0,
    journal: Journal = NO_JOURNAL,
    drift: str = "keep",
    any_angle: bool = True,
    pixel_size: float | None = None,
) -> StackAlignment:
    """Estimate the alignment of a stack; see `align_stack.aligned` for the parameters."""
    settings = SolverSettings(
        spacing, method, tolerance, drift, any_angle, pixel_size or pixel_size_of(source)
    )
    y, x = box = tissue_region(source.voxels, source.valid)
    links, solution = measure_and_solve(source, box, settings, journal)
    quality = judge_alignment(links, solution, settings, box, is_applied=True)
    transforms = solution.transforms
    if links.size != source.shape[1:]:
        transforms = transforms.extended((y.start, x.start), source.shape[1:])
    # The notes name the slices with unusual transforms, or say why nothing was moved.
    orientations = [_orientation(matrix) for matrix in transforms.matrices]
    quality["mirrored"] = [z for z, (mirrored, _) in enumerate(orientations) if mirrored]
    quality["rotated"] = [z for z, (_, angle) in enumerate(orientations) if angle > NOTABLE_ANGLE]
    notes = []
    if transforms.moved:
        notes = _slice_notes(transforms, quality["bridged"])
    elif not can_be_judged(links.size, spacing):
        notes = [TOO_SMALL_NOTE]
    elif not quality["aligned"]:
        notes = ["no transform explains their displacements"]
    elif doubtful_slices(quality) or not quality["pairs"]:
        notes = ["not all of them could be matched"]
    lasting_motion = describe_lasting_motion(quality, settings.pixel_size, drift)
    return StackAlignment(transforms, notes, quality["unrelated"], lasting_motion, quality)


def measure_and_solve(
    source: Source, box: Box, settings: SolverSettings, journal: Journal = NO_JOURNAL
) -> tuple[StackMatches, StackSolution]:
    """Match the slices in a box (y, x) of a stack, and solve for their transforms."""
    y, x = box
    part = CorrectedSource(source, Corrections())
    part.crop(Crop(y=(y.start, y.stop), x=(x.start, x.stop)))
    # The journal keeps finished measurements on disk. Those made with other settings, or before defective
    # slices were corrected, must not be reused, so each combination gets a subfolder.
    if journal.folder:
        journal.require_current()
        folder = (
            journal.folder
            / fingerprint([current_build_digest(), source.correction_history, str(settings)])[:8]
        )
        folder.mkdir(exist_ok=True)
        journal = replace(journal, folder=folder)
    digests = [fingerprint([digest, source.correction_history, box]) for digest in source.stored_digests]
    binning = finest_binning(part.shape[1:], settings.spacing, settings.pixel_size)
    links = StackMatches(part, journal, digests, binning, settings.any_angle)
    return links, solve(links, settings, journal)


def pixel_size_of(source: Source) -> float | None:
    """Return the pixel size in nanometers, if it is known."""
    pixel = source.voxel_size[2] if source.voxel_size else None
    return known_pixel_size(pixel) if pixel else None


def _orientation(matrix: NDArray[np.float64]) -> tuple[bool, float]:
    """Return whether a transform mirrors a slice, and by how many degrees it rotates it."""
    mirrored = bool(np.linalg.det(matrix[:2, :2]) < 0)
    angle = np.arctan2(matrix[1, 0], -matrix[0, 0] if mirrored else matrix[0, 0])
    return mirrored, abs(float(np.degrees(angle)))


def _slice_notes(transforms: SliceTransforms, bridged: list[int]) -> list[str]:
    """Describe the slices that were rotated, mirrored, swapped or bridged."""
    notes = []
    for z, (matrix, stored) in enumerate(zip(transforms.matrices, transforms.order, strict=True)):
        mirrored, angle = _orientation(matrix)
        changes = ["mirrored"] if mirrored else []
        changes += [f"rotated by {angle:.0f} degrees"] if angle > NOTABLE_ANGLE else []
        if changes:
            notes.append(f"slice {stored} was {' and '.join(changes)}")
        if stored == z + 1:
            notes.append(f"slices {z} and {z + 1} were in the wrong order")
        if stored in bridged:
            notes.append(f"slice {stored} matches none of its neighbours and was bridged")
    return notes
