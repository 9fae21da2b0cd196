"""Maps between images: homographies, dense maps, and warping.

* Images are (y, x). A map is float32 (2, y, x): for each pixel of the fixed image, the position (y, x) of the
  same tissue in the moving image, in pixels; pixel centres have integer coordinates.
* A homography is 3 x 3 and maps (x, y, 1) of the fixed to the moving image, as in OpenCV.
* Outside the moving image, a warped image repeats its edge; `is_inside` returns the valid positions.
"""

from collections.abc import Sequence

import cv2
import numpy as np
from numpy.typing import ArrayLike, NDArray

from emdiffuse.core.boxes import overlapping_cells
from emdiffuse.runtime.errors import DataError

Image = NDArray[np.float32]
PositionMap = NDArray[np.float32]
Matrix = NDArray[np.float64]
MAX_REMAP_SIDE = 2**15 - 2
"""Largest side of an image that OpenCV can warp, in pixels."""
WARP_TILE_SIZE = 2**12
"""Side of the tiles in which larger images are warped."""
SUBPIXEL_STEPS = cv2.INTER_TAB_SIZE
"""Number of sub-pixel positions between two pixels that `resample` distinguishes."""
MAX_KERNEL_RADIUS = 4
"""Upper bound on the radius of the interpolation kernel, in pixels."""
CLIP_SPREADS = 3.0
"""Multiple of the spread at which intensities are clipped; it is mapped to -1 and 1."""


def normalise_contrast(image: NDArray[np.floating]) -> NDArray[np.float32]:
    """Scale an image (y, x) to [-1, 1] by its median and the spread of its middle two thirds.

    This removes contrast and brightness, which differ between two scans of a field.
    """
    low, middle, high = np.percentile(np.sort(image, None), (16, 50, 84))  # sorting first halves the time
    spread = max((high - low) / 2, 1e-6)
    return np.clip((image - middle) / (CLIP_SPREADS * spread), -1, 1).astype(np.float32)


def identity_map(shape: tuple[int, ...]) -> PositionMap:
    """Return the identity map of an image of the given shape (y, x)."""
    return np.indices(shape, np.float32)


def apply_homography(matrix: Matrix, positions: PositionMap) -> PositionMap:
    """Return positions (2, ...) mapped by a homography."""
    y, x = positions.astype(np.float64)
    # The product is written out, because the rounding of `einsum` depends on the shape of the array.
    homogeneous = [row[0] * x + row[1] * y + row[2] for row in matrix]
    return np.stack([homogeneous[1] / homogeneous[2], homogeneous[0] / homogeneous[2]]).astype(np.float32)


def translation(shift: NDArray[np.floating]) -> Matrix:
    """Return the homography of a shift (y, x)."""
    y, x = shift
    return np.array([[1, 0, x], [0, 1, y], [0, 0, 1]], np.float64)


def homography_about_centre(size: Sequence[int], linear: Matrix, shift: ArrayLike = 0.0) -> Matrix:
    """Return the homography of a linear map about the centre of an image (y, x), then a shift (x, y)."""
    centre = (np.array(size[::-1]) - 1) / 2
    return np.vstack([np.column_stack([linear, centre - linear @ centre + np.asarray(shift)]), [0, 0, 1]])


def warp_affine(
    image: Image, linear: Matrix, shift: ArrayLike = 0.0, kernel: int = cv2.INTER_LINEAR, beyond: float = 0.0
) -> Image:
    """Warp an image by an affine map about its centre.

    * linear, shift: the 2 x 2 matrix and the shift (x, y); see `homography_about_centre`.
    * kernel: an interpolation flag of OpenCV.
    * beyond: the value outside the image.
    """
    matrix = homography_about_centre(image.shape, linear, shift)[:2]
    flags = kernel | cv2.WARP_INVERSE_MAP
    return np.asarray(cv2.warpAffine(image, matrix, image.shape[::-1], flags=flags, borderValue=[beyond]))


def warp(image: NDArray[np.floating], positions: PositionMap, cubic: bool = True) -> Image:
    """Return a float32 image sampled at `positions` (2, y, x), by cubic (Keys 1981) or linear interpolation.

    Images too large for OpenCV are warped tile by tile.
    """
    shape = positions.shape[1:]
    if max(*image.shape, *shape) <= MAX_REMAP_SIDE:
        return resample(image, positions, cv2.INTER_CUBIC if cubic else cv2.INTER_LINEAR)
    warped = np.empty(shape, np.float32)
    ends = np.array(image.shape, np.float32)
    for _, box in overlapping_cells(
        tuple(slice(0, n) for n in shape), (WARP_TILE_SIZE, WARP_TILE_SIZE), shape
    ):
        # Positions far outside the image can be clipped, since they all take the value of its edge.
        clipped = np.clip(positions[:, *box], -MAX_KERNEL_RADIUS, ends[:, None, None] + MAX_KERNEL_RADIUS)

        # Warp the tile from only the part of the image that it needs.
        first = np.clip(np.floor(clipped.min((1, 2))) - MAX_KERNEL_RADIUS, 0, ends - 1).astype(int)
        last = np.clip(np.ceil(clipped.max((1, 2))) + MAX_KERNEL_RADIUS, first + 1, ends).astype(int)
        if max(last - first) > MAX_REMAP_SIDE:
            raise DataError("the displacements of neighbouring pixels differ too much for such a large image")
        needed = image[first[0] : last[0], first[1] : last[1]]
        warped[box] = warp(needed, clipped - first[:, None, None].astype(np.float32), cubic)
    return warped


def resample(image: NDArray[np.generic], positions: PositionMap, kernel: int = cv2.INTER_LANCZOS4) -> Image:
    """Sample an image at `positions` (2, y, x); the Lanczos kernel keeps most of its noise."""
    values, y, x = (np.ascontiguousarray(part, np.float32) for part in (image, *positions))
    return np.asarray(cv2.remap(values, x, y, kernel, borderMode=cv2.BORDER_REPLICATE), np.float32)


def resample_shifted(image: NDArray[np.generic], first: NDArray[np.float64], shape: Sequence[int]) -> Image:
    """Return the region of a `shape` whose first pixel lies at the sub-pixel position `first` (y, x).

    This computes `resample` by two 1-D filters, in a fifth of the time. OpenCV's own filters round
    differently at the ends of a row, so that a region would differ from the whole.
    """
    taps = np.arange(2 * MAX_KERNEL_RADIUS)
    values = image.astype(np.float32)

    # Filter along y, then transpose to do the same along x.
    for start, length in zip(first, shape, strict=True):
        integer_part, fraction = divmod(start, 1)
        # Resampling an identity matrix at the fractional position yields OpenCV's weight for each tap.
        weights = resample(
            np.eye(2 * MAX_KERNEL_RADIUS), np.stack(np.meshgrid(MAX_KERNEL_RADIUS - 1 + fraction, taps))
        )
        rows = values.take(
            np.arange(1 - MAX_KERNEL_RADIUS, length + MAX_KERNEL_RADIUS) + int(integer_part), 0, mode="clip"
        )
        values = np.zeros_like(rows[:length])
        for tap in np.flatnonzero(weights):
            values += weights[tap] * rows[tap : tap + length]
        values = np.asarray(cv2.transpose(values), np.float32)
    return values


def is_inside(positions: PositionMap, shape: tuple[int, ...]) -> NDArray[np.bool_]:
    """Return which positions (2, ...) lie within an image of the given shape (y, x)."""
    y, x = positions
    height, width = shape
    return (y >= 0) & (y <= height - 1) & (x >= 0) & (x <= width - 1)


def compose_maps(first: PositionMap, then: PositionMap) -> PositionMap:
    """Return ``then(first(p))``, interpolated linearly."""
    return np.stack([warp(part, first, cubic=False) for part in then])


def gaussian_blur(image: NDArray[np.floating], sigma: float) -> Image:
    """Return an image (y, x) smoothed by a Gaussian, as float32."""
    values = np.ascontiguousarray(image, np.float32)
    return np.asarray(cv2.GaussianBlur(values, (0, 0), sigma, borderType=cv2.BORDER_REFLECT), np.float32)


def precise_blur(image: NDArray[np.floating], sigma: float) -> NDArray[np.float64]:
    """Return SciPy's `gaussian_filter` of an image (y, x) as float64, in a fraction of its time."""
    side = 2 * int(4 * sigma + 0.5) + 1
    values = np.ascontiguousarray(image, np.float64)
    return np.asarray(cv2.GaussianBlur(values, (side, side), sigma, borderType=cv2.BORDER_REFLECT))


def morphological_gradient(image: Image, side: int = 3) -> Image:
    """Return the range of the values in the square around each pixel: the morphological gradient."""
    return np.asarray(cv2.morphologyEx(image, cv2.MORPH_GRADIENT, np.ones((side, side), np.uint8)))


def correlation(
    first: NDArray[np.floating], second: NDArray[np.floating], valid: NDArray[np.bool_] | None = None
) -> float:
    """Return the normalised cross-correlation of two images on the `valid` pixels; 0 if one is flat."""
    a, b = (
        (image.ravel() if valid is None else image[valid]).astype(np.float64) for image in (first, second)
    )
    if a.size < 2:
        return 0.0
    a = a - a.mean()
    b = b - b.mean()
    deviations = np.sqrt([np.mean(a * a), np.mean(b * b)])
    return 0.0 if deviations.min() < 1e-9 else float(np.mean(a * b) / deviations.prod())


def bin_image(image: NDArray[np.generic], binning: int) -> NDArray[np.float32]:
    """Bin an image (y, x) by averaging; NaN counts as 0."""
    values = image.astype(np.float32)
    if image.dtype.kind == "f" and not np.isfinite(values).all():
        np.nan_to_num(values, copy=False)
    size = (image.shape[1] // binning, image.shape[0] // binning)
    if binning == 1:
        return values
    return np.asarray(cv2.resize(values, size, interpolation=cv2.INTER_AREA), np.float32)
