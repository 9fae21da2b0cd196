"""Choose the pairs of neighbouring slices in which the alignment of a long stack is measured.

Every pair is compared cheaply, by the phase correlation of one small window. In each group of slices, the one
that is farthest from the line between its neighbours is chosen, and the pair that matches worst. A single
jump or loss is thus found wherever it lies.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import pairwise

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, central_slice
from emdiffuse.imaging.fill import fill
from emdiffuse.imaging.phase_correlation import Spectrum, peak, phase_correlation, spectrum_of
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.runtime.progress import progress

ALL_PAIRS = 64
"""Number of pairs up to which all are chosen."""
GROUP = 16
"""Number of pairs among which the worst are chosen."""
SIDE = 256
"""Side of the window, in pixels."""
SIGNIFICANCE = 5.5
"""Height in standard deviations that a peak must have for its shift to count."""


def chosen_pairs(array: Voxels, field: Box, missing: Collection[int]) -> list[int]:
    """Return the first slice of each pair to measure, judging by the centre of a `field` (y, x)."""
    count = array.shape[0] - 1
    if count <= ALL_PAIRS:
        return list(range(count))
    shifts, heights = _compare_neighbours(array, field, missing)
    shifts[heights < SIGNIFICANCE] = np.nan
    bends = np.nan_to_num(np.hypot(*np.diff(shifts, axis=0, prepend=np.nan).T), nan=-1)
    # Resin matches badly too, but so do the pairs beside it.
    around = np.pad(np.nan_to_num(heights), 1, "reflect")
    drops = np.nan_to_num(np.maximum(around[:-2], around[2:]) - heights, nan=-np.inf)

    chosen = set()
    for start in range(0, count, GROUP):
        group = slice(start, start + GROUP)
        displaced = start + int(bends[group].argmax())
        chosen |= {max(displaced - 1, 0), displaced, start + int(drops[group].argmax())}
    return sorted(chosen)


def without_padding_edge(image: NDArray[np.generic]) -> NDArray[np.float32]:
    """Return an image whose padding has its mean value, because that edge does not move with the tissue."""
    values = image.astype(np.float32)
    padding = fill(values)
    if not padding.all():
        values[padding] = values[~padding].mean()
    return values


def _compare_neighbours(
    array: Voxels, field: Box, missing: Collection[int]
) -> tuple[NDArray[np.float64], NDArray[np.float64]]:
    """Return the shift (y, x) from each slice to the next, and the height of its peak; NaN for blanks."""
    count = array.shape[0] - 1
    shifts = np.full((count, 2), np.nan)
    heights = np.full(count, np.nan)
    pairs = pairwise(_spectra(array, field, missing))
    for z, (first, second) in enumerate(progress(pairs, count, "comparing neighbours", "slice pair")):
        if first is not None and second is not None:
            surface = phase_correlation(first, second)
            shifts[z] = peak(surface)
            heights[z] = surface.max() / (surface.std() + 1e-12)
    return shifts, heights


def _spectra(array: Voxels, field: Box, missing: Collection[int]) -> Iterator[Spectrum | None]:
    """Yield the spectrum of the window in each slice; None if it is missing or blank."""
    window = [central_slice(side.stop - side.start, SIDE, side.start) for side in field]
    depth = array.shape[0]
    for start in range(0, depth, GROUP):  # slices are read together, because they share chunks
        slab = np.nan_to_num(array[(slice(start, min(start + GROUP, depth)), *window)])
        for z, image in enumerate(slab, start):
            is_blank = z in missing or image.min() == image.max()
            yield None if is_blank else spectrum_of(without_padding_edge(image), taper=0.5)
