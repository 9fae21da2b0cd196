"""The coarse part of registration: a shift by phase correlation, then a homography from ORB features.

* Both images (y, x) have the same magnification, and may have any intensity range.
* A homography is a 3 x 3 matrix that maps (x, y, 1) in the fixed image to the moving image, as in OpenCV.
  `apply_homography`, however, takes and returns positions (2, ...) in the order (y, x).
* ORB (Rublee et al. 2011) finds corners in the smoothed images at several magnifications. Only mutual best
  matches are kept, and RANSAC (Fischler & Bolles 1981) fits the homography to them. If the result is
  implausible, as happens in narrow images, a similarity transform is fitted instead.
"""

from dataclasses import dataclass
from typing import Any

import cv2
import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.phase_correlation import integer_peak, phase_correlation, windowed_spectrum
from emdiffuse.imaging.warping import (
    Image,
    Matrix,
    PositionMap,
    apply_homography,
    bin_image,
    gaussian_blur,
    normalise_contrast,
)

MAX_FEATURES = 4000
"""Maximum number of ORB features that are taken from an image."""
MIN_INLIERS = 16
"""Minimum number of matches for a homography; below it only the shift is used."""
INLIER_TOLERANCE = 3.0
"""Largest distance, in pixels, at which a match agrees with a homography."""
MAX_STRETCH = 1.2
"""Largest ratio by which a homography may stretch opposite sides; beyond it a similarity is fitted."""
SMOOTHING_SIGMA = 2.0
"""Sigma of the Gaussian applied before ORB, in pixels."""


@dataclass(frozen=True)
class Homography:
    """A homography, and the number of matches that agree with it (0: from the shift alone)."""

    matrix: Matrix
    inliers: int

    def magnification(self, shape: tuple[int, ...]) -> float:
        """Return the ratio of lengths in the moving image to those in the fixed image of `shape` (y, x)."""
        area = cv2.contourArea(apply_homography(self.matrix, _corners(shape)).T)
        return float(np.sqrt(area / np.prod(shape)))


def estimate_shift(fixed: Image, moving: Image, binning: int = 2) -> NDArray[np.float64]:
    """Return the shift (y, x) at which ``moving(p + shift)`` matches ``fixed(p)``, to `binning` pixels."""
    # Zero padding to twice the binned size keeps the correlation from wrapping around.
    padded = [2 * (max(a, b) // binning) for a, b in zip(fixed.shape, moving.shape, strict=True)]
    first, second = (
        windowed_spectrum(bin_image(normalise_contrast(image), binning), padded) for image in (fixed, moving)
    )
    surface = phase_correlation(first, second, band=(1.5, 16.0))
    return binning * integer_peak(surface).astype(np.float64)


def estimate_homography(
    fixed: Image, moving: Image, prior: Matrix | None = None, max_distance: float = np.inf
) -> Homography | None:
    """Fit a homography to ORB features; return None if there are too few inliers.

    Matches more than `max_distance` pixels from where the homography `prior` expects them are dropped.
    """
    # Detect features in both images.
    orb = cv2.ORB.create(
        nfeatures=MAX_FEATURES, scaleFactor=1.3, nlevels=6, patchSize=47, edgeThreshold=24, fastThreshold=4
    )
    features = []
    for image in (fixed, moving):
        grey = np.clip(128 + 127 * normalise_contrast(gaussian_blur(image, SMOOTHING_SIGMA)), 0, 255).astype(
            np.uint8
        )
        features.append(orb.detectAndCompute(grey, None))
    if any(len(points) < MIN_INLIERS for points, _ in features):
        return None

    # Match them, and drop the matches that are far from their expected position.
    (fixed_keypoints, moving_keypoints), descriptors = zip(*features, strict=True)
    matches = cv2.BFMatcher(cv2.NORM_HAMMING, crossCheck=True).match(*descriptors)
    source = np.array([fixed_keypoints[match.queryIdx].pt for match in matches])
    target = np.array([moving_keypoints[match.trainIdx].pt for match in matches])
    if prior is not None and len(source):
        source_yx = source[:, ::-1].T  # from OpenCV's (n, 2) as (x, y) to (2, n) as (y, x)
        expected = apply_homography(prior, source_yx)[::-1].T
        near = np.hypot(*(target - expected).T) <= max_distance
        source = source[near]
        target = target[near]
    if len(source) < MIN_INLIERS:
        return None

    # Fit a homography, or a similarity if that is implausible.
    cv2.setRNGSeed(0)
    homography, inliers = cv2.findHomography(source, target, cv2.RANSAC, INLIER_TOLERANCE, maxIters=5000)
    if homography is None or not _is_plausible(homography, fixed.shape):
        similarity, inliers = cv2.estimateAffinePartial2D(
            source, target, method=cv2.RANSAC, ransacReprojThreshold=INLIER_TOLERANCE, maxIters=5000
        )
        homography = None if similarity is None else np.vstack([similarity, [0, 0, 1]])
    if homography is None or inliers.sum() < MIN_INLIERS or not _is_plausible(homography, fixed.shape):
        return None
    return Homography(np.asarray(homography, np.float64), int(inliers.sum()))


def _corners(shape: tuple[int, ...]) -> PositionMap:
    """Return the corners (2, 4) of an image, in order around it."""
    height, width = shape
    return np.array([[0, 0, height, height], [0, width, width, 0]], np.float32)


def _is_plausible(matrix: NDArray[Any], shape: tuple[int, ...]) -> bool:
    """Return whether a homography keeps a rectangle nearly rectangular, by its angles and sides."""
    corners = apply_homography(matrix, _corners(shape)).astype(np.float64)
    sides = np.roll(corners, -1, axis=1) - corners
    lengths = np.hypot(*sides)
    stretches = lengths / np.tile(shape[::-1], 2)  # the original sides are width, height, width, height
    # The cross product of two successive directions is the sine of their angle.
    # A sine of 0.95 is 18 degrees from a right angle.
    y, x = sides / np.maximum(lengths, 1e-9)
    sines = x * np.roll(y, -1) - y * np.roll(x, -1)
    return bool(sines.min() > 0.95 and stretches.max() < MAX_STRETCH * stretches.min())
