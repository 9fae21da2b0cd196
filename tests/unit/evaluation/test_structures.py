"""Segmented structures on drawings with known answers."""

from __future__ import annotations

import numpy as np

from emdiffuse.evaluation.metrics.structures import intersection_and_union, segment_structures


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
