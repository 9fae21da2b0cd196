"""Pixels that pass from the input to the result unchanged.

* Real (measured) slices, unless they are denoised.
* *Fill*: NaN, and runs of equal values (`imaging.fill`) outside the intensity range of their slice. Between
  two slices it must be the same in both.
* With the setting ``empty: mark``, also *open canvas*: a wide area of a single value, even within the range.
* *Particles*, which are too bright or too dark to be shown to a network (gold, precipitates). In a gap, those
  of the nearer slice.
* Data bars and annotations (`imaging.annotations`); between two slices, those of the first.
"""

from collections.abc import Sequence
from functools import cached_property
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import expand, relative_to
from emdiffuse.imaging.fill import OPEN_CANVAS_DISTANCE, fill_mask, open_canvas_mask
from emdiffuse.restoration.corrections.margins import unmeasured_mask
from emdiffuse.restoration.plans.plan import Plan
from emdiffuse.stores.array import Box
from emdiffuse.stores.intensity import particle_mask, to_network_units
from emdiffuse.stores.volume import Volume

Plane = NDArray[np.generic]
Mask = NDArray[np.bool_]
PARTICLE_REACH = 4
"""Distance in pixels beyond which nothing decides whether a pixel belongs to a particle."""


class PassthroughPixels:
    """The pass-through pixels of the input slices.

    * yx_box: a box (y, x) in output pixels.
    * denoised: whether the slices are denoised, so that particles pass through too.
    """

    def __init__(self, plan: Plan, volume: Volume, yx_box: Box, denoised: bool = False) -> None:
        self.plan = plan
        self.volume = volume
        self.scale = plan.scale
        self.passes_any_canvas = plan.sampler.empty == "mark"
        self.particles = denoised or plan.images
        # `self.yx_box` is in input pixels. `self.inside` crops its enlargement to the requested output
        # pixels.
        self.yx_box = tuple(slice(side.start // plan.scale, -(-side.stop // plan.scale)) for side in yx_box)
        self.inside = relative_to(yx_box, tuple(slice(side.start * plan.scale, None) for side in self.yx_box))
        self._fill_cache: dict[int, tuple[Plane, Mask]] = {}

    def at(self, slices: Sequence[int]) -> tuple[Plane, Mask]:
        """Return the first of the slices, and the mask of pixels that pass through in all of them."""
        # Consecutive gaps have one slice in common, so the last results are kept.
        self._fill_cache = {z: self._fill_cache.get(z) or self._find_fill(z) for z in slices}
        (plane, mask), *others = self._fill_cache.values()
        if mask.any():
            for other, other_mask in others:
                mask = mask & other_mask & ((other == plane) | (other != other))  # equal, or NaN
        return self._upsample(plane), self._upsample(mask | self._annotation_mask(slices))

    def particles_of(self, z: int) -> tuple[Plane, Mask]:
        """Return a slice of a volume with gaps, and the mask of the particles that were measured in it."""
        padded = expand(self.yx_box, PARTICLE_REACH, self.volume.array.shape[1:])
        inner = relative_to(self.yx_box, padded)
        plane = self.volume.array[(slice(z, z + 1), *padded)][0]
        mask = particle_mask(plane, self.volume.intensity.at(z))[inner]
        if mask.any():
            mask &= ~unmeasured_mask(self.plan, self.volume, z, self.yx_box)
        return plane[inner], mask

    def _upsample(self, part: NDArray[Any]) -> NDArray[Any]:
        """Return a part of the input, enlarged to the pixel grid of the box."""
        return part if self.scale == 1 else part.repeat(self.scale, 0).repeat(self.scale, 1)[self.inside]

    def _find_fill(self, z: int) -> tuple[Plane, Mask]:
        """Return a slice, and the mask of its fill, its NaN and, if it is restored, its particles."""
        padded = expand(self.yx_box, OPEN_CANVAS_DISTANCE, self.volume.array.shape[1:])
        inner = relative_to(self.yx_box, padded)
        plane = self.volume.array[(slice(z, z + 1), *padded)][0]
        mask = fill_mask(plane)[inner]
        scaling = self.volume.intensity.at(z)
        if mask.any():
            # Runs within the intensity range, which maps to [-1, 1], are not fill, unless they are open
            # canvas.
            within_range = mask & ~(np.abs(to_network_units(plane[inner], scaling)) > 1)
            mask &= ~within_range
            if self.passes_any_canvas and within_range.any():
                mask |= within_range & open_canvas_mask(plane)[inner]
        if self.particles:
            mask |= particle_mask(plane, scaling)[inner]
        plane = plane[inner]
        if plane.dtype.kind == "f":
            mask = mask | np.isnan(plane)
        return plane, mask

    def _annotation_mask(self, slices: Sequence[int]) -> Mask:
        """Return the mask of pixels that are outside the image, or annotated in all the given slices."""
        annotations = self.volume.annotations
        if annotations is None or not all(annotations.patches(z) for z in slices):
            return self._outside_image
        return self._outside_image | np.logical_and.reduce(
            [annotations.mask(z, *self.yx_box) for z in slices]
        )

    @cached_property
    def _outside_image(self) -> Mask:
        """Return the mask of pixels outside the image."""
        outside = [
            np.arange(side.start, side.stop) >= valid.stop
            for side, valid in zip(self.yx_box, self.volume.valid, strict=True)
        ]
        return outside[0][:, None] | outside[1]
