"""Fill in the damaged regions of slices from the slices on both sides, and keep the rest as measured.

Damage is marked by the user's mask or was detected. The nearest intact pixels before and after it are warped
onto the slice and interpolated, and this *estimate* is blended into the surrounding pixels.

Slices are repaired in the tiles of a fixed grid, so the result does not depend on which region is read.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.defects.damage_search import Damage
from emdiffuse.acquisition.defects.thumbnails import BinnedArea
from emdiffuse.core.boxes import Box, expand, intersect, overlapping_cells, relative_to, shape_of
from emdiffuse.imaging.morphology import Mask, covered_fraction
from emdiffuse.imaging.slice_flow import FlowInterpolator
from emdiffuse.imaging.slice_matching.overlay import match_thumbnails
from emdiffuse.imaging.warping import Image, gaussian_blur, warp
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import CorrectedSource, Corrections
from emdiffuse.runtime.threads import ThreadSafeCache
from emdiffuse.stores.intensity import cast_to

TILE_SIDE = 512
"""Side of a tile, in pixels."""
HALO_WIDTH = 64
"""Width of the surroundings that are read with a tile, in pixels."""
MIN_INTACT_FRACTION = 0.5
"""Fraction of the surroundings that must be intact for matching a neighbour; otherwise they are widened."""
MAX_FILL_DISTANCE = 4
"""Number of slices on each side among which an intact pixel is looked for."""
SMOOTHING_SIGMAS = (0.3, 0.7, 1.4, 2.0)
"""Sigmas of the Gaussians that are tried on the interpolated slice, in pixels."""
BLENDING_SIGMAS = (32.0, 4.0, 1.5)
"""Sigmas, in pixels, with which the estimate's error at intact pixels is extrapolated into the damage."""


class _BlankedSource(CorrectedSource):
    """A corrected stack in which the regions of the user's mask and the detected ones are 0."""

    def __init__(self, source: Source, corrections: Corrections, detected: Sequence[Damage]) -> None:
        super().__init__(source, corrections)
        self._mask = source.damage
        self._detected = detected

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        values = super()._read(z0, z1, y, x)
        for z, plane in enumerate(values, z0):
            plane[self.damaged(z, (y, x))] = 0
        return values

    def damaged(self, z: int, box: Box) -> Mask:
        """Return the mask of the damaged pixels in a box (y, x) of a slice; a data bar has none."""
        damaged = np.zeros(shape_of(box), np.bool_)
        for piece in self._detected:
            if piece.z == z:
                piece.mark(damaged, box)
        if self._mask is not None:
            damaged |= self._mask.read(z, z + 1, *box)[0]
        # The rows below `valid` are the microscope's data bar.
        damaged[max(self.valid[0].stop - box[0].start, 0) :] = False
        return damaged

    def intact(self, z: int, box: Box) -> Image:
        """Return a box (y, x) of a slice, with NaN where it is damaged."""
        image = super()._read(z, z + 1, *box)[0].astype(np.float32)
        image[self.damaged(z, box)] = np.nan
        return image

    def intact_at(self, z: int, positions: NDArray[Any]) -> Image:
        """Return a slice at some positions (y, x, 2), with NaN where it is damaged."""
        positions = positions.clip(0, np.subtract(self.shape[1:], 1))
        start = positions.min((0, 1)).astype(int)
        stop = np.ceil(positions.max((0, 1))).astype(int) + 1
        box = tuple(slice(low, high) for low, high in zip(start.tolist(), stop.tolist(), strict=True))
        image = self.intact(z, box)
        return warp(image, np.moveaxis(positions - start, -1, 0).astype(np.float32), cubic=False)


class RepairedSource(CorrectedSource):
    """A corrected stack in which the regions of the user's mask and the detected ones are filled in."""

    def __init__(self, source: Source, corrections: Corrections, detected: Sequence[Damage] = ()) -> None:
        super().__init__(source, corrections)
        self._blanked = _BlankedSource(source, corrections, detected)
        self._tiles: ThreadSafeCache[NDArray[Any]] = ThreadSafeCache(64)  # the latest repaired tiles
        self.correction_history += "filled in "

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        values = super()._read(z0, z1, y, x)
        for z, plane in enumerate(values, z0):
            damaged = self._blanked.damaged(z, (y, x))
            if not damaged.any():
                continue
            for index, tile in overlapping_cells((y, x), (TILE_SIDE, TILE_SIDE), self.shape[1:]):
                common = intersect(tile, (y, x))
                inside = relative_to(common, (y, x))
                if damaged[inside].any():
                    repaired = self._tiles.get((z, index), partial(self._repair, z, tile))
                    plane[inside] = repaired[relative_to(common, tile)]
        return values

    def _surroundings(self, z: int, box: Box) -> tuple[BinnedArea, Image]:
        """Return an area around a box in which enough of a slice is intact, and its thumbnail."""
        while True:
            area = BinnedArea.of(box)
            thumbnail = area.read_slice(self._blanked, z)
            if covered_fraction(thumbnail != 0) >= MIN_INTACT_FRACTION or shape_of(box) == self.shape[1:]:
                return area, thumbnail
            box = expand(box, max(shape_of(box)), self.shape[1:])

    def _neighbours(self, z: int, box: Box, others: range) -> Iterator[tuple[int, Image]]:
        """Yield the distances of other slices, and their intact pixels warped onto a box of slice z."""
        area, thumbnail = self._surroundings(z, box)
        centre = np.array([(side.start + side.stop - 1) / 2 for side in area.box])
        pixels = np.moveaxis(np.mgrid[box], 0, -1)
        for other in (n for n in others if n not in self.missing):
            positions = pixels
            if matches := match_thumbnails(thumbnail, area.read_slice(self._blanked, other), any_angle=True):
                # The affine map works in thumbnail pixels, relative to the centre of the area.
                positions = matches.affine((pixels - centre) / area.binning) * area.binning + centre
            yield abs(other - z), self._blanked.intact_at(other, positions)

    def _repair(self, z: int, tile: Box) -> NDArray[Any]:
        """Return a tile (y, x) of a slice, filled in wherever a neighbouring slice is intact."""
        box = expand(tile, HALO_WIDTH, self.shape[1:])
        image = self._blanked.intact(z, box)
        damaged = self._blanked.damaged(z, box)
        before = _nearest_intact(image, damaged, self._neighbours(z, box, range(z - 1, -1, -1)))
        after = _nearest_intact(image, damaged, self._neighbours(z, box, range(z + 1, self.shape[0])))
        estimate = _best_estimate(_interpolations(before, after), image)
        values = super()._read(z, z + 1, *box)[0]
        filled = damaged & np.isfinite(estimate)
        values[filled] = cast_to(estimate[filled], self.dtype)
        return values[relative_to(tile, box)]


class _IntactPixels(NamedTuple):
    """For each pixel, the nearest intact value on one side of a slice along z.

    `weight` is 1 / the distance in slices, or 0 where no intact value was found.
    """

    image: Image
    weight: Image


def _nearest_intact(image: Image, damaged: Mask, slices: Iterable[tuple[int, Image]]) -> _IntactPixels:
    """Collect intact pixels from the slices on one side, given with their distances, nearest first."""
    side = _IntactPixels(np.zeros_like(image), np.zeros_like(image))
    for distance, other in islice(slices, MAX_FILL_DISTANCE):
        usable = np.isfinite(other) & (side.weight == 0)
        side.image[usable] = other[usable]
        side.weight[usable] = 1 / distance
        if side.weight[damaged].all():
            break
    return side


def _interpolations(before: _IntactPixels, after: _IntactPixels) -> list[Image]:
    """Return candidates for the slice between two sides.

    The first is the linear interpolation, with NaN where neither side is intact. If both sides are intact
    everywhere, the second is the interpolation along their optical flow.
    """
    with np.errstate(invalid="ignore"):
        position = after.weight / (before.weight + after.weight)
    linear = before.image + position * (after.image - before.image)
    if not (before.weight.all() and after.weight.all()):
        return [linear]
    return [linear, FlowInterpolator(before.image, after.image).at(float(np.median(position)))]


def _best_estimate(interpolations: list[Image], image: Image) -> Image:
    """Choose and smooth the interpolation that best fits the intact pixels, and join it to them."""
    estimated = np.isfinite(interpolations[0])
    known = estimated & np.isfinite(image)
    if not known.any():
        return interpolations[0]
    # The candidate that is closest to the intact pixels wins.
    offset = np.median((image - interpolations[0])[known])
    mean = image[known].mean()
    candidates = (
        gaussian_blur(np.nan_to_num(plane + offset, nan=mean), s)
        for plane in interpolations
        for s in SMOOTHING_SIGMAS
    )
    estimate = min(candidates, key=lambda candidate: float(np.abs(image - candidate).mean(where=known)))
    # To hide the seam, the remaining error is extrapolated into the damage by normalised convolution, from
    # coarse to fine. The 0.1 makes the correction fade out far from intact pixels.
    for sigma in BLENDING_SIGMAS:
        difference = np.where(known, image - estimate, 0)
        estimate = estimate + gaussian_blur(difference, sigma) / (
            gaussian_blur(known.astype(np.float32), sigma) + 0.1
        )
    return np.where(estimated, estimate, np.float32(np.nan))
