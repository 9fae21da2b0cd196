"""Hide annotations, such as text and scale bars, from networks by mirroring the tissue across their edges.

* Hidden are the pixels that the module `annotations` detects, and everything outside the *valid* box of a
  volume, such as a data bar of stated height.
* For models of single images, a clipped background is also replaced, by a noisy copy (see `ground`).
* A *frame* consists of whole rows and columns along the edges of a slice. It is mirrored as separate strips,
  so that the cost is proportional to their area.

A slice is searched when it is first read, and the result is cached.
"""

from collections.abc import Callable, Iterator
from copy import copy
from functools import lru_cache, partial
from math import prod
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, intersect, overlaps, relative_to, shape_of
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.threads import ThreadSafeCache

CACHED_SLICES = 80
"""Size of the LRU cache: the 64 slices of a shard, which is restored in one go, and their neighbours."""
Mask = NDArray[np.bool_]


class AnnotationPatch(NamedTuple):
    """Connected annotated pixels of a slice: their box (y, x), mask, and the tissue shown instead."""

    box: Box
    mask: Mask
    tissue: NDArray[Any]


class Annotations:
    """The annotations of a stack, which are detected slice by slice and cached.

    * array: the stack (z, y, x).
    * valid: the rows and columns outside its data bar.
    * name: what messages call the stack.
    * ground: whether a clipped background counts as an annotation too.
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
        self._patches: ThreadSafeCache[list[AnnotationPatch]] = ThreadSafeCache(CACHED_SLICES)
        self._unannotated: set[int] = set()  # slices without annotations, which are never searched again

    def with_array(self, array: Voxels) -> Annotations:
        """Return the annotations of another view of the same stack, which share this cache."""
        shared = copy(self)
        shared.array = array
        return shared

    def patches(self, z: int) -> list[AnnotationPatch]:
        """Return the annotations of a slice."""
        patches = [] if z in self._unannotated else self._patches.get(z, partial(self._find_patches, z))
        if not patches:
            self._unannotated.add(z)
        return patches

    def _find_patches(self, z: int) -> list[AnnotationPatch]:
        from emdiffuse.imaging.annotations import (  # loads OpenCV
            MAX_SEARCHED_PIXELS,
            box_inside_frame,
            find_annotations,
        )
        from emdiffuse.imaging.ground import add_background_noise
        from emdiffuse.imaging.morphology import connected_components

        def read(box: Box) -> NDArray[Any]:
            return self.array[slice(z, z + 1), *box][0]

        # In a very large slice, only what lies outside the valid box is hidden.
        whole = tuple(slice(0, length) for length in self.array.shape[1:])
        if prod(shape_of(whole)) > MAX_SEARCHED_PIXELS:
            return list(_frame_patches(read, self.valid, whole))

        # Find the frame, the annotations inside it, and any clipped background.
        plane = read(whole)
        inside = _offset_box(box_inside_frame(plane[self.valid]), self.valid)
        mask = find_annotations(plane[inside])
        if mask is not None or inside != self.valid:
            _announce_once(self.name)
        hidden = np.ones(plane.shape, np.bool_)
        hidden[inside] = False if mask is None else mask
        noisy = add_background_noise(plane, hidden, seed=z) if self.ground else None
        if mask is None and noisy is None:
            return list(_frame_patches(plane.__getitem__, inside, whole))

        # Lines that are annotated from end to end join the frame, so that no box spans the slice.
        lines = (np.flatnonzero(~hidden.all(axis)).tolist() for axis in (1, 0))
        inside = tuple(slice(indices[0], indices[-1] + 1) for indices in lines)

        # Mirror the tissue into each annotation, and cut out the replaced parts.
        filled, background = noisy or (plane.copy(), np.zeros_like(hidden))
        replaced = hidden[inside] | background[inside]
        for box, _ in connected_components(hidden[inside].copy(), min_size=1):
            _fill_by_mirroring(filled[inside], hidden[inside], box)
        parts = [
            AnnotationPatch(_offset_box(box, inside), part, filled[inside][box].copy())
            for box, part in connected_components(replaced, min_size=1)
        ]
        return [*parts, *_frame_patches(filled.__getitem__, inside, whole)]

    def hide(self, values: NDArray[Any], box: Box) -> NDArray[Any]:
        """Return a box (z, y, x) of the image with tissue in place of annotations."""
        result = values
        # First search the slices that no other thread has begun, so that threads share the work.
        for z in range(box[0].start, box[0].stop):
            if z not in self._patches:
                self.patches(z)
        for number, z in enumerate(range(box[0].start, box[0].stop)):
            for patch, in_patch, in_box in self._overlapping(z, box[1:]):
                # Copy the input only when the first annotation is found.
                result = values.copy() if result is values else result
                np.copyto(result[number][in_box], patch.tissue[in_patch], where=patch.mask[in_patch])
        return result

    def mask(self, z: int, y: slice, x: slice) -> Mask:
        """Return the mask of annotated pixels in a part (y, x) of a slice."""
        mask = np.zeros((y.stop - y.start, x.stop - x.start), np.bool_)
        for patch, in_patch, in_box in self._overlapping(z, (y, x)):
            mask[in_box] |= patch.mask[in_patch]
        return mask

    def _overlapping(self, z: int, box: Box) -> Iterator[tuple[AnnotationPatch, Box, Box]]:
        """Yield the patches that overlap a box (y, x), with the common part in the patch and in the box."""
        for patch in self.patches(z):
            if overlaps(patch.box, box):
                common = intersect(patch.box, box)
                yield patch, relative_to(common, patch.box), relative_to(common, box)


@lru_cache(1)
def _announce_once(name: str) -> None:
    message = "%s: the model is not shown text, scale bars or padding; `hide_annotations: false` shows them"
    announce(message, name)


def _offset_box(box: Box, outer: Box) -> Box:
    """Convert a box from coordinates relative to an outer box to those of the slice."""
    return tuple(slice(b.start + a.start, b.start + a.stop) for a, b in zip(box, outer, strict=True))


def _frame_patches(read: Callable[[Box], NDArray[Any]], inside: Box, whole: Box) -> Iterator[AnnotationPatch]:
    """Yield the strips of a slice that surround a box, with the mirror image of its pixels."""
    rows, columns = inside
    height, width = shape_of(whole)
    # For each row and each column of the slice, find the one inside the box that it mirrors.
    sources = [
        np.pad(np.r_[side], (side.start, length - side.stop), "symmetric")
        for side, length in ((rows, height), (columns, width))
    ]
    above_and_below = [(side, whole[1]) for side in (slice(0, rows.start), slice(rows.stop, height))]
    left_and_right = [(rows, side) for side in (slice(0, columns.start), slice(columns.stop, width))]
    for strip in above_and_below + left_and_right:
        if all(shape_of(strip)):
            y = sources[0][strip[0]]
            x = sources[1][strip[1]]
            pixels = read(tuple(slice(int(lines.min()), int(lines.max()) + 1) for lines in (y, x)))
            tissue = pixels[y - y.min()][:, x - x.min()]
            yield AnnotationPatch(strip, np.broadcast_to(True, tissue.shape), tissue)


def _fill_by_mirroring(filled: NDArray[Any], hidden: Mask, box: Box) -> None:
    """Replace the hidden pixels of a box by their mirror images beyond the nearest visible one, in place."""
    from scipy.ndimage import distance_transform_edt

    # Grow the box by one pixel, to include the visible pixels around it.
    padded = tuple(slice(max(side.start - 1, 0), side.stop + 1) for side in box)
    corner = [side.start for side in padded]
    while hidden[padded].any():
        remaining = hidden[padded]

        # Reflect each hidden pixel across its nearest visible one.
        indices = np.nonzero(remaining)
        nearest = distance_transform_edt(remaining, return_distances=False, return_indices=True)[:, *indices]
        steps = nearest - indices
        # The mirror lies at the near edge of the visible pixel, so the step beyond it is one pixel shorter.
        # Adding the corner converts from the padded box to the whole image.
        mirrored = [
            np.clip(near + step - np.sign(step) + offset, 0, length - 1)
            for near, step, offset, length in zip(nearest, steps, corner, filled.shape, strict=True)
        ]

        # Fill in those whose mirror images are visible; the others wait for the next round.
        visible = ~hidden[*mirrored]
        if not visible.any():  # too little tissue to mirror, so repeat the nearest pixel
            mirrored = [near + offset for near, offset in zip(nearest, corner, strict=True)]
            visible[:] = True
        targets = tuple(index[visible] for index in indices)
        origins = tuple(index[visible] for index in mirrored)
        filled[padded][targets] = filled[origins]
        remaining[targets] = False
