"""The lateral planes of an anisotropic volume, cut from a restoration of it (`patches.restored_planes`).

Conventions
-----------
* Interpolated planes are blurred and noisy, whereas the model is applied to sharp slices. So blocks of
  the volume are restored by the shipped model, each on its own, and all gaps are cut from these.
* In every patch, z runs along the rows. The detail along z is the shipped model's guess, so only errors that
  are averaged over a slice spacing count in training (`training.lateral`). The trained model is judged by the
  measured slices (`training.comparison`).
* What is learned along y and x holds along z only if the tissue changes no faster there: see `roughness`.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from fractions import Fraction
from functools import cached_property
from itertools import islice
from math import ceil, floor, prod
from pathlib import Path

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from emdiffuse.config.shipped import model_folder
from emdiffuse.core.boxes import Box, overlaps, relative_to, shape_of
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.imaging.slabs import slab_depth
from emdiffuse.patches.gaps import MAX_BLOCK_SIDE, MAX_BLOCKS, GapSource, mirror_pad
from emdiffuse.patches.origins import MIN_PATCH_STD, TRAINING, VALIDATION, PatchOrigin
from emdiffuse.runtime.files.atomic import atomic_file
from emdiffuse.runtime.files.work_folders import resumable_work_folder
from emdiffuse.runtime.progress import progress
from emdiffuse.stores.provenance import digest

DEFAULT_RESTORER = "vemdiffuse@4"
"""The model used if no `restorer` is set. It is pinned, so that patches depend only on the settings."""
PATCHES_PER_BLOCK = 750
MAX_BLOCKS_PER_SPLIT = {TRAINING: MAX_BLOCKS, VALIDATION: 2}

Images = NDArray[np.float32]


class RestoredSource(GapSource):
    """An anisotropic volume whose gaps along y and x are cut from restored blocks."""

    work: Path
    """The folder that keeps restored blocks across an interruption; see `resumable_restoration`."""

    @cached_property
    def _blocks(self) -> dict[int, list[Box]]:
        """Blocks with tissue in the region of each split, chosen at random."""
        splits = (TRAINING, VALIDATION) if self.validated else (TRAINING,)
        max_counts = dict(MAX_BLOCKS_PER_SPLIT)
        if self.model.patches.restorer:
            max_counts[TRAINING] = ceil(
                self.model.patches.limit / PATCHES_PER_BLOCK / len(self.model.datasets)
            )
        return {split: list(islice(self._tissue_boxes(split), max_counts[split])) for split in splits}

    @property
    def _boxes(self) -> list[Box]:
        return [box for boxes in self._blocks.values() for box in boxes]

    @cached_property
    def _restored_files(self) -> list[tuple[Box, Path]]:
        boxes = progress(self._boxes, len(self._boxes), "restoring lateral planes", "block")
        return [(box, self._restore(box)) for box in boxes]

    def _restore(self, box: Box) -> Path:
        """Restore a block into a file, which is memory-mapped for each use to keep memory bounded."""
        from emdiffuse.models.blocks import restore_block  # which loads PyTorch

        restorer = self.model.patches.restorer or DEFAULT_RESTORER
        path = self.work / f"{digest(self.made.hash, restorer, str(box))}.npy"
        if not path.exists():
            block = restore_block(model_folder(restorer), self._read(box), self._slice_grid(box))
            with atomic_file(path) as temporary, temporary.open("wb") as file:
                np.save(file, block.astype(np.float16))
        return path

    def held_out(self) -> Iterator[tuple[Images, Images]]:
        """Yield each restored validation block and its slices, in network units; missing slices are NaN."""
        for box, path in self._restored_files:
            if box in self._blocks.get(VALIDATION, ()):
                slices = self._read(box)
                slices[list(self._slice_grid(box).missing)] = np.nan
                yield np.load(path).astype(np.float32), slices

    def roughness(self) -> float:
        """Return the mean squared change between slices, relative to that over the same distance in x-y."""
        thickness = round(slab_depth(self.stretch, self.facts.thickness))
        changes = [_mean_squared_changes(self._read(box), self.stretch, thickness) for box in self._boxes]
        along_z, in_plane = np.average(changes, axis=0, weights=[prod(shape_of(box)) for box in self._boxes])
        return float(along_z / max(in_plane, 1e-12))

    def planes(self, origin: PatchOrigin, box: Box) -> Images:
        """Return the planes of the gaps in a box, (depth, z, x or y)."""
        corner = tuple(slice(side.start, side.start + 1) for side in box)
        block, path = next(pair for pair in self._restored_files if overlaps(pair[0], corner))
        slices, rows, columns = relative_to(box, block)
        height = self._plane_height(box)
        values = np.load(path, mmap_mode="r")[floor(slices.start * self.stretch) :, rows, columns][:height]
        return np.asarray(np.moveaxis(mirror_pad(values, height), origin.axis, 0), np.float32)

    def _split_boxes(self, split: int) -> list[Box]:
        return self._blocks[split]

    def _tissue_boxes(self, split: int) -> Iterator[Box]:
        side = max(MAX_BLOCK_SIDE, 5 * self.size // 2)  # a block may be half as large
        mask = self.volume.tissue_mask
        for box in self._shuffled_tiles(split, (ceil(side / self.stretch), side, side)):
            has_tissue = mask is None or mask.cells[mask.overlapping_cells(box)].any()
            if has_tissue and shape_of(box)[0] > 1 and self._read(box).std() >= MIN_PATCH_STD:
                yield box

    def _slice_grid(self, box: Box) -> SliceGrid:
        start = box[0].start
        stop = box[0].stop
        missing = tuple(z - start for z in self.facts.missing if start <= z < stop)
        factor, thickness = (
            Fraction(value).limit_denominator(1000) for value in (self.stretch, self.facts.thickness)
        )
        return SliceGrid(stop - start, factor, missing, thickness)


@contextmanager
def resumable_restoration(sources: Sequence[RestoredSource], out: Path) -> Iterator[None]:
    """Keep the restored blocks beside a patch store if the body is interrupted, so that it can resume."""
    with resumable_work_folder(
        out, "restoring", lambda work: not isinstance(sys.exception(), Exception)
    ) as work:
        for source in sources:
            source.work = work
        yield


def _mean_squared_changes(slices: Images, spacing: float, thickness: int) -> tuple[float, float]:
    """Return the mean squared change from slice to slice, and that over the same distance along y and x.

    The slices are first averaged in the plane over their own thickness, so that all axes are comparable.
    """
    along_z = in_plane = 0.0
    for planes in (slices, slices.swapaxes(1, 2)):
        for axis, width in ((1, thickness), (2, round(spacing))):
            planes = sliding_window_view(planes, width, axis).mean(-1)
        along_z += np.diff(planes, axis=0).var((1, 2)).mean()  # a change of brightness does not count
        # The spacing may be fractional, so interpolate between the two nearest whole distances.
        steps = [floor(spacing), floor(spacing) + 1]
        changes = [np.square(planes[:, step:] - planes[:, :-step]).mean() for step in steps]
        in_plane += np.interp(spacing, steps, changes)
    return along_z, in_plane
