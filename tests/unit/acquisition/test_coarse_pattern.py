"""A fixed pattern that is as coarse as the specimen is told from it by the drift."""

import numpy as np
import pytest
import simulated
from scipy.ndimage import gaussian_filter
from scipy.optimize import approx_fprime

from emdiffuse.acquisition.frames.camera import _FrequencyBand, _regression_loss, find_coarse_pattern

SIDE = 128
DRIFT = [(0, 0), (1, 2), (3, 3), (4, 6), (6, 7), (7, 10)]


def frames(drift, pattern_amplitude, brightening=0.0):
    random = np.random.default_rng(0)
    pattern = gaussian_filter(random.normal(size=(SIDE, SIDE)), 3)
    tissue = simulated.tissue()[30].astype(np.float32)
    fields = np.stack([tissue[20 - y :, 20 - x :][:SIDE, :SIDE] for y, x in drift])
    fields *= 1 + brightening * np.arange(len(drift))[:, None, None]
    return np.float32(random.normal(fields + pattern_amplitude * pattern / pattern.std(), 5))


def test_drift_is_found_beneath_a_stronger_pattern():
    fields = frames(DRIFT, pattern_amplitude=80)
    found = find_coarse_pattern(fields, aligned=fields, shape=(SIDE, SIDE))
    assert np.array([found.shift(fields[0], field) for field in fields]) == pytest.approx(
        np.array(DRIFT), abs=0.3
    )


def test_no_pattern_is_found_if_the_alignment_or_a_steady_change_explains_the_frames():
    still = [(0, 0)] * len(DRIFT)
    assert find_coarse_pattern(frames(DRIFT, 0), frames(still, 0), (SIDE, SIDE)) is None
    brightening = frames(still, 80, brightening=0.1)
    assert find_coarse_pattern(brightening, brightening, (SIDE, SIDE)) is None


def test_gradient_is_that_of_the_loss():
    band = _FrequencyBand((SIDE, SIDE))
    spectra = band.spectrum(frames(DRIFT, 80))
    spectra -= spectra.mean(0)
    shifts = 0.8 * np.ravel(DRIFT)
    _, gradient = _regression_loss(shifts, band, spectra)
    numerical = approx_fprime(shifts, lambda each: _regression_loss(each, band, spectra)[0], 1e-6)
    assert gradient == pytest.approx(numerical, abs=1e-3 * np.abs(gradient).max())
