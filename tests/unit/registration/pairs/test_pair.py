"""A planted motion of a second scan is found, or the pair is refused. Simple flows stand in for RAFT."""

import itertools

import cv2
import numpy as np
import pytest
import simulated

from emdiffuse.imaging.warping import apply_homography, identity_map, translation, warp
from emdiffuse.registration.pairs import pair
from emdiffuse.registration.pairs.homography import Homography, estimate_homography
from emdiffuse.registration.pairs.pair import RegistrationError, RegistrationLimits, check_pair, register_pair

SHAPE = (160, 184)
SMALL = np.s_[:72, :96]
"""A part that is registered much faster."""
Y, X = identity_map(SHAPE)
BEND = np.stack([2 * np.sin(X / 25), 2 * np.cos(Y / 25)])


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
    assert estimate_homography(scan()[:40, :40], moving[:40, :40]) is None


def test_magnification_is_that_of_lengths():
    assert Homography(np.diag([2.0, 8.0, 1.0]), 0).magnification((10, 30)) == pytest.approx(4)


def test_tiles_are_blended_into_the_true_map(small_tiles):
    matrix = similarity(2, shift=(5, -4))
    truth = apply_homography(matrix, identity_map(SHAPE) + BEND)
    fixed = warp(scan(), identity_map(SHAPE) + BEND)
    registered = register_pair(
        fixed, moved_by(matrix).round().clip(0, 255).astype(np.uint8), simulated.optical_flow
    )
    errors = np.hypot(*(registered.positions(1) - truth))[registered.mask]
    assert np.percentile(errors, 90) < 0.5, "the bend alone has 2 pixels"
    assert registered.moving.dtype == np.uint8
    assert registered.intensity_fit_to(2 * fixed + 7) == pytest.approx((2, 7), abs=6, rel=0.05)

    quality, ncc = registered.quality, registered.quality["ncc"]
    assert quality["changed"] and quality["tiles"] == {"count": 4, "dropped": {}}
    assert ncc["before"] < ncc["homography"] < ncc["after"] and ncc["after"] > 0.98
    distances = np.hypot(*(truth - identity_map(SHAPE)))[registered.mask]
    assert list(quality["displacement"].values()) == pytest.approx(
        np.percentile(distances, [50, 95]), abs=0.3
    )
    assert not registered.mask[-2:].any() and quality["rejected"] == pytest.approx(
        1 - registered.mask.mean(), abs=0.02
    )
    assert quality["inliers"] > 0 and quality["magnification"] == pytest.approx(1, abs=0.05)
    assert 0 < quality["forward_backward"] < 0.3


def test_second_scan_in_place_is_not_warped():
    registered = register_pair(scan()[SMALL], scan(1)[SMALL], no_flow)
    assert (
        registered.quality["rejected"] == 0
        and registered.quality["ncc"]["after"] == registered.quality["ncc"]["before"]
    )
    assert np.array_equal(registered.moving, scan(1)[SMALL]) and registered.mask.all()
    assert not registered.quality["changed"] and not registered.displacement.any()


def test_displacement_too_small_to_measure_is_removed_as_one_shift():
    registered = register_pair(scan()[SMALL], moved_by(similarity(shift=(0.13, -0.1)))[SMALL], no_flow)
    assert registered.quality["changed"] and registered.mask[:-1, 1:].all()
    assert registered.quality["displacement"]["median"] == pytest.approx(np.hypot(0.13, 0.1), abs=0.08)
    assert not (registered.mask[-1].any() or registered.mask[:, 0].any())
    assert registered.quality["rejected"] == pytest.approx(1 - registered.mask.mean(), abs=0.02)
    assert np.ptp(registered.displacement, axis=(1, 2)).max() < 1e-4
    assert registered.displacement[:, 0, 0] == pytest.approx((0.13, -0.1), abs=0.08)


@pytest.mark.parametrize(
    ("moving", "limits", "reason"),
    [
        (lambda: scan(z=0)[SMALL], {"correlation": 0.6}, "do not show the same field"),
        (lambda: moved_by(similarity(scale=1.3)), {}, "magnification by a factor of 1.[23]"),
        (lambda: moved_by(similarity(scale=0.77)), {}, "magnification by a factor of 1.[23]"),
        (
            lambda: moved_by(similarity(shift=(6, -4)))[SMALL],
            {"rejected": 0.02},
            r"^1\d% of the pixels cannot",
        ),
        (lambda: np.ones(SHAPE), {}, "blank"),
        (lambda: np.where(X == 9, np.nan, scan()), {}, "not finite"),
    ],
)
def test_pair_is_refused_with_its_reason(moving, limits, reason):
    image = moving()
    with pytest.raises(RegistrationError, match=reason):
        register_pair(scan()[: len(image), : image.shape[1]], image, no_flow, RegistrationLimits(**limits))


def test_flow_that_does_not_lead_back_is_not_trusted():
    with pytest.raises(RegistrationError, match=r"no part .*1 tile\(s\): forward and backward flow disagree"):
        register_pair(scan()[SMALL], scan(1)[SMALL], lambda *images: no_flow(*images) + 20)


def test_tile_that_is_blank_in_one_image_is_masked(small_tiles):
    moving = moved_by(similarity(shift=(2, 0)))
    moving[:116, :116] = 0
    limits = RegistrationLimits(correlation=0, rejected=1)
    registered = register_pair(scan(), moving, no_flow, limits)
    assert not registered.mask[:40, :60].any() and registered.mask[-40:-8, -60:-8].mean() > 0.9


def test_checked_pair_is_accepted_only_in_place():
    result = check_pair(scan(), scan(1), 1, 0.5)
    assert np.array_equal(result.moving, scan(1)) and not result.quality["changed"]
    with pytest.raises(RegistrationError, match=r"shifted by (5\.[01]|4\.9) pixels"):
        check_pair(scan(), moved_by(similarity(shift=(3, 4))), 1, 0)
    with pytest.raises(RegistrationError, match="same field"):
        check_pair(scan(), scan(z=0), 99, 0.6)


def test_brightness_and_contrast_are_fitted_within_the_mask():
    is_left = identity_map(SHAPE)[1] < 60
    target = 2 * scan() + 7
    target[:, 120:] = 0
    assert pair.fit_intensity(scan(), target, is_left) == pytest.approx((2, 7), abs=0.01)


def test_map_of_a_finer_image_has_larger_displacements():
    result = pair.RegisteredPair(scan(), scan() > 0, np.ones((2, *SHAPE), np.float32), {})
    np.testing.assert_allclose(result.positions(3) - identity_map((480, 552)), 3, atol=1e-3)


def test_flow_that_leads_back_but_misleads_is_not_followed():
    shifts = itertools.cycle([14, -14])  # forwards, and backwards
    with pytest.raises(RegistrationError, match="does not make the images more similar"):
        register_pair(scan(), scan(1), lambda *images: no_flow(*images) + next(shifts))


def test_flow_in_resin_is_taken_from_the_tissue():
    """In the resin, the network claims a motion that does not lead back."""
    section = np.where(X < 90, scan(), 190)
    fixed, moving = np.random.default_rng(0).normal([section[3:51], section[:48]], 3)
    registered = register_pair(fixed, moving, lambda *images: no_flow(*images) + 9 * (X[:48] > 160))
    assert registered.mask[:44, 140:-2].all()
    np.testing.assert_allclose(registered.displacement[:, 24, [40, 175]].T, [(3, 0)] * 2, atol=0.4)
