"""The model of motion agrees with the textbook formulas for Gaussian variables."""

from dataclasses import replace
from math import comb, log

import numpy as np
import pytest
from scipy import optimize, stats

from emdiffuse.registration.stacks.motion_model import MotionComponent, _MotionModel, decompose


def component(name, paths, **settings):
    return MotionComponent(name, paths, np.diff(paths, axis=0), **settings)


def noise(links, variance=1.0):
    return MotionComponent("tissue", np.zeros(0), np.eye(links), limits=(variance, variance))


JITTER = component("jitter", np.eye(9), penalty=2)
JUMP = component("jump", np.tri(9, 8, -1), penalty=11, is_event=True)
STEPS = np.diff(np.random.default_rng(0).normal(0, 3, (9, 2)), axis=0)


def log_likelihood(variance):
    """Return the log-likelihood of `STEPS` under noise and jitter, without its constant term."""
    covariance = np.eye(8) + variance * JITTER.steps @ JITTER.steps.T
    return stats.multivariate_normal(cov=covariance).logpdf(STEPS.T).sum() + 8 * np.log(2 * np.pi)


@pytest.mark.parametrize("start", [0.01, 500])
def test_variance_maximises_the_likelihood_and_the_penalty_lowers_the_score(start):
    model = _MotionModel(STEPS, {noise(8): 7, JITTER: start})
    best = optimize.minimize_scalar(lambda variance: -log_likelihood(variance), bounds=(0.1, 100))
    assert model.variances[JITTER] == pytest.approx(best.x, rel=0.03)
    assert model.score == pytest.approx(log_likelihood(model.variances[JITTER]) - 2)
    assert model.minus(JITTER).score == pytest.approx(log_likelihood(0))


def test_posterior_is_that_of_ridge_regression_also_with_a_slice_at_rest():
    jitter = replace(JITTER, limits=(5, 5))
    model = _MotionModel(STEPS, {noise(8, 2): 2, jitter: 5})
    posterior = model.posterior(jitter)
    np.testing.assert_allclose(model.motion(jitter), posterior.means)
    for found, free in ((posterior, range(9)), (posterior.with_path_at_rest(3), [0, 1, 2, 4, 5, 6, 7, 8])):
        design = jitter.steps[:, free]
        covariance = np.linalg.inv(design.T @ design / 2 + np.eye(len(free)) / 5)
        np.testing.assert_allclose(found.covariance[np.ix_(free, free)], covariance, atol=1e-9)
        np.testing.assert_allclose(found.means[free], covariance @ design.T @ STEPS / 2)


def test_paths_are_ranked_by_their_size_with_the_smaller_ones_at_rest():
    jitter = component("jitter", np.eye(4), limits=(1e4, 1e4))
    path = np.array([(0, 0), (0, 0), (30, -10), (2, -4)])
    model = _MotionModel(np.diff(path, axis=0), {noise(3, 0.01): 0.01, jitter: 1e4})
    ranked, squares = model.ranked_paths(jitter)
    assert ranked == [3, 0, 1, 2]
    np.testing.assert_allclose(squares[0], np.mean((path[3] - path.mean(0)) ** 2), atol=0.01)
    np.testing.assert_allclose(squares[1], np.mean(path[3] ** 2), atol=0.01)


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


@pytest.mark.parametrize(("depth", "zs"), [(3, [1]), (9, [4]), (9, [2, 6]), (9, [1, 3, 6, 7])])
def test_minority_of_displaced_slices_replaces_jitter_and_pays_for_its_choice(depth, zs):
    jitter = component("jitter", np.eye(depth), penalty=2)
    path = np.zeros((depth, 2))
    path[zs] = [(20, -9), (-15, 14), (11, 19), (-18, -12)][: len(zs)]
    start = {noise(depth - 1, 0.01): 0.01, jitter: 100}
    model = _MotionModel(np.diff(path, axis=0), start).with_sparse_jitter()
    _, displaced = model.variances
    assert displaced.name == "displaced" and displaced.penalty == pytest.approx(2 + log(comb(depth, len(zs))))
    np.testing.assert_allclose(model.motion(displaced), path, atol=0.01)


@pytest.mark.parametrize("move", [(30, 0), (0, -30), (18, 24)])
@pytest.mark.parametrize("z", [0, 4, 8])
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
    path[4:6] = (20, 0), (-9, 12)
    run = component("displaced", np.eye(9)[:, 3:5])
    model = _MotionModel(np.diff(path, axis=0), {noise(8, 0.01): 0.01, run: 100})
    model = model.without_doubtful_moves(JITTER, tolerance=1)
    _, displaced = model.variances
    assert np.flatnonzero(displaced.paths.any(1)).tolist() == [4, 5]
    np.testing.assert_allclose(model.motion(displaced), path, atol=0.01)


def test_jitter_takes_over_the_moves_that_are_within_the_tolerance():
    model = _MotionModel(STEPS, {noise(8): 1, JITTER.of_slices([2, 6]): 9})
    assert [each.name for each in model.without_doubtful_moves(JITTER, 50).variances] == ["tissue", "jitter"]
