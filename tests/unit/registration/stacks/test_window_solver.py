"""The single steps by which a window of slices is solved, and by which windows are blended."""

import base64
import zlib
from types import SimpleNamespace
from unittest import mock

import numpy as np
import pytest
from scipy.linalg import logm
from simulated_links import SimulatedLinks, linked

from emdiffuse.registration.stacks import solving
from emdiffuse.registration.stacks.measuring import SliceMatch
from emdiffuse.registration.stacks.solving import SolverSettings, can_be_judged, min_field_side
from emdiffuse.registration.stacks.trajectory import WindowPath, fading_windows
from emdiffuse.runtime.journal import Journal

SIZE = (150, 860)
"""A size whose mesh has 3 x 10 nodes, and two regions."""
STRAINED = np.array([[1.04, 0.03], [-0.01, 0.98]])


def links_of(*linears, scatter=0.01):
    return linked(SIZE, [lambda points, linear=linear: points @ linear.T for linear in linears], scatter)


def window_of(links, spacing=1, **settings):
    orientations = solving._find_orientations(links)
    return solving._WindowSolver(
        links, orientations, slice(0, links.depth), SolverSettings(spacing, **settings)
    )


def still_window(depth, **settings):
    return window_of(links_of(*[np.eye(2)] * depth), **settings)


@pytest.mark.parametrize(("spacing", "side"), [(0.5, 64), (4, 136)])
def test_field_that_can_be_judged_grows_with_the_spacing(spacing, side):
    assert min_field_side(spacing) == side
    assert can_be_judged((side // 2, 2 * side), spacing) and not can_be_judged((side, side - 1), spacing)


def test_second_slice_may_be_mirrored_too():
    links = links_of(np.eye(2), np.diag([1, -1]), np.eye(2))
    assert solving._find_orientations(links).mirrored.tolist() == [False, True, False]


def test_strain_that_is_not_undone_counts_as_scatter_but_a_rotation_does_not():
    rotation = np.array([[0.9996, 0.028], [-0.028, 0.9996]])
    window = window_of(links_of(np.eye(2), STRAINED, rotation @ STRAINED))
    parameters = np.zeros((3, 7))
    strain = logm(STRAINED)
    np.testing.assert_allclose(window._remaining_strains(parameters)[0], strain, atol=1e-4)

    spread = window.matches[0].spread
    moves = spread.radii[:, None] * (strain + strain.T) / 2  # of a typical patch on each axis
    expected = np.sqrt(np.sum(moves**2) / 2 / spread.effective_count)
    np.testing.assert_allclose(window._shift_errors(parameters), [expected, window.errors[1]], rtol=0.01)


@pytest.mark.parametrize(("spare", "is_strained"), [(0, True), (-0.1, False)])
def test_strain_needs_enough_independent_patches(spare, is_strained):
    window = window_of(links_of(np.eye(2), STRAINED))
    spread = window.matches[0].spread
    known = {name: getattr(spread, name) for name in ("centre", "radii", "error")}
    count = solving.AFFINE_FIT_PATCHES + spare
    vars(window.matches[0])["spread"] = SimpleNamespace(**known, effective_count=count)
    window.chain.deformation = lambda steps, *_: np.stack([[0 * steps[0], steps[0]], np.full((2, 1), 3)])
    at_rest = SimpleNamespace(extend=lambda chain, steps, _: WindowPath(*np.zeros((3, 2, steps.shape[1]))))
    path = window.affine(at_rest, at_rest)
    expected = (logm(STRAINED) * (75, 430)).ravel()
    np.testing.assert_allclose(path.total[1, 3:], is_strained * expected, atol=0.05)
    assert (path.isolated[:, 3:] == 3 * is_strained).all()


def test_slice_without_two_significant_links_is_judged_by_twice_the_typical_error():
    window = still_window(5)
    window.matches = [SimpleNamespace(significance=value) for value in (4.1, 4.1, 4, 9)]
    errors = np.reshape([1.0, 2, 5, 3, 4], (5, 1, 1))
    assert window._uncertainties(errors).ravel().tolist() == [6, 2, 10, 6, 8]


@pytest.mark.parametrize(
    ("link", "unexplained", "refuted"), [(1, -10.1, [2, 3]), (1, -10, []), (2, -99, []), (3, 20.1, [2, 3])]
)
def test_run_is_refuted_only_by_the_steps_at_its_borders(link, unexplained, refuted):
    isolated = np.zeros((7, 7))
    isolated[2:4, 1] = 20, 40
    remaining = np.full((6, 2), (15.0, -8))  # the slope of the tissue
    remaining[link, 1] += unexplained
    lacking = still_window(7)._lacks_step_back(WindowPath(isolated, 0 * isolated, isolated), remaining)
    assert np.flatnonzero(lacking).tolist() == refuted


@pytest.mark.parametrize("kind", ["shift", "mesh"])
def test_jumps_and_displaced_slices_that_are_corrected_are_no_evidence_of_jitter(kind):
    """All slices jitter beyond the tolerance, but by too little for their errors."""
    window = still_window(7)
    resting, isolated, jitter = np.zeros((3, 7, 7))
    resting[4:, 0] = 30
    jitter[:, 1] = 0.6 * (-1) ** np.arange(7)
    mesh = np.zeros((7, *window.nodes.shape))
    (isolated if kind == "shift" else mesh).T[1, ..., 2] = 20
    path = WindowPath(resting + isolated + jitter, resting, isolated)
    has_tissue, errors = np.ones((3, 10), bool), np.full((7, 1, 1), 0.5)
    parameters, meshes = window._justified_moves(path, mesh, mesh, has_tissue, errors, np.zeros((6, 2)))
    np.testing.assert_array_equal(parameters, resting + isolated)
    np.testing.assert_array_equal(meshes, mesh)


def meshed(window, steps, correlations, mesh=0.0, shift=(0, 0)):
    """Solve the meshes of a window, given the steps at its nodes and the moves that are justified."""
    meshes = mesh + np.zeros((len(window.ranks), *window.nodes.shape))
    parameters = np.zeros((len(window.ranks), 7))
    path = WindowPath(*[parameters.copy()] * 3)
    parameters[1, :2] = shift
    window._steps = lambda *_: (steps.copy(), correlations)
    window._meshes = mock.Mock(return_value=(meshes, meshes))
    window._justified_moves = mock.Mock(return_value=(parameters, meshes))
    return window.solve_meshes(path)


def test_steps_of_unmatched_nodes_fade_into_the_mean_step_of_their_link():
    """A Gaussian of 0.7 nodes carries 21.5 % across an edge, so the first node keeps 34.5 % of its step."""
    is_matched = np.arange(10) < 5
    correlations = np.stack([np.zeros((3, 10)), np.tile(np.where(is_matched, 0.6, 0.3), (3, 1))])
    steps = np.zeros((1, 3, 10, 2))
    steps[..., 1] = np.where(is_matched, 2, 12)  # the weighted mean is 4
    window = still_window(2)
    window.refinements = [(0.5, -1)]
    meshed(window, steps, correlations)
    (given,) = window._meshes.call_args.args
    np.testing.assert_allclose(given[0, 1, :, 1], [2] * 5 + [4 + 0.345 * 8] + [4] * 4, atol=0.01)
    np.testing.assert_allclose(window._justified_moves.call_args.args[-1], [(0.5, 3)], atol=1e-6)


def test_survey_has_the_moves_that_were_made_and_the_steps_that_they_leave():
    window = still_window(3)
    window._regional_errors = lambda has_tissue: np.full((3, 1, 1), 0.5)
    correlations = np.zeros((3, 3, 10))
    correlations[1:, :, :5], correlations[1:, :, 5:] = 0.5, 0.75
    correlations[1, 0, 0] = 0
    steps = np.reshape([(3.0, 8), (-3, -8)], (2, 1, 1, 2)) * np.ones((3, 10, 2))
    mesh = np.reshape([(0, 0), (1, 3), (0, 0)], (3, 1, 1, 2))
    packed, _, survey, remaining = meshed(window, steps, correlations, mesh, shift=(2, 1))

    np.testing.assert_allclose(remaining, [(0, 0), (0, 4), (0, -4)], atol=1e-6)
    residual = 4 - 0.15 - 2 * 0.5  # less the zigzag of tissue, and two errors
    np.testing.assert_allclose(survey[1, :, 0].T, [(5, 5, residual, 0.5), (5, 5, residual, 0.75)])
    assert not survey[0].any()
    unpacked = np.frombuffer(zlib.decompress(base64.b64decode(packed)), np.float16).reshape(3, 2, 3, 10)
    assert unpacked[:, :, 2, 7].tolist() == [[0, 0], [1, 3], [0, 0]]


def test_windows_are_solved_once_blended_and_rounded_to_an_eighth_of_a_pixel(monkeypatch, tmp_path):
    """The second window begins at slice 2, and has the weights 0.146, 0.854 and 1."""
    solved = []

    class Solver:
        def __init__(self, links, orientations, zs, settings):
            self.start, self.depth = zs.start, zs.stop - zs.start

        def affine(self, angles, shifts):
            assert (angles.keeps_course, shifts.keeps_course, shifts.removes_drift) == (True, True, False)
            total = np.zeros((self.depth, 7))
            total[:, 0] = 1 + self.start
            return WindowPath(total, total, total, drift=3.0 - self.start)

        def solve_meshes(self, path):
            solved.append(self.start)
            mesh = np.full((self.depth, 2, 2, 2), 2 * self.start, np.float16)
            packed = base64.b64encode(zlib.compress(mesh.tobytes())).decode()
            return packed, path.total, np.ones((self.depth, 4, 1, 1)), path.total[:, :2]

    monkeypatch.setattr(solving, "_WindowSolver", Solver)
    monkeypatch.setattr(solving, "fading_windows", lambda depth: fading_windows(depth, step=2))
    links = SimulatedLinks([SliceMatch(z, z - 1) for z in range(5)], (40, 50))
    solution = solving.solve(links, SolverSettings(1), Journal(tmp_path))

    assert solved == [0, 2] and solution.removed_drift == 3
    assert solution.transforms.matrices[:, 1, 2].tolist() == [1, 1, 1.25, 2.75, 3]
    assert solution.transforms.bends[:, 0, 0, 0].tolist() == [0, 0, 9 / 16, 55 / 16, 4]
    np.testing.assert_allclose(solution.steps[:, 0], [1, 1, 1.293, 2.707, 3], atol=1e-3)
    np.testing.assert_allclose(solution.survey, np.ones((4, 5, 1, 1)))


@pytest.mark.parametrize(
    ("drift", "side", "expected"), [("keep", 63, True), ("keep", 64, False), ("remove", 63, False)]
)
def test_only_a_small_field_keeps_its_course_unless_drift_is_removed(drift, side, expected):
    assert SolverSettings(1, drift=drift).keeps_course((side, side)) == expected


def test_slice_without_a_link_is_not_mirrored_if_only_half_of_those_before_it_are():
    links = links_of(np.eye(2), np.diag([1, -1]), np.eye(2))
    links[2] = SliceMatch(2, 1)
    assert solving._find_orientations(links).mirrored.tolist() == [False, True, False]


def test_slice_is_bent_if_a_single_region_is_certainly_displaced():
    window = still_window(5)
    mesh = np.zeros((5, *window.nodes.shape))
    mesh[2, :, :2] = 20
    path = WindowPath(*np.zeros((3, 5, 7)))
    has_tissue, errors = np.ones((3, 10), bool), np.full((5, 1, 1), 0.5)
    _, meshes = window._justified_moves(path, mesh, mesh, has_tissue, errors, np.zeros((4, 2)))
    np.testing.assert_array_equal(meshes, mesh)


def test_stack_without_links_stays_as_it_is():
    links = SimulatedLinks([SliceMatch(z, z - 1) for z in range(3)], SIZE)
    assert solving.solve(links, SolverSettings(1), Journal()).transforms.moved == []
