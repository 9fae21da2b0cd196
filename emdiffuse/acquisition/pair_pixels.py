"""Read the two images of a pair, tell which is the input, and bring them onto matching pixels.

* The input is only ever cropped, because a model must be trained on the noise that it will meet.
* The target is cropped to the field of both, resampled if the ratio of the pixel sizes is not whole, and
  given the type of the input. Registration does the rest.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import floor
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.frames.sources import open_side
from emdiffuse.config.reading import Crop, Reading
from emdiffuse.core.boxes import central_slice
from emdiffuse.imaging.matching import Match, match_field, resized
from emdiffuse.imaging.noise import row_difference_noise_ratio
from emdiffuse.imaging.warping import smoothed
from emdiffuse.readers.base import Source
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.intensity import cast_to
from emdiffuse.stores.pairs import SCALES

SIZE_TOLERANCE = 0.02
"""Relative difference up to which two images have the same size."""
COARSER, NOISIER = 1.2, 1.15
"""Ratios of the pixel sizes, and of the noise, from which two images clearly differ in them."""
WINDOW = 4096
"""Largest side of the parts of two images that are read to find out whether they are a pair."""


def input_side(paths: Sequence[Path], reading: Reading) -> int | None:
    """Return 1 if the first of two files is coarser or noisier, -1 if the second is, and 0 if neither is.

    Return None unless they show the same field, in as many pages.
    """
    sources = [open_side(path, reading) for path in paths]
    if sources[0].shape[0] != sources[1].shape[0]:
        return None
    z = sources[0].shape[0] // 2
    a, b = (s.read(z, z + 1, *(central_slice(n, min(n, WINDOW)) for n in s.shape[1:]))[0] for s in sources)
    directions = [(1, a, b), (-1, b, a)]
    for sign, first, second in directions if a.size <= b.size else directions[::-1]:
        if match := match_field(first, second, max(second.shape[1] / first.shape[1], 1)):
            one, other = (row_difference_noise_ratio([image]) for image in (a, b))
            return sign if match.ratio > COARSER else (one > NOISIER * other) - (other > NOISIER * one)
    return None


class PairImages(NamedTuple):
    """The input and the target (y, x) of a pair, their sources, and how they match, if that was found."""

    moving: NDArray[Any]
    fixed: NDArray[Any]
    sources: Sequence[Source]
    match: Match | None

    @classmethod
    def read(cls, paths: Sequence[Path], page: int | None, wide: bool, reading: Reading) -> PairImages:
        """Read two images, or a page of two stacks; see `layouts.Pair`."""
        sources, z = [open_side(path, reading) for path in paths], page or 0
        images = []
        for source in sources:
            if page is None and source.shape[0] != 1:
                raise DataError(
                    f"{source.name}: expected a single image, but the file contains {source.shape[0]}; "
                    "stacks are paired only with stacks of the same length"
                )
            if reading.data_bar == "auto":
                source.look_for_data_bar()
            images.append(image := source.read(z, z + 1)[0])
            if image.min() == image.max():
                raise DataError(f"{source.name}: every pixel is {image.flat[0]}; there is no image")
        bar = max(source.bar / source.shape[1] for source in sources)
        moving, fixed = (image[: floor(len(image) * (1 - bar))] for image in images)
        if wide and _fits(moving, fixed, 1):
            moving = moving[tuple(central_slice(n, n // 2) for n in moving.shape)]
        coarse, fine = (source.voxel_size[2] if source.voxel_size else None for source in sources)
        expected = coarse / fine if coarse and fine else fixed.shape[1] / moving.shape[1]
        return cls(moving, fixed, sources, match_field(moving, fixed, max(expected, 1)))

    @property
    def ratio(self) -> float:
        """Pixel size of the input over that of the target; small deviations are left to registration."""
        ratio = self.match.ratio if self.match else self.fixed.shape[1] / self.moving.shape[1]
        near = (scale for scale in SCALES if 1 / COARSER <= ratio / scale <= COARSER)
        return next((scale for scale in near if _fits(self.moving, self.fixed, scale)), ratio)

    @property
    def scale(self) -> int:
        """The whole ratio that suits the pair."""
        return min(max(floor(self.ratio + 0.5), 2), SCALES[-1]) if self.ratio > COARSER else 1

    def at_scale(self, scale: int, crop: Crop | None) -> tuple[NDArray[Any], NDArray[Any]]:
        """Return input and target, the latter with `scale` times the pixels; `crop` is in input pixels."""
        moving, fixed = self.moving, self.fixed
        if self.match and (scale > 1) == (self.scale > 1):
            if self.ratio != scale:
                fixed = cast_to(resized(fixed, scale / self.ratio), fixed.dtype)
        elif self.match or not _fits(moving, fixed, scale):
            raise self.misfit(scale)
        if crop or not _fits(moving, fixed, scale):
            corner = np.rint(self.match.corner if self.match else (0, 0)).astype(int)
            wanted = np.array([getattr(crop, axis, None) or (0, max(moving.shape)) for axis in "yx"])
            start = np.maximum(corner, wanted[:, 0])
            stop = np.min([corner + np.array(fixed.shape) // scale, moving.shape, wanted[:, 1]], axis=0)
            if (stop <= start).any():
                raise DataError(f"{self.sources[0].name}: `crop` lies outside this pair's field; correct it")
            moving = moving[tuple(map(slice, start, stop))]
            fixed = fixed[tuple(map(slice, scale * (start - corner), scale * (stop - corner)))]
        return moving, fixed if fixed.dtype == moving.dtype else _with_type_of(moving, fixed, scale)

    def misfit(self, scale: int) -> DataError:
        """Return the error for a pair that does not have a scale."""
        sizes = [" x ".join(map(str, image.shape)) for image in (self.moving, self.fixed)]
        return DataError(
            f"{self.sources[0].name}: it has {sizes[0]} pixels and {self.sources[1].name} has {sizes[1]}, "
            f"but it should show the same field at a `scale` of {scale}; correct that, or remove this pair"
        )


def _fits(moving: NDArray[Any], fixed: NDArray[Any], scale: int) -> bool:
    return bool(np.allclose(np.divide(fixed.shape, moving.shape), scale, rtol=SIZE_TOLERANCE))


def _with_type_of(moving: NDArray[Any], fixed: NDArray[Any], scale: int) -> NDArray[Any]:
    """Return a target with the type, brightness and contrast of its input, whose noise does not count."""
    wanted, actual = (smoothed(image, 4) for image in (moving.astype(np.float32), resized(fixed, 1 / scale)))
    return cast_to((fixed - actual.mean()) * (wanted.std() / actual.std()) + wanted.mean(), moving.dtype)
