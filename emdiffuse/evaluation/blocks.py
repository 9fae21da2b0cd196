"""Divide a volume into the blocks on which metrics are computed; a large volume is only sampled.

Conventions
-----------
* A *gap* is the space between two neighbouring acquired slices, and the slices that a restoration puts there
  are *generated*. Only these are scored. In a stack of separate images, each image takes the role of a gap.
* A *block* spans a few gaps in depth and at most `MAX_BLOCK_SIDE` pixels a side. It is read with a margin for
  the sliding window of SSIM, so that a plane scores the same whether or not it is divided into blocks.
* A metric adds its partial results, such as squared errors, to *accumulators*. These are arrays with one
  element per plane of an orientation (``xy``, ``xz`` or ``yz``), or with one per block (``xyz``).
* Confidence intervals come from a bootstrap that draws *groups* of planes, as neighbours are correlated.

Sampling
--------
* If there are more than `MAX_BLOCKS` blocks, that number is drawn at random, the same for every method.
  Each sampled block counts as a separate small volume: its planes are not joined with those of other blocks,
  and the bootstrap draws whole blocks.
* The slow, or *costly*, metrics (FSIM, overlap of structures, LPIPS) use only as many generated slices of
  each gap as it takes to cover `MIN_COSTLY_VOXELS` voxels, and at least one.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import pairwise
from math import ceil, prod

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, expand, intersect, relative_to, shape_of
from emdiffuse.core.slice_grid import ImageStack, SliceGrid

OutputGrid = SliceGrid | ImageStack

PLANE_NORMAL_AXES = {"xy": 0, "xz": 1, "yz": 2}
"""Orientations, and the axis perpendicular to their planes."""
MAX_BLOCK_SIDE = 256
"""Maximum height and width of a block, in voxels."""
MAX_BLOCK_DEPTH = 32
"""Maximum depth of a block, in voxels, except that a block spans at least one gap."""
MAX_BLOCKS = 64
"""Maximum number of blocks that are measured."""
SAMPLING_SEED = 0
"""Seed of the random choice of blocks and slices."""
MIN_COSTLY_VOXELS = 500_000
"""Minimum number of voxels that costly metrics use."""
SSIM_RADIUS = 5
"""Half width of SSIM's window, in voxels."""
BOOTSTRAP_RUN_LENGTH = 16
"""Number of neighbouring xz or yz planes that the bootstrap draws together."""


@dataclass(frozen=True)
class EvaluationBlock:
    """A block of the volume, and the voxels in it that metrics count.

    User-defined metrics rely on the names of the fields. Tuples of index arrays have one array per axis
    (z, y, x).

    Relative to the volume:

    * box: the block with its margin for the SSIM window

    Relative to `box`:

    * own: the block without its margin
    * generated: for each slice, whether it is generated
    * counted: the indices of the voxels that are scored, which are those of `own` in generated slices
    * windows: the same, without the rows and columns whose SSIM window would extend beyond the volume

    Relative to other arrays:

    * index: the position of the block in the list of measured blocks
    * places: for each index in `counted`, the position of that plane in the accumulators
    * costly: the positions in ``counted[0]`` of the slices that costly metrics use
    """

    index: int
    box: Box
    counted: tuple[NDArray[np.int64], ...]
    windows: tuple[NDArray[np.int64], ...]
    own: Box
    generated: NDArray[np.bool_]
    places: tuple[NDArray[np.int64], ...]
    costly: tuple[int, ...]


@dataclass(frozen=True)
class BlockLayout:
    """The division of a volume into blocks, the sample that is measured, and the groups of the bootstrap.

    * grid: the positions of the gaps along z; its `factor` is the spacing of acquired slices in the result
    * shape: the shape (z, y, x) of the restored volume
    """

    grid: OutputGrid
    shape: tuple[int, int, int]

    @cached_property
    def _axis_extents(self) -> list[list[slice]]:
        """The extents of the blocks along each axis: whole gaps along z, and equal parts along y and x."""
        grid = self.grid
        gaps_per_block = max(int(MAX_BLOCK_DEPTH / grid.factor), 1)
        starts = [grid.first(gap) for gap in range(0, grid.gaps, gaps_per_block)]
        edges = [*starts, grid.length]
        layers = [slice(start, stop) for start, stop in pairwise(edges)]
        along_z = [layer for layer in layers if self.generated[layer].any()]
        along_y, along_x = (equal_parts(length, ceil(length / MAX_BLOCK_SIDE)) for length in self.shape[1:])
        return [along_z, along_y, along_x]

    @cached_property
    def generated(self) -> NDArray[np.bool_]:
        """The mask of the generated slices."""
        mask = np.zeros(self.shape[0], bool)
        for gap in range(self.grid.gaps):
            mask[self.grid.generated(gap)] = True
        return mask

    @property
    def total(self) -> int:
        """Number of blocks with generated slices."""
        return prod(len(extents) for extents in self._axis_extents)

    @property
    def is_sampled(self) -> bool:
        """Whether only a sample of the blocks is measured."""
        return self.total > MAX_BLOCKS

    @cached_property
    def measured_boxes(self) -> list[Box]:
        """The measured blocks without their margins, in order."""
        return sample_boxes(self._axis_extents, MAX_BLOCKS)

    @cached_property
    def _block_shapes(self) -> NDArray[np.int64]:
        """The shapes (block, axis) of the measured blocks."""
        return np.array([shape_of(box) for box in self.measured_boxes])

    @property
    def voxels(self) -> int:
        """Number of generated voxels that are measured."""
        return sum(prod(len(indices) for indices in block.counted) for block in self.blocks())

    @property
    def lengths(self) -> dict[str, int]:
        """The length of the accumulators, by orientation."""
        return {orientation: len(labels) for orientation, labels in self.groups.items()}

    @property
    def groups(self) -> dict[str, NDArray[np.int64]]:
        """The number of the bootstrap group of each element of the accumulators, by orientation."""
        blocks = np.arange(len(self.measured_boxes))
        if self.is_sampled:
            # All planes of a block form one group.
            xy, xz, yz = (blocks.repeat(sizes) for sizes in self._block_shapes.T)
        else:
            # The slices of a gap form one group, and so does each run of neighbouring xz or yz planes.
            depth, *sides = self.shape
            xy = np.array([z // self.grid.factor for z in range(depth)])
            xz, yz = (np.arange(side) // BOOTSTRAP_RUN_LENGTH for side in sides)
        if isinstance(self.grid, ImageStack):
            return {"xy": xy}
        return {"xy": xy, "xz": xz, "yz": yz, "xyz": blocks}

    @property
    def bootstrap_units(self) -> str:
        """What the bootstrap draws, in words."""
        if self.is_sampled:
            return "blocks"
        if isinstance(self.grid, ImageStack):
            return "images"
        return f"gaps (xy), runs of {BOOTSTRAP_RUN_LENGTH} planes (xz, yz) and blocks (xyz)"

    @cached_property
    def costly_per_gap(self) -> int:
        """Number of generated slices per gap that costly metrics use."""
        if self.is_sampled:
            return 1
        gaps = sum(bool(self.grid.generated(gap)) for gap in range(self.grid.gaps))
        return ceil(MIN_COSTLY_VOXELS / max(gaps * self.shape[1] * self.shape[2], 1))

    def _select_costly_slices(self, slices: NDArray[np.int64]) -> tuple[int, ...]:
        """Return which of some generated slices, given by their z in the volume, costly metrics use.

        The result holds indices into `slices`.
        """
        selected = []
        for index, z in enumerate(slices.tolist()):
            gap = self.grid.gap_of(z)
            gap_slices = self.grid.generated(gap)
            # The positions within a gap are shuffled in a fixed order. Each gap takes the next few of them,
            # wrapping around at the end, so that all positions are used equally often.
            order = np.random.default_rng(SAMPLING_SEED).permutation(len(gap_slices))
            selected_positions = np.roll(order, -gap * self.costly_per_gap)[: self.costly_per_gap]
            if z - gap_slices.start in selected_positions:
                selected.append(index)
        return tuple(selected)

    @property
    def sample_description(self) -> str:
        """The part of the volume that is measured, in words; empty if it is measured completely."""
        sentences = []
        if self.is_sampled:
            sentences.append(
                f"Measured on {len(self.measured_boxes)} of {self.total} blocks of up to {MAX_BLOCK_SIDE} x "
                f"{MAX_BLOCK_SIDE} pixels, drawn at random (seed {SAMPLING_SEED}); each counts as a separate "
                "small volume."
            )
        max_gap_slices = max(len(self.grid.generated(gap)) for gap in range(self.grid.gaps))
        if self.costly_per_gap < max_gap_slices:
            sentences.append(
                "FSIM and the overlap of structures (and LPIPS), which take longest, are measured on "
                f"{self.costly_per_gap} of the up to {max_gap_slices} generated slices of each gap, cycling "
                f"through the positions in a gap (seed {SAMPLING_SEED})."
            )
        return " ".join(sentences)

    def blocks(self) -> Iterator[EvaluationBlock]:
        """Yield the measured blocks."""
        ssim_region = tuple(valid_ssim_range(length) for length in self.shape)
        for index, core in enumerate(self.measured_boxes):
            # `core` and `box` are the block without and with its margin, both relative to the volume.
            box = expand(core, SSIM_RADIUS, self.shape)
            core_in_box = relative_to(core, box)

            # List the voxels that are scored, relative to the box. Along z, only generated slices are.
            generated = self.generated[box[0]]
            slices, rows, columns = (np.r_[side] for side in core_in_box)
            slices = slices[generated[slices]]
            counted = slices, rows, columns
            _, ssim_rows, ssim_columns = relative_to(intersect(core, ssim_region), box)
            ssim_centres = slices, np.r_[ssim_rows], np.r_[ssim_columns]

            # Find the offsets (z, y, x) that turn indices into the box into indices into the accumulators.
            # These are indexed like the volume, unless they hold the planes of sampled blocks end to end.
            offsets = [side.start for side in box]
            if self.is_sampled:
                earlier_planes = self._block_shapes[:index].sum(axis=0)
                leading_margin = [side.start for side in core_in_box]
                offsets = earlier_planes - leading_margin
            places = tuple(indices + offset for indices, offset in zip(counted, offsets, strict=True))

            slices_in_volume = slices + box[0].start
            yield EvaluationBlock(
                index=index,
                box=box,
                counted=counted,
                windows=ssim_centres,
                own=core_in_box,
                generated=generated,
                places=places,
                costly=self._select_costly_slices(slices_in_volume),
            )


def valid_ssim_range(length: int) -> slice:
    """Return the pixels along an axis whose SSIM window fits in it, or all if the axis is too short."""
    return slice(SSIM_RADIUS, length - SSIM_RADIUS) if length > 2 * SSIM_RADIUS else slice(0, length)


def equal_parts(length: int, count: int) -> list[slice]:
    """Divide an axis into parts whose lengths differ by at most one."""
    return [slice(length * part // count, length * (part + 1) // count) for part in range(count)]


def sample_boxes(parts: Sequence[Sequence[slice]], limit: int) -> list[Box]:
    """Return the boxes of a grid in order, or a fixed random sample if there are too many.

    * parts: for each axis, the intervals into which it is divided
    * limit: the maximum number of boxes
    """
    counts = [len(intervals) for intervals in parts]
    total = prod(counts)
    numbers = np.random.default_rng(SAMPLING_SEED).choice(total, min(limit, total), replace=False)
    positions = (np.unravel_index(number, counts) for number in sorted(numbers))
    return [
        tuple(intervals[int(index)] for intervals, index in zip(parts, position, strict=True))
        for position in positions
    ]
