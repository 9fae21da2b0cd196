"""The steps around RAFT, with a flow that the test chooses: homographies, tiles and refusals."""

import cv2
import numpy as np
import pytest
import simulated

from emdiffuse.imaging.warping import apply_homography, identity_map, translation, warp
from emdiffuse.registration.pairs import pair
from emdiffuse.registration.pairs.homography import Homography, _is_plausible, estimate_homography
from emdiffuse.registration.pairs.pair import RegistrationError, RegistrationLimits, register_pair

SHAPE = (160, 184)


def no_flow(fixed, moving):
    return np.zeros((2, *fixed.shape), np.float32)


def scan(seed=0, z=30):
    return simulated.with_noise(simulated.tissue()[z, : SHAPE[0]], 3, seed).astype(np.float32)


def similarity(degrees=0.0, scale=1.0, shift=(0, 0)):
    turn = cv2.getRotationMatrix2D((SHAPE[1] / 2, SHAPE[0] / 2), degrees, scale)
    return translation(np.array(shift, float)) @ np.vstack([turn, [0, 0, 1]])


def moved_by(matrix):
    """Return a second scan, in which the tissue of each pixel lies where the matrix says."""
    return warp(scan(1), apply_homography(np.linalg.inv(matrix), identity_map(SHAPE)))


@pytest.fixture
def small_tiles(monkeypatch):
    monkeypatch.setattr(pair, "TILE_SIDE", 112)
    monkeypatch.setattr(pair, "TILE_OVERLAP", 32)


def test_homography_is_found_only_near_its_prior():
    matrix = similarity(4, 1.05, (3, -8))
    moving = moved_by(matrix)
    found = estimate_homography(scan(), moving, translation(np.array([3.0, -8.0])), 15)
    centre = identity_map(SHAPE)[:, 40:-40, 40:-40]
    assert np.abs(apply_homography(found.matrix, centre) - apply_homography(matrix, centre)).max() < 1
    assert found.magnification(SHAPE) == pytest.approx(1.05, abs=0.02)
    assert estimate_homography(scan(), moving, translation(np.array([-25.0, 20.0])), 15) is None
    assert estimate_homography(scan(), scan(z=0)) is None
    assert estimate_homography(scan()[:40, :40], moving[:40, :40]) is None


@pytest.mark.parametrize(
    ("linear", "is_plausible"),
    [
        ([[0, -3], [3, 0]], True),
        ([[1.19, 0], [0, 1]], True),
        ([[1.21, 0], [0, 1]], False),
        ([[1, 0], [0, 1.21]], False),
        ([[1, 0.3], [0, 1]], True),
        ([[1, 0.35], [0, 1]], False),
        ([[-1, 0], [0, 1]], False),
    ],
)
def test_plausible_homography_keeps_a_rectangle(linear, is_plausible):
    matrix = np.eye(3)
    matrix[:2, :2] = linear
    assert _is_plausible(matrix, (100, 300)) == is_plausible


def test_magnification_is_that_of_lengths():
    assert Homography(np.diag([2.0, 8.0, 1.0]), 0).magnification((10, 30)) == pytest.approx(4)


@pytest.mark.parametrize(
    ("length", "starts"), [(50, [0]), (384, [0]), (385, [0, 1]), (672, [0, 288]), (674, [0, 145, 290])]
)
def test_tiles_cover_an_axis_with_their_overlap(length, starts):
    assert pair._tile_ranges(length) == [slice(start, min(start + 384, length)) for start in starts]


@pytest.mark.exhaustive
def test_tiles_are_blended_into_the_true_map(small_tiles):
    matrix = similarity(2, shift=(5, -4))
    registered = register_pair(scan(), moved_by(matrix).round().clip(0, 255).astype(np.uint8), no_flow)
    truth = apply_homography(matrix, identity_map(SHAPE))
    quality = registered.quality
    assert np.median(np.hypot(*(registered.positions(1) - truth))[registered.mask]) < 0.3
    assert registered.moving.dtype == np.uint8
    assert quality["changed"] and quality["tiles"]["count"] == 4
    assert quality["ncc"]["before"] < 0.7 and quality["ncc"]["after"] > 0.98
    assert quality["displacement"]["median"] == pytest.approx(np.hypot(5, 4), abs=0.5)
    assert not registered.mask[-2:].any() and 0.03 < quality["rejected"] < 0.12
    assert registered.intensity_fit_to(2 * scan() + 7) == pytest.approx((2, 7), abs=6, rel=0.05)
    doubled = registered.positions(2) - identity_map((320, 368))
    assert doubled.mean((1, 2)) == pytest.approx(2 * registered.displacement.mean((1, 2)), abs=0.01)


def test_second_scan_in_place_is_not_warped():
    registered = register_pair(scan(), scan(1), no_flow)
    assert np.array_equal(registered.moving, scan(1)) and registered.mask.all()
    assert not registered.quality["changed"] and not registered.displacement.any()


def test_displacement_too_small_to_measure_is_removed_as_one_shift():
    registered = register_pair(scan(), moved_by(similarity(shift=(0.25, -0.15))), no_flow)
    assert registered.quality["changed"]
    assert np.ptp(registered.displacement, axis=(1, 2)).max() < 1e-4
    assert registered.displacement[:, 0, 0] == pytest.approx((0.25, -0.15), abs=0.08)


@pytest.mark.parametrize(
    ("moving", "limits", "reason"),
    [
        (lambda: scan(z=0), {"correlation": 0.6}, "do not show the same field"),
        (lambda: moved_by(similarity(scale=1.3)), {}, "magnification by a factor of 1.[23]"),
        (lambda: moved_by(similarity(scale=0.77)), {}, "magnification by a factor of 1.[23]"),
        (lambda: moved_by(similarity(2, shift=(5, -4))), {"rejected": 0.02}, r"^\d% of the pixels cannot"),
        (lambda: np.ones(SHAPE), {}, "blank"),
    ],
)
def test_pair_is_refused_with_its_reason(moving, limits, reason):
    with pytest.raises(RegistrationError, match=reason):
        register_pair(scan(), moving(), no_flow, RegistrationLimits(**limits))


def test_flow_that_does_not_lead_back_is_not_trusted():
    with pytest.raises(RegistrationError, match=r"no part .*1 tile\(s\): forward and backward flow disagree"):
        register_pair(scan(), scan(1), lambda *images: no_flow(*images) + 20)
