"""A trajectory tells the components of motion apart, and removes only those of the microscope."""

from itertools import pairwise

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter1d

from emdiffuse.registration.stacks import trajectory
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


Z = np.arange(64.0)[:, None]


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


@pytest.fixture
def extended(window, monkeypatch):
    """A function that extends a trajectory by known motions, of which only the candidates are found."""

    def extend(path, errors=0.125, tissue_steps=0, **motions):
        def decompose(steps, tissue, candidates, tolerance=None):
            return {each.name: motions[each.name] for each in candidates if each.name in motions}

        monkeypatch.setattr(trajectory, "decompose", decompose)
        steps = window.steps_of(sum(motions.values(), 0 * Z)) + tissue_steps
        return path.extend(window, steps, window.tissue(np.full(63, errors, float), coherence=1))

    return extend


def test_deformation_keeps_the_drift_and_the_turns_of_tissue(window, monkeypatch):
    motions = {"drift": Z, "turn": abs(Z - 9), "jitter": Z % 2, "displaced": 5 * (Z == 7)}
    monkeypatch.setattr(trajectory, "decompose", lambda *_: motions)
    total, isolated = window.deformation(np.zeros((63, 1)), [], [])
    np.testing.assert_array_equal(total, motions["jitter"] + motions["displaced"])
    np.testing.assert_array_equal(isolated, motions["displaced"])


@pytest.mark.parametrize(
    ("error", "slope", "is_removed"),
    [(0.125, 1.5, False), (0.125, 5, True), (1, 5, False), (1, -14, True)],
)
def test_drift_is_removed_if_it_is_too_fast_for_tissue_and_for_the_errors(extended, error, slope, is_removed):
    jitter = Z % 3
    path = extended(Trajectory(0.5), error, slope, jitter=jitter)
    np.testing.assert_allclose(path.total, jitter + is_removed * slope * Z, atol=1e-9)
    assert path.wanders == is_removed and path.drift == pytest.approx(is_removed * abs(slope))


@pytest.mark.parametrize(
    "lasting",
    [{"tissue_steps": 9}, {"jump": 30.0 * (Z > 20)}, {"walk": 9 * np.sin(Z / 2)}],
    ids=["drift", "jump", "walk"],
)
def test_trajectory_that_keeps_its_course_removes_only_passing_displacements(extended, lasting):
    passing = {"jitter": Z % 3, "displaced": 9.0 * (Z == 7)}
    path = extended(Trajectory(1, keeps_course=True), **passing, **lasting)
    np.testing.assert_array_equal(path.total, sum(passing.values()))
    assert not (path.resting.any() or path.wanders or path.drift)
    assert np.ptp(extended(Trajectory(1), **passing, **lasting).total - path.total) > 9


@pytest.mark.parametrize(("error", "drift"), [(2, 3), (200, 2)])
def test_wrong_step_spoils_the_drift_only_if_it_is_as_certain_as_the_others(extended, error, drift):
    """One of 63 steps is 63 pixels too long."""
    errors, steps = np.full(63, 2.0), np.full((63, 1), 2.0)
    errors[9] = error
    steps[9] += 63
    path = extended(Trajectory(1, removes_drift=True), errors, steps)
    np.testing.assert_allclose(path.total, drift * Z, rtol=0.01)


@pytest.mark.parametrize(("size", "resting"), [(2.1, 0), (3.8, 4), (-7.2, -7)])
def test_field_rests_at_whole_pixels_after_a_jump_that_is_beyond_doubt(extended, size, resting):
    jump, displaced = size * (Z > 20), 4.5 * (Z == 7)
    path = extended(Trajectory(2), jump=jump, displaced=displaced)
    np.testing.assert_array_equal(path.total, jump + displaced)
    np.testing.assert_array_equal(path.resting, resting * (Z > 20))
    np.testing.assert_array_equal(path.isolated, displaced)
    assert not path.wanders


@pytest.mark.parametrize(("size", "wanders", "first"), [(8, False, 8), (18, True, 16)])
def test_widely_scattered_stack_wanders_and_begins_at_a_round_position(extended, size, wanders, first):
    jitter = size * (-1) ** Z
    path = extended(Trajectory(1), jitter=jitter)
    np.testing.assert_array_equal(path.total, jitter - size + first)
    assert path.wanders == wanders


def zigzag(step):
    """Return a walk whose steps have this standard deviation."""
    return step * (Z % 2)


@pytest.mark.parametrize(
    ("error", "step", "is_followed"), [(0.1, 0.4, False), (0.1, 0.9, True), (1, 2, False), (1, 4.5, True)]
)
def test_small_random_walk_is_left_alone(extended, error, step, is_followed):
    path = extended(Trajectory(2), error, walk=zigzag(step))
    np.testing.assert_array_equal(path.total, is_followed * zigzag(step))


def test_walk_makes_a_smaller_one_likely_only_in_the_next_window(extended):
    path = Trajectory(2)
    sizes = [np.ptp(extended(path, walk=zigzag(step)).total) for step in (0.25, 1, 0.25, 0.25)]
    assert sizes == [0, 1, 0.25, 0]


@pytest.mark.parametrize(("z", "creeping"), [(32, [True, True, False]), (33, [True, False, False])])
def test_field_may_creep_after_a_jump_that_the_next_window_does_not_see_itself(extended, z, creeping):
    path = Trajectory(2)
    windows = [{"jump": 9.0 * (z <= Z)}, {}, {}]
    totals = [extended(path, settling=Z / 64, **motions).total for motions in windows]
    assert [bool(total[1] > total[0]) for total in totals] == creeping


@pytest.mark.parametrize(
    ("kind", "size", "offsets"),
    [
        ("walk", 6, [6, 6, 6, 4, 2, 0]),
        ("walk", -8, [-8, -8, -8, -5, -3, 0]),
        ("walk", 9.2, [9] * 6),
        ("jump", 4.2, [4] * 6),
    ],
)
def test_small_moves_of_a_wandering_field_fade_but_large_ones_and_jumps_last(extended, kind, size, offsets):
    path = Trajectory(1)
    extended(path, **{kind: size * (Z == 48 if kind == "walk" else Z >= 48)})
    later = [extended(path) for _ in offsets]
    assert [each.total[0, 0] for each in later] == [each.resting[0, 0] for each in later] == offsets


def test_slow_drift_that_is_removed_continues_through_all_windows(extended):
    path = Trajectory(1, removes_drift=True)
    totals = [extended(path, tissue_steps=0.125).total for _ in range(7)]
    np.testing.assert_allclose(totals, [(Z + 32 * n) / 8 for n in range(7)])


@pytest.mark.parametrize(("step", "wanders"), [(4, False), (4.1, True)])
def test_field_wanders_if_it_leaves_its_mean_by_more_than_the_tolerance(extended, step, wanders):
    assert extended(Trajectory(2), walk=zigzag(step)).wanders == wanders


def test_wandering_window_joins_the_previous_one_in_the_middle_of_their_overlap(extended):
    path = Trajectory(1)
    first = extended(path, walk=Z + zigzag(2) + 0.25)
    second = extended(path, walk=3 * Z + zigzag(2) + 5.4)
    np.testing.assert_allclose([first.total, second.total], np.add([Z, 3 * Z], zigzag(2)), atol=1e-9)


def test_slow_drift_within_the_tolerance_is_not_reported_as_removed(extended):
    assert extended(Trajectory(9, removes_drift=True), tissue_steps=0.125).drift == 0
    assert extended(Trajectory(1), tissue_steps=0.125, walk=zigzag(5)).drift == 0


def test_jump_that_two_windows_see_is_removed_once(extended):
    path = Trajectory(1)
    extended(path, jump=9.0 * (Z >= 40))
    np.testing.assert_array_equal(extended(path, jump=9.0 * (Z >= 8)).total, 9 * (Z >= 8))


def test_window_without_links_stays_where_the_previous_one_ends(extended):
    path = Trajectory(1)
    extended(path, jump=9.0 * (Z >= 32))
    unlinked = LinkChain([], np.arange(40), spacing=4)
    tissue = unlinked.tissue(np.zeros(0), coherence=1)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(trajectory, "decompose", lambda *_: {})
        assert (path.extend(unlinked, np.zeros((0, 1)), tissue).total == 9).all()


def test_settling_starts_from_zero_in_a_window_after_the_jump(gapped):
    for path in gapped.settling({-2: 5}, penalty=0).paths.T:
        assert path[0] == 0 and all(np.diff(path) < 0) and all(np.diff(path, 2) > 0) and path[-1] > -5
