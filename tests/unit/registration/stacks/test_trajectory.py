"""A trajectory tells the components of motion apart, and removes only those of the microscope."""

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
    jitter = getattr(rng, draw)(0, size, (200, 2))
    path = jitter + wandering_tissue(200, rng)
    plain = path - gaussian_filter1d(path, 10, axis=0)
    assert rms(solved(path) - jitter) < min(rms(plain - jitter) + 0.2, rms(jitter))


@pytest.mark.parametrize("depth", [10, 130])
def test_large_stage_offsets_leave_no_shear(depth):
    path = np.random.default_rng(0).normal(0, 300, (depth, 2))
    assert np.abs(np.diff(solved(path) - path, axis=0)).mean() < 0.08


@pytest.mark.parametrize("z", [3, 32, 63])
def test_jump_is_removed_wherever_it_lies(z):
    rng = np.random.default_rng(z)
    path = np.outer(np.arange(96) > z, (9, -25)) + rng.normal(0, 0.3, (96, 2))
    assert np.ptp(solved(path + wandering_tissue(96, rng)) - path, axis=0).max() < 2.5


def test_jump_across_many_missing_slices_is_removed():
    path = np.outer(np.arange(60) >= 30, (40.0, 0))
    missing = range(24, 30)
    assert np.ptp(np.delete(solved(path, missing=missing) - path, missing, 0), axis=0).max() < 1.5


def test_jitter_of_a_short_stack_leaves_no_false_jump():
    chain = LinkChain(list(pairwise(range(9))), np.arange(9), 3)
    tissue = [*chain.tissue(np.full(8, 0.1), coherence=100), chain.slope(0.1)]
    for jitter in np.random.default_rng(0).normal(0, 2.5, (20, 9, 2)):
        path = Trajectory(1).extend(chain, chain.steps_of(jitter), tissue)
        assert not path.resting.any() and not path.wanders
        assert rms(np.diff(path.total - jitter, 2, axis=0)) < 0.1


@pytest.mark.parametrize("onwards", [-1, 1])
def test_field_that_wanders_jumps_and_creeps_is_followed(onwards):
    path = np.random.default_rng(0).normal(0, 0.5, (130, 2)).cumsum(0)
    path[40:] += np.outer(1 - onwards * np.expm1(-np.arange(90) / 12), (18, -12))
    assert rms(solved(path, error=0.02, spacing=1) - path) < 1


@pytest.mark.parametrize(("depth", "slope"), [(12, 0.3), (12, -2.5), (100, -2.5)])
def test_oblique_tissue_keeps_its_slope(depth, slope):
    z = np.arange(depth)
    jitter = np.random.default_rng(0).normal(0, 2, (depth, 2))
    moves = solved(np.outer(z, (slope, 0)) + jitter)
    assert abs(np.polyfit(z, moves[:, 0], 1)[0]) < 0.02 * abs(slope) + 0.01


@pytest.mark.parametrize(("slope", "on_request"), [(6, False), (0.4, True)])
def test_drift_is_removed_on_request_or_beyond_the_limit_of_tissue(slope, on_request):
    path = np.outer(np.arange(130), (slope, 0.0))
    assert np.ptp(solved(path, removes_drift=on_request) - path, axis=0).max() < 3


@pytest.mark.parametrize("run", [[0, 1], [95], [31, 32], [*range(60, 68)]])
def test_displaced_slices_are_put_back_and_move_no_others(run):
    path = np.zeros((96, 2))
    path[run] = 30
    np.testing.assert_allclose(solved(path), path, atol=0.5)


def test_intact_slices_among_displaced_ones_stay_at_rest():
    """Also beside two displaced neighbours, and at the ends, where tissue and errors add up most."""
    rng = np.random.default_rng(0)
    chain = LinkChain(list(pairwise(range(12))), np.arange(12), 4)
    tissue = [*chain.tissue(np.full(11, 0.4), coherence=20), chain.slope(0.4)]
    for _ in range(15):
        zs = rng.choice(12, 3, replace=False)
        jolts = np.zeros((12, 2))
        jolts[zs] = rng.choice([-1, 1], (3, 2)) * rng.uniform(3, 9, (3, 2))
        steps = chain.steps_of(jolts + wandering_tissue(12, rng)) + rng.normal(0, 0.4, (11, 2))
        isolated = Trajectory(1).extend(chain, steps, tissue).isolated
        assert set(np.flatnonzero(isolated.any(1))) <= set(zs)


def test_burst_of_jitter_does_not_move_the_rest_of_the_stack():
    path = np.zeros((120, 2))
    path[50:59] = np.random.default_rng(0).normal(0, 15, (9, 2))
    assert np.abs(solved(path)[70:]).max() < 0.5


@pytest.mark.parametrize(("size", "missing"), [(0, [11]), (7, []), (-4, [11]), (7, [10, 11])])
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
    path = rng.normal(0, jitter, (224, 2)) + rng.normal(0, walk, (224, 2)).cumsum(0)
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
    path = np.random.default_rng(0).uniform(-300, 300, (130, 1))
    assert np.ptp(solved(path, error=0.1) - path) < 4


def test_doubtful_step_tilts_no_short_stack():
    chain = LinkChain(list(pairwise(range(12))), np.arange(12), 3)
    steps, errors = np.zeros((11, 2)), np.full(11, 0.1)
    steps[2], errors[2] = 200, 100
    path = Trajectory(1).extend(chain, steps, chain.tissue(errors, coherence=100))
    assert np.abs(path.total).max() < 0.5


@pytest.mark.parametrize("missing", [[4, 5], [2, 4]])
def test_slices_on_the_two_sides_of_a_gap_are_brought_together(missing):
    jitter = np.random.default_rng(0).normal(0, 3, (10, 10, 2))
    errors = np.hstack([solved(path, missing=missing) - path for path in jitter])
    assert (errors[missing[-1] + 1] - errors[3]).std() < 0.5 * jitter.std()


Z = np.arange(64.0)[:, None]
SHORT = Z[:24]


@pytest.fixture
def gapped():
    """Six slices, of which the third is lost."""
    return LinkChain([(0, 1), (1, 3), (3, 4), (4, 5)], np.arange(32, 38), spacing=5)


@pytest.fixture
def window():
    return LinkChain(list(pairwise(range(64))), np.arange(64), spacing=4)


def test_window_fades_out_as_the_next_fades_in():
    (first, falling), (second, rising) = fading_windows(5, step=2)
    assert (first, second) == (slice(0, 4), slice(2, 5))
    assert falling[0] == falling[1] == 1 > falling[2] > falling[3] > 0
    np.testing.assert_allclose(np.r_[falling[2:], 0] + rising, 1)
    np.testing.assert_allclose(falling[2:], rising[1::-1])


def test_each_component_moves_the_slices_in_its_own_way(gapped, window):
    paths = {name: component.paths.T.tolist() for name, component in gapped.components.items()}
    assert paths["jitter"] == np.eye(6).tolist()
    assert paths["drift"] == [[0, 1, 2, 3, 4, 5]]
    assert [path for path in paths["turn"] if any(path)] == [[2, 1, 0, 1, 2, 3], [3, 2, 1, 0, 1, 2]]
    assert paths["walk"] == paths["jump"] == np.tri(6, k=-1).T.tolist()
    assert paths["displaced"][1::6] == [[0, 1, 0, 0, 0, 0], [0, 1, 1, 0, 0, 0], [0, 1, 1, 1, 0, 0]]
    assert paths["gap"] == [[0, 0, 1, 1, 1, 1]] and "gap" not in window.components
    events = [name for name, component in gapped.components.items() if component.is_event]
    assert events == ["turn", "displaced", "jump", "gap"]


def test_steps_of_tissue_scatter_by_their_errors_and_near_ones_are_alike(window):
    errors = np.linspace(1, 3, 63)
    erratic, _ = window.tissue(errors, coherence=100)
    np.testing.assert_allclose(erratic.covariance, np.diag(errors**2))
    _, steady = window.tissue(np.ones(63), coherence=100)
    likeness = steady.covariance[0] / steady.covariance[0, 0]
    assert all(np.diff(likeness) < 0) and likeness[1] > 0.9 and 0 < likeness[-1] < 0.05


def test_slope_of_tissue_grows_with_the_error_but_stays_below_the_spacing(gapped):
    small, large, huge = (gapped.slope(error).limits[1] ** 0.5 for error in (0.01, 1, 100))
    assert 0 < small < large <= huge < gapped.spacing
    assert gapped.slope(1).steps.ravel().tolist() == [1, 2, 1, 1], "the second link spans the lost slice"


def test_field_settles_exponentially_after_each_jump(gapped):
    jumps = gapped.jumps_among({"jump": np.array([(0, 0)] * 3 + [(3, -4)] * 2 + [(3, -3.5)])})
    assert jumps == {3: 5, 5: 0.5}
    settling = gapped.settling({3: 5}, penalty=7)
    assert not settling.paths[:4].any() and settling.penalty == 7
    first, second = 1 + settling.paths[4:] / 5  # the fractions of the jump that remain
    assert all(first < 1) and second == pytest.approx(first**2)


def extended(trajectory, path, error=0.02):
    """Extend a trajectory by one window, in which the steps of a path are measured exactly."""
    chain = LinkChain(list(pairwise(range(len(path)))), np.arange(len(path)), spacing=4)
    tissue = chain.tissue(np.full(len(path) - 1, float(error)), coherence=1)
    return trajectory.extend(chain, chain.steps_of(path), [*tissue, chain.slope(error)])


def test_deformation_keeps_the_drift_and_the_turns_of_tissue(window):
    displaced = 5.0 * (Z == 40)
    steps = window.steps_of(0.5 * Z + abs(Z - 9) + displaced)
    tissue = window.tissue(np.full(63, 0.02), coherence=1)
    total, isolated = window.deformation(steps, tissue, window.candidates(2, "jitter", "displaced"))
    np.testing.assert_allclose([total, isolated], [displaced, displaced], atol=0.05)


@pytest.mark.parametrize(
    ("error", "slope", "is_removed"), [(0.05, 1.5, False), (0.05, 5, True), (1, 5, False), (1, -14, True)]
)
def test_drift_is_removed_if_it_is_too_fast_for_tissue_and_for_the_errors(error, slope, is_removed):
    path = extended(Trajectory(0.5), slope * SHORT, error)
    np.testing.assert_allclose(np.diff(path.total, axis=0), is_removed * slope, atol=0.05)
    assert path.wanders == is_removed and path.drift == pytest.approx(is_removed * abs(slope), abs=0.05)


@pytest.mark.parametrize("lasting", [9 * SHORT, 30.0 * (SHORT > 15)], ids=["drift", "jump"])
def test_trajectory_that_keeps_its_course_removes_only_passing_displacements(lasting):
    displaced = 9.0 * (SHORT == 7)
    path = extended(Trajectory(1, keeps_course=True), displaced + lasting)
    np.testing.assert_allclose(path.total, displaced, atol=0.1)
    assert not (path.resting.any() or path.wanders or path.drift)


@pytest.mark.parametrize(("size", "resting"), [(7.8, 8), (-7.2, -7)])
def test_field_rests_at_whole_pixels_after_a_jump_beyond_the_tolerance(size, resting):
    jump, displaced = size * (SHORT > 15), 4.5 * (SHORT == 7)
    path = extended(Trajectory(2), jump + displaced)
    np.testing.assert_allclose([path.total, path.isolated], [jump + displaced, displaced], atol=0.1)
    np.testing.assert_array_equal(path.resting, resting * (SHORT > 15))
    assert not path.wanders and not extended(Trajectory(9), jump).resting.any()


@pytest.mark.parametrize(("size", "wanders"), [(4, False), (40, True)])
def test_only_a_widely_scattered_stack_has_no_position_to_rest_at(size, wanders):
    assert extended(Trajectory(1), np.random.default_rng(0).normal(0, size, SHORT.shape)).wanders == wanders


@pytest.mark.parametrize(("step", "is_followed"), [(0.2, False), (2, True)])
def test_small_random_walk_is_left_alone(step, is_followed):
    walk = np.random.default_rng(0).normal(0, step, (64, 2)).cumsum(0)
    path = extended(Trajectory(1), walk)
    assert path.wanders == is_followed and not path.drift
    assert rms(np.diff(path.total - walk, axis=0)) < step / 4 if is_followed else np.ptp(path.total) < 1


def test_slow_drift_within_the_tolerance_is_not_reported_as_removed():
    assert extended(Trajectory(9, removes_drift=True), SHORT / 8).drift == 0


def test_jump_is_removed_once_and_lasts_through_a_window_without_links():
    path = Trajectory(1)
    extended(path, 9.0 * (Z >= 40))
    np.testing.assert_allclose(extended(path, 9.0 * (Z >= 8)).total, 9 * (Z >= 8), atol=0.1)
    unlinked = LinkChain([], np.arange(40), spacing=4)
    last = path.extend(unlinked, np.zeros((0, 1)), unlinked.tissue(np.zeros(0), coherence=1))
    assert (last.total == 9).all() and (last.resting == 9).all()


def test_settling_starts_from_zero_in_a_window_after_the_jump(gapped):
    for path in gapped.settling({-2: 5}, penalty=0).paths.T:
        assert path[0] == 0 and all(np.diff(path) < 0) and all(np.diff(path, 2) > 0) and path[-1] > -5


def test_small_move_of_a_wandering_field_is_forgotten_but_a_large_one_lasts():
    """The field wanders in the first window only, and ends there at a distance."""
    walk = np.random.default_rng(0).normal(0, 1.5, Z.shape).cumsum(0)
    walk -= walk[0] + Z / 48 * (walk[48] - walk[0])  # it is back at its start where the windows join
    for distance, remaining in [(5, 0), (15, 15)]:
        path = Trajectory(1)
        extended(path, walk + Z / 48 * distance)
        first, *_, last = (extended(path, 0 * Z).total[0, 0] for _ in range(8))
        assert (first, last) == pytest.approx((distance, remaining), abs=1.5)
