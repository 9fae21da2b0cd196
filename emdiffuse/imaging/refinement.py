"""Refine a smooth optical flow to sub-pixel precision, by least squares on the images.

* A flow is (2, y, x), with the components (y, x) in pixels: ``moving(p + flow(p))`` matches ``fixed(p)``.
* The fit is made in Gaussian windows (Lucas & Kanade 1981), with the gradient of the fixed image only
  (inverse compositional: Baker & Matthews 2004). The fixed image is usually the clean one; noise in the
  gradient would shrink the steps.
* Both images are first smoothed and locally normalised, because two scans differ in contrast and brightness.
* Window sums and steps are computed only at every `GRID_SPACING`-th pixel.
"""

from collections.abc import Sequence

import cv2
import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.resampling import block_means
from emdiffuse.imaging.warping import Image, PositionMap, gaussian_blur, identity_map, is_inside, warp

SMOOTHING_SIGMA = 0.8
"""Width of the smoothing Gaussian, in pixels."""
WINDOW_SIGMAS = (40.0, 24.0, 14.0)
"""Widths of successive Gaussian windows, in pixels: wide ones capture more, narrow ones are more precise."""
NORMALISATION_SIGMA = 24.0
"""Width of the Gaussian for local mean and contrast, in pixels."""
ITERATIONS_PER_WINDOW = 4
"""Steps per window."""
DAMPING = 0.03
"""Regularization, as a fraction of the mean gradient power: without structure the flow does not change."""
MAX_STEP = 1.0
"""Largest step of an iteration, in pixels."""
GRID_SPACING = 4
"""Pixels between the points at which the flow is corrected."""


def refine_flow(
    fixed: Image, moving: Image, flow: PositionMap, windows: Sequence[float] = WINDOW_SIGMAS
) -> PositionMap:
    """Refine an approximate flow (2, y, x), which may be off by about a pixel.

    `windows` are the sigmas of the successive Gaussian windows, in pixels.
    """
    target, source = (_normalise_locally(gaussian_blur(image, SMOOTHING_SIGMA)) for image in (fixed, moving))
    gradient = [np.asarray(part, np.float32) for part in np.gradient(target)]
    positions = identity_map(fixed.shape)
    for window in np.repeat(windows, ITERATIONS_PER_WINDOW):
        # Compare the warped image with the fixed one; large differences get less weight.
        warped_positions = positions + flow
        difference = warp(source, warped_positions, cubic=False) - target
        weight = is_inside(warped_positions, moving.shape) / (1 + difference**2)

        # Take a least-squares step, and smooth the flow.
        step = _least_squares_step(gradient, difference, weight, float(window))
        moved = (part + _upsample_grid(update, part.shape) for part, update in zip(flow, step, strict=True))
        flow = np.stack([_upsample_grid(_window_means(part, window / 3), part.shape) for part in moved])
    return flow


def _least_squares_step(
    gradient: Sequence[Image], difference: Image, weight: Image, window: float
) -> PositionMap:
    """Return the least-squares step (2, rows, columns) at every `GRID_SPACING`-th pixel."""
    # yy, yx and xx form the structure tensor, and ry and rx the right-hand side.
    yy, yx, xx = (
        _window_means(weight * gradient[a] * gradient[b], window) for a, b in ((0, 0), (0, 1), (1, 1))
    )
    ry, rx = (_window_means(weight * part * difference, window) for part in gradient)

    # Solve the damped 2 x 2 normal equations.
    damping = DAMPING * float((yy + xx).mean() / 2) + 1e-9
    yy = yy + damping
    xx = xx + damping
    step = np.stack([yx * rx - xx * ry, yx * ry - yy * rx]) / (yy * xx - yx**2)
    return np.clip(step, -MAX_STEP, MAX_STEP)


def _window_means(values: NDArray[np.floating], sigma: float) -> Image:
    """Return Gaussian means at every `GRID_SPACING`-th pixel."""
    padded = np.pad(values.astype(np.float32), [(0, -n % GRID_SPACING) for n in values.shape], mode="edge")
    return gaussian_blur(block_means(padded, GRID_SPACING), sigma / GRID_SPACING)


def _upsample_grid(values: Image, shape: tuple[int, ...]) -> Image:
    """Interpolate values from every `GRID_SPACING`-th pixel to all pixels."""
    height, width = (n * GRID_SPACING for n in values.shape)
    large = cv2.resize(values.astype(np.float32), (width, height), interpolation=cv2.INTER_CUBIC)
    return np.asarray(large[: shape[0], : shape[1]], np.float32)


def _normalise_locally(image: Image) -> Image:
    """Return an image with local mean 0 and local contrast 1."""
    centred = image - gaussian_blur(image, NORMALISATION_SIGMA)
    spread = np.sqrt(gaussian_blur(centred**2, NORMALISATION_SIGMA))
    return np.asarray(centred / (spread + 0.1 * float(spread.mean()) + 1e-6), np.float32)
