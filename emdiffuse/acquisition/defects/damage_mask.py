"""Check the user's mask of damaged regions, and say how much it marks.

A wrong mask, such as an inverted one or a segmentation, would cause good pixels to be replaced. It is
recognised by marking most of the stack, or by being *persistent*: marking the same pixels in many
consecutive slices, which real damage does not.
"""

from functools import partial
from math import prod

import numpy as np

from emdiffuse.acquisition.defects.local_repair import MAX_FILL_DISTANCE
from emdiffuse.acquisition.defects.thumbnails import READ_DEPTH, BinnedArea
from emdiffuse.core.boxes import round_up_to_multiple, shape_of
from emdiffuse.readers.base import Source
from emdiffuse.readers.labels import random_cells
from emdiffuse.readers.reasons import warn_once
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.runtime.mentions import announce

MAX_MARKED_FRACTION = 0.5
"""Largest plausible fraction of a stack that is marked."""
MAX_PERSISTENT_FRACTION = 0.01
"""Largest plausible fraction that is marked in `UNFILLABLE_RUN` consecutive slices."""
UNFILLABLE_RUN = 2 * MAX_FILL_DISTANCE + 1
"""Number of consecutive damaged slices at which the middle one is too far from an intact one to be filled."""
MAX_READ_VOXELS = 2**28
"""Number of voxels above which only a sample of a mask is read."""
SAMPLE_SIDE = 256
"""Side of the regions of that sample, in pixels."""


def check_damage_mask(source: Source, mask: Source, journal: Journal = NO_JOURNAL) -> list[int]:
    """Refuse an implausible mask; otherwise log the marked fraction, and return the marked slices.

    A large mask is only sampled, except during a conversion, which passes its `journal`.
    """
    marked, persistent, is_exact, zs = _measure_mask(mask)
    if journal.folder and not is_exact:
        search = partial(_are_marked, mask)
        by_slice = journal.map(
            "marked", search, mask.shape[0], f"reading {mask.name}", "slice", size=READ_DEPTH
        )
        zs = np.flatnonzero(by_slice).tolist()
    amount = f"{'' if is_exact else 'about '}{100 * marked:.3g} % of {source.name}"
    if marked > MAX_MARKED_FRACTION or persistent > max(MAX_PERSISTENT_FRACTION, marked / 2):
        raise DataError(
            f"{mask.name}: this mask marks {amount} as damaged, which leaves too little to fill it in from; "
            "give a mask that is 0 wherever the stack is intact"
        )
    if not zs:
        warn_once("%s: this mask marks %s; check that it is not 0 where there is damage", mask.name, amount)
        return []
    announce("%s: %s is marked as damaged, and is filled in from the neighbouring slices", mask.name, amount)
    if persistent:
        message = "%s: pixels stay as they are if they are also marked in the %d slices on both sides"
        warn_once(message, mask.name, MAX_FILL_DISTANCE)
    return zs


def _are_marked(mask: Source, zs: range) -> list[bool]:
    return [bool(image.any()) for image in BinnedArea.of(mask.valid).read(mask, zs)]


def _measure_mask(mask: Source) -> tuple[float, float, bool, list[int]]:
    """Measure how much a mask marks.

    Return the marked fraction, the fraction that is marked in `UNFILLABLE_RUN` consecutive slices, whether
    the whole mask was read, and the marked slices.
    """
    # The mask is read in boxes of this shape (z, y, x), which consist of whole chunks of its file.
    cell = [
        round_up_to_multiple(side, block)
        for side, block in zip((UNFILLABLE_RUN, SAMPLE_SIDE, SAMPLE_SIDE), mask.block, strict=True)
    ]
    is_exact = prod(mask.shape) <= MAX_READ_VOXELS
    max_regions = MAX_READ_VOXELS if is_exact else max(MAX_READ_VOXELS // prod(cell), 3)
    regions = sorted(random_cells(mask.shape, cell, max_regions))  # in the order of the file
    marked = persistent = 0
    zs: set[int] = set()
    for z, y, x in regions:
        always_marked = np.ones(shape_of((y, x)), np.bool_)
        for first in range(z.start, z.stop, mask.block[0]):
            values = mask.read(first, min(first + mask.block[0], z.stop), y, x)
            marked += int(np.count_nonzero(values))
            zs.update((first + np.flatnonzero(values.any((1, 2)))).tolist())
            always_marked &= values.all(axis=0)
        if z.stop - z.start >= min(UNFILLABLE_RUN, mask.shape[0]):
            persistent += int(np.count_nonzero(always_marked)) * (z.stop - z.start)
    total = sum(prod(shape_of(region)) for region in regions)
    return marked / total, persistent / total, is_exact, sorted(zs)
