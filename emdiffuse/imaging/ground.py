"""Add noise to an empty background that the detector clipped, such as white resin or black vacuum.

A denoiser judges the noise level from the surroundings of a pixel, so it leaves the tissue beside a
noise-free background noisy. It is therefore shown the background with as much noise as the tissue has. The
background itself keeps its values in the result.
"""

from typing import Any

import cv2
import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.annotations import MAX_FLAT_FRACTION
from emdiffuse.imaging.morphology import Mask, dilate
from emdiffuse.imaging.noise import haar_noise, two_scale_haar_noise

SQUARE_RADIUS = 7
"""Half width of the smallest square that counts as background, in pixels."""
MIN_CLIPPED_FRACTION = 0.1
"""Fraction of such a square that must have the lowest or the highest value of the image."""
TOLERANCE_SIGMAS = 0.5
"""Largest distance of the background from that value, in standard deviations of the noise of the tissue."""
BLOCK_SIZE = 4
"""Side of the blocks in which the tissue is measured, in pixels."""
MIN_BLOCKS = 64
"""Number of blocks of tissue that are needed to measure its noise."""
MAX_BLOCKS = 2**14
"""Largest number of blocks that are measured."""


def add_background_noise(plane: NDArray[Any], ignored: Mask, seed: int) -> tuple[NDArray[Any], Mask] | None:
    """Return a slice (y, x) with noise added to its clipped background, and the mask of that background.

    Returns None if there is no such background. The `ignored` pixels count as neither background nor tissue.
    """
    # Find the regions in which many pixels have the lowest or the highest value.
    visible = plane[~ignored] if ignored.any() else plane
    extremes = visible.min(), visible.max()
    clipped = _clipped_regions(((plane == extremes[0]) | (plane == extremes[1])) & ~ignored)
    if clipped is None or not np.isfinite(extremes).all():
        return None

    # Measure the noise of the tissue outside them.
    tissue = _sample_blocks(plane, ~dilate(clipped | ignored, BLOCK_SIZE))
    if len(tissue) < MIN_BLOCKS * BLOCK_SIZE:
        return None
    # The two-scale estimate also detects correlated noise. In clean images it measures the tissue instead,
    # so it is limited to twice the estimate from the finest scale.
    sigma = min(two_scale_haar_noise(tissue), 2 * float(haar_noise(tissue)))

    # The background is the part of these regions that stays close to the clipped value.
    dark = float(extremes[0]) + TOLERANCE_SIGMAS * sigma
    bright = float(extremes[1]) - TOLERANCE_SIGMAS * sigma
    background = (_open_with_square(plane <= dark) | _open_with_square(plane >= bright)) & clipped & ~ignored
    if not background.any():
        return None

    # Add noise of that strength to it.
    low, high = np.percentile(tissue, [0.5, 99.5])
    # Keep the background near the tissue's range, since a much stronger edge would mislead the network.
    margin = (high - low) / 2
    levels = np.clip(plane[background], low - margin, high + margin)
    noise = sigma * np.random.default_rng(seed).standard_normal(len(levels), np.float32)
    noisy = plane.copy()
    noisy[background] = np.clip(levels + noise, *extremes)
    return noisy, background


def _clipped_regions(clipped: Mask) -> Mask | None:
    """Return the mask of the squares in which many pixels are clipped.

    Return None if there are none, or if nearly the whole image is clipped.
    """
    side = 2 * SQUARE_RADIUS + 1
    if not MIN_CLIPPED_FRACTION * side**2 <= np.count_nonzero(clipped) <= MAX_FLAT_FRACTION * clipped.size:
        return None
    counts = cv2.boxFilter(clipped.view(np.uint8), ddepth=-1, ksize=(side, side), normalize=False)
    centres = counts >= MIN_CLIPPED_FRACTION * side**2
    return dilate(centres, SQUARE_RADIUS) if centres.any() else None


def _open_with_square(mask: Mask) -> Mask:
    """Return the pixels of a mask that belong to a whole square."""
    return dilate(~dilate(~mask, SQUARE_RADIUS), SQUARE_RADIUS)


def _sample_blocks(plane: NDArray[Any], mask: Mask) -> NDArray[np.float64]:
    """Return an even sample of the blocks whose first pixel lies in a mask.

    The blocks are stacked vertically into one image (n * `BLOCK_SIZE`, `BLOCK_SIZE`).
    """
    rows, columns = (side // BLOCK_SIZE for side in plane.shape)
    blocks = plane[: rows * BLOCK_SIZE, : columns * BLOCK_SIZE].reshape(rows, BLOCK_SIZE, columns, BLOCK_SIZE)
    ys, xs = np.nonzero(mask[::BLOCK_SIZE, ::BLOCK_SIZE][:rows, :columns])
    step = len(ys) // MAX_BLOCKS + 1
    return blocks[ys[::step], :, xs[::step]].reshape(-1, BLOCK_SIZE).astype(np.float64)
