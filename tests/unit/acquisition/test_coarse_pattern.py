"""A fixed pattern that is as coarse as the specimen is told from it by the drift."""

from types import SimpleNamespace

import numpy as np
import pytest
import simulated
from scipy.ndimage import gaussian_filter
from scipy.optimize import approx_fprime

from emdiffuse.acquisition.frames import camera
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


@pytest.mark.parametrize(
    ("aligned", "stationary", "is_found"), [(100, 200, True), (99.9, 200, False), (200, 99.9, False)]
)
def test_best_of_three_fits_must_clearly_beat_both_alternatives(monkeypatch, aligned, stationary, is_found):
    starts, regressors = [], []
    losses, errors = iter([2, 1, 3]), iter([aligned, stationary, 92.95])

    def minimize(loss, start, args, **settings):
        band, changes = args
        assert np.sum(abs(changes) ** 2) == pytest.approx(1) and abs(changes.mean(0)).max() < 1e-6
        assert band.weights.min() == pytest.approx(0.05**0.5)
        starts.append(start.reshape(-1, 2))
        return SimpleNamespace(fun=next(losses), x=start)

    def prediction_error(spectra, regressor):
        regressors.append(regressor)
        return next(errors)

    measured = iter(DRIFT)
    monkeypatch.setattr(_FrequencyBand, "shift", lambda *spectra: next(measured))
    monkeypatch.setattr(camera, "minimize", minimize)
    monkeypatch.setattr(camera, "_prediction_error", prediction_error)
    fields = frames(DRIFT, 80)
    assert bool(find_coarse_pattern(fields, fields, (SIDE, SIDE))) == is_found
    steady = np.linspace((0, 0), (7, 10), 6)
    np.testing.assert_allclose(starts, [DRIFT, steady, steady / 2])
    np.testing.assert_allclose(np.squeeze(regressors[:2]), [[0] * 6, np.linspace(0, 2, 6)])
    np.testing.assert_allclose(regressors[2], _FrequencyBand((SIDE, SIDE)).phases(steady))
