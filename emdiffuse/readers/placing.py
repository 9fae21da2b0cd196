"""Find where a volume lies in labels or a mask, from what their files record; see `stores.placement`.

* A *layer* is a stack of labels or a mask that is to be laid over a volume.
* A *grid* (`VoxelGrid`) is a shape with a voxel size and a position. A *step* (`GridStep`) is a crop, an
  alignment or a resampling, which makes a new grid from an earlier one.
* A `Placement` holds the grid of a file (`raw`) and the `steps` from there to the volume. If emdiffuse wrote
  that file, `earlier` is the placement that the file itself records.
* A *fit* is the step that leads from the grid of a layer to one of the grids of the volume.

A layer that emdiffuse wrote records its own placement. Any other was drawn on one of the grids that the
volume has passed through: the raw file, its crop, or the volume itself. The first grid that meets one of
these conditions is chosen, in this order:

1. The grid has the shape of the layer, and no stated voxel size or position contradicts that.
2. Judging by their voxel sizes, the grid and the layer cover the same region.
3. The grid is that of the raw file, and the layer's voxel size and position place it there.

Arrays are compared as they are stored, and refused if their files state opposite `Directions`.

Only a tissue mask may have any resolution without stating it. If such a mask is a single image, it applies to
all slices.
"""

from collections.abc import Iterator, Sequence
from itertools import takewhile
from math import floor, isclose
from typing import NamedTuple

import numpy as np

from emdiffuse.readers.contents import format_shape
from emdiffuse.readers.reasons import warn_once
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.placement import (
    VOXEL_SIZE_TOLERANCE,
    CoordinateMap,
    GridStep,
    Placement,
    VoxelGrid,
    nearest_voxel,
)

MAX_SCALE_RATIO = 1.1
"""Largest ratio of a mask's scales along y and x, beyond what rounding explains."""
VOXEL_SIZE_ADVICE = "save it with its voxel size and position"
DIRECTIONS_ADVICE = "save it with the orientation of the volume, or as a TIFF if the two arrays already match"


class GridStage(NamedTuple):
    """A grid that a volume has passed through.

    * file: grid of the whole file from which this grid derives.
    * steps: the crops, alignments and resamplings that lead from this grid to the volume.
    """

    grid: VoxelGrid
    file: VoxelGrid
    steps: tuple[GridStep, ...]


class AxisMap(NamedTuple):
    """A map along one axis: voxel i of a grid lies at ``start + scale * i`` in a layer."""

    start: float = 0.0
    scale: float = 1.0


def locate_layer(
    layer: Placement, volume: Placement, name: str, tissue: bool = False, remedy: str = VOXEL_SIZE_ADVICE
) -> CoordinateMap:
    """Return the mapping from a volume to a layer of labels or a mask.

    Raises `DataError` if the metadata are insufficient, or put the layer elsewhere.

    * name: how messages refer to the layer.
    * tissue: whether it is a tissue mask, which may have any resolution without stating it.
    * remedy: the advice in the error message.
    """
    original_grid = original_placement(layer).raw
    _require_same_directions(original_grid, original_placement(volume).raw, name)
    # The layer may derive from one of the volume's grids.
    layer_stage = GridStage(original_grid, original_grid, layer.all_steps)
    if mapping := _match_by_shape(layer_stage, volume):
        return mapping
    # Or the volume may derive from one of the layer's grids. Then map the other way, and invert the map.
    volume_stage = GridStage(volume.raw, volume.raw, volume.steps)
    if layer.earlier and (reverse := _match_by_shape(volume_stage, layer)):
        return CoordinateMap(
            tuple((step, not is_backwards) for step, is_backwards in reversed(reverse.moves))
        )
    # Otherwise they share no grid, so match them by voxel size, or a tissue mask by its proportions.
    # `rounded` says whether the layer and the matching grid cover the same region, up to rounding.
    stages = list(_grid_stages(volume))[: len(volume.grids)]  # without the grids of earlier files
    if layer_stage.grid.has_pixel_size and volume.raw.has_pixel_size:
        stage, fit, rounded = _match_by_voxel_size(layer_stage.grid, stages, name, tissue, remedy)
    elif tissue and not layer_stage.grid.has_position:
        stage, fit = _match_by_proportions(layer_stage.grid, stages, name)
        rounded = True
    else:
        subject = "it states"
        if layer_stage.grid.has_pixel_size:
            subject = "these state"
            remedy = "give it their shape, or set `voxel_size`" if tissue else "give it their shape"
        raise DataError(
            f"{name}: its {format_shape(layer_stage.grid.shape)} voxels are not the "
            f"{format_shape(volume.raw.shape)} of the data, and {subject} no voxel size; {remedy}"
        )
    # Go back from the volume to the layer's original grid, and then forwards through the layer's own steps.
    moves = CoordinateMap.backwards((fit, *stage.steps)).moves
    return CoordinateMap(moves, rounded).then(layer_stage.steps)


def require_overlap(mapping: CoordinateMap, layer: Placement, volume: Placement, name: str) -> None:
    """Refuse a layer that lies outside a volume, and warn if it covers only a part of it."""
    indices = [nearest_voxel(positions) for positions in mapping.along_axes(volume.shape)]
    sides = zip(indices, layer.shape, strict=True)
    coverage = np.prod([np.mean((side >= 0) & (side < n)) for side, n in sides])
    if not coverage:
        raise DataError(f"{name}: by its position, it lies outside the volume; give one of the same region")
    if coverage < 1 and not mapping.rounded:
        warn_once("%s: by its position, it covers %.3g %% of the volume; the rest is 0", name, 100 * coverage)


def _require_same_directions(layer: VoxelGrid, volume: VoxelGrid, name: str) -> None:
    """Refuse a layer that may be mirrored against a volume; either its array or its header may be wrong."""
    if layer.directions and volume.directions and (axes := layer.directions.opposed_axes(volume.directions)):
        raise DataError(
            f"{name}: its direction along {' and '.join(axes)} is opposite to that of the volume, so it may "
            f"be mirrored; {DIRECTIONS_ADVICE}"
        )
    is_oriented = volume.directions is not None and any(volume.directions.signs)
    is_placed_backwards = layer.has_backward_axis and layer.has_position and volume.has_pixel_size
    if is_placed_backwards and not is_oriented and _overlaps(layer, volume):
        raise DataError(
            f"{name}: its position is counted along a backward direction, but the volume states no "
            f"directions, so it may be mirrored; {DIRECTIONS_ADVICE}"
        )


def original_placement(placement: Placement) -> Placement:
    """Return the placement that begins with the earliest file."""
    return original_placement(placement.earlier) if placement.earlier else placement


def _grid_stages(placement: Placement, later_steps: tuple[GridStep, ...] = ()) -> Iterator[GridStage]:
    """Yield the grids from the raw file to the volume, and then those that led to that file."""
    for number, grid in enumerate(placement.grids):
        yield GridStage(grid, placement.raw, (*placement.steps[number:], *later_steps))
    if placement.earlier:
        yield from _grid_stages(placement.earlier, (*placement.steps, *later_steps))


def _match_by_shape(layer_stage: GridStage, volume: Placement) -> CoordinateMap | None:
    """Return the mapping through a grid of the volume that equals the layer's original grid, if any."""

    def count_common_steps(stage: GridStage) -> int:
        pairs = zip(stage.steps, layer_stage.steps, strict=False)
        return len(list(takewhile(lambda pair: pair[0] == pair[1], pairs)))

    matches = [stage for stage in _grid_stages(volume) if _is_same_grid(layer_stage.grid, stage)]
    if not matches:
        return None
    # Steps that the layer and the volume have both taken cancel out, so prefer the stage with most of them.
    stage = max(matches, key=count_common_steps)
    common = count_common_steps(stage)
    return CoordinateMap.backwards(stage.steps[common:]).then(layer_stage.steps[common:])


def _is_same_grid(layer: VoxelGrid, stage: GridStage) -> bool:
    if layer.shape != stage.grid.shape:
        return False
    if not (layer.has_pixel_size and stage.grid.has_pixel_size):
        return True
    # A step that states only a shape is the identity.
    return _step_if_same_region(layer, stage, tissue=False) == GridStep(shape=layer.shape)


def _match_by_voxel_size(
    layer: VoxelGrid, stages: list[GridStage], name: str, tissue: bool, remedy: str
) -> tuple[GridStage, GridStep, bool]:
    """Locate a layer by its voxel size.

    Return the matching stage, the step from the layer to its grid, and whether both cover the same region.
    """
    for stage in stages:
        if fit := _step_if_same_region(layer, stage, tissue):
            return stage, fit, True
    # The layer covers the same region as none of the grids, so place it in the raw file.
    raw_stage = stages[0]
    raw = raw_stage.grid
    if layer.shape == raw.shape and (not layer.has_position or np.allclose(layer.origin, raw.origin)):
        warn_once("%s: it has the shape of the raw data, so its different voxel size is ignored", name)
        return raw_stage, GridStep(shape=raw.shape), True
    z = _z_map_from_depths(layer, raw, tissue) or _map_from_position(layer, raw, axis=0)
    if z is None:
        raise DataError(
            f"{name}: it has {layer.shape[0]} slices and the raw data have {raw.shape[0]}, but a slice "
            f"spacing is not stated; {remedy}"
        )
    y = _map_from_position(layer, raw, axis=1)
    x = _map_from_position(layer, raw, axis=2)
    return raw_stage, _step_from_maps(raw, [z, y, x]), False


def _step_if_same_region(layer: VoxelGrid, stage: GridStage, tissue: bool) -> GridStep | None:
    """Return the step from a layer to a grid if both cover the same region, and otherwise None."""
    grid = stage.grid
    # Along z, the numbers of slices may decide. A tissue mask is stretched if a slice spacing is unknown.
    z_map = _z_map_from_depths(layer, grid, tissue)
    if z_map is None and tissue and not (layer.voxel_size[0] and grid.voxel_size[0]):
        z_map = _resizing_map(layer.shape[0], grid.shape[0])
    axis_maps = []
    # Along every other axis, both the extent and the position must agree.
    for axis in range(3):
        axis_map = z_map if z_map and axis == 0 else _map_if_same_extent(layer, grid, axis)
        if axis_map is None or (axis_map is not z_map and not _position_agrees(layer, stage, axis, axis_map)):
            return None
        axis_maps.append(axis_map)
    return _step_from_maps(grid, axis_maps)


def _z_map_from_depths(layer: VoxelGrid, grid: VoxelGrid, tissue: bool) -> AxisMap | None:
    """Return the map along z if the numbers of slices alone determine it."""
    layer_depth = layer.shape[0]
    grid_depth = grid.shape[0]
    if layer_depth == 1 and (tissue or grid_depth == 1):
        return _resizing_map(1, grid_depth)
    has_z_position = layer.has_position and layer.voxel_size[0] and grid.voxel_size[0]
    return AxisMap() if layer_depth == grid_depth and not has_z_position else None


def _map_if_same_extent(layer: VoxelGrid, grid: VoxelGrid, axis: int) -> AxisMap | None:
    """Return the map along an axis if the extents of two grids differ by less than one coarse voxel."""
    layer_size = layer.voxel_size[axis]
    grid_size = grid.voxel_size[axis]
    if not (layer_size and grid_size):
        return None
    factor = max(layer_size, grid_size) / min(layer_size, grid_size)
    factor = round(factor) if isclose(factor, round(factor), rel_tol=VOXEL_SIZE_TOLERANCE) else factor
    coarser, finer = (layer, grid) if layer_size >= grid_size else (grid, layer)
    coarse_length = coarser.shape[axis]
    fine_length = finer.shape[axis]
    # The fine grid must span the centres of the coarse voxels, and exceed their extent by less than one
    # coarse voxel. Lengths are in fine voxels, and 0.999 stands for "less than one".
    centre_span = (coarse_length - 1) * factor + 1
    if not centre_span - 0.999 < fine_length < (coarse_length + 0.999) * factor:
        return None
    offset = (factor - 1) / 2  # position of the first coarse centre, in fine voxels
    if axis == 0:
        # How far restored slices extend beyond the outer measured ones depends on the slice thickness. So
        # the fine slices beyond the outer coarse centres are divided equally between both ends.
        offset = min(max((fine_length - centre_span) / 2, 0), offset)
    return AxisMap(-offset / factor, 1 / factor) if layer_size >= grid_size else AxisMap(offset, factor)


def _position_agrees(layer: VoxelGrid, stage: GridStage, axis: int, axis_map: AxisMap) -> bool:
    """Return whether the stated position of a layer agrees with a map along an axis.

    The tolerance is just over half a voxel, because the precomputed format rounds positions to whole voxels.
    If the layer and the raw file differ in voxel size, half a voxel of each is allowed.
    """
    stated = _map_from_position(layer, stage.grid, axis)
    if stated is None or not layer.has_position:
        return True
    # If the raw file has lost its position and the layer lies outside it, the two cannot be compared.
    if not stage.file.has_position and not _overlaps(layer, stage.file):
        return True
    scale = (_map_from_position(layer, stage.file, axis) or stated).scale
    tolerance = 0.501 * (1 if isclose(scale, 1) else 1 + scale)  # in voxels of the layer
    return abs(stated.start - axis_map.start) <= tolerance


def _overlaps(layer: VoxelGrid, grid: VoxelGrid) -> bool:
    """Return whether a layer and a grid overlap, judging by their stated positions."""
    for axis in range(3):
        axis_map = _map_from_position(layer, grid, axis)
        if axis_map and not -axis_map.scale * grid.shape[axis] < axis_map.start < layer.shape[axis]:
            return False
    return True


def _map_from_position(layer: VoxelGrid, grid: VoxelGrid, axis: int) -> AxisMap | None:
    """Return the map along an axis from the stated voxel sizes and origins; None without voxel sizes."""
    layer_size = layer.voxel_size[axis]
    grid_size = grid.voxel_size[axis]
    if not (layer_size and grid_size):
        return None
    start = (grid.origin[axis] - layer.origin[axis]) / layer_size
    scale = grid_size / layer_size
    # An offset of half a voxel means that one file states a voxel's corner, and the other its centre.
    # Then compare the indices of the voxels in which the two origins lie.
    if isclose(scale, 1, rel_tol=1e-6) and isclose(start % 1, 0.5, abs_tol=1e-3):
        start = floor(grid.origin[axis] / grid_size + 1e-3) - floor(layer.origin[axis] / layer_size + 1e-3)
    # If both files count their rows from the bottom, convert the start to rows that count from the top.
    if axis == 1 and not (layer.upright or grid.upright):
        start = layer.shape[1] - 1 - start - scale * (grid.shape[1] - 1)
    return AxisMap(start, scale)


def _match_by_proportions(layer: VoxelGrid, stages: list[GridStage], name: str) -> tuple[GridStage, GridStep]:
    """Locate a mask of unknown voxel size, which covers either the whole file or its crop.

    Return the matching stage, and the step from the mask to its grid.
    """
    # Keep the first stage of each distinct region that has the proportions of the mask. A region is
    # identified by its shape after the latest step that does not rescale, since resampling keeps the region.
    regions: dict[tuple[int, ...], GridStage] = {}
    region = stages[0].grid.shape
    for stage, step in zip(stages, (None, *stages[0].steps), strict=True):
        region = step.shape if step and step.scale == (1, 1, 1) else region
        if _has_same_proportions(layer, stage.grid):
            regions.setdefault(region if layer.shape[0] > 1 else region[1:], stage)
    # Prefer stages with the mask's height and width, and then those with its depth.
    candidates = list(regions.values())
    for axes in (slice(1, 3), slice(0, 1)):
        candidates = [
            candidate for candidate in candidates if candidate.grid.shape[axes] == layer.shape[axes]
        ] or candidates
    if not candidates:
        raise DataError(
            f"{name}: a tissue mask of {format_shape(layer.shape[1:])} pixels does not have the proportions "
            f"of slices of {format_shape(stages[0].grid.shape[1:])}; give one of the same region, "
            f"or {VOXEL_SIZE_ADVICE}"
        )
    if len(candidates) > 1:
        raise DataError(
            f"{name}: without voxel sizes, this mask could cover the whole file or only the crop; "
            f"{VOXEL_SIZE_ADVICE}, or give it the pixels of either"
        )
    grid = candidates[0].grid
    axis_maps = [_resizing_map(*lengths) for lengths in zip(layer.shape, grid.shape, strict=True)]
    return candidates[0], _step_from_maps(grid, axis_maps)


def _has_same_proportions(layer: VoxelGrid, grid: VoxelGrid) -> bool:
    """Return whether a layer has the aspect ratio of a grid, allowing for a pixel of rounding."""
    # The lowest and the highest possible scale, along y and along x.
    scales = [
        ((layer_length - 1) / length, (layer_length + 1) / length)
        for layer_length, length in zip(layer.shape[1:], grid.shape[1:], strict=True)
    ]
    return max(low for low, _ in scales) <= MAX_SCALE_RATIO * min(high for _, high in scales)


def _resizing_map(layer_length: int, length: int) -> AxisMap:
    """Return the map that stretches a layer over the whole length of a grid, edge to edge."""
    return AxisMap((layer_length / length - 1) / 2, layer_length / length)


def _step_from_maps(grid: VoxelGrid, axis_maps: Sequence[AxisMap | None]) -> GridStep:
    start, scale = zip(*(axis_map for axis_map in axis_maps if axis_map), strict=True)
    return GridStep(shape=grid.shape, start=start, scale=scale)
