"""The blocks that are evaluated: all blocks of a volume, or a stated sample of a large one.

Conventions
-----------
* A block spans some gaps (or images) in depth and a tile of at most `TILE` pixels a side, plus a margin for
  the windows of SSIM, so that planes divided into blocks are measured as if whole.
* Of more than `BLOCKS` blocks, `BLOCKS` are drawn with the seed `SEED`, the same for every method. Each block
  of a sample counts as a separate small volume: its planes are not joined with those of other blocks, and
  the bootstrap draws blocks.
* Costly metrics (FSIM, structures, LPIPS) use one or more generated slices of each gap, cycling through the
  positions in a gap, so that they cover at least `COSTLY` voxels.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import pairwise, starmap
from math import ceil, prod
from operator import getitem

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, expand, intersect, relative_to, shape_of
from emdiffuse.core.slice_grid import ImageStack, SliceGrid

Grid = SliceGrid | ImageStack

PLANES = {"xy": 0, "xz": 1, "yz": 2}
"""Orientations, and the axis perpendicular to their planes."""
TILE, DEPTH = 256, 32
"""Maximum lateral side and depth of a block, in voxels; a block spans at least one gap."""
BLOCKS, SEED = 64, 0
"""Maximum number of blocks measured, and the seed of the draw."""
COSTLY = 500_000
"""Minimum number of voxels that costly metrics use."""
MARGIN = 5
"""Half width of SSIM's window, in voxels."""
RUN = 16
"""Number of neighbouring xz or yz planes that the bootstrap draws together."""


@dataclass(frozen=True)
class EvaluationBlock:
    """A `box` of the volume, including a margin for the SSIM windows.

    Relative to the box, and per axis: `own` excludes the margin, `counted` also excludes real slices, and
    `windows` also excludes voxels whose window leaves the plane. `generated` masks the slices of the whole
    box. `places` are the indices of the counted planes in a metric's sums; `costly` selects the counted
    slices that costly metrics use. User-defined metrics rely on these names.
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
    """How a volume is divided into blocks, which are measured, and what the bootstrap draws."""

    grid: Grid
    shape: tuple[int, int, int]

    @cached_property
    def _parts(self) -> list[list[slice]]:
        """The extents of the blocks along each axis: whole gaps along z, and equal parts along y and x."""
        grid = self.grid
        gaps = max(int(DEPTH / grid.factor), 1)
        starts = map(grid.first, range(0, grid.gaps, gaps))
        layers = starmap(slice, pairwise([*starts, grid.length]))
        along_z = [layer for layer in layers if self.generated[layer].any()]
        along_y, along_x = (equal_parts(length, ceil(length / TILE)) for length in self.shape[1:])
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
        return prod(map(len, self._parts))

    @property
    def sampled(self) -> bool:
        """Whether only a sample of the blocks is measured."""
        return self.total > BLOCKS

    @cached_property
    def chosen(self) -> list[Box]:
        """The measured blocks without their margins, in order."""
        return sample_boxes(self._parts, BLOCKS)

    @cached_property
    def _sizes(self) -> NDArray[np.int64]:
        """The shapes (block, axis) of the measured blocks."""
        return np.array(list(map(shape_of, self.chosen)))

    @property
    def voxels(self) -> int:
        """Number of generated voxels that are measured."""
        return sum(prod(map(len, block.counted)) for block in self.blocks())

    @property
    def lengths(self) -> dict[str, int]:
        """Number of entries of each orientation in a metric's sums."""
        return {name: len(entries) for name, entries in self.groups.items()}

    @property
    def groups(self) -> dict[str, NDArray[np.int64]]:
        """Bootstrap group of every entry, by orientation."""
        blocks = np.arange(len(self.chosen))
        # The planes of a sampled block are drawn together; otherwise, those of a gap or of a run are.
        if self.sampled:
            xy, xz, yz = (blocks.repeat(sizes) for sizes in self._sizes.T)
        else:
            depth, *sides = self.shape
            xy = np.array([z // self.grid.factor for z in range(depth)])
            xz, yz = (np.arange(side) // RUN for side in sides)
        if isinstance(self.grid, ImageStack):
            return {"xy": xy}
        return {"xy": xy, "xz": xz, "yz": yz, "xyz": blocks}

    @property
    def bootstrap_units(self) -> str:
        """What the bootstrap draws, in words."""
        if self.sampled:
            return "blocks"
        if isinstance(self.grid, ImageStack):
            return "images"
        return f"gaps (xy), runs of {RUN} planes (xz, yz) and blocks (xyz)"

    @cached_property
    def costly_per_gap(self) -> int:
        """Number of generated slices per gap that costly metrics use."""
        if self.sampled:
            return 1
        gaps = sum(bool(self.grid.generated(gap)) for gap in range(self.grid.gaps))
        return max(ceil(COSTLY / max(gaps * self.shape[1] * self.shape[2], 1)), 1)

    def _costly(self, slices: NDArray[np.int64]) -> tuple[int, ...]:
        """Return the slices that costly metrics use, cycling through the positions in a gap."""
        rows = []
        for row, z in enumerate(slices.tolist()):
            gap = self.grid.gap_of(z)
            members = self.grid.generated(gap)
            # Each gap takes the next positions of one shuffled order, so that all occur equally often.
            order = np.random.default_rng(SEED).permutation(len(members))
            begin = gap * self.costly_per_gap
            taken = order.take(range(begin, begin + self.costly_per_gap), mode="wrap")
            if z - members.start in taken:
                rows.append(row)
        return tuple(rows)

    @property
    def statement(self) -> str:
        """The part of the volume that is measured, in words; empty if it is measured completely."""
        sentences = []
        if self.sampled:
            sentences.append(
                f"Measured on {len(self.chosen)} of {self.total} blocks of up to {TILE} x {TILE} pixels, "
                f"drawn at random (seed {SEED}); each counts as a separate small volume."
            )
        deepest = max(len(self.grid.generated(gap)) for gap in range(self.grid.gaps))
        if self.costly_per_gap < deepest:
            sentences.append(
                "FSIM and the overlap of structures (and LPIPS), which take longest, are measured on "
                f"{self.costly_per_gap} of the up to {deepest} generated slices of each gap, cycling "
                f"through the positions in a gap (seed {SEED})."
            )
        return " ".join(sentences)

    def blocks(self) -> Iterator[EvaluationBlock]:
        """Yield the measured blocks."""
        whole_windows = tuple(map(inside, self.shape))
        for index, core in enumerate(self.chosen):
            # Add the margin that the windows of SSIM need.
            box = expand(core, MARGIN, self.shape)
            own = relative_to(core, box)

            # Along z, only generated slices count. Along y and x, a window must lie within the plane.
            generated = self.generated[box[0]]
            slices, rows, columns = (np.r_[side] for side in own)
            slices = slices[generated[slices]]
            counted = slices, rows, columns
            _, y, x = relative_to(intersect(core, whole_windows), box)
            windows = slices, np.r_[y], np.r_[x]

            # The sums of a metric list sampled blocks one after another, and others at their position.
            offsets = [side.start for side in box]
            if self.sampled:
                offsets = self._sizes[:index].sum(0) - [side.start for side in own]
            places = tuple(map(np.add, counted, offsets))
            costly = self._costly(slices + box[0].start)
            yield EvaluationBlock(index, box, counted, windows, own, generated, places, costly)


def inside(length: int) -> slice:
    """Return the pixels along an axis whose SSIM window is within it; all if it is too short."""
    return slice(MARGIN, length - MARGIN) if length > 2 * MARGIN else slice(0, length)


def equal_parts(length: int, count: int) -> list[slice]:
    """Divide an axis into parts whose lengths differ by at most one."""
    return [slice(length * part // count, length * (part + 1) // count) for part in range(count)]


def sample_boxes(parts: Sequence[Sequence[slice]], limit: int) -> list[Box]:
    """Return the boxes that the parts of each axis form, in order; of more than `limit`, a fixed sample."""
    counts = list(map(len, parts))
    total = prod(counts)
    numbers = np.random.default_rng(SEED).choice(total, min(limit, total), replace=False)
    positions = (np.unravel_index(number, counts) for number in sorted(numbers))
    return [tuple(map(getitem, parts, position)) for position in positions]
