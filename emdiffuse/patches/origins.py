"""The origin of patches, and the interface of patch sources.

Conventions
-----------
* An *origin* records where a patch was cut; its first voxel is (z, y, x), in voxels of its dataset.
* A *grid* holds every origin at which patches of one kind fit into a part of a dataset.
* A *patch* consists of the network's input, the *condition* (C, H, W), and its *target* (D, H, W), both
  float32 in [-1, 1]. In a volume, the target fills the *gap* between two input slices, and the patch also has
  the positions (D,) of the target's slices in that gap (`core.batch`); absent slices come last, as NaN.
* A *split* is the training or the validation part of the data. *Fixed patches* are cut once and stored,
  whereas most training patches are cropped anew at each step.
* A *flaw* makes a voxel unsuitable for training: it is padding, or a mask excludes it.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from math import ceil, prod
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Model
from emdiffuse.core.boxes import Box, expand, relative_to, shape_of
from emdiffuse.imaging.fill import MIN_RUN_LENGTH, fill_mask
from emdiffuse.stores.facts import PairsMetadata, VolumeMetadata
from emdiffuse.stores.intensity import IntensityScaling, to_network_units, to_published_range
from emdiffuse.stores.provenance import Provenance
from emdiffuse.stores.volume import Volume

# The values of a patch's `split`.
TRAINING = 0
VALIDATION = 1

MIN_PATCH_STD = 0.02
"""Minimum standard deviation of a patch (range [-1, 1]); blank patches are discarded."""
MAX_PADDING_FRACTION = 0.01
"""Largest fraction of any slice of a patch that may be padding; specks of clipped tissue look the same."""
LOW_DOSE_ZERO_FRACTION = 0.05
"""If at least this fraction of the voxels are scattered zeros, runs of zeros are not taken for padding."""
PADDING = 1
"""Flaw of a voxel that was not imaged; a patch may hold a few of these."""
EXCLUDED = 2
"""Flaw of a voxel that a mask excludes; a patch may hold none of these."""
MAX_POSITIONS = 200_000
"""Number of candidate positions that are drawn from a larger grid: a terabyte has a billion, most of which
would never be seen."""


class Patch(NamedTuple):
    """Condition, target and positions of a patch; see the module."""

    condition: NDArray[np.float32]
    target: NDArray[np.float32]
    positions: NDArray[np.float32] = np.array([0.5], np.float32)  # the placeholder for 2D images


class PatchOrigin(NamedTuple):
    """Where and how a patch was cut.

    * dataset: number of the dataset.
    * axis: the axis taken as depth; for images, the number of the field.
    * z, y, x: the first voxel.
    * factor: the anisotropy factor; 1 for images.
    * split: `TRAINING` or `VALIDATION`.
    * permille: the slice thickness of a gap, in thousandths of the slice spacing.
    * end: 1 for the first gap of a volume, which has no slice before it; for repeated scans, 1 if the fixed
      image is the condition.
    """

    dataset: int
    axis: int
    z: int
    y: int
    x: int
    factor: int
    split: int
    permille: int = 0
    end: int = 0


ORIGIN_COLUMNS = PatchOrigin._fields


class OriginGrid(NamedTuple):
    """All origins at which patches of one kind fit.

    * kind: the fields that the origins have in common; its z, y and x are unused.
    * corners: the range of first voxels along z, y and x.
    """

    kind: PatchOrigin
    corners: tuple[range, ...]

    @property
    def first(self) -> PatchOrigin:
        """The origin of the first patch."""
        z, y, x = (side.start for side in self.corners)
        return self.kind._replace(z=z, y=y, x=x)


def sample_tiles(
    grids: Iterable[OriginGrid],
    tile_shape: Callable[[OriginGrid], Sequence[int]],
    random: np.random.Generator,
) -> Iterator[OriginGrid]:
    """Divide grids into tiles of origins, and yield the tiles in order.

    If there are more than `MAX_POSITIONS`, a random subset of about that size is yielded. `tile_shape`
    returns the number of origins in a tile along each axis.
    """
    tilings = []
    for grid in grids:
        sides = tile_shape(grid)
        counts = [ceil(len(corners) / side) for corners, side in zip(grid.corners, sides, strict=True)]
        tilings.append((grid, sides, counts))
    # Draw a random subset of each grid's tiles, with the same probability in all grids.
    total_tiles = sum(prod(counts) for *_, counts in tilings)
    probability = min(MAX_POSITIONS / max(total_tiles, 1), 1)
    for grid, sides, counts in tilings:
        tile_count = prod(counts)
        drawn = random.choice(tile_count, size=random.binomial(tile_count, probability), replace=False)
        # Convert the flat tile numbers to the indices (N, 3) of each tile's first origin.
        starts = np.transpose(np.unravel_index(np.sort(drawn), counts)) * sides if len(drawn) else drawn
        for start in starts.tolist():
            parts = zip(grid.corners, start, sides, strict=True)
            yield OriginGrid(grid.kind, tuple(corners[i : i + side] for corners, i, side in parts))


def balanced_order(origins: Sequence[PatchOrigin]) -> NDArray[np.int64]:
    """Return a random order of the origins that favours small datasets and rare factors.

    At the start of the order, each dataset and factor occurs in proportion to the square root of its number
    of origins. This is weighted sampling without replacement by exponential keys (Efraimidis and Spirakis
    2006, doi 10.1016/j.ipl.2005.11.003).
    """
    kinds = np.array([(origin.dataset, origin.factor, origin.split) for origin in origins])
    _, kind_indices, counts = np.unique(kinds, axis=0, return_inverse=True, return_counts=True)
    keys = np.random.default_rng(0).exponential(size=len(origins)) * np.sqrt(counts)[kind_indices.ravel()]
    return np.argsort(keys)


class PatchSource(ABC):
    """A dataset from which patches are cut.

    * model: the user's settings for the model that is to be trained.
    * size: the side of a patch, in pixels.
    * facts: the metadata of the dataset.
    * made: its provenance, including that of its tissue mask.
    * pixel: pixel size of the target, in nanometers.
    * validated: whether a part is held out for validation.
    * validation_only: whether all of it is held out.
    """

    facts: VolumeMetadata | PairsMetadata
    made: Provenance
    pixel: float
    validation_only = False

    def __init__(self, path: Path, model: Model, validated: bool = True) -> None:
        self.path = path
        self.model = model
        self.validated = validated
        self.size = model.patches.size

    @abstractmethod
    def grids(self, number: int, split: int) -> Iterator[OriginGrid]:
        """Yield the grids of a split; `number` is that of the dataset."""

    @abstractmethod
    def extent(self, origin: PatchOrigin) -> Sequence[int]:
        """Return the extent (z, y, x) of a patch, in voxels."""

    @abstractmethod
    def flaws(self, origin: PatchOrigin, box: Box) -> NDArray[np.uint8]:
        """Return `PADDING`, `EXCLUDED` or 0 for each voxel of a box that lies within the dataset."""

    @abstractmethod
    def planes(self, origin: PatchOrigin, box: Box) -> NDArray[np.float32]:
        """Return the images (depth, H, W) in [-1, 1] from which the patches in a box are made."""

    @abstractmethod
    def cut(self, origin: PatchOrigin) -> Patch:
        """Return condition, target and positions."""

    def to_plane_offsets(self, origin: PatchOrigin, offsets: Sequence[range]) -> Sequence[range]:
        """Convert offsets (z, y, x) within a box into offsets within its `planes`."""
        return offsets

    def has_contrast(self, planes: NDArray[np.float32]) -> bool:
        """Return whether the planes of a patch are not blank."""
        return bool(planes.std() >= MIN_PATCH_STD)

    def box(self, origin: PatchOrigin) -> Box:
        """Return the box (z, y, x) of a patch, which may extend beyond the last slice of a short volume."""
        corner = (origin.z, origin.y, origin.x)
        return tuple(slice(start, start + n) for start, n in zip(corner, self.extent(origin), strict=True))

    def origins(self, number: int) -> Iterator[PatchOrigin]:
        """Yield the positions of fixed patches in both splits; those for validation do not overlap."""
        random = np.random.default_rng([0, number])
        for split in (TRAINING, VALIDATION):
            yield from (tile.first for tile in sample_tiles(self.grids(number, split), self._strides, random))

    def _strides(self, grid: OriginGrid) -> list[int]:
        """Return the number of origins from one fixed patch to the next, along each axis."""
        stride_fraction = 1 - self.model.patches.overlap if grid.kind.split == TRAINING else 1
        sides = zip(self.extent(grid.kind), grid.corners, strict=True)
        return [ceil(max(round(stride_fraction * length), 1) / corners.step) for length, corners in sides]

    def valid_offsets(self, origin: PatchOrigin, box: Box) -> NDArray[np.bool_]:
        """Return a mask of the offsets (z, y, x) in a box at which a patch avoids padding and masks."""
        depth, height, width = self.extent(origin)
        counts = np.subtract(shape_of(box), (depth, height, width)) + 1
        flaws = self.flaws(origin, box)
        if not flaws.any():
            return np.ones(counts, np.bool_)
        # Count the flawed pixels under a patch in each slice; a patch is valid if none of its slices fails.
        padded, excluded = (
            _running_sums(_running_sums(flaws == flaw, height, axis=1), width, axis=2)
            for flaw in (PADDING, EXCLUDED)
        )
        flawed = (padded > MAX_PADDING_FRACTION * height * width) | (excluded > 0)
        return np.asarray(_running_sums(flawed, min(depth, len(flawed)), axis=0) == 0)

    def is_usable(self, origin: PatchOrigin) -> bool:
        """Return whether a patch is neither blank nor flawed."""
        box = self.box(origin)
        return bool(self.valid_offsets(origin, box).all()) and self.has_contrast(self.planes(origin, box))

    def _to_model_range(
        self, unit: NDArray[np.float32], scaling: IntensityScaling, dtype: np.dtype[Any]
    ) -> NDArray[np.float32]:
        """Rescale images (z, y, x) as in the EMDiffuse paper, if the model asks for that.

        `unit` holds the images with their measured intensity range mapped to [-1, 1].
        """
        if not self.model.patches.published_range:
            return unit
        gain, offset = to_published_range(scaling, dtype)
        return np.asarray(unit * gain + offset)


def _running_sums(values: NDArray[Any], length: int, axis: int) -> NDArray[np.int32]:
    """Return the sums over a sliding window along an axis."""
    totals = np.cumsum(values, axis, np.int32).swapaxes(0, axis)
    sums = totals[length - 1 :].copy()
    sums[1:] -= totals[:-length]
    return sums.swapaxes(0, axis)


def padding_mask(volume: Volume, box: Box) -> NDArray[np.bool_]:
    """Return a mask of the voxels in a box that were not imaged.

    These are NaN, and areas of constant value (*fill*) that are 0 or outside the intensity range.
    """
    shape = volume.array.shape
    # Read a margin along y and x, so that fill is also recognised at the edge of the box.
    expanded = (*expand(box[:1], 0, shape[:1]), *expand(box[1:], MIN_RUN_LENGTH, shape[1:]))
    values = volume.array[expanded]
    with np.errstate(over="ignore", invalid="ignore"):
        unit = to_network_units(values, volume.intensity.at(range(expanded[0].start, expanded[0].stop)))
    filled = np.stack([fill_mask(plane) for plane in values])
    # At a low dose, runs of zeros occur by chance and are not padding.
    zeros = values == 0
    black = zeros & (np.mean(zeros & ~filled) < LOW_DOSE_ZERO_FRACTION)
    padding = np.isnan(unit) | (filled & (black | (np.abs(unit) > 1)))
    return np.asarray(padding)[relative_to(box, expanded)]


def voxel_flaws(volume: Volume, box: Box) -> NDArray[np.uint8]:
    """Return the flaws of the voxels in a box (z, y, x), as far as it lies within the volume."""
    box = expand(box, margin=0, shape=volume.array.shape)
    flaws = np.zeros(shape_of(box), np.uint8)
    if mask := volume.tissue_mask:
        # The mask is coarser than the volume, so look up the cell of the mask for each voxel.
        cells = (np.arange(side.start, side.stop) // n for side, n in zip(box, mask.cell, strict=True))
        flaws[~mask.cells[np.ix_(*cells)]] = EXCLUDED
    if not flaws.all():
        np.maximum(flaws, np.uint8(PADDING) * padding_mask(volume, box), out=flaws)
    return flaws


def tissue_range(volume: Volume, axis: int) -> tuple[int, int]:
    """Return begin and end of the image along an axis, without a data bar and within any tissue mask."""
    rows, columns = volume.valid
    end = (volume.array.shape[0], rows.stop, columns.stop)[axis]
    if volume.tissue_mask is None:
        return 0, end
    positions = np.flatnonzero(volume.tissue_mask.profile(axis))
    return min(int(positions[0]), end), min(int(positions[-1]) + 1, end)


def validation_fraction(volume: Volume, axis: int, fraction: float) -> float:
    """Return how much of `tissue_range` must be held out, at its far end, to get `fraction` of the tissue."""
    if volume.tissue_mask is None:
        return fraction
    cumulative = volume.tissue_mask.profile(axis)[slice(*tissue_range(volume, axis))].cumsum()
    return float(np.mean(cumulative > (1 - fraction) * cumulative[-1])) if len(cumulative) else fraction


def split_bounds(length: int, fraction: float, minimum: int, gap: int) -> tuple[int, int]:
    """Return the end of the training part and, `gap` later, the start of the validation part.

    Validation takes `fraction` of the length, and at least `minimum`.
    """
    held_out = max(round(length * fraction), minimum)
    return length - held_out - gap, length - held_out
