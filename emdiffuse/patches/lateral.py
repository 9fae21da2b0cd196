"""Cut training patches from restored side views of an anisotropic volume (`patches.restored_planes`).

Such a volume is sampled finely along y and x only. A model therefore learns to fill in left-out planes along
y or x, and is later applied along z.

* A *lateral plane* is a side view of the volume, (z, x) or (z, y), so its vertical axis is z.
* A *gap* is one training example: a short stack of lateral planes, of which the network sees a few and
  predicts those in between.
* A *block* is a box of the volume that the pretrained model, the *restorer*, has made isotropic.

Lateral planes that are merely interpolated along z are blurred and noisy, unlike the sharp slices to which
the model is applied. That is why all gaps are cut from restored blocks. Their detail along z is only the
restorer's guess, so the training loss averages the errors over one slice spacing (`training.lateral`), and
the trained model is evaluated against the measured slices (`training.comparison`).

What is learned along y and x holds along z only if the tissue changes no faster along z; see `roughness`.
"""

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

from emdiffuse.config.shipped import model_ref
from emdiffuse.core.boxes import Box, overlaps, relative_to, shape_of
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.imaging.slabs import slab_depth
from emdiffuse.patches.gaps import MAX_BLOCK_SIDE, GapSource, mirror_pad
from emdiffuse.patches.origins import MIN_PATCH_STD, TRAINING, VALIDATION, PatchOrigin
from emdiffuse.runtime.files.atomic import atomic_file
from emdiffuse.runtime.files.work_folders import resumable_work_folder
from emdiffuse.runtime.progress import progress
from emdiffuse.stores.provenance import digest

RESTORER = "vemdiffuse"
PATCHES_PER_BLOCK = 750
"""One training block is restored per this many patches of `patches.limit`."""
VALIDATION_BLOCKS = 2
"""Largest number of validation blocks per volume."""

Images = NDArray[np.float32]


class RestoredSource(GapSource):
    """An anisotropic volume whose gaps along y and x are cut from restored blocks.

    Boxes are (z, y, x), in voxels of the anisotropic volume. These attributes are inherited:

    * model: the user's settings for the model that is to be trained.
    * volume, facts, made: the opened volume, its metadata, and its provenance.
    * stretch: the slice spacing, in pixels.
    * size: the side of a patch, in pixels.
    * validated: whether a part of the volume is held out for validation.
    """

    work: Path
    """The folder that keeps restored blocks across an interruption; see `resumable_restoration`."""

    @cached_property
    def _blocks(self) -> dict[int, list[Box]]:
        """The boxes of the blocks, chosen at random, for each split (training or validation)."""
        splits = (TRAINING, VALIDATION) if self.validated else (TRAINING,)
        training_blocks = ceil(self.model.patches.limit / PATCHES_PER_BLOCK / len(self.model.datasets))
        max_counts = {TRAINING: training_blocks, VALIDATION: VALIDATION_BLOCKS}
        return {split: list(islice(self._tissue_boxes(split), max_counts[split])) for split in splits}

    @property
    def _boxes(self) -> list[Box]:
        return [box for boxes in self._blocks.values() for box in boxes]

    @cached_property
    def _restored_files(self) -> list[tuple[Box, Path]]:
        """The box and the file of each block. The blocks are restored on first use."""
        boxes = progress(self._boxes, len(self._boxes), "restoring lateral planes", "block")
        return [(box, self._restore(box)) for box in boxes]

    def _restore(self, box: Box) -> Path:
        """Restore a block into a file, which is memory-mapped for each use to keep memory bounded."""
        from emdiffuse.models.blocks import restore_block  # which loads PyTorch

        restorer = model_ref(RESTORER)
        path = self.work / f"{digest(self.made.hash, restorer.version, str(box))}.npy"
        if not path.exists():
            block = restore_block(restorer.folder, self.read(box), self._slice_grid(box))
            with atomic_file(path) as temporary, temporary.open("wb") as file:
                np.save(file, block.astype(np.float16))
        return path

    def held_out(self) -> Iterator[tuple[Images, Images]]:
        """Yield each restored validation block, and the measured slices that it was made from.

        Intensities are scaled to about [-1, 1], and missing slices are NaN.
        """
        for box, path in self._restored_files:
            if box in self._blocks.get(VALIDATION, ()):
                slices = self.read(box)
                slices[list(self._slice_grid(box).missing)] = np.nan
                yield np.load(path).astype(np.float32), slices

    def roughness(self) -> float:
        """Return the mean squared change between slices, relative to that over the same distance in x-y."""
        thickness = round(slab_depth(self.stretch, self.facts.thickness))
        changes = [_mean_squared_changes(self.read(box), self.stretch, thickness) for box in self._boxes]
        along_z, in_plane = np.average(changes, axis=0, weights=[prod(shape_of(box)) for box in self._boxes])
        return float(along_z / max(in_plane, 1e-12))

    def planes(self, origin: PatchOrigin, box: Box) -> Images:
        """Return the lateral planes of a box, stacked along `origin.axis`: (y, z, x) or (x, z, y)."""
        # Find the block that contains the box.
        first_voxel = tuple(slice(side.start, side.start + 1) for side in box)
        block, path = next(
            (candidate, file) for candidate, file in self._restored_files if overlaps(candidate, first_voxel)
        )
        slices, rows, columns = relative_to(box, block)

        # The restored block is isotropic, so its z counts pixels instead of slices.
        restored = np.load(path, mmap_mode="r")
        top = floor(slices.start * self.stretch)
        height = self._plane_height(box)
        values = restored[top : top + height, rows, columns]
        padded = mirror_pad(values, height)  # in case the block ends before the box does
        return np.asarray(np.moveaxis(padded, origin.axis, 0), np.float32)

    def _split_boxes(self, split: int) -> list[Box]:
        """Confine the patches of a split to its blocks; this overrides `GapSource`."""
        return self._blocks[split]

    def _tissue_boxes(self, split: int) -> Iterator[Box]:
        """Yield, in random order, the tiles of a split that hold tissue, several slices and some contrast."""
        # Dividing a region evenly can give tiles of only half the maximum side. With a maximum of at least
        # 2.5 patch sides, such a tile still holds a patch.
        max_side = max(MAX_BLOCK_SIDE, floor(2.5 * self.size))
        max_slices = ceil(max_side / self.stretch)
        mask = self.volume.tissue_mask
        for box in self.shuffled_tiles(split, max_shape=(max_slices, max_side, max_side)):
            has_tissue = mask is None or mask.cells[mask.overlapping_cells(box)].any()
            slice_count = shape_of(box)[0]
            if has_tissue and slice_count > 1 and self.read(box).std() >= MIN_PATCH_STD:
                yield box

    def _slice_grid(self, box: Box) -> SliceGrid:
        """Describe the slices of a box for the restorer: their spacing, thickness, and the missing ones."""
        start = box[0].start
        stop = box[0].stop
        missing = tuple(z - start for z in self.facts.missing if start <= z < stop)
        factor, thickness = (
            Fraction(value).limit_denominator(1000) for value in (self.stretch, self.facts.thickness)
        )
        return SliceGrid(stop - start, factor, missing, thickness)


@contextmanager
def resumable_restoration(sources: Sequence[RestoredSource], out: Path) -> Iterator[None]:
    """Give the sources a folder for their restored blocks, beside the patch store `out`.

    The folder is removed after success or an error. It is kept after an interruption, so that the next run
    can resume.
    """

    def was_interrupted(_work: Path) -> bool:
        # This is called while an exception is handled. KeyboardInterrupt and SystemExit, unlike errors, do
        # not derive from Exception.
        return not isinstance(sys.exception(), Exception)

    with resumable_work_folder(out, "restoring", is_resumable=was_interrupted) as work:
        for source in sources:
            source.work = work
        yield


def _mean_squared_changes(slices: Images, spacing: float, thickness: int) -> tuple[float, float]:
    """Return the mean squared change from slice to slice, and that over the same distance along y and x.

    The slices are first averaged in the plane over their own thickness, so that all axes are comparable.
    Both `spacing` and `thickness` are in pixels.
    """
    along_z = in_plane = 0.0
    # The change in the plane is measured along axis 1, which is first y and then x. The two results add up.
    for planes in (slices, slices.swapaxes(1, 2)):
        # Apply a box filter of `thickness` x `spacing` pixels.
        for axis, width in ((1, thickness), (2, round(spacing))):
            planes = sliding_window_view(planes, width, axis).mean(axis=-1)
        # Unlike the mean square, the variance ignores a change in the brightness of a whole slice.
        along_z += float(np.diff(planes, axis=0).var(axis=(1, 2)).mean())
        # The spacing may be fractional, so interpolate between the two nearest whole distances.
        steps = [floor(spacing), floor(spacing) + 1]
        changes = [np.square(planes[:, step:] - planes[:, :-step]).mean() for step in steps]
        in_plane += np.interp(spacing, steps, changes)
    return along_z, in_plane
