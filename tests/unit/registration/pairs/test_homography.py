"""A homography is fitted to given features if enough of them agree, and a shift is found at any distance."""

from types import SimpleNamespace
from unittest import mock

import cv2
import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from emdiffuse.imaging.warping import translation
from emdiffuse.registration.pairs.homography import estimate_homography, estimate_shift

RANDOM = np.random.default_rng(0)
TISSUE = gaussian_filter(RANDOM.standard_normal((70, 200), np.float32), 1.5)
POINTS = RANDOM.integers(0, (200, 70), (40, 2)).astype(float)
"""Positions (x, y) in the fixed image."""
DESCRIPTORS = RANDOM.integers(0, 256, (40, 32), np.uint8)


@pytest.fixture
def detect(monkeypatch):
    """The mock of ORB that finds the features of an image."""
    detect = mock.Mock()
    detector = SimpleNamespace(detectAndCompute=detect)
    monkeypatch.setattr(cv2, "ORB", SimpleNamespace(create=lambda **settings: detector))
    return detect


def fitted(detect, source, target, *prior):
    detect.side_effect = [
        (
            [SimpleNamespace(pt=tuple(point)) for point in points],
            DESCRIPTORS[: len(points)] if len(points) else None,
        )
        for points in (source, target)
    ]
    return estimate_homography(TISSUE, TISSUE, *prior)


@pytest.mark.parametrize(
    ("count", "outliers", "inliers"), [(40, 0, 40), (40, 6, 34), (5, 0, None), (0, 0, None)]
)
def test_homography_needs_enough_matches_that_agree(detect, count, outliers, inliers):
    target = np.add(POINTS[:count], (5, -3))
    target[:outliers] = POINTS[::-1][:outliers]
    result = fitted(detect, POINTS, target)
    assert (result and result.inliers) == inliers
    if result:
        np.testing.assert_allclose(result.matrix, [[1, 0, 5], [0, 1, -3], [0, 0, 1]], atol=1e-3)


@pytest.mark.parametrize(("max_distance", "is_found"), [(5, True), (4.9, False)])
def test_matches_must_lie_near_the_prior(detect, max_distance, is_found):
    prior = translation(np.array([20.0, -30.0]))
    assert bool(fitted(detect, POINTS, np.add(POINTS, (-27, 24)), prior, max_distance)) == is_found


def test_similarity_replaces_a_homography_that_distorts_the_image(detect):
    """The features lie in a narrow band, which says little about the scale across it."""
    source = POINTS * (1, 0.05)
    result = fitted(detect, source, source * (1, 1.5) + (5, -3))
    np.testing.assert_allclose(result.matrix[:, :2], np.eye(3, 2), atol=0.01)
    assert result.matrix[2, 2] == 1 and result.inliers == 40
    assert fitted(detect, POINTS, POINTS * (-1, 1)) is None


@pytest.mark.parametrize("binning", [1, 2])
def test_shift_of_more_than_half_the_smaller_image_does_not_wrap_around(binning):
    assert estimate_shift(TISSUE[6:66, 70:130], TISSUE, binning).tolist() == [6, 70]


def test_plausible_homography_keeps_its_shear_and_its_perspective(detect):
    matrix = np.array([[2.2, 0.1, 5], [0, 2, -3], [2e-4, 0, 1]])
    target = cv2.perspectiveTransform(POINTS[None], matrix)[0]
    np.testing.assert_allclose(fitted(detect, POINTS, target).matrix, matrix, rtol=0.01, atol=1e-4)
