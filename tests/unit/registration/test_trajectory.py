"""The trajectory alone, on simulated measurements of long and short paths."""

from dataclasses import replace

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter1d

from emdiffuse.registration.stacks.trajectory import (
    MAX_LAG,
    SHIFTS,
    STRETCH,
    Motion,
    TissueLimits,
    solve_trajectory,
)

TISSUE = TissueLimits(slope=3.0, bend=0.3)


def measured(path, noise=0.1, seed=0, missing=()):
    """Return noisy measurements of a path (z,) or (z, modes)."""
    path = path.reshape(len(path), -1)
    errors = np.full((len(path), 1), noise)
    errors[list(missing)] = np.inf
    exact = Motion.of_path(path, errors)
    offset_noise, step_noise = np.random.default_rng(seed).normal(0, noise, (2, *exact.steps.shape))
    return replace(exact, offsets=exact.offsets + offset_noise, steps=exact.steps + step_noise)


def solved(path, tissue=TISSUE, **measuring):
    return solve_trajectory(measured(path, **measuring), tissue, SHIFTS).displacements.reshape(path.shape)


def wandering_tissue(shape, rng):
    """Return the path of tissue whose direction changes within a few slices."""
    return gaussian_filter1d(rng.normal(size=shape), 3, axis=0).cumsum(0)


def rms(errors):
    return np.sqrt(errors.var(0).mean())


@pytest.mark.parametrize("draw", ["normal", "laplace"])
@pytest.mark.parametrize("size", [0.5, 4, 12])
def test_jitter_of_a_long_stack_is_never_taken_for_jumps(draw, size):
    rng = np.random.default_rng(0)
    jitter = getattr(rng, draw)(0, size, (2000, 2))
    path = jitter + wandering_tissue(jitter.shape, rng)
    trajectory = solve_trajectory(measured(path), TISSUE, SHIFTS)
    plain = path - gaussian_filter1d(path, 10, axis=0)
    assert not trajectory.jumps.any()
    assert rms(trajectory.jitter - jitter) < min(rms(plain - jitter) + 0.2, rms(jitter))


def test_jitter_of_a_short_stack_is_rarely_taken_for_a_jump():
    paths = np.random.default_rng(0).normal(0, 2.5, (300, 9, 2))
    jumps = [solve_trajectory(measured(path), TISSUE, SHIFTS).jumps.any() for path in paths]
    assert not any(jumps)


@pytest.mark.parametrize(("size", "limit"), [(0, 0.83), (1, 1.02)])
def test_tissue_that_bends_in_one_direction_adds_little_error(size, limit):
    """The tissue bends twice as much as expected; a prior for each axis leaves 0.92 and 1.12 pixels."""
    errors = []
    for seed in range(40):
        rng = np.random.default_rng(seed)
        jitter = rng.normal(0, size, (10, 2))
        tissue = np.outer(rng.normal(0, 1.2, 10).cumsum().cumsum(), [1, 0])
        errors.append(rms(solved(jitter + tissue, noise=0.3) - jitter))
    assert np.mean(errors) < limit


def test_every_jump_of_a_long_stack_is_removed_wherever_it_lies():
    rng = np.random.default_rng(1)
    jumps = np.zeros(1200)
    jumps[35::33] = rng.choice([-40, -12, 9, 25], len(jumps[35::33]))  # at every position within a stretch
    path = jumps.cumsum() + rng.normal(0, 0.3, len(jumps)) + wandering_tissue(len(jumps), rng)
    np.testing.assert_allclose(solve_trajectory(measured(path), TISSUE).jumps[:, 0], jumps, atol=2)


@pytest.mark.parametrize("depth", [12, 500])
@pytest.mark.parametrize("slope", [0.3, -2.5])
def test_oblique_tissue_keeps_its_slope(depth, slope):
    z = np.arange(depth)
    path = slope * z + np.random.default_rng(0).normal(0, 2, depth)
    assert abs(np.polyfit(z, solved(path), 1)[0]) < 0.02 * abs(slope) + 0.01


def test_chance_trend_of_a_few_widely_scattered_slices_is_not_kept_as_a_slope():
    jitter = np.random.default_rng(0).normal(0, 20, (8, 200))
    solution = solve_trajectory(measured(jitter), TISSUE, rigid=slice(None)).displacements
    before = np.polyfit(np.arange(8), jitter, 1)[0]
    after = np.polyfit(np.arange(8), jitter - solution, 1)[0]
    assert after.std() < 0.7 * before.std()


def test_doubtful_step_tilts_no_short_stack():
    motion = measured(np.zeros(12))
    motion.steps[:, 2] = 200
    motion.step_errors[:, :3] = 100
    motion.step_errors[1:, :3] = np.inf
    assert np.abs(solve_trajectory(motion, TISSUE).displacements).max() < 0.5


def test_jump_is_removed_along_both_axes_if_it_is_certain_along_one():
    path = np.outer(np.arange(40) > 20, [8.0, 20.0])
    motion = measured(path)
    motion.step_errors[0, 20] = 2
    np.testing.assert_allclose(solve_trajectory(motion, TISSUE, SHIFTS).displacements, path, atol=0.5)


def test_jump_that_only_distant_slices_show_moves_nothing():
    motion = measured(15.0 * (np.arange(12) > 5), noise=0.5)
    motion.steps[0, 5] = 0
    assert not solve_trajectory(motion, TISSUE).jumps.any()


def test_drift_beyond_the_limit_of_tissue_is_removed():
    path = 6.0 * np.arange(200)
    assert np.ptp(solved(path) - path) < 3


@pytest.mark.parametrize("run", [[0], [7], [99], [0, 1], [31, 32], [40, 41, 42], [*range(60, 68)]])
def test_displaced_slices_are_put_back_and_move_no_others(run):
    path = np.zeros(100)
    path[run] = 30
    np.testing.assert_allclose(solved(path, noise=0.05), path, atol=0.5)


@pytest.mark.parametrize("seed", range(5))
def test_burst_of_jitter_does_not_move_the_rest_of_the_stack(seed):
    path = np.zeros(120)
    path[50:59] = np.random.default_rng(seed).normal(0, 15, 9)
    assert np.abs(solved(path)[70:]).max() < 0.5


@pytest.mark.parametrize("missing", [[], [11], [10, 11]])
@pytest.mark.parametrize("size", [0, -4, 7])
def test_jump_within_the_reach_of_tissue_is_removed_but_a_turn_is_kept(size, missing):
    z = np.arange(24)
    jump = size * (z > 11.0)
    turning = 4 * np.tanh((z - 6) / 4) - 1.5 * z
    result = solved(jump + turning, TissueLimits(7, 0.6), noise=0.3, missing=missing)
    assert np.ptp(np.delete(result - jump, missing)) < 1.5


def test_jump_across_many_missing_slices_is_known_from_the_coarse_path():
    path = 40.0 * (np.arange(60) >= 30)
    missing = range(24, 30)
    assert np.ptp(np.delete(solved(path, missing=missing) - path, missing)) < 1.5


@pytest.mark.parametrize("missing", [[4], [4, 5], [2, 4]])
def test_slices_on_the_two_sides_of_a_gap_are_brought_together(missing):
    jitter = np.random.default_rng(0).normal(0, 3, (10, 200))
    motion = measured(jitter, missing=missing)
    motion.offset_errors[1:] = np.inf  # tissue changes too much to be followed across five slices
    errors = solve_trajectory(motion, TISSUE).displacements - jitter
    across_gap = errors[missing[-1] + 1] - errors[3]
    assert across_gap.std() < 0.5 * jitter.std()


def test_sections_at_any_angle_follow_each_other():
    path = np.random.default_rng(0).uniform(-300, 300, (200, 1))
    trajectory = solve_trajectory(measured(path), replace(TISSUE, scatter=80))
    assert np.ptp(trajectory.displacements - path) < 4


@pytest.mark.parametrize("seed", range(4))
def test_distant_slices_stay_exactly_the_same_after_a_local_change(seed):
    rng = np.random.default_rng(seed)
    path = rng.normal(0, 1, (400, 2)) + wandering_tissue((400, 2), rng)
    path[20:] += 30
    motion = measured(path)
    before = solve_trajectory(motion, TISSUE, SHIFTS).displacements
    reach = 2 * STRETCH + MAX_LAG

    z = rng.integers(150, 250)
    change = np.zeros_like(path)
    change[z] = 17.3
    after = solve_trajectory(motion.plus(change), TISSUE, SHIFTS).displacements
    distant = np.abs(np.arange(len(path)) - z) > reach
    assert not np.array_equal(after, before)
    np.testing.assert_array_equal(after[distant], before[distant])

    shorter = solve_trajectory(motion.within(slice(0, z)), TISSUE, SHIFTS).displacements
    np.testing.assert_array_equal(shorter[: z - reach], before[: z - reach])
