"""One stack that was saved in several files of many slices each.

Numbered files may also be separate volumes. They are joined if their numbers count their slices, if the
tissue continues from one to the next, or if the user marks their number with ``{z}``.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Mapping
from itertools import accumulate, pairwise
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.sources import NUMBER
from emdiffuse.core.boxes import central_box
from emdiffuse.readers.base import Source
from emdiffuse.readers.continuity import COMPARED, RELATED, SMALLEST, WINDOW, similarity
from emdiffuse.readers.names import Numbered, marked_pattern
from emdiffuse.readers.reasons import perhaps_incomplete
from emdiffuse.runtime.errors import DataError


class MissingPartError(DataError):
    """Raised if files belong to one stack, of which one is missing."""


class JoinedParts(Source):
    """The slices of some files in turn. `depths` has the number of slices of each, in their order."""

    def __init__(self, name: str, depths: Mapping[Path, int], open_part: Callable[[Path], Source]) -> None:
        self.parts = list(depths)
        self.starts = list(accumulate(depths.values(), initial=0))
        first = open_part(self.parts[0])
        shape = (self.starts[-1], *first.shape[1:])
        super().__init__(
            name,
            shape,
            first.stored,
            first.block,
            self.parts,
            first.voxel_size,
            labels=first.labels,
            start=first.start,
            shown=first.shown,
            series=first.series,
        )
        self.take_description(first)
        self._open_part = open_part
        self._latest = (0, first)

    def _part(self, number: int) -> Source:
        """Return a part. Only the latest stays open, as there may be hundreds."""
        latest, part = self._latest
        if latest != number:
            part = self._open_part(self.parts[number])
            if part.shape[0] != self.starts[number + 1] - self.starts[number]:
                raise DataError(f"{part.name}: changed while being read; start again")
            self._latest = (number, part)
        return part

    def _where(self, z: int) -> str:
        number = bisect_right(self.starts, z) - 1
        return f"{self.parts[number]}: slice {z - self.starts[number]} (counted from 0)"

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        slabs = []
        for number, (start, stop) in enumerate(pairwise(self.starts)):
            if start < z1 and z0 < stop:
                with perhaps_incomplete(start):
                    slabs.append(
                        self._part(number)._read(max(z0, start) - start, min(z1, stop) - start, y, x)
                    )
        return np.concatenate(slabs)


def require_one_stack(stack: JoinedParts, numbers: Numbered, was_joined: bool = False) -> None:
    """Refuse files between which one is missing, or separate volumes, unless the stack `was_joined`."""
    steps = np.diff([numbers[file] for file in stack.parts])
    depths = np.diff(stack.starts)
    # A name may have the number of its first slice, or of its last.
    counted = max(steps == depths[:-1], steps == depths[1:], key=np.count_nonzero)
    counts_slices = counted.mean() >= 0.5 and steps.max() > 1
    is_marked = NUMBER in stack.name
    if not (was_joined or counts_slices or is_marked or stack.labels or _continues(stack)):
        raise DataError(
            f"{stack.name}: these files have several pages each, and seem to be separate volumes; give each "
            f"on its own, or join them into one stack with '{marked_pattern(stack.parts)}'"
        )
    follows = counted if counts_slices else steps == 1
    if not follows.all():
        gap = int(follows.argmin())
        before, after = (file.name for file in stack.parts[gap : gap + 2])
        raise MissingPartError(
            f"{stack.name}: slices are missing or repeated between '{before}' and '{after}'; add the missing "
            "file, or number the files 1, 2, 3"
        )


def _continues(stack: JoinedParts) -> bool:
    """Return whether most files begin where the previous one ends.

    If the images are too small or too noisy to tell, a pattern stands for one stack, and a folder does not.
    """
    box = central_box(stack.shape[1:], WINDOW)
    verdicts = []
    for start, stop in list(pairwise(stack.starts[:-1]))[:COMPARED]:
        first, previous, last, following = (
            np.nan_to_num(stack._read(z, z + 1, *box)[0]) for z in (start, stop - 2, stop - 1, stop)
        )
        if min(last.shape) >= SMALLEST and RELATED <= similarity(previous, last) < np.inf:
            # The stack of another detector resembles this one too, but from its beginning.
            verdicts.append(similarity(last, following) > max(RELATED, similarity(first, following)))
    if not verdicts:
        return not Path(stack.name).is_dir()
    return 2 * sum(verdicts) >= len(verdicts)
