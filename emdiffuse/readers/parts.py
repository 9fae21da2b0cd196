"""One stack that was saved in several files of many slices each.

Each such file is a *part*, and its *depth* is its number of slices. Numbered files may also be separate
volumes, so they are joined only in one of these cases:

* The numbers in their names rise by their depths, as in 0, 100, 200 for parts of 100 slices.
* The tissue continues from one file to the next.
* The user marks the number in the names with ``{z}``.

Parts that state different positions must adjoin there.
"""

from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from itertools import accumulate, pairwise
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.sources import SLICE_NUMBER_WILDCARD
from emdiffuse.core.boxes import central_box
from emdiffuse.readers.base import Source
from emdiffuse.readers.continuity import (
    COMPARED_PAIRS,
    COMPARISON_WINDOW,
    MIN_COMPARABLE_SIDE,
    MIN_SIMILARITY,
    similarity,
)
from emdiffuse.readers.names import FileNumbers, placeholder_pattern
from emdiffuse.readers.reasons import advise_cropping_on_error
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.wording import plural


class MissingPartError(DataError):
    """Raised if one of the files of a stack is missing."""


class JoinedParts(Source):
    """The concatenated slices of several files.

    * depths: number of slices of each file, in stack order.
    * open_part: opens one of the files.
    """

    def __init__(self, name: str, depths: Mapping[Path, int], open_part: Callable[[Path], Source]) -> None:
        self.parts = list(depths)
        # The index in the stack of each part's first slice, followed by the total number of slices.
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
            tiff_transform=first.tiff_transform,
            series=first.series,
        )
        self.copy_common_metadata(first)
        self._open_part = open_part
        self._open_cache = (0, first)

    def _part(self, number: int) -> Source:
        """Return a part. Only the latest stays open, as there may be hundreds."""
        latest, part = self._open_cache
        if latest != number:
            part = self._open_part(self.parts[number])
            if part.shape[0] != self.starts[number + 1] - self.starts[number]:
                raise DataError(f"{part.name}: changed while being read; start again")
            self._open_cache = (number, part)
        return part

    def _where(self, z: int) -> str:
        number = bisect_right(self.starts, z) - 1
        return f"{self.parts[number]}: slice {z - self.starts[number]} (counted from 0)"

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        slabs = []
        for number, (start, stop) in enumerate(pairwise(self.starts)):
            if start < z1 and z0 < stop:
                part_z0 = max(z0, start) - start
                part_z1 = min(z1, stop) - start
                with advise_cropping_on_error(start):
                    slabs.append(self._part(number)._read(part_z0, part_z1, y, x))
        return np.concatenate(slabs)


def require_one_stack(stack: JoinedParts, numbers: FileNumbers, was_joined: bool = False) -> None:
    """Refuse files that seem to be separate volumes, or between which a file is missing.

    * numbers: the number in each file's name.
    * was_joined: whether an earlier run accepted them as one stack, so that only gaps are checked.
    """
    steps = np.diff([numbers[file] for file in stack.parts])
    depths = np.diff(stack.starts)
    # If a file is named after its first slice, the number rises by the depth of the earlier file; if after
    # its last slice, by the depth of the later file. Take the convention that fits more pairs of files.
    step_equals_depth = max(steps == depths[:-1], steps == depths[1:], key=np.count_nonzero)
    names_count_slices = step_equals_depth.mean() >= 0.5 and steps.max() > 1
    has_placeholder = SLICE_NUMBER_WILDCARD in stack.name
    if not (was_joined or names_count_slices or has_placeholder or stack.labels or _is_continuous(stack)):
        raise DataError(
            f"{stack.name}: these files have several pages each, and seem to be separate volumes; give each "
            f"on its own, or join them into one stack with '{placeholder_pattern(stack.parts)}'"
        )
    is_consecutive = step_equals_depth if names_count_slices else steps == 1
    if not is_consecutive.all():
        gap = int(is_consecutive.argmin())  # the first pair of files that is not consecutive
        before, after = (file.name for file in stack.parts[gap : gap + 2])
        raise MissingPartError(
            f"{stack.name}: slices are missing or repeated between '{before}' and '{after}'; add the missing "
            "file, or number the files 1, 2, 3"
        )


def require_adjoining(stack: JoinedParts, positions: Mapping[Path, Sequence[float]], may_shift: bool) -> None:
    """Refuse parts that overlap, leave a gap or lie side by side, according to their files.

    * positions: the position (z, y, x) of each part's first voxel in nanometers, if its file can be read.
    * may_shift: whether the parts may be displaced along y and x, because they will be aligned.
    """
    voxel_size = [side or np.inf for side in stack.stated_size]  # along an unknown side, nothing is displaced
    heights = [z for z, _, _ in positions.values()]
    states_z = len(set(heights)) > 1 and stack.stated_size[0]
    # A microscope may count z downwards. Only the tissue tells that from files in the wrong order.
    may_descend = states_z and heights[-1] < heights[0] and _tissue_continues(stack)
    for (before, after), depth in zip(pairwise(stack.parts), np.diff(stack.starts), strict=False):
        if before not in positions or after not in positions:
            continue
        slices, rows, columns = (np.subtract(positions[after], positions[before]) / voxel_size).round()
        gap = (abs(slices) if may_descend else slices) - depth
        if (rows or columns) and not may_shift:
            problem = f"are displaced by {abs(rows):.0f} rows and {abs(columns):.0f} columns"
        elif states_z and gap:
            count = plural(int(abs(gap)), "slice")
            problem = f"leave a gap of {count}" if gap > 0 else f"overlap by {count}"
            problem = "are in reverse order" if gap < -depth else problem
        else:
            continue
        raise DataError(
            f"{stack.name}: by their stated positions, '{before.name}' and '{after.name}' {problem}, so they "
            "are not one stack; give each on its own, or export parts that adjoin, with `crop`"
        )


def _is_continuous(stack: JoinedParts) -> bool:
    """Return whether the tissue continues; if it cannot tell, a pattern is one stack, and a folder is not."""
    verdict = _tissue_continues(stack)
    return not Path(stack.name).is_dir() if verdict is None else verdict


def _tissue_continues(stack: JoinedParts) -> bool | None:
    """Return whether most files begin where the previous one ends; None if they are too small or noisy."""
    box = central_box(stack.shape[1:], COMPARISON_WINDOW)
    verdicts = []
    for start, stop in list(pairwise(stack.starts[:-1]))[:COMPARED_PAIRS]:
        # The first, second-to-last and last slice of this part, and the first slice of the next part.
        images = [stack._read(z, z + 1, *box)[0] for z in (start, stop - 2, stop - 1, stop)]
        first, previous, last, following = (np.nan_to_num(image) for image in images)
        # Judge only if neighbouring slices within the part resemble each other, and are not blank (infinite).
        if min(last.shape) >= MIN_COMPARABLE_SIDE and MIN_SIMILARITY <= similarity(previous, last) < np.inf:
            # The next part must resemble the end of this one more than its beginning. Otherwise it may be
            # the same volume, as recorded by another detector.
            verdicts.append(similarity(last, following) > max(MIN_SIMILARITY, similarity(first, following)))
    return 2 * sum(verdicts) >= len(verdicts) if verdicts else None
