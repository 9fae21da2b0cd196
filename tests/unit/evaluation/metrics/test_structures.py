"""Segmented structures on drawings with known answers, and against SciPy."""

import numpy as np
import pytest
from evaluating import tissue
from scipy import ndimage
from skimage.filters import threshold_otsu

from emdiffuse.evaluation.metrics.structures import (
    intersection_and_union,
    membrane_overlap,
    segment_structures,
)


def drawing(noise: float = 0.0) -> np.ndarray:
    """Return a bright plane of 10 nm pixels with a dark line (3 pixels) and a dark disk (radius 14)."""
    y, x = np.mgrid[:128, :128]
    plane = np.full((128, 128), 200.0)
    plane[30:33] = 80
    plane[(y - 85) ** 2 + (x - 64) ** 2 < 14**2] = 80
    return plane + np.random.default_rng(0).normal(0, noise, plane.shape) if noise else plane


def disk(radius: float) -> np.ndarray:
    y, x = np.mgrid[:128, :128]
    return (y - 85) ** 2 + (x - 64) ** 2 < radius**2


def test_lines_are_membranes_and_disks_are_dark_regions():
    for noise in (0, 15):
        result = segment_structures(drawing(noise), 10)
        assert result["membranes"][30:33].mean() > 0.95
        assert result["membranes"][:20].mean() < 0.03
        common, joint = intersection_and_union(result["dark"], disk(14))
        assert common / joint > 0.8
        assert not result["dark"][25:40].any(), "a membrane is too thin to be a region"


def test_segmentation_scale_is_in_nanometres():
    """At 100 nm per pixel the disk of 14 pixels is huge; at 2 nm per pixel it is too small to count."""
    assert segment_structures(drawing(), 2)["dark"].sum() == 0
    assert segment_structures(drawing(), 20)["dark"][85, 64]


def test_segmentation_ignores_brightness_and_contrast():
    plain, scaled = segment_structures(drawing(10), 10), segment_structures(0.5 * drawing(10) + 1000, 10)
    for name, mask in plain.items():
        assert (mask != scaled[name]).mean() < 2e-3


def test_constant_plane_has_no_structures():
    result = segment_structures(np.full((64, 64), 7, np.uint8), 10)
    assert not result["membranes"].any() and not result["dark"].any()


def test_overlap_matches_hand_computed_values():
    ours, truth = np.array([1, 1, 0, 0], bool), np.array([0, 1, 1, 0], bool)
    assert intersection_and_union(ours, truth) == (1, 3)


def ridges(plane, sigma):
    """Return the larger eigenvalue of the Hessian, or zero where it is negative."""
    yy, yx, xx = (ndimage.gaussian_filter(plane, sigma, order) for order in ((2, 0), (1, 1), (0, 2)))
    hessians = np.moveaxis([[yy, yx], [yx, xx]], (0, 1), (2, 3))
    return np.linalg.eigvalsh(hessians)[..., 1].clip(min=0)


@pytest.mark.parametrize(("voxel", "sigma", "largest_speck"), [(4, 2, 16), (3.2, 2.5, 25), (10, 1.5, 9)])
def test_membranes_are_strong_ridges_without_specks(voxel, sigma, largest_speck):
    plane = tissue((110, 130))
    strength = ridges(plane.astype(float), sigma)
    labels, _ = ndimage.label(strength > threshold_otsu(strength))
    areas = np.bincount(labels.ravel())
    expected = (labels > 0) & (areas[labels] > largest_speck)
    assert 0 < expected.sum() < (labels > 0).sum()
    np.testing.assert_array_equal(segment_structures(plane, voxel)["membranes"], expected)


@pytest.mark.parametrize("radius", [2.5, 4, 5])
def test_dark_regions_are_opened_by_a_disk_of_50_nm(radius):
    plane = tissue((70, 90))
    brightness = ndimage.gaussian_filter(plane.astype(float), radius / 3)
    dark = -brightness > threshold_otsu(-brightness)
    footprint = np.hypot(*np.mgrid[-5:6, -5:6]) <= radius
    expected = ndimage.binary_dilation(ndimage.binary_erosion(dark, footprint, border_value=1), footprint)
    assert 0 < expected.sum() < dark.sum()
    np.testing.assert_array_equal(segment_structures(plane, 50 / radius)["dark"], expected)


def test_membrane_overlap_compares_the_strongest_quarter_of_the_ridges():
    truth = tissue((40, 50))
    image = truth // 2 + tissue((40, 50), seed=1) // 3
    ours, true = (set(ridges(plane.astype(float), 1.5).ravel().argsort()[-500:]) for plane in (image, truth))
    assert membrane_overlap(image, truth) == len(ours & true) / len(ours | true)
    assert membrane_overlap(np.zeros((8, 9)), np.zeros((8, 9))) == 0
