"""Find the noise of an input in its target, as when that is the average of frames that include the input.

A model that is trained on such pairs learns to keep a share of the noise, and is scored as better for it.

The *slope* in a band of frequencies is the factor by which the input best predicts the target. Tissue makes
it fall towards the highest frequencies, to zero in independent scans. With an average of N frames, it levels
off at 1 / N instead, whatever the spectrum of the noise. This floor is only found if the input was not moved
before it was averaged.
"""

from typing import Any

import numpy as np
import scipy.fft
from numpy.typing import NDArray

from emdiffuse.imaging.noise import EPSILON
from emdiffuse.imaging.warping import gaussian_blur

TILE_SIDE = 32
"""Side of the tiles whose spectra are compared. Their median ignores text that is drawn on both images."""
MIN_TILES = 8
MAX_SIDE = 1024
"""Side of the central part that is examined, in pixels."""
FINEST_BANDS = ((0.4, 0.5), (0.5, 0.71))
"""The two bands in which the slope must agree, in cycles per pixel."""
AXIS_BAND = (0.07, 0.3)
"""The fine detail along one axis: its highest frequency along the other, and its lowest along this one."""
MAX_SLOPE_RATIO = 1.4
"""Ratio of their slopes up to which they are a floor; tissue gives 1.7 and more."""
SHARE_RANGE = (0.05, 0.7)
"""The shares that are reported. Less costs under 0.1 dB, and more means that the target is a copy."""
MIN_EXPLAINED = 0.6
"""Fraction of the target's finest detail that the input must hold; an independent scan has its own."""
MIN_COMMON_NOISE = 0.8
"""Fraction of their finest variation that two images share if they stem from the same scans."""
STRUCTURE_SIGMA = 2
"""Blur, in pixels, after which the contrasts of the two images are compared."""


def shared_noise(scan: NDArray[Any], target: NDArray[Any]) -> float:
    """Return the share that a scan (y, x) has in a target of the same shape, or 0 if they are independent."""
    scan, target = (_centre(image) for image in (scan, target))
    gain = _contrast_ratio(scan, target)
    if gain <= 0 or np.prod(np.floor_divide(scan.shape, TILE_SIDE)) < MIN_TILES:
        return 0.0
    of_scan, of_target = _tile_spectra(scan), _tile_spectra(target / gain)
    along_y = np.abs(scipy.fft.fftfreq(TILE_SIDE))[:, None]
    along_x = scipy.fft.rfftfreq(TILE_SIDE)
    frequency = np.hypot(along_y, along_x)

    def slope(in_band: NDArray[np.bool_], predictor: NDArray[Any] = of_scan) -> float:
        common = _typical_product(of_scan[:, in_band], of_target[:, in_band])
        return common / max(_typical_product(predictor[:, in_band], predictor[:, in_band]), EPSILON)

    bands = [(low <= frequency) & (frequency < high) for low, high in FINEST_BANDS]
    floor, highest = sorted(map(slope, bands))
    is_explained = all(slope(band, predictor=of_target) > MIN_EXPLAINED for band in bands)
    if not (is_explained and highest < MAX_SLOPE_RATIO * floor):
        return 0.0

    # Streaks are weak in most directions, where a target's own grain passes for a floor, but not in all.
    near, far = AXIS_BAND
    axes = ((along_x < near) & (along_y > far), (along_y < near) & (along_x > far))
    share = min(floor, *map(slope, axes))
    least, most = SHARE_RANGE
    if 2 * share < floor:  # much of the floor was grain, and so may the rest be
        least *= 2
    return share if least <= share <= most else 0.0


def have_same_noise(first: NDArray[Any], second: NDArray[Any]) -> bool:
    """Return whether two images (y, x) of one shape stem from the same scans."""
    # Second differences along y hold mostly noise.
    one, other = np.diff(np.array([first, second], np.float32), n=2, axis=1)
    return bool(np.mean(one * other) ** 2 > MIN_COMMON_NOISE * np.mean(one**2) * np.mean(other**2))


def without_share(scan: NDArray[Any], target: NDArray[Any], share: float) -> NDArray[np.float32]:
    """Return a target without the `share` of a scan: the average of the other frames, in its own units."""
    gain = _contrast_ratio(_centre(scan), _centre(target))
    scan, target = scan.astype(np.float32), target.astype(np.float32)
    like_target = gain * (scan - scan.mean()) + target.mean()
    return np.asarray((target - share * like_target) / (1 - share), np.float32)


def noise_variance(scan: NDArray[Any], target: NDArray[Any]) -> float:
    """Return the variance of the fine noise of a target (y, x), given an independent scan of equal contrast.

    The noise is what the target has in common with the difference of the two. NaN marks pixels without a
    target. Coarse noise is left out, as it cannot be distinguished from differences in brightness.
    """
    is_known = np.isfinite(target)
    target = np.where(is_known, target, scan).astype(np.float32)
    fine, difference = (
        image - gaussian_blur(image, 2 * STRUCTURE_SIGMA) for image in (target, target - scan)
    )
    return max(float(np.mean((fine * difference)[is_known])), 0.0) if is_known.any() else 0.0


def _centre(image: NDArray[Any]) -> NDArray[np.float32]:
    top, left = (max(side - MAX_SIDE, 0) // 2 for side in image.shape)
    return image[top : top + MAX_SIDE, left : left + MAX_SIDE].astype(np.float32)


def _contrast_ratio(scan: NDArray[np.float32], target: NDArray[np.float32]) -> float:
    """Return the contrast of a target over that of its scan; the noise of the scan does not bias it."""
    first, second = (gaussian_blur(image - image.mean(), STRUCTURE_SIGMA) for image in (scan, target))
    common = float(np.mean(first * second))
    return float(np.mean(second**2)) / common if common > 0 else 0.0


def _tile_spectra(image: NDArray[np.float32]) -> NDArray[np.complex64]:
    """Return the spectra (tile, y, x) of the tiles of an image."""
    rows, columns = (side // TILE_SIDE for side in image.shape)
    grid = image[: rows * TILE_SIDE, : columns * TILE_SIDE].reshape(rows, TILE_SIDE, columns, TILE_SIDE)
    tiles = grid.swapaxes(1, 2).reshape(-1, TILE_SIDE, TILE_SIDE)
    taper = np.sin(np.pi * (np.arange(TILE_SIDE) + 0.5) / TILE_SIDE)
    return np.asarray(scipy.fft.rfft2((tiles - tiles.mean((1, 2), keepdims=True)) * np.outer(taper, taper)))


def _typical_product(first: NDArray[Any], second: NDArray[Any]) -> float:
    """Return the median, over the tiles, of the mean product of two spectra (tile, frequency)."""
    return float(np.median((first * second.conj()).real.mean(axis=1)))
