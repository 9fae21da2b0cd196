"""Coarse alignment: find large shifts, rotations by any angle, and mirrored slices.

* A *pose* is the mirroring, rotation and shift that take one slice to another.
* Thumbnails of about `THUMBNAIL_SIDE` pixels are compared by phase correlation. The significance of a
  match is the height of its peak in standard deviations of the surface.
* A thumbnail is rotated step by step for as long as the match improves. Without a strong peak, all
  angles are searched on smaller thumbnails, with and without mirroring.
* The more poses are tried, the higher is the best peak that arises by chance. Each peak is therefore divided
  by a *discount*, which grows with the number of poses that move a slice by no more than this one does. A
  slice thus stays as it is unless another pose is clearly better.
"""

from functools import cached_property, lru_cache
from typing import NamedTuple

import cv2
import numpy as np
import scipy.fft
from numpy.typing import ArrayLike

from emdiffuse.imaging.matching import rescale_image
from emdiffuse.imaging.phase_correlation import (
    Spectrum,
    crop_to_radii,
    integer_peak,
    phase_correlation,
    windowed_spectrum,
)
from emdiffuse.imaging.slice_matching.patches import Float64Array, normalised_texture
from emdiffuse.imaging.warping import Image, gaussian_blur, warp_affine

THUMBNAIL_SIDE = 256
"""Side of the thumbnails that are compared, in pixels."""
ANGLE_SEARCH_SIDE = 96
"""Side of the smaller thumbnails on which all angles are searched, in pixels."""
BAND_SIGMAS = (1.0, 12.0)
"""Scales that are compared, in pixels of a thumbnail."""
MIN_EVIDENCE = 5.0
"""Discounted significance that a pose needs before patches may confirm it."""
SEARCH_COST = 0.16
"""Growth of the squared peak that chance reaches, per logarithm of the number of poses.

Gaussian noise would have 2 / MIN_EVIDENCE^2. Unrelated tissue has twice as much, because its membranes align.
"""
PEAK_WIDTH = 3.0
"""Distance at which two shifts count as different poses, in pixels of a thumbnail."""
ANGLE_STEP = 6.0
"""Step between the angles that are searched, in degrees."""
EDGE_STEP = 3.5
"""Distance by which a step of the rotation moves the edge of a thumbnail, in its pixels."""


def search_discount(pose_count: ArrayLike) -> Float64Array:
    """Return the factor by which the best of a number of poses must exceed a single match."""
    return np.asarray(np.sqrt(1 + SEARCH_COST * np.log(np.asarray(pose_count, np.float64))))


class Pose(NamedTuple):
    """Mirroring of x, then a rotation about the centre in degrees, then a shift (x, y) in pixels.

    The `significance` is discounted for the shift, but not for the orientation.
    """

    angle: float = 0.0
    mirrored: bool = False
    shift: tuple[float, float] = (0.0, 0.0)
    significance: float = 0.0

    @property
    def linear(self) -> Float64Array:
        """Mirroring and rotation as a 2 x 2 matrix for (x, y)."""
        rotation = cv2.getRotationMatrix2D((0, 0), -self.angle, 1)[:, :2]
        return np.asarray(rotation * [-1 if self.mirrored else 1, 1], np.float64)

    @property
    def is_reoriented(self) -> bool:
        """Whether it rotates or mirrors the slice."""
        return bool(self.angle or self.mirrored)

    @property
    def evidence(self) -> float:
        """The significance, discounted for the orientations that were searched."""
        orientations = (1 + self.mirrored) * 360 / ANGLE_STEP if self.is_reoriented else 1
        return float(self.significance / search_discount(orientations))


class _Thumbnail:
    """A binned slice, in which other slices are located."""

    def __init__(self, image: Image) -> None:
        self.image = image
        # With this padding, shifts of up to half a side do not wrap around onto each other.
        self.padded_shape = [scipy.fft.next_fast_len(3 * n // 2 + 1, real=True) for n in image.shape]

    @cached_property
    def spectrum(self) -> Spectrum:
        return windowed_spectrum(self.image, self.padded_shape, taper=0.5)

    @cached_property
    def small(self) -> _Thumbnail:
        """The thumbnail on which all angles are searched."""
        scale = max(np.sqrt(self.image.size) / ANGLE_SEARCH_SIDE, 1.0)
        return _Thumbnail(rescale_image(gaussian_blur(self.image, scale / 2), 1 / scale))

    def rotated(self, pose: Pose) -> _Thumbnail:
        """Resample the image by the mirroring and rotation of a pose."""
        if not pose.is_reoriented:
            return self
        return _Thumbnail(warp_affine(self.image, pose.linear, beyond=float(self.image.mean())))

    def match(self, moving: _Thumbnail, angle: float = 0.0, mirrored: bool = False) -> Pose:
        """Return the pose with this orientation for which ``moving(linear p + shift)`` matches at p."""
        orientation = Pose(angle, mirrored)
        surface = phase_correlation(self.spectrum, moving.rotated(orientation).spectrum, BAND_SIGMAS)
        surface = crop_to_radii(surface, np.divide(self.image.shape, 2))
        discounted = surface / _discounts_of_shifts(surface.shape)
        # The peak is (y, x) in the rotated thumbnail; convert it to (x, y) in the original one.
        x, y = orientation.linear @ integer_peak(discounted)[::-1]
        significance = discounted.max() / (surface.std() + 1e-12)
        return Pose(angle, mirrored, (float(x), float(y)), float(significance))


@lru_cache(maxsize=2)
def _discounts_of_shifts(shape: tuple[int, ...]) -> Float64Array:
    """Return the discount of each shift on a surface whose centre is no shift."""
    y, x = (np.arange(n) - n // 2 for n in shape)
    return search_discount(1 + (y[:, None] ** 2 + x**2) / PEAK_WIDTH**2)


def _refine_angle(fixed: _Thumbnail, moving: _Thumbnail, start: Pose) -> Pose:
    """Rotate a pose for as long as the match improves."""
    step = np.rad2deg(EDGE_STEP / (max(fixed.image.shape) / 2))

    def match_rotated(pose: Pose, angle: float) -> Pose:
        return fixed.match(moving, pose.angle + angle, pose.mirrored)

    best = start
    below = match_rotated(start, -step)
    above = match_rotated(start, step)
    while max(below.significance, above.significance) > best.significance:
        if above.significance > below.significance:
            below, best, above = best, above, match_rotated(above, step)
        else:
            below, best, above = match_rotated(below, -step), below, best
    if best is start and not start.is_reoriented:
        return start

    # The angle is refined to the vertex of a parabola through the last three steps.
    curvature = 2 * best.significance - below.significance - above.significance
    vertex = step * (above.significance - below.significance) / (2 * curvature + 1e-12)
    return best._replace(angle=best.angle + vertex)


def find_nearby_pose(first: Image, second: Image, may_rotate: bool = True) -> Pose | None:
    """Return the pose of an image that is shifted, and slightly rotated if allowed; None if none fits."""
    fixed = _thumbnail(first)
    moving = _thumbnail(second)
    pose = fixed.match(moving)
    if may_rotate:
        pose = max(pose, _refine_angle(fixed, moving, pose), key=lambda candidate: candidate.evidence)
    return _at_image_scale(pose, first) if pose.evidence > MIN_EVIDENCE else None


def search_all_poses(first: Image, second: Image) -> Pose | None:
    """Return the best pose among all angles, with and without mirroring; None if none stands out."""
    fixed = _thumbnail(first)
    moving = _thumbnail(second)
    angles = np.arange(-180, 180, ANGLE_STEP).tolist()
    rough = [fixed.small.match(moving.small, angle, mirror) for mirror in (False, True) for angle in angles]
    rough.sort(key=lambda pose: pose.significance)
    # Try the three best orientations again on the larger thumbnails.
    candidates = (fixed.match(moving, pose.angle, pose.mirrored) for pose in rough[-3:])
    pose = _refine_angle(fixed, moving, max(candidates, key=lambda pose: pose.significance))
    # A round or symmetrical structure matches about equally well in several orientations.
    min_evidence = max(MIN_EVIDENCE, fixed.match(moving).evidence)
    return _at_image_scale(pose, first) if pose.evidence > min_evidence else None


def _reduction_factor(image: Image) -> float:
    return max(float(np.sqrt(image.size)) / THUMBNAIL_SIDE, 1.0)


def _thumbnail(image: Image) -> _Thumbnail:
    return _Thumbnail(normalised_texture(rescale_image(image, 1 / _reduction_factor(image))))


def _at_image_scale(pose: Pose, image: Image) -> Pose:
    x, y = pose.shift
    return pose._replace(shift=(_reduction_factor(image) * x, _reduction_factor(image) * y))
