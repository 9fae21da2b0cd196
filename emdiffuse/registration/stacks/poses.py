"""Coarse alignment: find large shifts, rotations by any angle, and mirrored slices.

* Thumbnails of at most `SIDE` pixels are compared by phase correlation. The significance of a match is the
  height of its peak in standard deviations of the surface.
* A thumbnail is rotated step by step for as long as the match improves. Without a strong peak, all
  angles are searched on smaller thumbnails, with and without mirroring.
* Each slice is linked to its predecessor, or to an earlier slice if that fails. Poses are whole pixels and
  quarters of a degree, so their sums are exact and do not depend on where a chain of links begins.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from typing import NamedTuple

import cv2
import numpy as np
import scipy.fft
from numpy.typing import NDArray

from emdiffuse.imaging.phase_correlation import Spectrum, integer_peak, phase_correlation, spectrum_of
from emdiffuse.imaging.warping import Image, about_centre, binning_for, smoothed
from emdiffuse.registration.stacks.aligned_source import Aligned
from emdiffuse.registration.stacks.motion_modes import rotation_matrix
from emdiffuse.registration.stacks.patch_motion import SIGMA, read_ahead, thumbnails
from emdiffuse.registration.stacks.trajectory import (
    MAX_LAG,
    STRETCH,
    Motion,
    TissueLimits,
    Values,
    solve_trajectory,
)

SIDE, SEARCH_SIDE = 256, 96
CONTRAST_WINDOW = 25
"""Side of the window in which the brightness and contrast of a thumbnail are made even."""
SHIFT_SIGNIFICANCE, ROTATION_SIGNIFICANCE = 6.5, 9.5
"""Significance thresholds for a pure shift, and for the best of all angles."""
CERTAIN, MATRIX_TOLERANCE = 13.0, 0.15
"""The best of all angles must be this significant, or be confirmed by a second slice within the tolerance."""
ANGLE_STEP = 6.0
"""Step between the angles that are searched, in degrees."""
EDGE_STEP = 5.0
"""Distance by which a step of the rotation moves the edge of a thumbnail, in its pixels."""
ROTATION_GAIN = 1.3
"""Factor by which a rotation must raise the significance. Swirling tissue gains up to about 1.25."""
LEAST_ROTATED = 7.15
"""Significance that a rotation must reach in any case."""
NEAR, FAR_PENALTY = 12, 1.3
"""Peaks within 1/NEAR of the side are preferred; others, and those at any angle, must be higher by this
factor."""
PATIENCE = 4
"""Number of slices in a row without a strong match, after which the angles are no longer searched."""
OVERLAP = 4
"""Number of slices before a stretch that are linked with it."""


class Pose(NamedTuple):
    """Mirroring of x, then a rotation about the centre in degrees, then a shift (x, y) in pixels."""

    angle: float = 0.0
    mirrored: bool = False
    shift: tuple[float, float] = (0.0, 0.0)
    significance: float = 0.0

    @property
    def linear(self) -> Values:
        """Mirroring and rotation as a 2 x 2 matrix for (x, y)."""
        return rotation_matrix(np.deg2rad(self.angle)) @ _mirror(self.mirrored)


class Link(NamedTuple):
    """The pose of a slice relative to the one that is `lag` slices earlier; a lag of 0 stands for none."""

    lag: int = 0
    pose: Pose = Pose()


def _mirror(mirrored: bool) -> Values:
    return np.diag([-1.0 if mirrored else 1.0, 1.0])


def _texture_of(image: Image) -> Image:
    """Return the detail of an image with the same contrast everywhere, and 0 where the image is uniform.

    A strong edge, such as the outline of the specimen, would otherwise decide the match of whole slices,
    although it moves through the tissue.
    """
    window = (CONTRAST_WINDOW, CONTRAST_WINDOW)
    smooth = smoothed(image, SIGMA)
    detail = smooth - cv2.blur(smooth, window)
    contrast = cv2.blur(np.abs(detail), window)
    varies = cv2.morphologyEx(smooth, cv2.MORPH_GRADIENT, np.ones((3, 3), np.uint8)) > 0
    texture = np.zeros_like(smooth)
    np.divide(detail, contrast, out=texture, where=varies & (contrast > 0))
    return texture


class _Thumbnail:
    """A binned slice, in which other slices are located."""

    def __init__(self, image: Image) -> None:
        self.image = image
        # This padding keeps the shifts apart at which at least half of the slices overlaps.
        self.padded_shape = [scipy.fft.next_fast_len(3 * n // 2 + 1, real=True) for n in image.shape]

    @cached_property
    def spectrum(self) -> Spectrum:
        return spectrum_of(self.image, self.padded_shape, taper=0.5)

    @cached_property
    def small(self) -> _Thumbnail:
        """The thumbnail on which all angles are searched."""
        scale = max(max(self.image.shape) / SEARCH_SIDE, 1.0)
        image = cv2.resize(smoothed(self.image, scale / 2), None, fx=1 / scale, fy=1 / scale)
        return _Thumbnail(np.asarray(image, np.float32))

    def rotated(self, pose: Pose) -> _Thumbnail:
        """Resample the image by the mirroring and rotation of a pose."""
        if not (pose.angle or pose.mirrored):
            return self
        matrix = about_centre(self.image.shape, pose.linear)[:2]
        mean = float(self.image.mean())
        flags = cv2.INTER_LINEAR | cv2.WARP_INVERSE_MAP
        size = self.image.shape[::-1]
        image = cv2.warpAffine(self.image, matrix, size, flags=flags, borderValue=(mean,) * 4)
        return _Thumbnail(np.asarray(image, np.float32))

    def match(self, moving: _Thumbnail, angle: float = 0.0, mirrored: bool = False) -> Pose:
        """Return the pose with this orientation for which ``moving(linear p + shift)`` matches at p."""
        orientation = Pose(angle, mirrored)
        surface = phase_correlation(self.spectrum, moving.rotated(orientation).spectrum)
        surface = surface[_around_centre(surface, [n // 2 for n in self.image.shape])]
        near = surface[_around_centre(surface, [n // NEAR for n in self.image.shape])]
        best = near if near.max() > surface.max() / FAR_PENALTY else surface
        x, y = orientation.linear @ integer_peak(best)[::-1]
        significance = best.max() / (surface.std() + 1e-12)
        return Pose(angle, mirrored, (float(x), float(y)), float(significance))


def _around_centre(surface: Image, radii: Sequence[int]) -> tuple[slice, ...]:
    centres = (n // 2 for n in surface.shape)
    return tuple(slice(at - radius, at + radius + 1) for at, radius in zip(centres, radii, strict=True))


def _climb(fixed: _Thumbnail, moving: _Thumbnail, start: Pose) -> Pose:
    """Rotate a pose for as long as the match improves."""
    step = round(np.rad2deg(EDGE_STEP / (max(fixed.image.shape) / 2)) * 4) / 4

    def turned(pose: Pose, angle: float) -> Pose:
        return fixed.match(moving, pose.angle + angle, pose.mirrored)

    best = start
    below, above = turned(start, -step), turned(start, step)
    while max(below.significance, above.significance) > best.significance:
        if above.significance > below.significance:
            below, best, above = best, above, turned(above, step)
        else:
            below, best, above = turned(below, -step), below, best
    if best is start and not (start.angle or start.mirrored):
        return start

    curvature = 2 * best.significance - below.significance - above.significance
    vertex = step * (above.significance - below.significance) / (2 * curvature + 1e-12)
    return best._replace(angle=best.angle + round(vertex * 4) / 4)


def _nearby_pose(fixed: _Thumbnail, moving: _Thumbnail) -> Pose:
    """Return the pose of a slice that is not mirrored, and not rotated far."""
    unrotated = fixed.match(moving)
    rotated = _climb(fixed, moving, unrotated)
    needed = max(ROTATION_GAIN * unrotated.significance, LEAST_ROTATED)
    return rotated if rotated.significance > needed else unrotated


def _searched_pose(fixed: _Thumbnail, moving: _Thumbnail) -> Pose:
    """Return the best pose among all angles, with and without mirroring."""
    angles = np.arange(-180, 180, ANGLE_STEP).tolist()
    rough = [fixed.small.match(moving.small, angle, mirror) for mirror in (False, True) for angle in angles]
    rough.sort(key=lambda pose: pose.significance)
    candidates = (fixed.match(moving, pose.angle, pose.mirrored) for pose in rough[-3:])
    return _climb(fixed, moving, max(candidates, key=lambda pose: pose.significance))


@dataclass(frozen=True)
class _Linked:
    """A recent slice, and its `orientation` (2, 2) relative to the first one of its chain."""

    z: int
    thumbnail: _Thumbnail
    orientation: Values


def thumbnail_binning(size: tuple[int, int]) -> int:
    """Return the binning at which slices of this size are linked."""
    return binning_for(size, SIDE, shortest=8)


def linked_slices(missing: Sequence[int], zs: range) -> range:
    """Return the slices on which the links of a stretch depend."""
    absent = set(missing)
    earlier = [z for z in range(max(zs.start - STRETCH, 0), zs.start) if z not in absent]
    return range(min(earlier[-OVERLAP:], default=zs.start), zs.stop)


def link_slices(stack: Aligned, zs: range) -> list[Link]:
    """Link each slice of a stretch to an earlier one.

    A slice that matches none takes the pose of the majority of its predecessors.
    """
    binning = thumbnail_binning(stack.shape[1:])
    needed = linked_slices(stack.missing, zs)
    images = read_ahead(stack, partial(thumbnails, stack, binning=binning), needed)
    links = dict.fromkeys(needed, Link())
    recent: list[_Linked] = []
    failures = 0
    for z, image in zip(needed, images, strict=True):
        if image is None:
            continue
        thumbnail = _Thumbnail(_texture_of(image))
        if not recent:
            recent.append(_Linked(z, thumbnail, np.eye(2)))
            continue
        match = _first_match(thumbnail, recent, may_search=failures < PATIENCE)
        reference, pose = match or (_majority(recent), Pose())
        failures = failures + 1 if pose.significance < ROTATION_SIGNIFICANCE else 0
        shift = (pose.shift[0] * binning, pose.shift[1] * binning)
        links[z] = Link(z - reference.z, pose._replace(shift=shift))
        recent = [*recent, _Linked(z, thumbnail, pose.linear @ reference.orientation)][-MAX_LAG:]
    return [links[z] for z in zs]


def _first_match(moving: _Thumbnail, recent: list[_Linked], may_search: bool) -> tuple[_Linked, Pose] | None:
    """Return the latest of the recent slices that a slice matches, and its pose."""
    for number, reference in enumerate(reversed(recent)):
        pose = _nearby_pose(reference.thumbnail, moving)
        is_weak = pose.significance < ROTATION_SIGNIFICANCE
        if is_weak and may_search and number < 2:
            searched = _searched_pose(reference.thumbnail, moving)
            # A round or symmetrical structure matches about equally well in several orientations.
            is_better = searched.significance > FAR_PENALTY * pose.significance
            if is_better and _is_confirmed(searched, moving, reference, recent):
                return reference, searched
        if pose.significance >= SHIFT_SIGNIFICANCE:
            return reference, pose
    return None


def _is_confirmed(pose: Pose, moving: _Thumbnail, reference: _Linked, recent: list[_Linked]) -> bool:
    """Return whether the best of all angles is certain, or is also found against another recent slice."""
    if pose.significance >= CERTAIN:
        return True
    if pose.significance < ROTATION_SIGNIFICANCE:
        return False
    orientation = pose.linear @ reference.orientation
    for other in recent:
        if other is not reference:
            second = _searched_pose(other.thumbnail, moving)
            agrees = np.allclose(second.linear @ other.orientation, orientation, atol=MATRIX_TOLERANCE)
            if agrees and second.significance >= SHIFT_SIGNIFICANCE:
                return True
    return False


def _majority(recent: list[_Linked]) -> _Linked:
    """Return the last slice with the most common orientation."""
    orientations = np.stack([each.orientation for each in recent])
    votes = (np.abs(orientations[:, None] - orientations[None]).max((2, 3)) < 0.1).sum(1)
    return recent[len(recent) - 1 - int(np.argmax(votes[::-1]))]


@dataclass(frozen=True)
class CoarseAlignment:
    """What the thumbnails show of each slice, in pixels.

    * mirrored, rotations: the orientation that brings a slice close to its neighbours; see `motion_modes`.
    * path: the sum of the shifts (z, 2) between slices in that orientation, which includes oblique tissue.
    * errors: the standard errors (z, 1), which are infinite for slices that show nothing.
    """

    mirrored: NDArray[np.bool_]
    rotations: Values
    path: Values
    errors: Values

    def within(self, zs: range) -> CoarseAlignment:
        """Return the part for some slices, with a path that starts at 0."""
        path = self.path[zs] - self.path[zs.start]
        return CoarseAlignment(self.mirrored[zs], self.rotations[zs], path, self.errors[zs])


def chain_links(links: Sequence[Link], size: tuple[int, int], tissue: TissueLimits) -> CoarseAlignment:
    """Follow the links through a stack."""
    depth = len(links)
    references = [max(z - (link.lag or 1), 0) for z, link in enumerate(links)]
    errors = np.full((depth, 1), np.inf)
    mirrored = np.zeros(depth, np.bool_)
    for z, link in enumerate(links):
        mirrored[z] = mirrored[references[z]] ^ link.pose.mirrored
        if link.lag:
            errors[[references[z], z]] = thumbnail_binning(size) / 2
    if mirrored[:STRETCH].mean() > 0.5:
        mirrored = ~mirrored

    angles = np.zeros(depth)
    for z, link in enumerate(links[1:], 1):
        angle = angles[references[z]] + (-link.pose.angle if mirrored[z] else link.pose.angle)
        # A slice that lies upside down must not add a whole turn to all later ones.
        usual = np.median(angles[max(z - 2 * MAX_LAG - 1, 0) : z])
        angles[z] = angle - 360 * np.rint((angle - usual) / 360)
    half = max(size) / 2
    turning = Motion.of_path(np.deg2rad(angles)[:, None] * half, 2 * errors)
    rotations = np.rint(solve_trajectory(turning, tissue).displacements[:, 0])

    path = np.zeros((depth, 2))
    for z, link in enumerate(links):
        x, y = rotation_matrix(-rotations[z] / half) @ _mirror(mirrored[z]) @ link.pose.shift
        path[z] = path[references[z]] + np.rint([y, x])
    return CoarseAlignment(mirrored, rotations, path, errors)
