"""Add noise to an empty ground that the detector clipped, such as white resin or black vacuum.

A denoiser judges the noise level from the surroundings of a pixel, so it leaves the tissue beside a
noise-free ground noisy. It is therefore shown the ground with as much noise as the tissue has. The ground
itself keeps its values in the result.
"""

from __future__ import annotations

from typing import Any

import cv2
import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.annotations import MAX_COVERAGE
from emdiffuse.imaging.morphology import Mask, dilate
from emdiffuse.imaging.noise import haar_noise, two_scale_haar_noise

RADIUS = 7
"""Half width of the smallest square that counts as ground, in pixels."""
MIN_CLIPPED = 0.1
"""Fraction of such a square that must have the lowest or the highest value of the image."""
TOLERANCE = 0.5
"""Largest distance of the ground from that value, in standard deviations of the noise of the tissue."""
BLOCK = 4
"""Side of the blocks in which the tissue is measured, in pixels."""
MIN_BLOCKS = 64
MAX_BLOCKS = 2**14
"""Limits of the number of blocks."""


def with_noisy_ground(plane: NDArray[Any], ignored: Mask, seed: int) -> tuple[NDArray[Any], Mask] | None:
    """Return a slice (y, x) with noise on its clipped ground, and the mask of that; None if it has none."""
    shown = plane[~ignored] if ignored.any() else plane
    extremes = shown.min(), shown.max()
    clipped = _mostly(((plane == extremes[0]) | (plane == extremes[1])) & ~ignored)
    if clipped is None or not np.isfinite(extremes).all():
        return None
    tissue = _blocks(plane, ~dilate(clipped | ignored, BLOCK))
    if len(tissue) < MIN_BLOCKS * BLOCK:
        return None
    # the second scale shows correlated noise, but in clean images it shows the tissue
    sigma = min(two_scale_haar_noise(tissue), 2 * float(haar_noise(tissue)))
    dark = float(extremes[0]) + TOLERANCE * sigma
    bright = float(extremes[1]) - TOLERANCE * sigma
    ground = (_in_squares(plane <= dark) | _in_squares(plane >= bright)) & clipped & ~ignored
    if not ground.any():
        return None
    low, high = np.percentile(tissue, [0.5, 99.5])
    margin = (high - low) / 2  # a ground far beyond the tissue would mislead the network by its edge
    levels = np.clip(plane[ground], low - margin, high + margin)
    noise = sigma * np.random.default_rng(seed).standard_normal(len(levels), np.float32)
    noisy = plane.copy()
    noisy[ground] = np.clip(levels + noise, *extremes)
    return noisy, ground


def _mostly(clipped: Mask) -> Mask | None:
    """Return the squares in which many pixels are clipped; None if there are none, or on a blank canvas."""
    side = 2 * RADIUS + 1
    if not MIN_CLIPPED * side**2 <= np.count_nonzero(clipped) <= MAX_COVERAGE * clipped.size:
        return None
    counts = cv2.boxFilter(clipped.view(np.uint8), -1, (side, side), normalize=False)
    centres = counts >= MIN_CLIPPED * side**2
    return dilate(centres, RADIUS) if centres.any() else None


def _in_squares(mask: Mask) -> Mask:
    """Return the pixels of a mask that belong to a whole square."""
    return dilate(~dilate(~mask, RADIUS), RADIUS)


def _blocks(plane: NDArray[Any], mask: Mask) -> NDArray[np.float64]:
    """Return an even sample of the blocks of a slice that begin in a mask, one below the other."""
    rows, columns = (side // BLOCK for side in plane.shape)
    blocks = plane[: rows * BLOCK, : columns * BLOCK].reshape(rows, BLOCK, columns, BLOCK)
    ys, xs = np.nonzero(mask[::BLOCK, ::BLOCK][:rows, :columns])
    step = len(ys) // MAX_BLOCKS + 1
    return blocks[ys[::step], :, xs[::step]].reshape(-1, BLOCK).astype(np.float64)
