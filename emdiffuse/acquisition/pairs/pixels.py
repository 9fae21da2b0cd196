"""Read the two images of a pair, tell which is the input, and bring them onto matching pixels.

* The *input* ("moving") is the noisy or coarse image, and the *target* ("fixed") is the clean one.
* The input is only ever cropped, because a model must be trained on the noise that it will restore.
* The target is cropped to the field of both, resampled if the ratio of the pixel sizes is not an integer, and
  given the type of the input. Registration does the rest.
"""

from collections.abc import Sequence
from math import floor
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.frames.movies import Sides, are_one_field, open_sides
from emdiffuse.acquisition.frames.sources import open_pair_image
from emdiffuse.acquisition.pairs.names import InputSide, PairFiles
from emdiffuse.config.reading import Crop, Reading
from emdiffuse.core.boxes import central_box, central_slice
from emdiffuse.imaging.fill import with_mean_for_nan, without_nan
from emdiffuse.imaging.matching import FieldMatch, match_field, rescale_image
from emdiffuse.imaging.noise import EPSILON, row_difference_noise_ratio
from emdiffuse.imaging.sampling import tissue_windows
from emdiffuse.imaging.shared_noise import have_same_noise
from emdiffuse.imaging.warping import gaussian_blur
from emdiffuse.readers.base import Source
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.intensity import cast_to
from emdiffuse.stores.pairs import SCALES

SIZE_TOLERANCE = 0.02
"""Relative difference up to which two images have the same size."""
DISTINCT_PIXEL_RATIO = 1.2
"""Ratio of the pixel sizes from which two images clearly differ in them."""
DISTINCT_NOISE_RATIO = 1.15
"""Ratio of the noise from which two images clearly differ in it."""
DISTINCT_SHARPNESS_RATIO = 1.15
"""Ratio of fine to coarse contrast from which one image is clearly sharper than another."""
MAX_WINDOW_SIDE = 4096
"""Largest side of the parts of two images that are read to find out whether they are a pair."""


class PairComparison(NamedTuple):
    """The result of comparing two images: `side` says which is the input, and the rest is the evidence."""

    side: InputSide
    is_coarser: bool = False
    """Whether `side` has the larger pixels."""
    noise_ratio: float = 1
    """The noise of the second image over that of the first, each relative to its contrast."""
    first_is_blurred: bool = False
    are_copies: bool = False
    """Whether the two have their noise in common, and so stem from one scan."""


def compare_files(paths: Sequence[Path], reading: Reading) -> PairComparison:
    """Compare the middles of two files."""
    sources = [open_pair_image(path, reading) for path in paths]
    depths = {source.shape[0] for source in sources}
    if len(depths) > 1 and not (reading.frames or are_one_field(*sources)):
        return PairComparison(InputSide.UNRELATED)
    first, second = (read_centre(source, source.shape[0] // 2, MAX_WINDOW_SIDE) for source in sources)

    # the smaller image is more likely the coarse one, so it is tried first
    directions = [(InputSide.FIRST, first, second), (InputSide.SECOND, second, first)]
    if first.size > second.size:
        directions.reverse()
    for side, coarse, fine in directions:
        match = match_field(coarse, fine, max(fine.shape[1] / coarse.shape[1], 1))
        if match is None:
            continue
        if match.ratio > DISTINCT_PIXEL_RATIO:
            return PairComparison(side, is_coarser=True)
        corner = np.rint(match.corner).astype(int)
        return _compare_noise(first, second, corner if side is InputSide.FIRST else -corner)
    return PairComparison(InputSide.UNRELATED)


def read_centre(source: Source, page: int, side: int) -> NDArray[Any]:
    """Read the centre (y, x) of a page, at most `side` pixels wide."""
    image: NDArray[Any] = source.read(page, page + 1, *central_box(source.shape[1:], side))[0]
    return with_mean_for_nan(image)


def _compare_noise(first: NDArray[Any], second: NDArray[Any], corner: NDArray[Any]) -> PairComparison:
    """Compare images with one pixel size. The `corner` (y, x) of the second is in pixels of the first."""
    start = np.maximum(corner, 0)
    stop = np.minimum(first.shape, corner + second.shape)
    first = first[_box(start, stop)].astype(np.float32)
    second = second[_box(start - corner, stop - corner)].astype(np.float32)

    # In resin, the only contrast is the noise itself.
    windows = tissue_windows((first + second)[None], [0], MAX_WINDOW_SIDE, 1)
    tissue = windows[0][1:] if windows else np.s_[:, :]
    first_noise = row_difference_noise_ratio([first[tissue]])
    second_noise = row_difference_noise_ratio([second[tissue]])
    side = InputSide.UNCLEAR
    if first_noise > DISTINCT_NOISE_RATIO * second_noise:
        side = InputSide.FIRST
    elif second_noise > DISTINCT_NOISE_RATIO * first_noise:
        side = InputSide.SECOND

    # Regress the second image on the first in a fine and a coarse band. Noise in the second image does not
    # change these slopes, but blur in the first raises the fine one.
    fine_gain = _regression_slope(_band_pass(first, fine=1, coarse=2), _band_pass(second, fine=1, coarse=2))
    coarse_gain = _regression_slope(_band_pass(first, fine=4, coarse=8), _band_pass(second, fine=4, coarse=8))
    return PairComparison(
        side,
        noise_ratio=second_noise / max(first_noise, EPSILON),
        first_is_blurred=fine_gain > DISTINCT_SHARPNESS_RATIO * coarse_gain,
        are_copies=have_same_noise(first, second),
    )


def _box(starts: NDArray[Any], stops: NDArray[Any]) -> tuple[slice, ...]:
    return tuple(slice(start, stop) for start, stop in zip(starts, stops, strict=True))


def _band_pass(image: NDArray[np.float32], fine: float, coarse: float) -> NDArray[Any]:
    """Return the structure between two scales, in pixels."""
    return gaussian_blur(image, fine) - gaussian_blur(image, coarse)


def _regression_slope(image: NDArray[Any], other: NDArray[Any]) -> float:
    """Return the factor by which an image of zero mean best predicts another."""
    return float(np.mean(image * other)) / max(float(np.mean(image**2)), EPSILON)


class PairImages(NamedTuple):
    """The pixels of an image pair.

    * moving, fixed: the input and the target, (y, x).
    * sources: the two opened files.
    * match: the position and scale of the target in the input; None if they were not found.
    * is_noisy: whether the target is only a few frames.
    """

    moving: NDArray[Any]
    fixed: NDArray[Any]
    sources: Sequence[Source]
    match: FieldMatch | None
    is_noisy: bool = False

    @classmethod
    def read(cls, pair: PairFiles, reading: Reading) -> PairImages:
        """Read two images, two stacks of frames, or a page of two stacks."""
        if pair.page is None:
            sides = open_sides(pair.moving, pair.fixed, pair.further_scans, reading)
        else:
            sides = Sides(open_pair_image(pair.moving, reading), open_pair_image(pair.fixed, reading))
        sources = [sides.scan, sides.target]
        images = [_read_page(source, pair.page or 0, reading) for source in sources]
        # Cut off the data bar (the microscope's strip of text). Both images lose the same fraction of their
        # height, so that they still show the same field.
        bar = max(source.bar / source.shape[1] for source in sources)
        moving, fixed = (image[: floor(len(image) * (1 - bar))] for image in images)
        # A `wide` input shows twice the field of the target, which lies in its middle.
        if pair.wide and _sizes_match(moving, fixed, scale=1):
            moving = moving[tuple(central_slice(length, length // 2) for length in moving.shape)]
        coarse, fine = (source.voxel_size[2] if source.voxel_size else None for source in sources)
        expected = coarse / fine if coarse and fine else fixed.shape[1] / moving.shape[1]
        match = match_field(with_mean_for_nan(moving), with_mean_for_nan(fixed), max(expected, 1))
        return cls(moving, fixed, sources, match, sides.is_noisy)

    @property
    def ratio(self) -> float:
        """Pixel size of the input over that of the target; small deviations are left to registration."""
        ratio = self.match.ratio if self.match else self.fixed.shape[1] / self.moving.shape[1]
        for scale in SCALES:
            is_close = 1 / DISTINCT_PIXEL_RATIO <= ratio / scale <= DISTINCT_PIXEL_RATIO
            if is_close and _sizes_match(self.moving, self.fixed, scale):
                return scale
        return ratio

    @property
    def scale(self) -> int:
        """The integer ratio of pixel sizes that suits the pair."""
        if self.ratio <= DISTINCT_PIXEL_RATIO:
            return 1
        nearest = floor(self.ratio + 0.5)
        return min(max(nearest, 2), SCALES[-1])

    def at_scale(self, scale: int, crop: Crop | None) -> tuple[NDArray[Any], NDArray[Any]]:
        """Return input and target, the latter with `scale` times the pixels; `crop` is in input pixels."""
        moving = self.moving
        fixed = self._resampled_target(scale)
        has_nan = np.isnan(moving).any() or np.isnan(fixed).any()
        if crop or has_nan or not _sizes_match(moving, fixed, scale):
            moving, fixed = self._common_field(fixed, scale, crop)
        if has_nan:
            moving, fixed = without_nan(moving, fixed, self.sources[0].name)
        if fixed.dtype != moving.dtype:
            fixed = _match_type_and_intensity(moving, fixed, scale)
        return moving, fixed

    def _resampled_target(self, scale: int) -> NDArray[Any]:
        """Return the target with pixels that are `scale` times as fine as those of the input."""
        if self.match is None:  # only the sizes can vouch for the pair
            if not _sizes_match(self.moving, self.fixed, scale):
                raise self.scale_mismatch_error(scale)
            return self.fixed
        same_task = (scale > 1) == (self.scale > 1)  # both super-resolution, or both denoising
        if not same_task:
            raise self.scale_mismatch_error(scale)
        if self.ratio == scale:
            return self.fixed
        return cast_to(rescale_image(self.fixed, scale / self.ratio), self.fixed.dtype)

    def _common_field(
        self, fixed: NDArray[Any], scale: int, crop: Crop | None
    ) -> tuple[NDArray[Any], NDArray[Any]]:
        """Crop the input and the resampled target to what both show within `crop`."""
        # all of these are (y, x) in pixels of the input
        corner = np.rint(self.match.corner if self.match else (0, 0)).astype(int)
        far_corner = corner + np.array(fixed.shape) // scale
        whole = (0, max(self.moving.shape))
        crop_limits = np.array([getattr(crop, axis, None) or whole for axis in "yx"])
        start = np.maximum(corner, crop_limits[:, 0])
        stop = np.min([far_corner, self.moving.shape, crop_limits[:, 1]], axis=0)
        if (stop <= start).any():
            raise DataError(f"{self.sources[0].name}: `crop` lies outside this pair's field; correct it")
        in_moving = _box(start, stop)
        in_fixed = _box(scale * (start - corner), scale * (stop - corner))
        return self.moving[in_moving], fixed[in_fixed]

    def scale_mismatch_error(self, scale: int) -> DataError:
        """Return the error for a pair whose images do not match at the given scale."""
        sizes = [" x ".join(map(str, image.shape)) for image in (self.moving, self.fixed)]
        return DataError(
            f"{self.sources[0].name}: it has {sizes[0]} pixels and {self.sources[1].name} has {sizes[1]}, "
            f"but it should show the same field at a `scale` of {scale}; correct that, or remove this pair"
        )


def _read_page(source: Source, z: int, reading: Reading) -> NDArray[Any]:
    """Read a page (y, x) of a stack, or the only image of a file."""
    if reading.data_bar == "auto":
        source.look_for_data_bar()
    image: NDArray[Any] = source.read(z, z + 1)[0]
    if np.nanmin(image) == np.nanmax(image):
        raise DataError(f"{source.name}: every pixel is {image.flat[0]}; there is no image")
    return image


def _sizes_match(moving: NDArray[Any], fixed: NDArray[Any], scale: int) -> bool:
    return bool(np.allclose(np.divide(fixed.shape, moving.shape), scale, rtol=SIZE_TOLERANCE))


def _match_type_and_intensity(moving: NDArray[Any], fixed: NDArray[Any], scale: int) -> NDArray[Any]:
    """Return a target with the type, brightness and contrast of its input, measured without the noise."""
    smooth_input = gaussian_blur(moving.astype(np.float32), 4)
    smooth_target = gaussian_blur(rescale_image(fixed, 1 / scale), 4)
    gain = smooth_input.std() / smooth_target.std()
    return cast_to((fixed - smooth_target.mean()) * gain + smooth_input.mean(), moving.dtype)
