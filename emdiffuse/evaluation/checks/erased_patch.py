"""Find a small patch of dense tissue that a result has erased, although it keeps the tissue around it.

A larger region would average such a patch away; see `section`. Empty resin is rightly left blank, so a patch
counts only if it has lost far more than noise can explain, or if it is stained, as a mitochondrion is.
"""

from typing import Any, NamedTuple

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from emdiffuse.imaging.kept_detail import CELL_SIDE, Detail
from emdiffuse.imaging.medians import median
from emdiffuse.imaging.polarity import BRIGHT_MEMBRANE_THRESHOLD, membrane_darkness
from emdiffuse.imaging.resampling import block_means

PATCH_CELLS = 2
"""Side of a patch, in cells."""
MIN_RELATIVE_LOSS = 1.7
"""Multiple of the median loss, relative to the noise, from which a patch stands out."""
MIN_LOSS_PER_NOISE = 3.0
"""Multiple of the noise from which a loss is tissue. Sound results of real images reach 2.2."""
MAX_KEPT_IN_FOG = 0.45
"""Fraction of its detail below which such a patch counts as erased."""
MAX_KEPT_IF_STAINED = 0.22
"""The same for a stained patch, whose texture may be as weak as the bound on the noise."""
MIN_KEPT_AROUND = 0.8
"""Fraction that the median patch must keep for a stained one to look blank beside it."""
MIN_RELATIVE_POWER = 0.2
"""Detail, relative to the median, below which a stained patch was plain before."""
MIN_STAIN = 0.3
"""Standard deviations of the image by which a stained patch differs from the median, as membranes do."""


class ErasedPatch(NamedTuple):
    """The `detail` of a patch, its central pixel (y, x), and the fraction that the median patch keeps."""

    detail: Detail
    centre: tuple[int, int]
    kept_around: float


@np.errstate(invalid="ignore", divide="ignore")  # patches that were not compared are NaN
def find_erased_patch(measured: NDArray[Any], cells: Detail) -> ErasedPatch | None:
    """Return the erased patch that keeps least, if any, given an image (y, x) and the detail in its cells."""
    patches = cells.in_squares(PATCH_CELLS)
    is_compared = patches.power > 0
    if min(cells.power.shape) < PATCH_CELLS or not is_compared.any():
        return None
    kept = patches.kept
    kept_around = float(np.median(kept[is_compared]))
    loss = patches.lost / patches.noise
    stands_out = loss > MIN_RELATIVE_LOSS * np.median(loss[is_compared])
    had_detail = patches.power > MIN_RELATIVE_POWER * np.median(patches.power[is_compared])

    is_erased = stands_out & had_detail & (loss > MIN_LOSS_PER_NOISE) & (kept < MAX_KEPT_IN_FOG)
    is_blank = stands_out & had_detail & (kept < MAX_KEPT_IF_STAINED)
    if kept_around > MIN_KEPT_AROUND and is_blank.any():
        is_erased |= is_blank & _is_stained(measured, cells.power > 0)
    if not is_erased.any():
        return None
    row, column = np.unravel_index(np.where(is_erased, kept, np.inf).argmin(), kept.shape)
    y, x = (int((index + PATCH_CELLS / 2) * CELL_SIDE) for index in (row, column))
    return ErasedPatch(Detail(*(float(values[row, column]) for values in patches)), (y, x), kept_around)


def _is_stained(measured: NDArray[Any], is_compared: NDArray[np.bool_]) -> NDArray[np.bool_]:
    """Return which patches differ from the median brightness in the direction of the membranes."""
    tissue = is_compared.repeat(CELL_SIDE, 0).repeat(CELL_SIDE, 1)
    image = measured[: tissue.shape[0], : tissue.shape[1]].astype(np.float32)
    sign = 1 if membrane_darkness(image, tissue) < BRIGHT_MEMBRANE_THRESHOLD else -1
    stain = sign * (block_means(image, CELL_SIDE) - median(image[tissue])) / image[tissue].std()
    means = sliding_window_view(stain, (PATCH_CELLS, PATCH_CELLS)).mean((2, 3))
    return np.asarray(means > MIN_STAIN)
