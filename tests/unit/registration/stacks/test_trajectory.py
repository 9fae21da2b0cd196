"""The trajectory alone, on simulated measurements of long and short paths."""

from itertools import pairwise

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter1d

from emdiffuse.registration.stacks.trajectory import LinkChain, Trajectory, fading_windows


def solved(path, error=0.05, spacing=3, missing=(), removes_drift=False):
    """Return the displacements that are found in noisy measurements of a path (z, 2)."""
    measured = path + np.random.default_rng(9).normal(0, error, path.shape).cumsum(0)
    result = np.zeros(path.shape)
    trajectory = Trajectory(1, removes_drift)
    for zs, weights in fading_windows(len(path)):
        ranks = np.arange(zs.start, zs.stop)
        chain = LinkChain(list(pairwise(np.flatnonzero(~np.isin(ranks, missing)))), ranks, spacing)
        tissue = chain.tissue(np.full(len(chain.later), error), coherence=100)
        found = trajectory.extend(chain, chain.steps_of(measured[zs]), [*tissue, chain.slope(error)])
        result[zs] += weights[:, None] * found.total
    return result


def wandering_tissue(depth, rng):
    return gaussian_filter1d(rng.normal(0, 0.7, (depth, 2)), 4, axis=0).cumsum(0)


def rms(errors):
    return np.sqrt(errors.var(0).mean())


@pytest.mark.parametrize("length", [1, 64, 65, 150])
def test_windows_add_up_and_fade_towards_their_inner_ends(length):
    total = np.zeros(length)
    for zs, weights in fading_windows(length):
        total[zs] += weights
        assert zs.start == 0 or weights[0] < 0.01
        assert zs.stop == length or weights[-1] < 0.01
    np.testing.assert_allclose(total, 1)


@pytest.mark.parametrize(
    ("draw", "size"), [("normal", 0.5), pytest.param("laplace", 4, marks=pytest.mark.exhaustive)]
)
def test_errors_of_jitter_do_not_add_up(draw, size):
    rng = np.random.default_rng(0)
    jitter = getattr(rng, draw)(0, size, (500, 2))
    path = jitter + wandering_tissue(500, rng)
    plain = path - gaussian_filter1d(path, 10, axis=0)
    assert rms(solved(path) - jitter) < min(rms(plain - jitter) + 0.2, rms(jitter))


@pytest.mark.parametrize("depth", [10, 300])
def test_large_stage_offsets_leave_no_shear(depth):
    path = np.random.default_rng(0).normal(0, 300, (depth, 2))
    assert np.abs(np.diff(solved(path) - path, axis=0)).mean() < 0.08


@pytest.mark.parametrize("z", [3, 31, 32, 47, 48, 63, 94])
def test_jump_is_removed_wherever_it_lies(z):
    rng = np.random.default_rng(z)
    path = np.outer(np.arange(100) > z, (9, -25)) + rng.normal(0, 0.3, (100, 2))
    assert np.ptp(solved(path + wandering_tissue(100, rng)) - path, axis=0).max() < 2.5


def test_jump_across_many_missing_slices_is_removed():
    path = np.outer(np.arange(60) >= 30, (40.0, 0))
    missing = range(24, 30)
    assert np.ptp(np.delete(solved(path, missing=missing) - path, missing, 0), axis=0).max() < 1.5


def test_jitter_of_a_short_stack_leaves_no_false_jump():
    chain = LinkChain(list(pairwise(range(9))), np.arange(9), 3)
    tissue = [*chain.tissue(np.full(8, 0.1), coherence=100), chain.slope(0.1)]
    for jitter in np.random.default_rng(0).normal(0, 2.5, (50, 9, 2)):
        path = Trajectory(1).extend(chain, chain.steps_of(jitter), tissue)
        assert not path.resting.any() and not path.wanders
        assert rms(np.diff(path.total - jitter, 2, axis=0)) < 0.1


@pytest.mark.parametrize("onwards", [-1, 1])
def test_field_that_wanders_jumps_and_creeps_is_followed(onwards):
    path = np.random.default_rng(0).normal(0, 0.5, (130, 2)).cumsum(0)
    path[40:] += np.outer(1 - onwards * np.expm1(-np.arange(90) / 12), (18, -12))
    assert rms(solved(path, error=0.02, spacing=1) - path) < 1


@pytest.mark.parametrize(("depth", "slope"), [(12, 0.3), (12, -2.5), (200, -2.5)])
def test_oblique_tissue_keeps_its_slope(depth, slope):
    z = np.arange(depth)
    jitter = np.random.default_rng(0).normal(0, 2, (depth, 2))
    moves = solved(np.outer(z, (slope, 0)) + jitter)
    assert abs(np.polyfit(z, moves[:, 0], 1)[0]) < 0.02 * abs(slope) + 0.01


@pytest.mark.parametrize(("slope", "on_request"), [(6, False), (0.4, True)])
def test_drift_is_removed_on_request_or_beyond_the_limit_of_tissue(slope, on_request):
    path = np.outer(np.arange(200), (slope, 0.0))
    assert np.ptp(solved(path, removes_drift=on_request) - path, axis=0).max() < 3


@pytest.mark.parametrize("run", [[0], [7], [99], [0, 1], [31, 32], [40, 41, 42], [*range(60, 68)]])
def test_displaced_slices_are_put_back_and_move_no_others(run):
    path = np.zeros((100, 2))
    path[run] = 30
    np.testing.assert_allclose(solved(path), path, atol=0.5)


@pytest.mark.parametrize("seed", range(3))
def test_intact_slices_among_displaced_ones_stay_at_rest(seed):
    """Also beside two displaced neighbours, and at the ends, where tissue and errors add up most."""
    rng = np.random.default_rng(seed)
    chain = LinkChain(list(pairwise(range(12))), np.arange(12), 4)
    tissue = [*chain.tissue(np.full(11, 0.4), coherence=20), chain.slope(0.4)]
    for _ in range(15):
        zs = rng.choice(12, 3, replace=False)
        jolts = np.zeros((12, 2))
        jolts[zs] = rng.choice([-1, 1], (3, 2)) * rng.uniform(3, 9, (3, 2))
        steps = chain.steps_of(jolts + wandering_tissue(12, rng)) + rng.normal(0, 0.4, (11, 2))
        isolated = Trajectory(1).extend(chain, steps, tissue).isolated
        assert set(np.flatnonzero(isolated.any(1))) <= set(zs)


@pytest.mark.parametrize("seed", range(2))
def test_burst_of_jitter_does_not_move_the_rest_of_the_stack(seed):
    path = np.zeros((120, 2))
    path[50:59] = np.random.default_rng(seed).normal(0, 15, (9, 2))
    assert np.abs(solved(path)[70:]).max() < 0.5


@pytest.mark.parametrize("missing", [[], [11], [10, 11]])
@pytest.mark.parametrize("size", [0, -4, 7])
def test_jump_across_a_gap_is_removed_but_a_turn_is_kept(size, missing):
    z = np.arange(24)[:, None]
    jump = (z > 11) * np.array([size, -size])
    result = solved(jump + 4 * np.tanh((z - 6) / 4) - 1.5 * z, 0.2, spacing=7, missing=missing)
    assert np.ptp(np.delete(result - jump, missing, 0), axis=0).max() < 1.5


@pytest.mark.parametrize(
    ("jitter", "walk"),
    [
        (1, 0),
        pytest.param(100, 0, marks=pytest.mark.exhaustive),
        pytest.param(0, 0.7, marks=pytest.mark.exhaustive),
    ],
)
def test_distant_slices_stay_exactly_the_same_after_a_local_change(jitter, walk):
    rng = np.random.default_rng(0)
    path = rng.normal(0, jitter, (300, 2)) + rng.normal(0, walk, (300, 2)).cumsum(0)
    path[20:] += 30
    before = solved(path, 0.02)
    np.testing.assert_array_equal(solved(path[:150], 0.02)[:96], before[:96])
    path[150] += 17.3
    changed = np.flatnonzero((solved(path, 0.02) != before).any(1))
    assert 96 <= changed.min() <= 150 <= changed.max() < 192


@pytest.mark.exhaustive
def test_changed_step_of_a_wandering_field_is_forgotten():
    """The two steps through a replaced slice never add up to quite the same as before."""
    path = np.random.default_rng(0).normal(0, 0.44, (352, 2)).cumsum(0)
    before = solved(path, spacing=1)
    path[40:] += 1
    changed = np.flatnonzero(np.abs(solved(path, spacing=1) - before).max(1) > 1e-6)
    assert changed.max() < 288


def test_sections_at_any_angle_follow_each_other():
    path = np.random.default_rng(0).uniform(-300, 300, (200, 1))
    assert np.ptp(solved(path, error=0.1) - path) < 4


def test_doubtful_step_tilts_no_short_stack():
    chain = LinkChain(list(pairwise(range(12))), np.arange(12), 3)
    steps, errors = np.zeros((11, 2)), np.full(11, 0.1)
    steps[2], errors[2] = 200, 100
    path = Trajectory(1).extend(chain, steps, chain.tissue(errors, coherence=100))
    assert np.abs(path.total).max() < 0.5


@pytest.mark.parametrize("missing", [[4], [4, 5], [2, 4]])
def test_slices_on_the_two_sides_of_a_gap_are_brought_together(missing):
    jitter = np.random.default_rng(0).normal(0, 3, (10, 10, 2))
    errors = np.hstack([solved(path, missing=missing) - path for path in jitter])
    assert (errors[missing[-1] + 1] - errors[3]).std() < 0.5 * jitter.std()
