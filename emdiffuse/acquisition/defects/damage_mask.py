"""Check the user's mask of damaged regions, and say how much it marks.

A mask that marks the intact tissue, or all its classes, would replace measured pixels by copies of the
damage. Such a mask marks most of the stack, or the same region in one slice after another.
"""

from __future__ import annotations

from functools import partial
from math import prod

import numpy as np

from emdiffuse.acquisition.defects.local_repair import REACH
from emdiffuse.acquisition.defects.thumbnails import READ_DEPTH, Area
from emdiffuse.core.boxes import ceil_to, shape_of
from emdiffuse.readers.base import Source
from emdiffuse.readers.labels import random_cells
from emdiffuse.readers.reasons import warn_once
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.runtime.mentions import announce

MAX_MARKED, MAX_PERSISTENT = 0.5, 0.01
"""Largest plausible fractions of a stack that are marked, and that are marked through `RUN` slices."""
RUN = 2 * REACH + 1
"""Number of consecutive damaged slices whose middle one has no intact pixel within reach."""
MAX_READ = 2**28
"""Number of voxels above which only a sample of a mask is read."""
SIDE = 256
"""Side of the regions of that sample, in pixels."""


def check_damage_mask(source: Source, mask: Source, journal: Journal = NO_JOURNAL) -> list[int]:
    """Refuse an implausible mask of a source, or state the fraction that it marks and return its slices.

    Of a large mask, only a conversion with its `journal` reads more than a sample.
    """
    marked, persistent, exact, zs = _coverage(mask)
    if journal.folder and not exact:
        search = partial(_are_marked, mask)
        by_slice = journal.map(
            "marked", search, mask.shape[0], f"reading {mask.name}", "slice", size=READ_DEPTH
        )
        zs = np.flatnonzero(by_slice).tolist()
    share = f"{'' if exact else 'about '}{100 * marked:.3g} % of {source.name}"
    if marked > MAX_MARKED or persistent > max(MAX_PERSISTENT, marked / 2):
        raise DataError(
            f"{mask.name}: this mask marks {share} as damaged, which leaves too little to fill it in from; "
            "give a mask that is 0 wherever the stack is intact"
        )
    if not zs:
        warn_once("%s: this mask marks %s; check that it is not 0 where there is damage", mask.name, share)
        return []
    announce("%s: %s is marked as damaged, and is filled in from the neighbouring slices", mask.name, share)
    if persistent:
        message = "%s: pixels stay as they are if they are also marked in the %d slices on both sides"
        warn_once(message, mask.name, REACH)
    return zs


def _are_marked(mask: Source, zs: range) -> list[bool]:
    return [bool(image.any()) for image in Area.of(mask.valid).read(mask, zs)]


def _coverage(mask: Source) -> tuple[float, float, bool, list[int]]:
    """Return the fractions marked at all and through `RUN` slices, whether they are exact, and the slices."""
    cell = list(map(ceil_to, (RUN, SIDE, SIDE), mask.block))
    exact = prod(mask.shape) <= MAX_READ
    most = MAX_READ if exact else max(MAX_READ // prod(cell), 3)
    regions = sorted(random_cells(mask.shape, cell, most))  # in the order of the file
    marked = persistent = 0
    zs: set[int] = set()
    for z, y, x in regions:
        throughout = np.ones(shape_of((y, x)), np.bool_)
        for first in range(z.start, z.stop, mask.block[0]):
            values = mask.read(first, min(first + mask.block[0], z.stop), y, x)
            marked += int(np.count_nonzero(values))
            zs.update((first + np.flatnonzero(values.any((1, 2)))).tolist())
            throughout &= values.all(axis=0)
        if z.stop - z.start >= min(RUN, mask.shape[0]):
            persistent += int(np.count_nonzero(throughout)) * (z.stop - z.start)
    total = sum(prod(shape_of(region)) for region in regions)
    return marked / total, persistent / total, exact, sorted(zs)
