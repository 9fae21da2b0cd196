"""Errors that are estimated from a second scan agree with the true ones."""

from types import SimpleNamespace

import numpy as np
import pytest
from helpers import write_volume

from emdiffuse.evaluation import second_scan
from emdiffuse.stores.volume import open_volume


def test_second_scan_gives_the_error_although_the_noise_is_larger_and_uneven(tmp_path):
    random = np.random.default_rng(0)
    clean = np.broadcast_to(np.geomspace(30, 220, 256), (2, 256, 256))
    noise = clean / 20 * np.array([1, 2])[:, None, None]
    uncertainty = np.float32(noise)  # so an error of half the noise has a relative square of 0.25
    images = {
        "input": random.normal(clean, noise),
        "truth": random.normal(clean, noise),
        "restored": random.normal(clean, uncertainty * np.array([0.5, 0.2])[:, None, None]),
    }
    volumes = {
        name: open_volume(write_volume(tmp_path / name, np.float32(values), (10, 10, 10)))
        for name, values in images.items()
    }
    comparison = SimpleNamespace(**volumes, floored_uncertainty=lambda box: uncertainty[box])
    boxes = [np.s_[z : z + 1, 0:256, 0:256] for z in (0, 1)]
    errors, noise_std = second_scan.estimate_squared_errors(comparison, boxes)
    assert errors == pytest.approx([0.5**2, 0.2**2], abs=0.04)
    assert noise_std == pytest.approx(np.sqrt(np.mean(noise**2)), rel=0.02)


def test_limits_follow_student_and_gauss():
    """t(0.95, 2) = 2.92. Gauss's factor is 2 / (3 sqrt(alpha)) up to 1/3, and then sqrt(3) (1 - alpha)."""
    assert second_scan.upper_confidence_limit(np.array([1.0, 2, 3]), 0.05) == pytest.approx(
        2 + 2.92 / 3**0.5, 1e-3
    )
    factors = [second_scan.gauss_inequality_factor(alpha) for alpha in (0.1, 0.3, 0.5)]
    assert factors == pytest.approx([2.108, 1.217, 0.866], abs=1e-3)
