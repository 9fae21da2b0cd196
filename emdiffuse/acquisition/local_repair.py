"""Fill in the damaged regions of slices from the slices on both sides, and keep the rest as measured.

Slices are repaired in the tiles of a fixed grid, so that any region equals the same region of the whole.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.damage import MIN_SIDE, matching_shift, shifted
from emdiffuse.acquisition.damage_search import Damage, DetectedDamage
from emdiffuse.core.boxes import Box, cells_in, expand, intersect, relative_to
from emdiffuse.imaging.morphology import Mask
from emdiffuse.imaging.slice_flow import FlowInterpolator
from emdiffuse.imaging.warping import Image, smoothed
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import Corrected, Corrections
from emdiffuse.runtime.threads import Memo
from emdiffuse.stores.intensity import cast_to

TILE, HALO = 512, 64
"""Side of a tile and width of its surroundings, in pixels."""
REACH = 4
"""Number of slices on each side among which an intact pixel is looked for."""
SMOOTHING = (0.3, 0.7, 1.4, 2.0)
"""Gaussians that are tried on the interpolated slice, in pixels."""
SIGMAS = (32.0, 4.0, 1.5)
"""Distances in pixels over which the difference between the slice and its estimate is continued inwards."""


class Repaired(Corrected):
    """A corrected stack in which the regions of the user's mask and the detected ones are filled in."""

    def __init__(self, source: Source, corrections: Corrections, detected: Iterable[Damage] = ()) -> None:
        super().__init__(source, corrections)
        self._mask = source.damage
        self._detected = DetectedDamage(source, detected)
        self._tiles: Memo[NDArray[Any]] = Memo(64)
        self.altered += "filled in "

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        values = super()._read(z0, z1, y, x)
        for z, plane in enumerate(values, z0):
            damaged = self._damaged(z, (y, x))
            if not damaged.any():
                continue
            for index, tile in cells_in((y, x), (TILE, TILE), self.shape[1:]):
                common = intersect(tile, (y, x))
                inside = relative_to(common, (y, x))
                if damaged[inside].any():
                    repaired = self._tiles.get((z, index), partial(self._repair, z, tile))
                    plane[inside] = repaired[relative_to(common, tile)]
        return values

    def _damaged(self, z: int, box: Box) -> Mask:
        """Return the mask of the damaged pixels in a box (y, x) of a slice; a data bar has none."""
        damaged = self._detected.pixels(z, box)
        if self._mask is not None:
            damaged |= self._mask.read(z, z + 1, *box)[0]
        damaged[max(self.valid[0].stop - box[0].start, 0) :] = False
        return damaged

    def _intact(self, z: int, box: Box) -> Image:
        """Return a box (y, x) of a slice, with NaN where it is damaged."""
        image = super()._read(z, z + 1, *box)[0].astype(np.float32)
        image[self._damaged(z, box)] = np.nan
        return image

    def _repair(self, z: int, tile: Box) -> NDArray[Any]:
        """Return a tile (y, x) of a slice, filled in wherever a neighbouring slice is intact."""
        box = expand(tile, HALO, self.shape[1:])
        image = self._intact(z, box)
        damaged = self._damaged(z, box)
        before, after = (
            _nearest_intact(
                image, damaged, ((abs(n - z), self._intact(n, box)) for n in side if n not in self.missing)
            )
            for side in (range(z - 1, -1, -1), range(z + 1, self.shape[0]))
        )
        estimate = _best_estimate(_interpolations(before, after), image)
        values = super()._read(z, z + 1, *box)[0]
        filled = damaged & np.isfinite(estimate)
        values[filled] = cast_to(estimate[filled], self.dtype)
        return values[relative_to(tile, box)]


class _Side(NamedTuple):
    """The nearest intact pixels on one side of a slice, and their inverse distances, or 0."""

    image: Image
    weight: Image


def _nearest_intact(image: Image, damaged: Mask, slices: Iterable[tuple[int, Image]]) -> _Side:
    """Collect intact pixels from the slices on one side, given with their distances, nearest first."""
    side = _Side(np.zeros_like(image), np.zeros_like(image))
    for distance, other in islice(slices, REACH):
        aligned = _aligned(other, image)
        usable = np.isfinite(aligned) & (side.weight == 0)
        side.image[usable] = aligned[usable]
        side.weight[usable] = 1 / distance
        if side.weight[damaged].all():
            break
    return side


def _interpolations(before: _Side, after: _Side) -> list[Image]:
    """Interpolate linearly, with NaN where both sides are damaged, and along the flow if neither is."""
    with np.errstate(invalid="ignore"):
        position = after.weight / (before.weight + after.weight)
    linear = before.image + position * (after.image - before.image)
    if not (before.weight.all() and after.weight.all()):
        return [linear]
    return [linear, FlowInterpolator(before.image, after.image).at(float(np.median(position)))]


def _aligned(other: Image, image: Image) -> Image:
    """Shift a neighbouring slice onto an image, if both show enough to tell."""
    if min(image.shape) < MIN_SIDE or max(np.isnan(part).mean() for part in (image, other)) > 0.5:
        return other
    return shifted(
        other, matching_shift(*(np.nan_to_num(part, nan=float(np.nanmean(part))) for part in (image, other)))
    )


def _best_estimate(interpolations: list[Image], image: Image) -> Image:
    """Choose and smooth the interpolation that best fits the intact pixels, and join it to them."""
    estimated = np.isfinite(interpolations[0])
    known = estimated & np.isfinite(image)
    if not known.any():
        return interpolations[0]
    offset = np.median((image - interpolations[0])[known])
    mean = image[known].mean()
    candidates = (
        smoothed(np.nan_to_num(plane + offset, nan=mean), s) for plane in interpolations for s in SMOOTHING
    )
    estimate = min(candidates, key=lambda candidate: float(np.abs(image - candidate).mean(where=known)))
    for sigma in SIGMAS:
        difference = np.where(known, image - estimate, 0)
        estimate = estimate + smoothed(difference, sigma) / (smoothed(known.astype(np.float32), sigma) + 0.1)
    return np.where(estimated, estimate, np.float32(np.nan))
