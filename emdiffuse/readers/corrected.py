"""Apply corrections to the slices of a stack while reading it.

Inverted slices are read with the contrast of the others. Unusable slices, and those that the user excludes,
are marked as missing, so that alignment and restoration treat them as gaps.

The classes here are views of another `Source`. They copy its fields with `Source.wrap`, and keep it as
`_source`. A *finding* describes a defect of some slices, and what was done about it.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.slice_numbers import describe_slices
from emdiffuse.readers.base import Source
from emdiffuse.readers.contents import mirror_range
from emdiffuse.readers.reasons import announce_once
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.findings import Finding, findings_for_slices
from emdiffuse.stores.intensity import cast_to


@dataclass(frozen=True)
class Corrections:
    """The corrections to apply to the slices of a stack.

    * missing: slices to mark as missing.
    * inverted: slices with inverted contrast, which are read as ``level - value``.
    * levels: that level, for each inverted slice.
    * repaired: slices in which local damage was detected and is filled in.
    * findings: the reasons for the corrections, and the defects that are left as they are.
    """

    missing: tuple[int, ...] = ()
    inverted: tuple[int, ...] = ()
    levels: tuple[float, ...] = ()
    repaired: tuple[int, ...] = ()
    findings: tuple[Finding, ...] = ()

    def settings(self) -> dict[str, Any]:
        """Return the corrections as provenance settings; empty if there are none."""
        level = self.levels[0] if len(set(self.levels)) == 1 else list(self.levels)
        inverted = {"inverted": list(self.inverted), "level": level} if self.inverted else {}
        slices_by_kind = {"missing": self.missing, "repaired": self.repaired}
        return {key: list(slices) for key, slices in slices_by_kind.items() if slices} | inverted


class SourceView(Source):
    """Base of sources that change the values of another source, but keep its grid and position."""

    def translation_at(self, voxel_size: Sequence[float | None]) -> tuple[float, float, float]:
        """Return the position (z, y, x) of the first voxel, in nanometers."""
        return self._source.translation_at(voxel_size)

    @property
    def cropped_rows(self) -> tuple[int, int]:
        """Number of rows of the file after and before the crop."""
        return self._source.cropped_rows

    def _where(self, z: int) -> str:
        return self._source.where(z)


class LoadedSource(SourceView):
    """A small stack that is decoded once, and then read from memory."""

    def __init__(self, source: Source) -> None:
        self.wrap(source)
        self._values = source.read(0, source.shape[0])

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        return self._values[z0:z1, y, x].copy()


class CorrectedSource(SourceView):
    """A view of a stack whose defective slices are corrected or marked as missing."""

    def __init__(self, source: Source, corrections: Corrections) -> None:
        self.wrap(source)
        self.corrections = corrections
        self.findings = source.findings + corrections.findings
        counts = {"inverted": len(corrections.inverted), "repaired": len(corrections.repaired)}
        counts["marked"] = int(source.damage is not None)
        self.corrected = source.corrected | {kind: count for kind, count in counts.items() if count}
        # Later stages must not search it for defects again.
        self.odd_slices = "keep"
        self.damage = None
        self.missing = tuple(sorted({*source.missing, *corrections.missing}))
        if corrections.settings():
            self.correction_history = f"{source.correction_history}corrected {corrections.settings()} "

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        values = self._source.read(z0, z1, y, x)
        # The microscope's data bar is not inverted. `above_bar` is a view, so `values` changes with it.
        above_bar = values[:, : max(self.valid[0].stop - y.start, 0)]
        for z, plane in enumerate(above_bar, z0):
            if z in self.corrections.inverted:
                level = self.corrections.levels[self.corrections.inverted.index(z)]
                plane[:] = cast_to(level - plane.astype(np.float64), self.dtype)
        return values


def exclude_slices(source: Source, numbers: Sequence[int]) -> None:
    """Mark the slices that the user excludes as missing, in place; two or more must remain."""
    depth = source.shape[0]
    if max(numbers) >= depth:
        raise ConfigError(
            f"{source.name}: there is no slice {max(numbers)} to leave out; give numbers from 0 to "
            f"{depth - 1}"
        )
    missing = {*numbers, *source.missing}
    if depth - len(missing) < 2:
        raise ConfigError(
            f"{source.name}: without {describe_slices(numbers)}, fewer than two slices remain; leave out "
            "fewer"
        )
    source.findings = tuple(findings_for_slices("excluded", missing.difference(source.missing), "left out"))
    source.missing = tuple(sorted(missing))
    if source.file_of(numbers[0]):
        left_out = source.with_file_names(f"{describe_slices(numbers)} (counted from 0)")
        announce_once(f"{source.name}: `without` leaves out {left_out}")


class UprightSource(Source):
    """A source flipped so that its top row comes first."""

    def __init__(self, source: Source) -> None:
        self.wrap(source)
        self.upright = True
        self.bar = 0
        self.damage = UprightSource(source.damage) if source.damage else None

    def translation_at(self, voxel_size: Any) -> tuple[float, float, float]:
        """Return the position of the top row's first voxel; rows are counted from the top of the file."""
        z, y, x = self._source.translation_at(voxel_size)
        # The file stores the bottom row first, so the rows after the crop are above it in the picture. The
        # position that it states counts the rows below the crop, which are replaced by those above.
        above, below = self._source.cropped_rows
        return z, y + (above - below) * (voxel_size[1] or 0.0), x

    def _where(self, z: int) -> str:
        return self._source.where(z)

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        height = self.shape[1]
        values = self._source.read(z0, z1, mirror_range(y, height), x)
        return np.ascontiguousarray(values[:, ::-1])


def as_upright(source: Source) -> Source:
    """Return a source whose first row is the top of the picture."""
    return source if source.upright else UprightSource(source)
