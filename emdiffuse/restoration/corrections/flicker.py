"""Remove the bands that slices of different brightness leave in a side view.

A network sees only four slices and a small field, in which it cannot tell a brighter section from brighter
tissue. The flicker of a whole slice is therefore removed by its intensity range: the network sees the slice
scaled by its matched range, and the result is mapped back by its steady one (`intensities.matched_ranges`).
Without matched ranges (`Plan.matched_ranges`), a slice is scaled by the median of the ranges around it.

The cells of a wide slice then lose their own flicker (`local_flicker`).
What remains is the shading within a slice, which is brought to the median of the slices around it.
A median along z keeps a steady drift and a lasting step. A median across cells keeps structures that only
one slice shows, if they are narrower than about 100 pixels. Shading is in network units.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from emdiffuse.config import MINIMUM_FACTOR
from emdiffuse.core.boxes import Box
from emdiffuse.restoration.corrections.cells import CELL, RADIUS, cell_moments, cells_around, smooth_cells
from emdiffuse.restoration.corrections.local_flicker import LocalFlicker, local_flicker
from emdiffuse.restoration.planning.plan import Plan
from emdiffuse.stores.intensity import Intensity, firm_threshold, to_unit
from emdiffuse.stores.volume import Volume

REACH = 2
"""Slices, and cells, on each side that a median is taken over."""
SURROUNDINGS = (RADIUS + REACH + 2) * CELL
"""Pixels around a tile from which its shading is measured."""
TOLERANCE = 0.03
"""Difference in local brightness that is attributed to the tissue."""


def reference_slices(z: int, count: int) -> list[int]:
    """Return the slices whose median brightness slice z gets; it is in their middle."""
    return [min(max(n, 0), count - 1) for n in range(z - REACH, z + REACH + 1)]


def with_steady_ranges(plan: Plan, volume: Volume) -> Volume:
    """Return the input with the ranges by which the network sees it."""
    if plan.matched_ranges and volume.intensity.matched:
        return plan.scaled(volume)
    if not plan.corrects_slices:
        return volume
    ranges = volume.intensity.ranges
    padded = np.pad(ranges, ((0, 0), (REACH, REACH)), mode="edge")
    steady = np.median(sliding_window_view(padded, 2 * REACH + 1, axis=1), -1)
    lows, highs = np.where([plan.corrects(z) for z in range(ranges.shape[1])], steady, ranges).tolist()
    intensity = Intensity.model_validate(volume.intensity.as_facts() | {"lows": lows, "highs": highs})
    return replace(volume, facts=volume.facts.but(intensity=intensity))


def result_intensity(plan: Plan, volume: Volume) -> Intensity:
    """Return the ranges by which the result is mapped back at the input slices."""
    intensity = with_steady_ranges(plan, volume).intensity
    if _removes_flicker(plan, intensity):
        intensity = intensity.with_ranges(_steady(plan, intensity))
    if plan.matched_ranges:  # They follow each slice's flicker, which a cubic would exaggerate.
        return intensity.as_linear()
    return intensity


def without_flicker(plan: Plan, volume: Volume, z: int, sides: Box) -> NDArray[Any]:
    """Return pixels of a slice with the brightness and contrast that the result has there."""
    values: NDArray[Any] = volume.array[(slice(z, z + 1), *sides)][0]
    share = removed_share(plan)
    if share and (local := local_flicker(plan, volume, z, sides)):
        scaling = volume.intensity.at(z)
        correction = local.correction(to_unit(values, scaling), *(np.r_[side] for side in sides))
        values = values + correction * (share * scaling.sign * scaling.span / 2)
    if not _removes_flicker(plan, volume.intensity):
        return values
    low, high = volume.intensity.ranges[:, z]
    steady_low, steady_high = _steady(plan, volume.intensity, slice(z, z + 1))[:, 0]
    if (low, high) == (steady_low, steady_high):
        return values
    gain = (steady_high - steady_low) / (high - low)
    return np.asarray((values.astype(np.float64) - low) * gain + steady_low)


def _removes_flicker(plan: Plan, intensity: Intensity) -> bool:
    return intensity.steady is not None and removed_share(plan) > 0


def removed_share(plan: Plan) -> float:
    """Return the share of the flicker that is removed; none if slices must be reproduced as measured.

    Cubic voxels keep their flicker, so the share grows with the width of narrow gaps.
    """
    if not plan.matched_ranges:
        return 0.0
    if plan.trust is not None:
        return plan.sampler.strength
    if plan.blended and plan.grid.z.thick and not plan.sampler.consistent:
        return plan.sampler.strength * float(np.interp(float(plan.factor), (1, MINIMUM_FACTOR), (0, 1)))
    return 0.0


def _steady(plan: Plan, intensity: Intensity, slices: slice = slice(None)) -> NDArray[np.float64]:
    """Return the ranges (2, N) without the `removed_share` of the flicker."""
    assert intensity.steady is not None
    matched = intensity.ranges[:, slices]
    steady = np.array([side[slices] for side in intensity.steady])
    return np.asarray(matched + removed_share(plan) * (steady - matched))


def cell_means(
    volume: Volume, z: int, origin: tuple[int, int], shape: tuple[int, int], local: LocalFlicker | None
) -> NDArray[np.float64]:
    """Return the mean of a slice in the cells that `flicker` needs for a tile; outer cells are repeated."""
    wanted = cells_around(origin, shape, RADIUS + REACH)
    rows, columns = (
        np.clip(cells, side.start // CELL, (side.stop - 1) // CELL)
        for cells, side in zip(wanted, volume.valid, strict=True)
    )
    count, total, _ = cell_moments(
        volume, z, range(rows[0], rows[-1] + 1), range(columns[0], columns[-1] + 1), local
    )
    return (total / np.maximum(count, 1))[np.ix_(rows - rows[0], columns - columns[0])]


def flicker(volume: Volume, means: Sequence[NDArray[np.float64]]) -> NDArray[np.float64]:
    """Return by how much the middle one of some slices is too bright, from their `cell_means`.

    The result has the cells of the tile, and one more on each side.
    """
    excess = means[REACH] - np.median(means, 0)
    widespread = np.median(sliding_window_view(excess, (2 * REACH + 1,) * 2), (2, 3))
    weight, total = smooth_cells(np.stack([np.ones_like(widespread), widespread]))
    # a field with fewer cells than the median takes gives less evidence
    filled = [min((side.stop - side.start) / (CELL * (2 * REACH + 1)), 1) for side in volume.valid]
    return firm_threshold(total / weight, TOLERANCE / np.sqrt(np.prod(filled)))
