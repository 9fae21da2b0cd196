"""A side view of a part of a volume at its real slice spacing, for the picture of a check."""

from __future__ import annotations

from fractions import Fraction
from itertools import takewhile
from math import ceil

import numpy as np

from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.baselines import interpolate
from emdiffuse.evaluation.checks.left_out import Image, LeftOutSlice, Restore
from emdiffuse.imaging.warping import smoothed
from emdiffuse.stores.volume import Volume

DEPTH, ROWS = 96, 64
"""Height of the view, and rows that the methods see around it, in voxels."""


def side_view(
    volume: Volume, factor: Fraction, restore: Restore, place: LeftOutSlice, baseline: str
) -> dict[str, Image]:
    """Return the xz plane through a tested place: measured (``input``), by the `baseline`, and restored."""
    z, y, x = place.window
    first, stop = _slices_around(z, ceil(DEPTH / 2 / factor), volume)
    top = max((y.start + y.stop - ROWS) // 2, y.start)
    slices = volume.array[(slice(first, stop), slice(top, min(top + ROWS, y.stop)), x)]
    grid = SliceGrid(len(slices), factor, thickness=Fraction(volume.facts.thickness).limit_denominator(1000))
    zs, (kind, sigma) = range(grid.length), place.smoothing if baseline == "smoothed" else (baseline, 0)
    sigma /= 2  # it was tuned on gaps that are twice as wide
    interpolated = interpolate(slices.astype(np.float32), grid, zs, kind)
    volumes = {
        "input": interpolate(slices, grid, zs, "nearest"),
        baseline: np.stack([smoothed(plane, sigma) for plane in interpolated]) if sigma else interpolated,
        "restored": restore(slices, grid, slice(0, grid.length)),
    }
    return {name: values[:, slices.shape[1] // 2].astype(np.float32) for name, values in volumes.items()}


def _slices_around(z: int, reach: int, volume: Volume) -> tuple[int, int]:
    """Return the range of slices within `reach` of one, up to the nearest that are missing."""

    def is_present(number: int) -> bool:
        return 0 <= number < volume.array.shape[0] and number not in volume.facts.missing

    ends = (list(takewhile(is_present, range(z, z + sign * (reach + 1), sign)))[-1] for sign in (-1, 1))
    return next(ends), next(ends) + 1
