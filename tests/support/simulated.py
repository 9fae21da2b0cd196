"""Images of the simulated specimen, which tests use in place of real tissue."""

import functools

import numpy as np

from emdiffuse.imaging.specimen import simulate_specimen


@functools.cache
def tissue(shape: tuple[int, int, int] = (61, 184, 184), seed: int = 0) -> np.ndarray:
    """Return an isotropic volume of 10 nm voxels with the noise of a slow scan, uint8 and read-only."""
    values = with_noise(simulate_specimen(shape, seed).image, 4, seed + 1000)
    values.flags.writeable = False
    return values


def with_noise(values: np.ndarray, sigma: float, seed: int = 0) -> np.ndarray:
    """Add white noise to 8-bit values."""
    noise = np.random.default_rng(seed).normal(0, sigma, values.shape)
    return np.clip(np.rint(values + noise), 0, 255).astype(np.uint8)


def optical_flow(fixed: np.ndarray, moving: np.ndarray) -> np.ndarray:
    """Stand in for RAFT with Farnebäck's method: return the displacements (y, x) from fixed to moving."""
    import cv2

    images = [cv2.normalize(image, None, 0, 255, cv2.NORM_MINMAX) for image in (fixed, moving)]
    flow = cv2.calcOpticalFlowFarneback(*images, None, 0.5, 2, 21, 3, 5, 1.1, 0)
    return np.moveaxis(flow[..., ::-1], -1, 0).copy()
