"""The model of motion agrees with the textbook formulas for Gaussian variables."""

from dataclasses import replace
from math import log

import numpy as np
import pytest
from scipy import optimize, stats

from emdiffuse.registration.stacks.motion_model import MotionComponent, decompose


def component(name, paths, **settings):
    return MotionComponent(name, paths, np.diff(paths, axis=0), **settings)


def noise(links, variance=1.0):
    return MotionComponent("tissue", np.zeros(0), np.eye(links), limits=(variance, variance))


JITTER = component("jitter", np.eye(9), penalty=2)
JUMP = component("jump", np.tri(9, 8, -1), penalty=11, is_event=True)
STEPS = np.diff(np.random.default_rng(0).normal(0, 3, (9, 2)), axis=0)


def log_likelihood(variance):
    """Return the log-likelihood of `STEPS` under noise and jitter of this variance."""
    covariance = np.eye(8) + variance * JITTER.steps @ JITTER.steps.T
    return stats.multivariate_normal(cov=covariance).logpdf(STEPS.T).sum()


@pytest.mark.parametrize("margin", [-0.5, 0.5])
def test_motion_is_a_ridge_regression_at_the_likeliest_variance_if_that_gains_the_penalty(margin):
    best = optimize.minimize_scalar(lambda variance: -log_likelihood(variance), bounds=(0.1, 100)).x
    gain = log_likelihood(best) - log_likelihood(0)
    motions = decompose(STEPS, [noise(8)], [replace(JITTER, name="shaking", penalty=gain + margin)])
    assert list(motions) == ["shaking"] * (margin < 0)
    if motions:
        ridge = np.linalg.solve(JITTER.steps.T @ JITTER.steps + np.eye(9) / best, JITTER.steps.T @ STEPS)
        np.testing.assert_allclose(motions["shaking"], ridge, atol=0.03)


@pytest.mark.parametrize("series", [1, 2])
@pytest.mark.parametrize("margin", [-0.2, 0.2])
def test_event_is_admitted_if_it_gains_its_penalty_and_is_then_shrunk(series, margin):
    steps = np.zeros((8, series))
    steps[5] = -4
    gain = series * (4**2 - 1 - log(4**2)) / 2
    motions = decompose(steps, [noise(8)], [replace(JUMP, penalty=gain + margin)])
    assert list(motions) == ["jump"] * (margin < 0)
    if motions:
        np.testing.assert_allclose(motions["jump"][:, 0], [0] * 6 + [-4 + 1 / 4] * 3, atol=0.01)


def test_events_of_one_kind_add_up():
    steps = np.zeros((8, 1))
    steps[[1, 4, 6], 0] = 100, -300, 200
    np.testing.assert_allclose(
        np.diff(decompose(steps, [noise(8)], [JUMP])["jump"], axis=0), steps, atol=0.02
    )


def test_cheap_component_leaves_again_if_a_later_one_explains_its_part():
    path = 40.0 * (np.arange(9)[:, None] > 4)
    drift = component("drift", np.arange(9.0)[:, None], penalty=3)
    assert list(decompose(np.diff(path, axis=0), [noise(8)], [JUMP, JITTER, drift])) == ["jump"]


@pytest.mark.parametrize("tolerance", [None, 1])
@pytest.mark.parametrize(("depth", "zs"), [(3, [1]), (9, [2, 6]), (9, [1, 3, 6, 7])])
def test_minority_of_displaced_slices_replaces_jitter(depth, zs, tolerance):
    """Some slices move along one axis only."""
    path = np.zeros((depth, 2))
    path[zs] = [(20, 0), (-15, 14), (0, 19), (-18, -12)][: len(zs)]
    jitter = component("jitter", np.eye(depth), penalty=2)
    motions = decompose(np.diff(path, axis=0), [noise(depth - 1, 0.01)], [jitter], tolerance)
    assert list(motions) == ["displaced"]
    np.testing.assert_allclose(motions["displaced"], path, atol=0.01)


@pytest.mark.parametrize(("z", "move"), [(0, (30, 0)), (4, (0, -30)), (8, (18, 24))])
@pytest.mark.parametrize(("tolerance", "is_moved"), [(20, True), (29.5, False)])
def test_displaced_slice_must_certainly_exceed_the_tolerance(move, z, tolerance, is_moved):
    """Each move is 30 pixels long, and each step has an error of one pixel."""
    path = np.zeros((9, 2))
    path[z] = move
    motions = decompose(np.diff(path, axis=0), [noise(8)], [JITTER], tolerance)
    assert ("displaced" in motions) == is_moved
    if is_moved:
        np.testing.assert_allclose(motions["displaced"], path, atol=0.5)


def test_decomposition_is_independent_of_the_unit():
    in_pixels = decompose(STEPS, [noise(8)], [JITTER, JUMP])
    scaled = decompose(100 * STEPS, [noise(8, 100**2)], [JITTER, JUMP])
    assert list(scaled) == list(in_pixels) == ["jitter"]
    np.testing.assert_allclose(scaled["jitter"], 100 * in_pixels["jitter"], rtol=1e-6)


def test_run_of_displaced_slices_drops_an_intact_one_and_takes_in_the_one_beside_it():
    path = np.zeros((9, 2))
    path[4:6] = (40, 0), (-9, 0)
    run = component("displaced", np.eye(9)[:, 3:5])
    motions = decompose(np.diff(path, axis=0), [noise(8)], [run, replace(JITTER, penalty=1e6)], tolerance=1)
    assert np.flatnonzero(motions["displaced"].any(1)).tolist() == [4, 5]
    np.testing.assert_allclose(motions["displaced"], path, atol=0.2)


def test_jitter_takes_over_the_moves_that_are_within_the_tolerance():
    steps = JITTER.steps[:, [2, 6]] * 20
    assert list(decompose(steps, [noise(8)], [JITTER], tolerance=50)) == ["jitter"]
