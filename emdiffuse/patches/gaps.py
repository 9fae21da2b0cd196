"""Cut gaps from volumes, for vemdiffuse-i and vemdiffuse-a.

A *gap* is one training example for interpolation between slices. It simulates four consecutive slices of an
anisotropic acquisition, the *real slices*, which the network sees (the *condition*). The *target* is the
finely spaced slices between the middle two. The *factor* is the spacing of the real slices, in voxels.

Conventions
-----------
* A gap of factor R is cut from neighbouring slices of an isotropic stack. A real slice begins at every R-th
  slice and integrates over ``w = max(thickness * R, 1)`` slices, the last one weighted by the remaining
  fraction; its position is the centre of its thickness. The target is the slices between the centres of the
  middle two real slices. It excludes these two if they are only one voxel thick.
* With thick slices, some gaps simulate the first gap of a volume. No real slice precedes such a gap, and its
  target also covers the front half of the first real slice, at positions below 0.
* vemdiffuse-i takes z of an isotropic volume as depth, or the axes of `patches.axes`. vemdiffuse-a trains
  on an anisotropic volume alone: y or x is depth, and the slices of the stack are *lateral planes*, (z, x)
  or (z, y). Their coarse z axis is first interpolated linearly to the pixel size, so that structures have
  their true shape, and is mirrored if it is shorter than a patch. For restored planes, see `patches.lateral`.
* With `patches.measured_planes`, y is depth and each row of a plane is a slice, so structures are flattened
  (Lu et al., doi 10.1038/s41467-024-49125-z).
* Validation uses the far end of a volume: along z for vemdiffuse-i, and along y for vemdiffuse-a, whose
  volumes have few slices. A margin of one gap separates it from the training region.
* A volume contributes only the factors that it is large enough for.
* No gap overlaps a slice that is marked as missing, which is only a copy of another one. Measured planes are
  the exception: they span most of a volume, and a repeated row does them no harm.
"""

import itertools
from collections.abc import Iterator, Sequence
from functools import cached_property
from math import ceil, floor
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Model, anisotropy_factor
from emdiffuse.config.instruments import MAX_ISOTROPIC_RATIO
from emdiffuse.core.boxes import Box, expand, shape_of
from emdiffuse.imaging.slabs import slab_depth, slab_weights
from emdiffuse.patches.origins import (
    TRAINING,
    OriginGrid,
    Patch,
    PatchOrigin,
    PatchSource,
    split_bounds,
    tissue_range,
    validation_fraction,
    voxel_flaws,
)
from emdiffuse.readers.tissue import with_tissue_mask
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.intensity import network_input
from emdiffuse.stores.tissue import masked_provenance
from emdiffuse.stores.volume import open_volume

FIRST_GAP_FRACTION = 0.15
"""Fraction of the gaps of thick slices that are cut as the first gap of a volume."""
MAX_BLOCK_SIDE = 256
"""Largest side in voxels of the blocks that are restored or kept of a volume, which bounds the memory."""
BLOCK_SCALE_RANGE = (0.55, 3.2)
"""Range of the voxel sizes to which blocks are resampled, relative to their own."""
MAX_GAP_NARROWING = 0.8
"""A rotated block gets a fractional slice spacing, up to this many pixels less than its whole factor."""


class GapSource(PatchSource):
    """A volume from which gaps are cut; see the module.

    * stretch: the anisotropy factor; 1 for an isotropic volume.
    * rows_per_slice: rows of a lateral plane per slice of the volume.

    It inherits the user's settings (`model`), the side of a patch (`size`), and whether a part is held out
    for validation (`validated`).
    """

    facts: VolumeMetadata

    def __init__(self, path: Path, model: Model, validated: bool = True, tissue_mask: Any = None) -> None:
        super().__init__(path, model, validated)
        self.volume = with_tissue_mask(open_volume(path), tissue_mask)
        self.facts = self.volume.facts
        self.shape = self.volume.array.shape
        self.pixel = self.volume.voxel_size[2]
        self.made = masked_provenance(self.volume.made, self.volume.tissue_provenance)
        depth = self.shape[0]
        self._missing = np.isin(np.arange(depth), self.facts.missing)
        z, y, x = self.volume.voxel_size
        if model.task == "vemdiffuse-a":
            self.stretch = float(anisotropy_factor(self.volume.voxel_size, str(path)))
        elif max(z, y, x) > MAX_ISOTROPIC_RATIO * min(z, y, x):
            raise DataError(
                f"{path}: vemdiffuse-i learns from isotropic volumes, but the voxel is {z:g} x {y:g} x {x:g}"
                " nm; use vemdiffuse-a"
            )
        else:
            self.stretch = 1.0
        self.rows_per_slice = 1.0 if model.patches.measured_planes else self.stretch

    def extent(self, origin: PatchOrigin) -> Sequence[int]:
        """Return the extent (z, y, x) of a patch in voxels."""
        sides = [self.length(origin.factor) if i == origin.axis else self.size for i in range(3)]
        if self.stretch > 1:
            sides[0] = self._slices_in_plane
        return sides

    @cached_property
    def _slices_in_plane(self) -> int:
        """The number of slices from which the rows of a lateral patch are made."""
        if not self.model.patches.measured_planes:
            return ceil((self.size - 1) / self.stretch) + 1
        first, last = tissue_range(self.volume, 0)
        return min(self.size, last - first)

    def length(self, factor: int) -> int:
        """Return the number of isotropic slices needed for a gap with the thickest slices."""
        return gap_length(factor, self.model.thicknesses[1])

    def origins(self, number: int) -> Iterator[PatchOrigin]:
        """Yield the positions of fixed gaps, each with a slice thickness."""
        random = np.random.default_rng([0, number])
        return (with_random_thickness(origin, self.model, random) for origin in super().origins(number))

    def grids(self, number: int, split: int) -> Iterator[OriginGrid]:
        """Yield a grid of origins in dataset `number` for each factor, axis, and run of intact slices."""
        if split != TRAINING and not self.validated:
            return
        kinds = itertools.product(self.model.factors, self._gap_axes(split))
        grids = [
            grid
            for factor, axis in kinds
            for grid in self._grids_of_kind(
                PatchOrigin(number, axis, z=0, y=0, x=0, factor=factor, split=split)
            )
        ]
        if not grids:
            shape = " x ".join(map(str, self.shape))
            missing = self._missing.sum()
            note = f" ({missing} of its slices are missing)" if missing else ""
            if self.volume.tissue_mask:
                note += ", as far as the tissue mask marks them,"
            raise DataError(
                f"{self.path}: {shape} voxels{note} are too few for gaps of "
                f"{self.length(min(self.model.factors))} slices of {self.size} x "
                f"{self.size} pixels in both training and validation; use a larger volume, "
                "or a smaller `patches.size` or `factor`"
            )
        yield from grids

    def shuffled_tiles(self, split: int, max_shape: Sequence[int]) -> Iterator[Box]:
        """Divide the region of a split into equal boxes, and yield them in random order."""
        ranges = self._split_ranges(split)
        if any(high <= low for low, high in ranges):
            return
        sides = []
        starts = []
        for (low, high), max_side in zip(ranges, max_shape, strict=True):
            tile_count = ceil((high - low) / max_side)
            side = (high - low) // tile_count
            sides.append(side)
            starts.append(range(low, high - side + 1, side))
        for corner in np.random.default_rng(0).permutation(list(itertools.product(*starts))).tolist():
            yield tuple(slice(start, start + n) for start, n in zip(corner, sides, strict=True))

    def _split_boxes(self, split: int) -> list[Box]:
        """Return the boxes within which the patches of a split lie."""
        return [tuple(slice(*ends) for ends in self._split_ranges(split))]

    def _split_ranges(self, split: int) -> list[tuple[int, int]]:
        """Return start and stop of the region of a split, along z, y and x."""
        settings = self.model.patches
        ranges = [tissue_range(self.volume, axis) for axis in range(3)]
        is_lateral = self.stretch > 1
        split_axis = 1 if is_lateral else 0
        shortest = self.length(min(self.model.factors))
        longest = self.length(max(self.model.factors))
        min_length = max(longest, settings.size) if is_lateral else shortest
        low, high = ranges[split_axis]
        if self.validated:
            fraction = validation_fraction(self.volume, split_axis, settings.validation)
            end, begin = split_bounds(high - low, fraction, min_length, gap=max(self.model.factors))
            ranges[split_axis] = (low, low + end) if split == TRAINING else (low + begin, high)
        return ranges

    def _gap_axes(self, split: int) -> list[int]:
        """Return the axes of the volume along which gaps are made."""
        if self.stretch > 1:  # only the lateral axes are sampled finely enough
            return [1] if self.model.patches.measured_planes else [1, 2]
        if split == TRAINING:
            return ["zyx".index(axis) for axis in self.model.patches.axes]
        return [0]

    def _strides(self, grid: OriginGrid) -> list[int]:
        strides = super()._strides(grid)
        strides[grid.kind.axis] = grid.kind.factor  # so that their targets adjoin
        return strides

    def _grids_of_kind(self, kind: PatchOrigin) -> Iterator[OriginGrid]:
        """Yield the grids of origins at which gaps with the axis, factor and split of `kind` fit.

        Each run of intact slices has its own grid.
        """
        extent = self.extent(kind)
        is_lateral = self.stretch > 1
        for part in self._split_boxes(kind.split):
            stops = [side.stop for side in part]
            if is_lateral:  # a volume with too few slices is mirrored along z
                stops[0] = max(stops[0], extent[0])
            zs, ys, xs = (
                range(side.start, stop - length + 1)
                for side, stop, length in zip(part, stops, extent, strict=True)
            )
            # Drop the starts whose patch overlaps a missing slice, and make a grid of each remaining run.
            may_repeat = is_lateral and self.model.patches.measured_planes
            intact = [z for z in zs if may_repeat or not self.overlaps_missing(z, z + extent[0])]
            if intact and ys and xs:
                breaks = np.flatnonzero(np.diff(intact) > 1) + 1
                yield from (
                    OriginGrid(kind, (range(run[0], run[-1] + 1), ys, xs)) for run in np.split(intact, breaks)
                )

    def overlaps_missing(self, start: int, stop: int) -> bool:
        """Return whether any slice of a range is marked as missing."""
        return bool(self._missing[start:stop].any())

    def read(self, box: Box) -> NDArray[np.float32]:
        """Return the voxels of a box, scaled as the network sees them."""
        scaling = self.volume.intensity.at(range(box[0].start, box[0].stop))
        values = self.volume.array[box]
        return self._to_model_range(network_input(values, scaling), scaling, values.dtype)

    def flaws(self, origin: PatchOrigin, box: Box) -> NDArray[np.uint8]:
        """Mark the voxels of a box that are padding, or outside the tissue mask."""
        return voxel_flaws(self.volume, box)

    def planes(self, origin: PatchOrigin, box: Box) -> NDArray[np.float32]:
        """Return the slices of the gaps in a box, with the gaps' axis as depth."""
        values = self.read(expand(box, margin=0, shape=self.shape))  # the box, clipped to the volume
        if self.model.patches.measured_planes:
            values = mirror_pad(values, self._plane_height(box))
        elif self.stretch > 1:
            values = mirror_pad(values, length=shape_of(box)[0])
            values = stretch_slices(values, self.stretch, length=self._plane_height(box))
        return np.moveaxis(values, origin.axis, 0)

    def _plane_height(self, box: Box) -> int:
        """Return the height of the lateral planes of a box."""
        slices_beyond_patch = shape_of(box)[0] - self._slices_in_plane
        return self.size + floor(slices_beyond_patch * self.rows_per_slice)

    def to_plane_offsets(self, origin: PatchOrigin, offsets: Sequence[range]) -> Sequence[range]:
        """Convert offsets in slices to offsets in rows, and put the gaps' axis first."""
        slices, *others = offsets
        first, last = (floor(z * self.rows_per_slice) for z in (slices[0], slices[-1]))
        sides = [range(first, last + 1), *others]
        return [sides.pop(origin.axis), *sides]

    def cut(self, origin: PatchOrigin) -> Patch:
        """Cut the gap at an origin; see `gap_from_planes`."""
        return gap_from_planes(self.planes(origin, self.box(origin)), origin, self.model)


def with_random_thickness(origin: PatchOrigin, model: Model, random: np.random.Generator) -> PatchOrigin:
    """Draw the slice thickness of a gap, and whether it is the first of a volume."""
    permille, end = draw_thickness(model, origin.factor, random)
    return origin._replace(permille=permille, end=end)


def gap_from_planes(planes: NDArray[np.float32], origin: PatchOrigin, model: Model) -> Patch:
    """Cut a gap from its planes.

    The result has condition (4, H, W), target (D, H, W) and positions (D,), where D is the depth of the
    model's deepest gap.
    """
    depth = max(len(target_slices(f, slab_depth(f, model.thicknesses[1]), end=True)) for f in model.factors)
    window = slab_depth(origin.factor, thickness=origin.permille / 1000)
    return cut_gap(planes, origin.factor, window, end=bool(origin.end), depth=depth)


def gap_length(factor: int, thickness: float) -> int:
    """Return the number of isotropic slices that a gap and the four real slices around it cover."""
    return 3 * factor + ceil(slab_depth(factor, thickness))


def draw_thickness(model: Model, factor: int, random: np.random.Generator) -> tuple[int, int]:
    """Draw a slice thickness in thousandths of the spacing, and 1 if the gap is the first of a volume.

    A third of the draws fall on each end of the model's range of thicknesses.
    """
    low, high = model.thicknesses
    thickness = low + (high - low) * float(np.clip(3 * random.random() - 1, 0, 1))
    is_first_gap = random.random() < FIRST_GAP_FRACTION
    if slab_depth(factor, thickness) == 1:
        return 0, 0
    return round(1000 * thickness), int(is_first_gap)


def cut_gap(stack: NDArray[np.float32], factor: int, window: float, end: bool, depth: int) -> Patch:
    """Cut a gap from an isotropic stack.

    * stack: (z, y, x), starting at the first of the four real slices.
    * factor: spacing of the real slices, in slices of the stack.
    * window: number of slices that a real slice integrates over.
    * end: whether the gap is the first of a volume, with no real slice before it.
    * depth: number of slices to which the target is padded with NaN.
    """
    # Simulate the four real slices by averaging over their thickness.
    weights = slab_weights(window).astype(np.float32)
    slabs = [stack[i * factor : i * factor + len(weights)] for i in range(4)]
    condition = np.stack([np.tensordot(weights, slab, axes=1) for slab in slabs])
    indices = target_slices(factor, window, end)
    if end:
        condition[0] = condition[1]  # the absent slice is replaced by its neighbour
    # Positions are in slice spacings, from the centre of the second real slice.
    target = np.full((depth, *stack.shape[1:]), np.nan, np.float32)
    target[: len(indices)] = stack[indices]
    positions = np.full(depth, np.nan, np.float32)
    positions[: len(indices)] = (np.array(indices) - factor - (window - 1) / 2) / factor
    return Patch(condition, target, positions)


def target_slices(factor: int, window: float, end: bool) -> range:
    """Return the slices of a stack that are the target of a gap.

    Real slice i starts at ``i * factor`` and integrates over `window` slices. The target runs from the centre
    of real slice 1 to that of real slice 2. With `end`, the gap is the first of a volume, and the target
    already starts where real slice 1 starts.
    """
    if window <= 1:
        return range(factor + 1, 2 * factor)
    half = (window - 1) / 2
    return range(factor if end else ceil(factor + half), floor(2 * factor + half) + 1)


def mirror_pad(values: NDArray[np.float32], length: int) -> NDArray[np.float32]:
    """Extend slices (z, y, x) to a `length` by mirroring them."""
    return np.pad(values, [(0, length - len(values)), (0, 0), (0, 0)], mode="symmetric")


def stretch_slices(values: NDArray[np.float32], factor: float, length: int) -> NDArray[np.float32]:
    """Interpolate the first axis linearly to `length` samples, `factor` per input sample."""
    position = np.arange(length, dtype=np.float32) / np.float32(factor)
    before = np.minimum(position.astype(np.int64), len(values) - 2)
    weight = (position - before)[:, None, None]
    out: NDArray[np.float32] = (1 - weight) * values[before] + weight * values[before + 1]
    return out
