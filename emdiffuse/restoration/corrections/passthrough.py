"""Pixels that pass from the input to the result unchanged.

* Real slices, unless they are denoised.
* *Fill*: NaN, and runs of equal values (`imaging.fill`) outside the intensity range of their slice. Between
  two slices it must be the same in both. With ``empty: mark``, open canvas of any value counts too.
* In denoised images, particles far brighter or darker than the tissue (gold, precipitates).
* Data bars and annotations (`imaging.annotations`); between two slices, those of the first.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import expand, relative_to
from emdiffuse.imaging.fill import OPEN, fill, open_canvas
from emdiffuse.restoration.planning.plan import Plan, is_denoising
from emdiffuse.stores.array import Box
from emdiffuse.stores.intensity import particles, to_unit
from emdiffuse.stores.volume import Volume

Plane = NDArray[np.generic]
Mask = NDArray[np.bool_]


class Passthrough:
    """The pass-through pixels of the input slices within `sides`, a box (y, x) in output pixels."""

    def __init__(self, plan: Plan, volume: Volume, sides: Box, denoised: bool = False) -> None:
        self.volume = volume
        self.scale = plan.scale
        self.any_canvas = plan.sampler.empty == "mark"
        self.particles = denoised or is_denoising(plan)
        # input pixels that the box covers, and the surroundings that decide whether they are fill
        self.sides = tuple(slice(side.start // plan.scale, -(-side.stop // plan.scale)) for side in sides)
        self.inside = relative_to(sides, tuple(slice(side.start * plan.scale, None) for side in self.sides))
        self._previous: dict[int, tuple[Plane, Mask]] = {}

    def at(self, slices: Sequence[int]) -> tuple[Plane, Mask]:
        """Return the first of the slices, and the mask of pixels that pass through in all of them."""
        self._previous = {z: self._previous.get(z) or self._find_fill(z) for z in slices}  # gaps share one
        (plane, mask), *others = self._previous.values()
        if mask.any():
            for other, other_mask in others:
                mask = mask & other_mask & ((other == plane) | (other != other))
        return self._upsample(plane), self._upsample(mask | self._annotated(slices))

    def _upsample(self, part: NDArray[Any]) -> NDArray[Any]:
        """Return a part of the input, enlarged to the pixel grid of the box."""
        return part if self.scale == 1 else part.repeat(self.scale, 0).repeat(self.scale, 1)[self.inside]

    def _find_fill(self, z: int) -> tuple[Plane, Mask]:
        padded = expand(self.sides, OPEN, self.volume.array.shape[1:])
        inner = relative_to(self.sides, padded)
        plane = self.volume.array[(slice(z, z + 1), *padded)][0]
        mask = fill(plane)[inner]
        scaling = self.volume.intensity.at(z)
        if mask.any():
            within_range = mask & ~(np.abs(to_unit(plane[inner], scaling)) > 1)
            mask &= ~within_range
            if self.any_canvas and within_range.any():
                mask |= within_range & open_canvas(plane)[inner]
        if self.particles:
            mask |= particles(plane, scaling)[inner]
        plane = plane[inner]
        return plane, mask | np.isnan(plane) if plane.dtype.kind == "f" else mask

    def _annotated(self, slices: Sequence[int]) -> Mask:
        """Return the mask of pixels that are outside the image, or annotated in all the given slices."""
        annotations = self.volume.annotations
        if annotations is None or not all(map(annotations.patches, slices)):
            return self._outside_image
        return self._outside_image | np.logical_and.reduce([annotations.mask(z, *self.sides) for z in slices])

    @cached_property
    def _outside_image(self) -> Mask:
        """Return the mask of pixels outside the image."""
        outside = [
            np.arange(side.start, side.stop) >= valid.stop
            for side, valid in zip(self.sides, self.volume.valid, strict=True)
        ]
        return outside[0][:, None] | outside[1]
