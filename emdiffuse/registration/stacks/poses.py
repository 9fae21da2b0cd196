"""Coarse alignment: find large shifts, rotations by any angle, and mirrored slices.

* Thumbnails of at most `SIDE` pixels are compared by phase correlation. The significance of a match is the
  height of its peak in standard deviations of the surface.
* Without a significant peak, all angles are searched on smaller thumbnails, with and without mirroring.
* Each slice is matched to its predecessor, or to an earlier slice if that fails. A long stack is
  matched in parts, which overlap by `OVERLAP` slices and are then chained.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial

import cv2
import numpy as np
import scipy.fft
from numpy.typing import NDArray

from emdiffuse.imaging.phase_correlation import integer_peak, phase_correlation, spectrum_of
from emdiffuse.imaging.warping import Image, Matrix, about_centre, binning_for, smoothed
from emdiffuse.registration.stacks.aligned_source import Aligned
from emdiffuse.registration.stacks.patch_motion import read_ahead, thumbnails
from emdiffuse.registration.stacks.trajectory import MAX_LAG
from emdiffuse.runtime.journal import Journal, slices_per_task

SIDE, SEARCH_SIDE = 256, 96
SHIFT_SIGNIFICANCE, ROTATION_SIGNIFICANCE = 6.5, 9.5
"""Significance thresholds for a pure shift, and for the best of all angles."""
CERTAIN, MATRIX_TOLERANCE = 13.0, 0.15
"""A rotation of lower significance must be confirmed by a second slice, within this tolerance."""
ANGLE_STEP = 6.0
"""Step between the angles that are tried, in degrees."""
NEAR, FAR_PENALTY = 24, 1.3
"""Peaks within 1/NEAR of the padded side are preferred; others must be higher by the penalty factor."""
PATIENCE = 6
"""Number of failed rotation searches after which no more are tried."""
OVERLAP = 8


@dataclass(frozen=True)
class Pose:
    """Mirroring of x, then a rotation about the centre in degrees, then a shift (x, y) in pixels."""

    angle: float = 0.0
    mirrored: bool = False
    shift: NDArray[np.float64] | tuple[float, float] = (0.0, 0.0)
    significance: float = 0.0

    @property
    def linear(self) -> NDArray[np.float64]:
        """Mirroring and rotation as a 2 x 2 matrix for (x, y)."""
        angle = np.deg2rad(self.angle)
        rotation = np.array([[np.cos(angle), -np.sin(angle)], [np.sin(angle), np.cos(angle)]])
        return rotation @ np.diag([-1.0 if self.mirrored else 1.0, 1.0])


def relative_pose(fixed: Image, moving: Image, try_rotations: bool = True) -> Pose:
    """Return the pose for which ``moving(linear p + shift)`` matches ``fixed(p)``."""
    shift, significance = _shift_between(fixed, moving)
    best = Pose(shift=shift, significance=significance)
    if significance >= SHIFT_SIGNIFICANCE or not try_rotations:
        return best
    scale = max(max(fixed.shape) / SEARCH_SIDE, 1.0)
    small = [
        np.asarray(cv2.resize(smoothed(image, scale / 2), None, fx=1 / scale, fy=1 / scale), np.float32)
        for image in (fixed, moving)
    ]
    candidates = [
        Pose(angle, mirrored) for mirrored in (False, True) for angle in np.arange(0, 360, ANGLE_STEP)
    ]
    ranked = sorted(candidates, key=lambda pose: -_shift_between(small[0], _rotated(small[1], pose))[1])
    for pose in ranked[:3]:
        for offset in (0, -ANGLE_STEP / 2, ANGLE_STEP / 2, -ANGLE_STEP / 4, ANGLE_STEP / 4):
            candidate = Pose((pose.angle + offset) % 360, pose.mirrored)
            shift, significance = _shift_between(fixed, _rotated(moving, candidate))
            if significance > max(best.significance, ROTATION_SIGNIFICANCE):
                best = Pose(candidate.angle, candidate.mirrored, candidate.linear @ shift, significance)
    return best


def _rotated(image: Image, pose: Pose) -> Image:
    """Resample an image by the mirroring and rotation of a pose."""
    matrix = about_centre(image.shape, pose.linear)[:2]
    mean = float(image.mean())
    flags = cv2.INTER_LINEAR | cv2.WARP_INVERSE_MAP
    rotated = cv2.warpAffine(image, matrix, image.shape[::-1], flags=flags, borderValue=(mean,) * 4)
    return np.asarray(rotated, np.float32)


def _shift_between(fixed: Image, moving: Image) -> tuple[NDArray[np.float64], float]:
    """Return the shift (x, y) between two images of one shape, and the height of its peak."""
    shape = [scipy.fft.next_fast_len(2 * n, real=True) for n in fixed.shape]
    surface = phase_correlation(spectrum_of(fixed, shape, taper=0.5), spectrum_of(moving, shape, taper=0.5))
    surface = surface[tuple(slice(n // 4, n - n // 4) for n in shape)]  # at least half of the slices overlaps
    heights = surface / (surface.std() + 1e-12)
    middle = tuple(slice(n // 2 - n // 4 - n // NEAR, n // 2 - n // 4 + n // NEAR + 1) for n in shape)
    near = np.zeros_like(heights)
    near[middle] = heights[middle]
    best = near if near.max() > heights.max() / FAR_PENALTY else heights
    return integer_peak(best)[::-1].astype(np.float64), float(best.max())


def coarse_matrices(stack: Aligned, journal: Journal) -> NDArray[np.float64]:
    """Return matrices (z, 3, 3) from the common frame to (x, y, 1) of each slice.

    A slice that matches no neighbour takes the pose of the majority of its predecessors.
    """
    depth, size = stack.shape[0], slices_per_task(stack.shape)
    match = partial(_relative_matrices, stack)
    matrices = np.stack(journal.map("poses", match, depth, "coarse alignment", "slice", size=size))
    for start in range(size, depth, size):
        matrices[start : start + size] = matrices[start : start + size] @ matrices[start - 1]
    return _relative_to_majority(matrices)


def _relative_matrices(stack: Aligned, zs: range) -> Iterator[Matrix]:
    """Yield the matrices of slices, relative to the slice before the first one."""
    first = min([z for z in range(zs.start) if z not in stack.missing][-OVERLAP:], default=zs.start)
    to_previous: Matrix = np.eye(3)
    for z, matrix in enumerate(_chain_poses(stack, range(first, zs.stop)), first):
        if z in zs:
            yield matrix @ to_previous
        else:
            to_previous = np.linalg.inv(matrix).astype(np.float64)


def _chain_poses(stack: Aligned, zs: range) -> Iterator[Matrix]:
    """Yield the matrices of slices, relative to the first one."""
    size = stack.shape[1:]
    binning = binning_for(size, SIDE, shortest=8)
    recent: list[tuple[Image, Matrix]] = []
    failed_searches, matrix = 0, np.eye(3)
    for image in read_ahead(stack, partial(thumbnails, stack, binning=binning), zs):
        if image is None:
            yield matrix
            continue
        for number, (reference, reference_matrix) in enumerate(reversed(recent)):
            pose = relative_pose(reference, image, try_rotations=number < 2 and failed_searches < PATIENCE)
            if pose.angle or pose.mirrored:
                failed_searches = 0
            elif number < 2 and pose.significance < SHIFT_SIGNIFICANCE:
                failed_searches += 1
            if pose.significance >= SHIFT_SIGNIFICANCE and _confirmed(pose, image, reference_matrix, recent):
                matrix = about_centre(size, pose.linear, np.asarray(pose.shift) * binning) @ reference_matrix
                break
        else:
            matrix = _majority([matrix for _, matrix in recent]).copy()
        recent = [*recent, (image, matrix)][-MAX_LAG:]
        yield matrix


def _confirmed(pose: Pose, image: Image, matrix: Matrix, recent: list[tuple[Image, Matrix]]) -> bool:
    """Return whether a rotation is certain, or is also found against another recent slice."""
    if pose.significance >= CERTAIN or not (pose.angle or pose.mirrored):
        return True
    orientation = pose.linear @ matrix[:2, :2]
    others = (
        (relative_pose(reference, image), other_matrix)
        for reference, other_matrix in recent
        if other_matrix is not matrix
    )
    return any(
        other.significance >= SHIFT_SIGNIFICANCE
        and np.allclose(other.linear @ other_matrix[:2, :2], orientation, atol=MATRIX_TOLERANCE)
        for other, other_matrix in others
    )


def _majority(matrices: list[Matrix]) -> Matrix:
    """Return the last matrix with the most common orientation."""
    if not matrices:
        return np.eye(3)
    orientations = np.stack(matrices)[:, :2, :2]
    votes = (np.abs(orientations[:, None] - orientations[None]).max((2, 3)) < 0.1).sum(1)
    return matrices[len(matrices) - 1 - int(np.argmax(votes[::-1]))]


def _relative_to_majority(matrices: NDArray[np.float64]) -> NDArray[np.float64]:
    """Change the common frame so that the majority of slices is not rotated."""
    common = np.eye(3)
    common[:2, :2] = _majority(list(matrices[:: max(len(matrices) // 500, 1)]))[:2, :2]
    return matrices if np.allclose(common, np.eye(3)) else np.asarray(matrices @ np.linalg.inv(common))
