"""Links that are computed from known displacements give these displacements back."""

from dataclasses import dataclass, replace

import numpy as np
import pytest
from simulated_links import SimulatedLinks, linked

from emdiffuse.registration.stacks.measuring import SliceMatch
from emdiffuse.registration.stacks.solving import SolverSettings, solve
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
        ("shift", Placed(angle=1.5), False),
        ("shift", Placed(angle=-4), True),
        ("rigid", Placed(angle=1.5), True),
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


def test_swapped_sections_take_their_meshes_with_them():
    truth = stack(8, {3: Placed((8, -5), angle=3, bend=5), 4: Placed((-6, 11))})
    links = linked(WIDE, truth)
    links[4] = replace(links[4], is_swapped=True)
    transforms = solved(links).transforms
    assert transforms.order == (0, 1, 2, 4, 3, 5, 6, 7) and transforms.moved == [3, 4]
    assert errors(transforms, truth).max() < 0.45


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


@pytest.mark.parametrize(("count", "is_mirrored"), [(1, False), (4, True)])
def test_slice_without_a_link_lies_like_most_of_those_just_before(count, is_mirrored):
    links = linked(SIZE, [Placed(mirrored=z >= 10 - count) for z in range(11)])
    links[10] = replace(links[10], matches=None)
    matrices = solved(links, method="shift").transforms.matrices
    assert (np.linalg.det(matrices[10]) < 0) == is_mirrored


@pytest.mark.parametrize("angles", [[0, 0, 0, 175, -10, 0], [0, 0, 0, 95, -95, 0]])
def test_slice_that_lies_upside_down_adds_no_full_turn_to_the_later_ones(angles):
    truth = [Placed(angle=angle) for angle in angles]
    transforms = solved(linked(SIZE, truth), method="rigid").transforms
    assert transforms.moved == [3, 4] and errors(transforms, truth).max() < 0.3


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


def test_drift_is_reported_although_it_begins_late_in_a_long_stack():
    truth = [Placed((0.6 * max(z - 64, 0), 0)) for z in range(128)]
    solution = solved(linked((160, 200), truth, scatter=0.1), method="shift", drift="remove")
    assert solution.removed_drift == pytest.approx(0.6, abs=0.06)


def test_windows_are_blended_into_one_stack_by_any_worker(tmp_path):
    truth = [Placed((7, -4) if z >= 40 else (0, 0)) for z in range(68)]
    truth[5], truth[50], truth[66] = Placed((3, 9)), Placed((20, 0), angle=5), Placed((-5, -4))
    links = linked((160, 200), truth, scatter=0.1, blank=[31])
    solution = solved(links, method="rigid", journal=Journal(tmp_path))
    assert errors(solution.transforms, truth).max() < 0.15
    assert solution.transforms.moved == [5, *range(40, 68)]
    np.testing.assert_allclose(solution.survey.matches[32:], 0.8, atol=0.001)
    from_records = solved(links, method="affine", journal=Journal(tmp_path))
    assert from_records.transforms.identity == solution.transforms.identity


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


def test_offset_beside_a_gap_is_measured_from_the_line_between_the_neighbours():
    """Slice 4 is two slices from slice 2, so the slope that arrives at it is half of the displacement."""
    survey = solved(linked(SIZE, stack(8, {2: Placed((12, 0))}), blank=[3]), method="shift").survey
    np.testing.assert_allclose(survey.offsets.ravel(), [0, 6, (12 + 6) / 2, 0, 3, 0, 0, 0], atol=0.01)


@pytest.mark.parametrize(
    "placed", [Placed((0, 2.6)), Placed(angle=0.9), Placed(bend=4)], ids=["shift", "turn", "bend"]
)
@pytest.mark.parametrize(("scatter", "moved"), [(0.1, [3]), (6, [])])
def test_small_displacement_is_undone_only_if_the_patches_agree_on_it(placed, scatter, moved):
    assert solved(linked(SIZE, stack(7, {3: placed}), scatter)).transforms.moved == moved


@pytest.mark.parametrize(
    ("size", "scatter", "is_removed"), [(1, 0.2, True), (0.3, 0.2, False), (1, 9, False)]
)
def test_jitter_is_removed_if_it_evidently_exceeds_the_tolerance(size, scatter, is_removed):
    """Each slice lies twice the `size` off its neighbours."""
    truth = [Placed((0, size * (-1) ** z)) for z in range(8)]
    shifts = solved(linked(SIZE, truth, scatter), method="shift").transforms.matrices[:, 0, 2]
    np.testing.assert_allclose(np.abs(np.diff(shifts)), 2 * size * is_removed, atol=0.25)


def test_slices_within_the_tolerance_stay_while_a_displaced_one_among_them_moves():
    truth = [Placed((0, 9 if z == 5 else 0.25 * (-1) ** z)) for z in range(12)]
    assert solved(linked(SIZE, truth), method="shift").transforms.moved == [5]


@pytest.mark.parametrize(("size", "degrees"), [((100, 1000), 1), ((1000, 100), 3)])
def test_angle_of_a_sheared_strip_is_that_of_its_longer_side(size, degrees):
    along_x, along_y = np.deg2rad([1, 3])
    links = linked(size, stack(5, {2: Placed(strain=((0, along_x), (-along_y, 0)))}), scatter=0.02)
    matrix = solved(links, method="rigid").transforms.matrices[2]
    assert np.degrees(np.arcsin(matrix[1, 0])) == pytest.approx(degrees, abs=0.1)


@pytest.mark.parametrize(
    ("method", "angle", "is_undone"), [("rigid", 1.5, True), ("shift", 1.5, False), ("shift", 4, True)]
)
def test_lasting_rotation_is_undone_in_all_later_slices(method, angle, is_undone):
    truth = [Placed(angle=angle * (z > 3)) for z in range(8)]
    transforms = solved(linked(SIZE, truth), method=method).transforms
    assert transforms.moved == ([4, 5, 6, 7] if is_undone else [])
    assert (errors(transforms, truth).max() < 0.4) == is_undone


def test_field_with_little_tissue_is_not_bent():
    links = linked(SIZE, stack(7, {3: Placed(bend=9)}), correlations=np.where(np.arange(13) < 9, 0.8, 0))
    assert solved(links, spacing=4).transforms.bends.any()
    solution = solved(links, spacing=6)
    assert not solution.transforms.bends.any()
    assert solution.survey.matches[1].item() > 0.6  # nodes without any image do not count


@pytest.mark.parametrize("placed", [Placed((0, 20)), Placed(angle=5)], ids=["jump", "turn"])
@pytest.mark.parametrize(("drift", "moved"), [("keep", []), ("remove", [4, 5, 6, 7])])
def test_small_field_keeps_its_course_unless_drift_is_removed(placed, drift, moved):
    links = linked(SIZE, stack(8, dict.fromkeys(range(4, 8), placed)))
    assert solved(links, spacing=15, drift=drift).transforms.moved == moved


@pytest.mark.parametrize(("size", "scatter", "is_removed"), [(1.5, 0.2, True), (1.5, 6, False)])
def test_jitter_in_a_small_field_must_exceed_the_scatter_of_its_tissue(size, scatter, is_removed):
    links = linked(SIZE, [Placed((size * (-1) ** z, 0)) for z in range(8)], scatter)
    assert bool(solved(links, spacing=15).transforms.moved) == is_removed


@pytest.mark.parametrize("shift", [(20, 0), (0, -20)])
def test_displaced_slice_stays_if_the_step_back_is_a_doubtful_match_without_motion(shift):
    links = linked(SIZE, stack(9, {4: Placed(shift)}))
    links[5] = linked(SIZE, stack(9, {}), scatter=30, correlations=0.4)[5]
    assert not solved(links, method="shift").transforms.moved


def test_strong_compression_is_undone_by_the_matrix_alone():
    truth = stack(7, {3: Placed(strain=((-0.1, 0.03), (0.03, 0.02)))})
    assert errors(solved(linked(SIZE, truth), method="affine").transforms, truth).max() < 0.2


@pytest.mark.parametrize(("do_patches_follow", "moved"), [(True, [3]), (False, [])])
def test_jump_of_the_common_shift_counts_only_if_the_patches_follow_it(do_patches_follow, moved):
    """Each patch has a motion of its own, which it keeps from link to link."""
    links = linked(SIZE, stack(7, {}))
    tissue = np.random.default_rng(0).normal(0, 3, links[1].matches.residuals.shape)
    for z, step in enumerate([0, 0, 3, -3, 0, 0], 1):
        shift = np.array([step, 0.0])
        residuals = np.float16(tissue if do_patches_follow else tissue - shift)
        links[z] = replace(links[z], matches=replace(links[z].matches, shift=shift, residuals=residuals))
    assert solved(links, method="shift").transforms.moved == moved


@pytest.mark.parametrize(("tolerance", "is_bent"), [(1, True), (20, False)])
def test_bend_within_the_tolerance_gets_no_mesh_even_in_a_slice_that_moves(tolerance, is_bent):
    transforms = solved(linked(SIZE, stack(7, {3: Placed((60, 0), bend=5)})), tolerance=tolerance).transforms
    assert transforms.moved == [3] and transforms.bends.any() == is_bent


def test_turn_of_one_slice_is_undone_in_a_stack_that_has_turned_before():
    """The stack is turned by 100 degrees from slice 2 on, and slice 9 by a further 20."""
    truth = [Placed(angle=100 * (z > 1) + 20 * (z == 9)) for z in range(12)]
    matrices = solved(linked(SIZE, truth), method="rigid").transforms.matrices
    angles = np.degrees(np.arctan2(matrices[:, 1, 0], matrices[:, 0, 0]))
    np.testing.assert_allclose(np.diff(angles), np.diff([placed.angle for placed in truth]), atol=0.1)


def test_stack_without_links_stays_as_it_is():
    links = SimulatedLinks([SliceMatch(z, z - 1) for z in range(3)], (150, 860))
    assert solve(links, SolverSettings(1), Journal()).transforms.moved == []
