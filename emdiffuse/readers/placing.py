"""Find where a volume lies in labels or a mask, from what their files record; see `stores.placement`.

Labels that emdiffuse wrote record their own placement. Others were drawn on one of the grids that the volume
has passed through: the raw file, its crop, or the volume itself. That is the first grid of which one of these
holds, in this order:

1. It has their shape, and no stated size or position contradicts that.
2. By their voxel size, they cover the same region.
3. It is the raw file, in which their voxel size and position place them.

Only a tissue mask may have any resolution without stating it, and a single image of it applies to all slices.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import takewhile
from math import floor, isclose
from typing import NamedTuple

import numpy as np

from emdiffuse.readers.contents import times
from emdiffuse.readers.reasons import warn_once
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.placement import TOLERANCE, Mapping, Placement, Step, VoxelGrid, nearest

DISTORTION = 1.1
"""Largest ratio of a mask's scales along y and x, beyond what rounding explains."""
STATE_SIZE = "save it with its voxel size and position"


class Stage(NamedTuple):
    """A `grid` that a volume has passed through, the `file` that it is of, and the `steps` that followed."""

    grid: VoxelGrid
    file: VoxelGrid
    steps: tuple[Step, ...]


class Along(NamedTuple):
    """Where voxel i of a grid lies along one axis of a layer: at ``start + scale * i``."""

    start: float = 0.0
    scale: float = 1.0


def locate(
    layer: Placement, volume: Placement, name: str, tissue: bool = False, remedy: str = STATE_SIZE
) -> Mapping:
    """Return the mapping from a volume to a layer of labels or a mask, which messages call `name`.

    Raises `DataError`, with the `remedy`, if the files do not say enough, or place the layer elsewhere.
    """
    earliest = _earliest(layer).raw
    first = Stage(earliest, earliest, layer.all_steps)
    if mapping := _by_shape(first, volume):
        return mapping
    own = Stage(volume.raw, volume.raw, volume.steps)
    if layer.earlier and (reverse := _by_shape(own, layer)):
        return Mapping(tuple((step, not back) for step, back in reversed(reverse.moves)))
    stages = list(_stages(volume))[: len(volume.grids)]
    if first.grid.has_pixel_size and volume.raw.has_pixel_size:
        stage, fit, rounded = _by_size(first.grid, stages, name, tissue, remedy)
    elif tissue and not first.grid.has_position:
        stage, fit = _stretched(first.grid, stages, name)
        rounded = True
    else:
        lacking = "it states"
        if first.grid.has_pixel_size:
            lacking = "these state"
            remedy = "give it their shape, or set `voxel_size`" if tissue else "give it their shape"
        raise DataError(
            f"{name}: its {times(first.grid.shape)} voxels are not the {times(volume.raw.shape)} of the "
            f"data, and {lacking} no voxel size; {remedy}"
        )
    moves = Mapping.backwards((fit, *stage.steps)).moves
    return Mapping(moves, rounded).then(first.steps)


def require_overlap(mapping: Mapping, layer: Placement, volume: Placement, name: str) -> None:
    """Refuse a layer that lies outside a volume, and warn if it covers only a part of it."""
    sides = zip(map(nearest, mapping.along_axes(volume.shape)), layer.shape, strict=True)
    covered = np.prod([np.mean((side >= 0) & (side < n)) for side, n in sides])
    if not covered:
        raise DataError(f"{name}: by its position, it lies outside the volume; give one of the same region")
    if covered < 1 and not mapping.rounded:
        warn_once("%s: by its position, it covers %.3g %% of the volume; the rest is 0", name, 100 * covered)


def _earliest(placement: Placement) -> Placement:
    return _earliest(placement.earlier) if placement.earlier else placement


def _stages(placement: Placement, later: tuple[Step, ...] = ()) -> Iterator[Stage]:
    """Yield the grids from the raw file to the volume, and then those that led to that file."""
    for number, grid in enumerate(placement.grids):
        yield Stage(grid, placement.raw, (*placement.steps[number:], *later))
    if placement.earlier:
        yield from _stages(placement.earlier, (*placement.steps, *later))


def _by_shape(first: Stage, volume: Placement) -> Mapping | None:
    """Return the mapping through a grid of the volume that is the `first` one of a layer, if there is one."""

    def shared(stage: Stage) -> int:
        pairs = zip(stage.steps, first.steps, strict=False)
        return len(list(takewhile(lambda pair: pair[0] == pair[1], pairs)))

    matches = [stage for stage in _stages(volume) if _is_same_grid(first.grid, stage)]
    if not matches:
        return None
    stage = max(matches, key=shared)
    common = shared(stage)
    return Mapping.backwards(stage.steps[common:]).then(first.steps[common:])


def _is_same_grid(layer: VoxelGrid, stage: Stage) -> bool:
    if layer.shape != stage.grid.shape:
        return False
    if not (layer.has_pixel_size and stage.grid.has_pixel_size):
        return True
    return _same_region(layer, stage, tissue=False) == Step(shape=layer.shape)


def _by_size(
    layer: VoxelGrid, stages: list[Stage], name: str, tissue: bool, remedy: str
) -> tuple[Stage, Step, bool]:
    """Return the grid in which its voxel size places a layer, the step to it, and whether they coincide."""
    for stage in stages:
        if fit := _same_region(layer, stage, tissue):
            return stage, fit, True
    first = stages[0]
    raw = first.grid
    if layer.shape == raw.shape and not layer.has_position:
        warn_once("%s: it has the shape of the raw data, so its different voxel size is ignored", name)
        return first, Step(shape=raw.shape), True
    z = _without_spacing(layer, raw, tissue) or _by_position(layer, raw, 0)
    if z is None:
        raise DataError(
            f"{name}: it has {layer.shape[0]} slices and the raw data have {raw.shape[0]}, but a slice "
            f"spacing is not stated; {remedy}"
        )
    return first, _step(raw, [z, _by_position(layer, raw, 1), _by_position(layer, raw, 2)]), False


def _same_region(layer: VoxelGrid, stage: Stage, tissue: bool) -> Step | None:
    """Return the step from a layer to a grid, if their voxel sizes and positions give them one region."""
    grid = stage.grid
    z = _without_spacing(layer, grid, tissue)
    if z is None and tissue and not (layer.voxel_size[0] and grid.voxel_size[0]):
        z = _stretch(layer.shape[0], grid.shape[0])
    axes = []
    for axis in range(3):
        along = z if z and axis == 0 else _same_extent(layer, grid, axis)
        if along is None or (along is not z and not _is_in_place(layer, stage, axis, along)):
            return None
        axes.append(along)
    return _step(grid, axes)


def _without_spacing(layer: VoxelGrid, grid: VoxelGrid, tissue: bool) -> Along | None:
    """Return the mapping along z where the numbers of slices settle it."""
    depth, slices = layer.shape[0], grid.shape[0]
    if depth == 1 and (tissue or slices == 1):
        return _stretch(1, slices)
    is_placed = layer.has_position and layer.voxel_size[0] and grid.voxel_size[0]
    return Along() if depth == slices and not is_placed else None


def _same_extent(layer: VoxelGrid, grid: VoxelGrid, axis: int) -> Along | None:
    """Return the mapping along an axis on which two grids differ by less than one of the larger voxels."""
    old, new = layer.voxel_size[axis], grid.voxel_size[axis]
    if not (old and new):
        return None
    factor = max(old, new) / min(old, new)
    factor = round(factor) if isclose(factor, round(factor), rel_tol=TOLERANCE) else factor
    coarse, fine = (layer.shape[axis], grid.shape[axis])[:: 1 if old >= new else -1]
    between_centres = (coarse - 1) * factor + 1
    if not between_centres - 0.999 < fine < (coarse + 0.999) * factor:
        return None
    lead = (factor - 1) / 2  # of the first coarse centre among the fine voxels
    if axis == 0:  # restored slices reach as far beyond the outer measured ones as these are thick
        lead = min(max((fine - between_centres) / 2, 0), lead)
    return Along(-lead / factor, 1 / factor) if old >= new else Along(lead, factor)


def _is_in_place(layer: VoxelGrid, stage: Stage, axis: int, along: Along) -> bool:
    """Return whether the position of a layer allows a mapping; precomputed rounds it by half a voxel."""
    stated = _by_position(layer, stage.grid, axis)
    if stated is None or not layer.has_position:
        return True
    if not stage.file.has_position and not _overlaps(layer, stage.file):  # the raw data have lost theirs
        return True
    scale = (_by_position(layer, stage.file, axis) or stated).scale
    return abs(stated.start - along.start) <= 0.501 * (1 if isclose(scale, 1) else 1 + scale)


def _overlaps(layer: VoxelGrid, grid: VoxelGrid) -> bool:
    axes = ((_by_position(layer, grid, axis), grid.shape[axis], layer.shape[axis]) for axis in range(3))
    return all(-along.scale * n < along.start < length for along, n, length in axes if along)


def _by_position(layer: VoxelGrid, grid: VoxelGrid, axis: int) -> Along | None:
    """Return the mapping along an axis as the files state it; None without voxel sizes."""
    old, new = layer.voxel_size[axis], grid.voxel_size[axis]
    if not (old and new):
        return None
    start = (grid.origin[axis] - layer.origin[axis]) / old
    scale = new / old
    if isclose(scale, 1, rel_tol=1e-6) and isclose(start % 1, 0.5, abs_tol=1e-3):  # one states a corner
        start = floor(grid.origin[axis] / new + 1e-3) - floor(layer.origin[axis] / old + 1e-3)
    if axis == 1 and not (layer.upright or grid.upright):
        start = layer.shape[1] - 1 - start - scale * (grid.shape[1] - 1)
    return Along(start, scale)


def _stretched(layer: VoxelGrid, stages: list[Stage], name: str) -> tuple[Stage, Step]:
    """Return the grid that a mask of unknown voxel size covers, the whole file or its crop, and the step."""
    regions: dict[tuple[int, ...], Stage] = {}
    region = stages[0].grid.shape
    for stage, step in zip(stages, (None, *stages[0].steps), strict=True):
        region = step.shape if step and step.scale == (1, 1, 1) else region
        if _has_proportions(layer, stage.grid):
            regions.setdefault(region if layer.shape[0] > 1 else region[1:], stage)
    candidates = list(regions.values())
    for axes in (slice(1, 3), slice(0, 1)):
        candidates = [each for each in candidates if each.grid.shape[axes] == layer.shape[axes]] or candidates
    if not candidates:
        raise DataError(
            f"{name}: a tissue mask of {times(layer.shape[1:])} pixels does not have the proportions of "
            f"slices of {times(stages[0].grid.shape[1:])}; give one of the same region, or {STATE_SIZE}"
        )
    if len(candidates) > 1:
        raise DataError(
            f"{name}: without voxel sizes, this mask could cover the whole file or only the crop; "
            f"{STATE_SIZE}, or give it the pixels of either"
        )
    grid = candidates[0].grid
    return candidates[0], _step(grid, list(map(_stretch, layer.shape, grid.shape)))


def _has_proportions(layer: VoxelGrid, grid: VoxelGrid) -> bool:
    scales = [((m - 1) / n, (m + 1) / n) for m, n in zip(layer.shape[1:], grid.shape[1:], strict=True)]
    return max(low for low, _ in scales) <= DISTORTION * min(high for _, high in scales)


def _stretch(layer_length: int, length: int) -> Along:
    return Along((layer_length / length - 1) / 2, layer_length / length)


def _step(grid: VoxelGrid, axes: Sequence[Along | None]) -> Step:
    start, scale = zip(*filter(None, axes), strict=True)
    return Step(shape=grid.shape, start=start, scale=scale)
