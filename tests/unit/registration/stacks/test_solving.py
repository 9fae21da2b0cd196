"""Links that are computed from known displacements give these displacements back."""

from dataclasses import dataclass, replace
from types import SimpleNamespace

import numpy as np
import pytest
from scipy.linalg import expm
from simulated_links import SimulatedLinks, linked

from emdiffuse.registration.stacks import solving
from emdiffuse.registration.stacks.measuring import SliceMatch
from emdiffuse.registration.stacks.solving import SolverSettings, solve
from emdiffuse.registration.stacks.trajectory import WindowPath
from emdiffuse.runtime.journal import NO_JOURNAL, Journal

SIZE = (300, 480)
WIDE = (480, 1620)
"""A size whose mesh has two blocks, and three regions."""


@dataclass(frozen=True)
class Placed:
    """How the tissue lies in a slice: bent, shifted (y, x), strained, rotated in degrees, and mirrored."""

    shift: tuple = (0, 0)
    angle: float = 0
    mirrored: bool = False
    strain: tuple = ((0, 0), (0, 0))
    bend: float = 0

    def __call__(self, positions):
        waves = np.cos(positions[..., ::-1] / (130, 110))
        bent = positions + self.bend * waves * (1, -0.5) + self.shift
        y, x = np.moveaxis(bent + bent @ np.transpose(self.strain), -1, 0)
        rotated = (x + 1j * y) * np.exp(1j * np.deg2rad(self.angle))
        return np.stack([rotated.imag, -rotated.real if self.mirrored else rotated.real], -1)


def stack(depth, changes):
    return [changes.get(z, Placed()) for z in range(depth)]


def solved(links, spacing=1, journal=NO_JOURNAL, **settings):
    return solve(links, SolverSettings(spacing, **settings), journal)


def errors(transforms, truth):
    """Return the RMS distance of each aligned slice from its true place, in pixels."""
    half = (np.array(transforms.size) - 1) / 2
    points = np.moveaxis(np.mgrid[-0.85:0.85:7j, -0.85:0.85:15j], 0, -1) * half
    distances = []
    for z, stored in enumerate(transforms.order):
        found = np.moveaxis(transforms.origin(z, np.moveaxis(points + half, -1, 0)), 0, -1) - half
        distances.append(np.sqrt(np.square(found - truth[stored](points)).sum(-1).mean()))
    return np.array(distances)


SHEARED = ((0.06, 0.02), (-0.01, -0.04))


@pytest.mark.parametrize(
    "placed",
    [
        Placed((20, -35), angle=25),
        Placed((-12, 7), angle=-170),
        Placed((6, 30), angle=40, mirrored=True),
        Placed(mirrored=True),
        Placed((9, 14), angle=-12, strain=SHEARED),
        Placed((9, 14), angle=30, strain=((-0.1, 0), (0, 0))),
    ],
)
def test_single_section_returns_to_its_place_and_the_others_stay(placed):
    truth = stack(7, {3: placed})
    solution = solved(linked(SIZE, truth))
    assert solution.transforms.moved == [3] and solution.transforms.bends.shape == (7, 2, 2, 2)
    assert errors(solution.transforms, truth).max() < 0.15
    assert np.abs(solution.steps).max() < 0.15 and not solution.survey.residuals.any()


@pytest.mark.parametrize(
    ("method", "placed", "is_undone"),
    [
        ("shift", Placed(angle=1.9), False),
        ("shift", Placed(angle=-2.1), True),
        ("rigid", Placed(angle=1.9), True),
        ("rigid", Placed(strain=((0.04, 0), (0, 0.04))), False),
        ("affine", Placed(strain=((0.04, 0), (0, 0.04))), True),
        ("affine", Placed(bend=6), False),
        ("elastic", Placed(bend=6), True),
    ],
)
def test_each_method_undoes_only_its_own_kind_of_displacement(method, placed, is_undone):
    truth = stack(7, {3: placed})
    assert (errors(solved(linked(SIZE, truth), method=method).transforms, truth).max() < 1) == is_undone


@pytest.mark.parametrize(
    ("spacing", "is_stretched", "is_bent"), [(6, True, True), (7, True, False), (15, False, False)]
)
def test_small_field_is_neither_bent_nor_stretched(spacing, is_stretched, is_bent):
    transforms = solved(linked(SIZE, stack(7, {3: Placed(strain=SHEARED, bend=9)})), spacing).transforms
    assert (abs(np.linalg.det(transforms.matrices[3]) - 1) > 1e-6) == is_stretched
    assert transforms.bends.any() == is_bent


@pytest.mark.parametrize(("unmatched", "moved"), [([], [3, 4]), ([5], [])])
def test_displaced_slices_stay_if_no_step_leads_back(unmatched, moved):
    links = linked(SIZE, stack(9, dict.fromkeys([3, 4], Placed((20, 0)))))
    for z in unmatched:
        links[z] = replace(links[z], matches=None)
    assert solved(links).transforms.moved == moved


@pytest.mark.parametrize(("unexplained", "is_refuted"), [(9.9, False), (10.1, True)])
def test_step_back_must_show_half_of_the_displacement(unexplained, is_refuted):
    isolated = np.zeros((7, 7))
    isolated[3, 0] = 20
    remaining = np.full((6, 2), 15.0)  # the slope of the tissue
    remaining[3, 0] += unexplained
    window = window_of(linked(SIZE, stack(7, {})))
    refuted = window._lacks_step_back(WindowPath(isolated, 0 * isolated, isolated), remaining)
    assert np.flatnonzero(refuted).tolist() == [3] * is_refuted


def test_swapped_sections_take_their_meshes_with_them():
    truth = stack(8, {3: Placed((8, -5), angle=3, bend=5), 4: Placed((-6, 11))})
    links = linked(WIDE, truth)
    links[4] = replace(links[4], is_swapped=True)
    transforms = solved(links).transforms
    assert transforms.order == (0, 1, 2, 4, 3, 5, 6, 7) and transforms.moved == [3, 4]
    assert errors(transforms, truth).max() < 0.45
    assert not (transforms.bends * 16 % 1).any()


@pytest.mark.parametrize(
    ("moved", "swapped", "order"),
    [
        ({}, [2], (0, 1, 2, 3, 4)),
        ({1: Placed((9, 0))}, [2], (0, 2, 1, 3, 4)),
        ({2: Placed((9, 0))}, [2, 3], (0, 2, 1, 3, 4)),
    ],
)
def test_slices_are_swapped_once_and_only_if_one_of_them_is_displaced(moved, swapped, order):
    links = linked(SIZE, stack(5, moved))
    for z in swapped:
        links[z] = replace(links[z], is_swapped=True)
    assert solved(links, method="shift").transforms.order == order


@pytest.mark.parametrize(("count", "mirrored"), [(2, [0, 1]), (3, [3, 4, 5]), (4, [4, 5])])
def test_minority_of_the_slices_is_mirrored(count, mirrored):
    truth = [Placed(angle=20 * (z == 4), mirrored=z < count) for z in range(6)]
    matrices = solved(linked(SIZE, truth), method="rigid").transforms.matrices
    assert np.flatnonzero(np.linalg.det(matrices) < 0).tolist() == mirrored
    assert matrices[4, 1, 0] == pytest.approx(np.sin(np.deg2rad(20 if count == 2 else -20)), abs=0.001)


@pytest.mark.parametrize(("count", "is_mirrored"), [(3, False), (4, True)])
def test_slice_without_a_link_lies_like_most_of_the_seven_before(count, is_mirrored):
    links = linked(SIZE, [Placed(mirrored=z >= 10 - count) for z in range(11)])
    links[10] = replace(links[10], matches=None)
    assert solving._find_orientations(links).mirrored[10] == is_mirrored


@pytest.mark.parametrize("angles", [[0, 0, 0, 175, -10, 0], [0, 0, 0, 95, -95, 0]])
def test_slice_that_lies_upside_down_adds_no_full_turn_to_the_later_ones(angles):
    rotations = solving._find_orientations(linked(SIZE, [Placed(angle=angle) for angle in angles])).rotations
    np.testing.assert_allclose(np.degrees(rotations).cumsum(), angles, atol=0.1)


def test_linear_map_is_the_exponential_of_the_strain():
    parameters = np.array([[0, 0, 0, 6, -4.8, 3, 7.2]])
    (linear,) = solving._linear_maps(SIZE, np.array([False]), parameters)
    np.testing.assert_allclose(linear, expm(np.array([[0.04, -0.02], [0.02, 0.03]])), atol=2e-5)


def test_jittering_stack_is_aligned_as_a_whole():
    random = np.random.default_rng(1)
    truth = [
        Placed(tuple(random.normal(0, 3, 2)), random.normal(0, 0.7), bend=2 * (-1) ** z) for z in range(10)
    ]
    solution = solved(linked(SIZE, truth))
    assert solution.transforms.moved == list(range(10))
    positions = np.stack([solution.transforms.displacement(z) for z in range(10)])
    nodes = np.moveaxis(np.mgrid[-149.5:149.5:9j, -239.5:239.5:9j], 0, -1)
    remaining = np.moveaxis(positions, 1, -1) - [placed(nodes) - nodes for placed in truth]
    assert np.abs(np.diff(remaining, 2, axis=0))[:, 1:-1, 1:-1].mean() < 0.4
    assert np.ptp(solution.steps[1:], axis=0).max() < 0.1 and not solution.survey.residuals.any()


@pytest.mark.parametrize(
    ("shift", "tolerance", "moves"), [((3.2, -1.9), 1, (3, -2)), ((3.2, -1.9), 4, (0, 0))]
)
def test_single_slice_moves_by_whole_pixels_if_it_is_beyond_the_tolerance(shift, tolerance, moves):
    transforms = solved(linked(SIZE, stack(7, {3: Placed(shift)})), tolerance=tolerance).transforms
    assert transforms.pure_shift(3).tolist() == list(moves)


@pytest.mark.parametrize(("drift", "slope"), [("keep", 0), ("remove", 0.6)])
def test_drift_is_removed_on_request(drift, slope):
    solution = solved(linked(SIZE, [Placed((0.6 * z, 0)) for z in range(8)], scatter=0.1), drift=drift)
    np.testing.assert_allclose(np.diff(solution.transforms.matrices[:, 1, 2]), slope, atol=0.06)
    np.testing.assert_allclose(solution.steps[1:], [(0.6 - slope, 0)] * 7, atol=0.06)


@pytest.mark.exhaustive
def test_windows_are_blended_into_one_stack_by_any_worker(tmp_path):
    truth = [Placed((7, -4) if z >= 40 else (0, 0)) for z in range(70)]
    truth[5], truth[50], truth[66] = Placed((3, 9)), Placed((20, 0), angle=5), Placed((-5, -4))
    links = linked((200, 280), truth, blank=[31])
    solution = solved(links, method="rigid", journal=Journal(tmp_path))
    assert errors(solution.transforms, truth).max() < 0.15
    assert solution.transforms.moved == [5, *range(40, 70)]
    np.testing.assert_allclose(solution.survey.matches[32:], 0.8, atol=0.001)
    assert (
        solved(links, method="affine", journal=Journal(tmp_path)).transforms.identity
        == solution.transforms.identity
    )


def test_survey_states_the_moves_and_the_offsets_from_the_neighbours():
    correlations = np.where(np.arange(28) < 14, 0.8, 0.5)
    links = linked(WIDE, stack(8, {2: Placed((6, -8))}), blank=[4], correlations=correlations)
    survey = solved(links, method="shift").survey
    assert survey.moves.shape == (8, 1, 3)
    np.testing.assert_allclose(survey.moves[:, 0].T, [[0, 0, 10, 0, 0, 0, 0, 0]] * 3, atol=1e-6)
    np.testing.assert_allclose(survey.offsets[:, 0].T, [[0, 5, 10, 5, 0, 0, 0, 0]] * 3, atol=1e-6)
    np.testing.assert_allclose(
        survey.matches[:, 0, ::2], np.outer([0, 1, 1, 1, 0, 1, 1, 1], (0.8, 0.5)), atol=0.001
    )


def test_displaced_tile_remains_as_a_residual_unless_a_mesh_moves_it():
    def tile(positions):
        return positions + (positions[..., 1:] > 300) * (0, 3)

    links = linked(WIDE, stack(7, {3: tile}), scatter=0.05)
    residuals = solved(links, method="shift", tolerance=5).survey.residuals[:, 0]
    np.testing.assert_allclose(residuals[:, 0], 0)
    np.testing.assert_allclose(residuals[:, 2], [0, 0, 1.2, 2.7, 1.2, 0, 0], atol=0.15)
    assert solved(links).survey.residuals[3, 0, 2] < 1


def test_nodes_include_the_corners_and_regions_have_at_least_five():
    nodes = solving._mesh_nodes(linked((192, 193), []))
    assert (nodes[:, 0, 0].tolist(), nodes[0, :, 1].tolist()) == ([-95.5, 0, 95.5], [-96, -32, 32, 96])
    starts = [[side.tolist() for side in solving._region_starts(shape)] for shape in [(4, 14), (15, 48)]]
    assert starts == [[[0], [0, 7]], [[0, 5, 10], list(range(0, 48, 6))]]


def test_evidence_is_summed_over_sixteen_slices_on_each_side_in_the_worst_place():
    values = np.zeros((40, 2, 3))
    values[[0, 10], 1, 2] = 1, 2
    values[20, 0, 0] = 0.5
    assert solving._nearby_sums(values).tolist() == [3] * 17 + [2] * 10 + [0.5] * 10 + [0] * 3


def test_oblique_process_keeps_its_slope_while_a_warp_is_removed():
    def with_process(z, placed):
        return lambda positions: placed(
            positions + 0.5 * z * np.exp(-np.square(positions / 90).sum(-1, keepdims=True))
        )

    truth = stack(9, {4: Placed(bend=6)})
    transforms = solved(
        linked(WIDE, [with_process(*each) for each in enumerate(truth)]), spacing=3
    ).transforms
    assert transforms.moved == [4] and errors(transforms, truth).max() < 0.5


def test_mesh_follows_the_tissue_and_ignores_the_patches_of_resin():
    def placed(positions):
        return np.where(positions[..., 1:] < 0, Placed(bend=6)(positions), positions)

    links = linked(WIDE, stack(7, {3: placed}), correlations=np.where(np.arange(28) < 14, 0.8, 0.1))
    displacements = solved(links).transforms.displacement(3)
    nodes = np.moveaxis(np.mgrid[-239.5:239.5:9j, -809.5:809.5:9j], 0, -1)
    expected = np.moveaxis(placed(nodes) - nodes, -1, 0)
    np.testing.assert_allclose(displacements[:, 1:-1, 1:4], expected[:, 1:-1, 1:4], atol=0.8)


def test_refinement_is_added_to_the_step_of_a_link():
    links = linked(SIZE, stack(7, {}))
    links[3], links[4] = replace(links[3], refinement=(4, -2)), replace(links[4], refinement=(-4, 2))
    assert solved(links, method="shift").transforms.pure_shift(3).tolist() == [4, -2]


def window_of(links, spacing=1, **settings):
    frame = solving._find_orientations(links)
    return solving._WindowSolver(links, frame, slice(0, links.depth), SolverSettings(spacing, **settings))


@pytest.mark.parametrize(("max_pixels", "joints"), [(300 * 480, [0, 3, 4]), (300 * 480 - 1, None)])
def test_links_adjust_each_other_if_they_meet_and_span_the_same_distance(monkeypatch, max_pixels, joints):
    monkeypatch.setattr(solving, "MAX_REFINED_PIXELS", max_pixels)
    monkeypatch.setattr(solving, "adjust_refinements", lambda refinements, errors, links, joints: joints)
    links = linked(SIZE, stack(10, {}), blank=[3])
    links[8] = replace(links[8], matches=None)
    adjusted = window_of(links)._adjusted_refinements()
    assert adjusted == joints if joints else not adjusted.any()


def test_offset_beside_a_gap_is_measured_from_the_line_between_the_neighbours():
    window = window_of(linked(SIZE, stack(6, {}), blank=[3]))
    steps = np.array([(1.0, 0), (3, 0), (6, 4), (0, 2)])
    expected = [(0, 0), (-1, 0), (0, -1), (0, 0), (1.5, 0), (0, 0)]
    np.testing.assert_array_equal(window._offsets_from_neighbours(steps), expected)
    assert window.is_inner.tolist() == [False, True, False, False, False, False]


@pytest.mark.parametrize(("spacing", "nodes", "factor"), [(1, 20, 1), (1, 144, 2), (15, 20, 1.5)])
def test_error_of_a_region_is_that_of_the_worst_link_with_fewer_patches(spacing, nodes, factor):
    links = linked(SIZE, stack(5, {}), scatter=1, blank=[2])
    first, second, third = (links[z].matches.spread.error for z in (1, 3, 4))
    expected = factor * np.array([first, max(first, second), 0, max(second, third), third])
    found = window_of(links, spacing)._regional_errors(np.arange(200) < nodes)
    assert found.shape == (5, 1, 1)
    np.testing.assert_allclose(np.delete(found, 2), np.delete(expected, 2))


def test_regions_move_as_their_tissue_does():
    has_tissue = np.arange(12) < np.full((8, 1), 5)
    moves = np.where((np.arange(12) < 9)[:, None], (3.0, -4.0), 50) * np.ones((2, 8, 1, 1))
    moves[1] *= 2
    np.testing.assert_allclose(solving._regional_rms(moves, has_tissue), [5 * has_tissue, 10 * has_tissue])


def test_mean_step_weights_the_nodes_by_their_squared_correlation():
    steps = np.array([[[(5.0, 0), (0, 10), (99, 99)]]])
    correlations = np.array([[[0, 0, 0]], [[0.8, 0.4, 0]]])
    found = window_of(linked(SIZE, stack(2, {})))._mean_steps(steps, correlations)
    np.testing.assert_allclose(found, [(4, 2)], atol=1e-5)


def justified(moves, error, kind, isolated=(), spacing=1):
    """Return which of some moves along x, as a `kind` "shift" or "mesh", are made at a tolerance of 1."""
    window = window_of(linked(SIZE, stack(len(moves), {})), spacing)
    parameters, mesh = np.zeros((len(moves), 7)), np.zeros((len(moves), *window.nodes.shape))
    (parameters if kind == "shift" else mesh).T[1] = moves
    is_isolated = np.isin(range(len(moves)), isolated)
    path = WindowPath(parameters, 0 * parameters, (is_isolated * parameters.T).T)
    has_tissue = np.ones(mesh.shape[1:3], bool)
    errors = np.full((len(moves), 1, 1), float(error))
    steps = np.zeros((len(moves) - 1, 2))
    parameters, mesh = window._justified_moves(
        path, mesh, (is_isolated * mesh.T).T, has_tissue, errors, steps
    )
    return (parameters[:, 1] + mesh[:, 0, 0, 1]).tolist()


@pytest.mark.parametrize(("z", "kind", "error"), [(3, "shift", 1), (0, "shift", 0.5), (3, "mesh", 0.5)])
def test_single_slice_needs_twice_the_evidence_at_an_end_or_for_a_deformation(z, kind, error):
    moves = [4 * (n == z) for n in range(7)]
    assert justified(moves, 0.99 * error, kind, isolated=[z]) == moves
    assert justified(moves, 1.01 * error, kind, isolated=[z]) == [0] * 7


@pytest.mark.parametrize(("kind", "error"), [("shift", 5 / 5.5), ("mesh", 2.5 / 5.5)])
def test_jitter_is_removed_if_its_summed_excess_is_evident(kind, error):
    """Five inner slices exceed the tolerance by a pixel each, and seven slices need 5.5 standard errors."""
    moves = [1, -1, 1, -1, 1, -1, 1]
    assert justified(moves, 0.99 * error, kind) == moves
    assert justified(moves, 1.01 * error, kind) == [0] * 7


@pytest.mark.parametrize(("depth", "spacing", "all_move"), [(8, 1, True), (9, 1, False), (8, 15, False)])
def test_slices_within_the_tolerance_move_only_if_half_of_the_stack_is_off(depth, spacing, all_move):
    moves = [3 if z == 3 else 0.75 for z in range(depth)]
    expected = moves if all_move else [3 * (z == 3) for z in range(depth)]
    assert justified(moves, 0.2, "shift", spacing=spacing) == expected


@pytest.mark.parametrize(("size", "degrees"), [((100, 3000), 1), ((3000, 100), 3), ((500, 500), 2)])
def test_angle_of_a_sheared_strip_is_that_of_its_longer_side(size, degrees):
    along_x, along_y = np.deg2rad([1, 3])
    linear = np.array([[np.cos(along_y), np.sin(along_x)], [-np.sin(along_y), np.cos(along_x)]])
    assert np.degrees(solving._rotation_angle(linear, size)) == pytest.approx(degrees, abs=0.01)


@pytest.mark.parametrize("kind", ["shift", "mesh"])
def test_single_displaced_slice_does_not_count_towards_common_jitter(kind):
    moves = [0.75, 0.75, 3, 0.75, 0.75, 0.75, 6, 0.75, 0.75]
    assert justified(moves, 0.1, kind, isolated=[6]) == [0, 0, 3, 0, 0, 0, 6, 0, 0]


@pytest.mark.parametrize(
    ("method", "angle", "is_undone"), [("rigid", 1.5, True), ("shift", 1.5, False), ("shift", 4, True)]
)
def test_lasting_rotation_is_undone_in_all_later_slices(method, angle, is_undone):
    truth = [Placed(angle=angle * (z > 3)) for z in range(8)]
    transforms = solved(linked(SIZE, truth), method=method).transforms
    assert transforms.moved == ([4, 5, 6, 7] if is_undone else [])
    assert (errors(transforms, truth).max() < 0.4) == is_undone


def test_errors_of_rotation_and_strain_are_those_at_the_edge_of_the_slice():
    """An error at the distance of the patches from their centre grows in proportion towards the edge."""
    links = linked(SIZE, stack(2, {}), scatter=1)
    window = window_of(links, spacing=100 / 24)
    found = []

    def extend(chain, steps, tissue):
        found.append(tissue[0].steps.item())
        return WindowPath(*np.zeros((3, 2, steps.shape[1])), wanders=len(found) == 1)

    def deformation(steps, tissue, candidates):
        return extend(None, steps, tissue)[:2]

    window.chain.deformation = deformation
    assert window.affine(*[SimpleNamespace(extend=extend)] * 2).wanders
    spread = links[1].matches.spread
    along_y, along_x = (150, 240) / spread.radii
    expected = np.hypot(spread.error, 0.02) * np.array(
        [240 / np.hypot(*spread.radii), *[along_y, along_x] * 2, 1]
    )
    np.testing.assert_allclose(found, expected)


def test_field_with_little_tissue_is_not_bent():
    links = linked(SIZE, stack(7, {3: Placed(bend=9)}), correlations=np.where(np.arange(13) < 9, 0.8, 0))
    assert solved(links, spacing=4).transforms.bends.any()
    solution = solved(links, spacing=6)
    assert not solution.transforms.bends.any()
    assert solution.survey.matches[1].item() > 0.6  # nodes without any image do not count


def test_residual_is_the_mean_zigzag_of_the_matched_nodes_beyond_that_of_tissue():
    steps = np.zeros((2, 9, 11, 2))
    steps[0, 4, 5], steps[0, 4, 6] = (120, -160), (500, 0)
    is_matched = np.ones((3, 9, 11), bool)
    is_matched[2, 4, 6] = False
    expected = np.full((3, 9, 11), -0.15 * 4)
    expected[1, 2:7, 3:8] += 200 / 2 / 25
    found = window_of(linked(SIZE, stack(3, {})), spacing=4)._residuals(steps, is_matched)
    np.testing.assert_allclose(found, expected, atol=1e-9)


def meshes_of(window, steps):
    """Return the meshes if all steps are warps and half of them isolated, and what each band was given."""
    bands = []

    def deformation(series, tissue, candidates):
        bands.append((series.shape[1] // 2, tissue))
        path = np.vstack([0 * series[:1], series.cumsum(0)])
        return np.stack([path, path / 2])

    window.chain.deformation = deformation
    return window._meshes(steps), bands


def test_blocks_and_bands_add_up_to_the_mesh_unless_it_stays_below_half_the_tolerance():
    path = np.zeros((4, 18, 27, 2))
    path[1] = np.random.default_rng(0).normal(0, 3, path.shape[1:])
    path[2, 17, 3], path[3, 5, 26] = (0, 1.4), (1, -1.2)
    (total, isolated), _ = meshes_of(
        window_of(linked(SIZE, stack(4, {})), tolerance=3), np.diff(path, axis=0)
    )
    np.testing.assert_allclose(total, path * np.reshape([1, 1, 0, 1], (4, 1, 1, 1)), atol=1e-9)
    np.testing.assert_allclose(isolated, path * np.reshape([0, 0.5, 0, 0], (4, 1, 1, 1)), atol=1e-9)


@pytest.mark.parametrize("shape", [(1, 16), (16, 1)])
def test_bands_divide_the_wavelengths_of_a_block(shape):
    """Sixteen nodes have the wavelengths 32 / k, and the borders lie at 20, 10, 6.5, 4.5 and 3."""
    _, bands = meshes_of(window_of(linked(SIZE, stack(2, {}))), np.zeros((1, *shape, 2)))
    assert [count for count, _ in bands] == [2, 2, 1, 3, 3, 5]


@pytest.mark.parametrize(("scatter", "bend", "expected"), [(2, 0, 2), (0.5, 0, 0.5), (0.1, 12, 1.2)])
def test_scatter_of_patches_counts_as_tissue_unless_it_is_a_smooth_warp(scatter, bend, expected):
    links = linked((400, 480), stack(2, {1: Placed(bend=bend)}), scatter)
    _, [(_, (erratic, steady))] = meshes_of(window_of(links, spacing=4), np.zeros((1, 1, 1, 2)))
    error = erratic.steps.item()
    assert error == pytest.approx(0.4 * expected, rel=0.2)
    assert erratic.limits[1] == pytest.approx(3 * links[1].matches.grid.overlap)
    assert steady.limits[1] == pytest.approx(0.3 * 64 * (4 / error) ** 2)


@pytest.mark.parametrize(
    ("drift", "side", "expected"), [("keep", 32, True), ("keep", 128, False), ("remove", 32, False)]
)
def test_only_a_small_field_keeps_its_course_unless_drift_is_removed(drift, side, expected):
    assert SolverSettings(1, drift=drift).keeps_course((side, side)) == expected


def test_stack_without_links_stays_as_it_is():
    links = SimulatedLinks([SliceMatch(z, z - 1) for z in range(3)], (150, 860))
    assert solving.solve(links, SolverSettings(1), Journal()).transforms.moved == []
