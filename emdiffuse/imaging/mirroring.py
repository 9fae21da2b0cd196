"""Hide annotations from networks by mirroring the tissue across their nearest edge.

This covers what `annotations` detects and everything outside `Volume.valid`, such as a data bar of
stated height. Models for single images are also shown noise on a clipped `ground`. A slice is searched
when it is first read.
"""

from __future__ import annotations

from collections.abc import Iterator
from copy import copy
from functools import lru_cache, partial
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, intersect, overlaps, relative_to
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.threads import Memo

CACHED_SLICES = 80
"""Size of the LRU cache: the 64 slices of a shard, which is restored in one go, and their neighbours."""
Mask = NDArray[np.bool_]


class Patch(NamedTuple):
    """Connected annotated pixels of a slice: their box (y, x), mask, and the tissue shown instead."""

    box: Box
    mask: Mask
    tissue: NDArray[Any]


class Annotations:
    """The annotations of a stack (z, y, x); `valid` selects the rows and columns outside its data bar.

    With `ground`, a clipped ground counts as an annotation too.
    """

    def __init__(
        self,
        array: Voxels,
        valid: tuple[slice, slice],
        name: str = "the image",
        ground: bool = False,
    ) -> None:
        self.array = array
        self.valid = valid
        self.name = name
        self.ground = ground
        self._patches: Memo[list[Patch]] = Memo(CACHED_SLICES)
        self._plain: set[int] = set()  # slices without annotations, which are never searched again

    def reading(self, array: Voxels) -> Annotations:
        """Return the annotations of another view of the same stack, which share this cache."""
        shared = copy(self)
        shared.array = array
        return shared

    def patches(self, z: int) -> list[Patch]:
        """Return the annotations of a slice."""
        patches = [] if z in self._plain else self._patches.get(z, partial(self._find, z))
        if not patches:
            self._plain.add(z)
        return patches

    def _find(self, z: int) -> list[Patch]:
        from emdiffuse.imaging.annotations import MAX_PIXELS, find_annotations  # loads OpenCV
        from emdiffuse.imaging.ground import with_noisy_ground

        _, height, width = self.array.shape
        if height * width > MAX_PIXELS:
            rows, columns = self.valid
            uncropped = (rows.start, rows.stop, columns.start, columns.stop) == (0, height, 0, width)
            return [] if uncropped else self._bar(z)
        plane = self.array[slice(z, z + 1), slice(0, height), slice(0, width)][0]
        mask = find_annotations(plane[self.valid])
        if mask is not None:
            _announce_once(self.name)
        annotated = np.ones(plane.shape, np.bool_)
        annotated[self.valid] = False if mask is None else mask
        if annotated.all():
            return []
        patches: list[Patch] = []
        if self.ground and (noisy := with_noisy_ground(plane, annotated, seed=z)):
            plane, ground = noisy
            patches += _patches(plane, ground, mirror=False)
        return [*patches, *_patches(plane, annotated, mirror=True)] if annotated.any() else patches

    def _bar(self, z: int) -> list[Patch]:
        """Return the rows below an image that is too large to be searched."""
        _, height, width = self.array.shape
        bar_top = self.valid[0].stop
        rows = height - self.valid[0].stop
        first = max(bar_top - rows, 0)
        tissue = self.array[slice(z, z + 1), slice(first, bar_top), slice(0, width)][0][::-1]
        below = np.pad(tissue, ((0, rows - len(tissue)), (0, 0)), mode="edge")
        return [Patch((slice(bar_top, height), slice(0, width)), np.ones(below.shape, np.bool_), below)]

    def hide(self, values: NDArray[Any], box: Box) -> NDArray[Any]:
        """Return a box (z, y, x) of the image with tissue in place of annotations."""
        hidden = values
        for z in range(box[0].start, box[0].stop):  # threads that need the same slices share the search
            if z not in self._patches:
                self.patches(z)
        for number, z in enumerate(range(box[0].start, box[0].stop)):
            for patch, in_patch, in_box in self._overlapping(z, box[1:]):
                hidden = values.copy() if hidden is values else hidden
                np.copyto(hidden[number][in_box], patch.tissue[in_patch], where=patch.mask[in_patch])
        return hidden

    def mask(self, z: int, y: slice, x: slice) -> Mask:
        """Return the mask of annotated pixels in a part (y, x) of a slice."""
        mask = np.zeros((y.stop - y.start, x.stop - x.start), np.bool_)
        for patch, in_patch, in_box in self._overlapping(z, (y, x)):
            mask[in_box] |= patch.mask[in_patch]
        return mask

    def _overlapping(self, z: int, box: Box) -> Iterator[tuple[Patch, Box, Box]]:
        """Yield the patches that overlap a box (y, x), with the common part in the patch and in the box."""
        for patch in self.patches(z):
            if overlaps(patch.box, box):
                common = intersect(patch.box, box)
                yield patch, relative_to(common, patch.box), relative_to(common, box)


@lru_cache(1)
def _announce_once(name: str) -> None:
    message = "%s: text, scale bars or padding stay as they are; `hide_annotations: false` switches this off"
    announce(message, name)


def _patches(plane: NDArray[Any], annotated: Mask, mirror: bool) -> Iterator[Patch]:
    """Yield the annotated parts of a slice with what is shown: mirrored tissue, or else their own pixels."""
    from scipy.ndimage import find_objects, label

    labels, _ = label(annotated, np.ones((3, 3)))
    boxes = find_objects(labels)
    filled, hidden = plane.copy(), annotated.copy()
    for box in boxes if mirror else ():
        _mirror(filled, hidden, box)
    for number, box in enumerate(boxes, 1):
        yield Patch(box, labels[box] == number, filled[box].copy())


def _mirror(filled: NDArray[Any], hidden: Mask, box: Box) -> None:
    """Replace the hidden pixels of a box by their mirror images beyond the nearest visible one, in place."""
    from scipy.ndimage import distance_transform_edt

    # visible pixels adjoin the box, unless it is at an edge of the image
    padded = tuple(slice(max(side.start - 1, 0), side.stop + 1) for side in box)
    corner = [side.start for side in padded]
    while hidden[padded].any():
        remaining = hidden[padded]
        indices = np.nonzero(remaining)
        nearest = distance_transform_edt(remaining, return_distances=False, return_indices=True)[:, *indices]
        steps = nearest - indices  # one less, as the nearest pixel itself comes first
        mirrored = [
            np.clip(near + step - np.sign(step) + first, 0, n - 1)
            for near, step, first, n in zip(nearest, steps, corner, filled.shape, strict=True)
        ]
        visible = ~hidden[*mirrored]
        if not visible.any():  # less tissue is left than is hidden
            mirrored = [near + first for near, first in zip(nearest, corner, strict=True)]
            visible[:] = True
        targets, origins = (tuple(index[visible] for index in each) for each in (indices, mirrored))
        filled[padded][targets] = filled[origins]
        remaining[targets] = False
