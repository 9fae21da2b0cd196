"""Known shifts, rotations and mirrorings of a thumbnail are found again."""

from dataclasses import replace

import numpy as np
import pytest
from scipy import ndimage

from emdiffuse.imaging.slice_matching import overlay, poses
from emdiffuse.imaging.slice_matching.overlay import brightness_change, match_thumbnails, matched_positions
from emdiffuse.imaging.slice_matching.patches import PatchGrid, PatchMatches
from emdiffuse.imaging.slice_matching.poses import Pose, find_nearby_pose, search_all_poses

TISSUE = ndimage.gaussian_filter(np.random.default_rng(0).standard_normal((300, 300), np.float32), 1.5)


def view(size, angle=0, mirrored=False, shift=(0, 0)):
    """Return the tissue after mirroring x, rotating from x towards y in degrees, and shifting by (x, y)."""
    y, x = np.indices(size) - (np.reshape(size, (2, 1, 1)) - 1) / 2
    points = (x + 1j * y - complex(*shift)) * np.exp(-1j * np.deg2rad(angle))
    columns = -points.real if mirrored else points.real
    return ndimage.map_coordinates(TISSUE, [points.imag + 150, columns + 150], order=1)


def test_evidence_is_discounted_by_the_number_of_orientations():
    upright, turned, mirrored = (Pose(*pose, significance=8) for pose in [(0, False), (9, False), (0, True)])
    assert 8 == upright.evidence > turned.evidence > mirrored.evidence > 4


@pytest.mark.parametrize(("angle", "shift"), [(0, (27, -11)), (6.5, (-9, 5)), (-10, (4, 12))])
def test_nearby_pose_is_found_between_the_steps_of_the_search(angle, shift):
    pose = find_nearby_pose(view((80, 110)), view((80, 110), angle, shift=shift))
    assert pose.angle == pytest.approx(angle, abs=0.6 if angle else 0) and not pose.mirrored
    assert pose.shift == pytest.approx(shift, abs=0.8 if angle else 0)


def test_pose_is_rotated_only_if_that_is_allowed():
    assert find_nearby_pose(view((80, 110)), view((80, 110), 3), may_rotate=False).angle == 0


def test_shift_of_a_reduced_image_counts_in_its_own_pixels(monkeypatch):
    monkeypatch.setattr(poses, "THUMBNAIL_SIDE", 60)
    pose = find_nearby_pose(view((90, 160)), view((90, 160), shift=(-22, 14)))
    assert pose.shift == pytest.approx((-22, 14))


@pytest.mark.parametrize("smaller", [(3, -2), (-9, 0), (0, 9)])
def test_smaller_of_two_shifts_wins_unless_the_other_is_clearly_better(smaller):
    double = view((120, 150), shift=smaller) + 1.15 * view((120, 150), shift=(-14, 17))
    assert find_nearby_pose(view((120, 150)), double).shift == smaller


@pytest.mark.parametrize(("angle", "mirrored"), [(-130, False), (75, True)])
def test_any_orientation_is_found_on_smaller_thumbnails(angle, mirrored, monkeypatch):
    monkeypatch.setattr(poses, "ANGLE_SEARCH_SIDE", 40)
    pose = search_all_poses(view((60, 72)), view((60, 72), angle, mirrored, shift=(5, -3)))
    assert pose.mirrored == mirrored and pose.angle == pytest.approx(angle, abs=1)
    assert pose.shift == pytest.approx((5, -3), abs=1)


@pytest.mark.parametrize("find_pose", [find_nearby_pose, search_all_poses])
def test_unrelated_tissue_has_no_pose(find_pose):
    assert find_pose(TISSUE[:40, :48], TISSUE[100:140, :48]) is None


@pytest.mark.parametrize(("height", "binning"), [(26, 1), (79, 1), (80, 2)])
def test_thumbnails_are_binned_unless_they_are_narrow(height, binning):
    matches = match_thumbnails(view((height, 120)), view((height, 120), shift=(-4, 2)))
    assert matches.grid == PatchGrid((height, 120), binning)
    np.testing.assert_allclose(matches.shift, (2, -4), atol=0.2)


def test_thumbnails_that_are_too_narrow_for_a_search_do_not_match():
    assert match_thumbnails(view((25, 120)), view((25, 120))) is None


@pytest.mark.parametrize(
    ("options", "min_side", "is_found"),
    [({"any_angle": True}, 100, True), ({"any_angle": True}, 150, False), ({}, 100, False)],
)
def test_upside_down_thumbnail_is_found_on_request_if_it_is_large(options, min_side, is_found, monkeypatch):
    monkeypatch.setattr(overlay, "MIN_ANGLE_SEARCH_SIDE", min_side)
    monkeypatch.setattr(poses, "ANGLE_SEARCH_SIDE", 40)
    image = ndimage.gaussian_filter(TISSUE[:128, :170], 1.5)
    matches = match_thumbnails(image, image[::-1, ::-1].copy(), **options)
    assert (matches is not None) == is_found
    if is_found:
        np.testing.assert_allclose(matches.linear, -np.eye(2), atol=0.01)


def test_each_pixel_follows_the_affine_map_and_the_local_motion():
    grid = PatchGrid((200, 304), 1)
    linear = np.array([[1.02, 0.1], [-0.05, 0.97]])
    matches = replace(
        PatchMatches.from_affine(grid, linear, np.array([3.0, -7.0])),
        residuals=(grid.centres * (0.05, -0.03)).astype(np.float16),
        correlations=np.ones(grid.centres.shape[:2], np.float16),
    )
    centre = np.array([99.5, 151.5])
    pixels = np.moveaxis(np.indices(grid.size), 0, -1) - centre
    expected = pixels @ linear.T + (3, -7) + pixels * (0.05, -0.03) + centre
    found = np.moveaxis(matched_positions(matches, grid.size), 0, -1)
    np.testing.assert_allclose(found[70:130, 70:234], expected[70:130, 70:234], atol=0.05)
    np.testing.assert_array_equal(matched_positions(None, (3, 4)), np.indices((3, 4)))


def test_brightness_is_compared_in_the_same_tissue():
    shaded = TISSUE + np.linspace(0, 6, 300, dtype=np.float32)
    assert brightness_change(shaded[:60, :100], shaded[:60, 20:120] + 3) == pytest.approx(3, abs=0.01)
