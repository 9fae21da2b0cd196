"""The common shift of a small field follows its finest detail, and does not jump between links."""

from types import SimpleNamespace

import numpy as np
import pytest
from scipy import ndimage

from emdiffuse.imaging.slice_matching.patches import MIN_STEP_ERROR, PatchGrid, PatchMatches
from emdiffuse.registration.stacks.fine_shift import (
    adjust_refinements,
    fine_detail,
    shift_refinement,
)

GRID = PatchGrid((208, 208), 2)
TISSUE = ndimage.gaussian_filter(np.random.default_rng(0).standard_normal((80, 110), np.float32), 1)


def test_finest_detail_ignores_contrast_and_shading_and_no_outline_outweighs_it():
    detail = fine_detail(TISSUE)
    assert np.corrcoef(detail.ravel(), -ndimage.laplace(TISSUE).ravel())[0, 1] > 0.7
    shaded = 9 * TISSUE + np.linspace(50, 53, 110, dtype=np.float32)
    np.testing.assert_allclose(fine_detail(shaded)[:, 20:-20], detail[:, 20:-20], atol=1e-3)
    outlined = fine_detail(TISSUE + 50 * (np.arange(110) == 40).astype(np.float32))
    assert np.abs(outlined).max() < 2 * detail.std()


def refined(second, shift, error, linear=((1, 0), (0, 1))):
    """Return the refinement of matches that lie off the centre, and have this standard error."""
    matches = PatchMatches.from_affine(GRID, np.array(linear, float), np.array(shift))
    vars(matches)["spread"] = SimpleNamespace(centre=np.array([10.0, -20.0]), error=error)
    return shift_refinement(TISSUE, second, matches)


@pytest.mark.parametrize(
    ("guess", "error", "expected"),
    [
        ((2.8, -0.9), 1, (-0.4, -0.8)),
        ((2.8, -0.9), 0.2, (-0.4, -0.6)),
        ((0, -1.7), 0.3, (0.9, 0)),
        ((-3, -1.7), 0.3, (0, 0)),
    ],
)
def test_shift_moves_towards_the_detail_by_at_most_three_standard_errors(guess, error, expected):
    np.testing.assert_allclose(refined(ndimage.shift(TISSUE, (2.4, -1.7)), guess, error), expected, atol=0.06)


def test_detail_may_follow_the_linear_map_of_the_patches_or_stay_upright():
    mirrored = np.roll(TISSUE[:, ::-1], (1, 3), (0, 1))
    np.testing.assert_allclose(refined(mirrored, (0.3, 1.8), 1, np.diag([1, -1])), (0.7, 1.2), atol=0.03)
    np.testing.assert_allclose(refined(TISSUE, (0, 0), 1, np.diag([1.1, 1.08])), (-1, 1.6), atol=0.03)


def test_refinement_fades_out_as_the_detail_nears_chance():
    """A correlation of 0.165 between 68 x 98 pixels is one and a half times that of chance."""
    weak = 0.165 * TISSUE + 0.986 * TISSUE.std() * (-1) ** np.indices(TISSUE.shape).sum(0)
    weak *= np.pad(np.ones((68, 98)), 6)
    np.testing.assert_allclose(refined(weak.astype(np.float32), (0.4, -0.3), 1), (-0.2, 0.15), atol=0.04)


@pytest.mark.parametrize("linear", [np.eye(2), np.diag([1.0, -1.0]), np.array([[0.0, 1], [-1, 0]])])
def test_error_of_one_link_cancels_between_turned_or_mirrored_slices(linear):
    tissue = np.random.default_rng(0).normal(0, 3, GRID.centres.shape)
    shift = np.array([24.0, -48.0])
    tissue_after_turning = tissue[GRID.nearest((GRID.centres - shift) @ linear)]
    correlations = np.ones(tissue.shape[:2])
    error = np.array([2.0, -1.0])
    first = PatchMatches(GRID, linear, shift, tissue @ linear.T, correlations)
    second = PatchMatches(GRID, linear.T, error, tissue_after_turning - error, correlations)

    given = np.array([(0.5, 0.25), (0, 0)])
    refinements = adjust_refinements(given, np.array([0.1, 1.0]), [first, second], joints=[0])
    np.testing.assert_allclose(refinements, [given[0], given[0] @ linear - error], atol=0.05)


def with_residuals(residuals, count=49):
    correlations = np.where(np.arange(49) < count, 0.75, 0.25).reshape(7, 7)
    return PatchMatches(GRID, np.eye(2), np.zeros(2), np.broadcast_to(residuals, (7, 7, 2)), correlations)


@pytest.mark.parametrize(
    ("first", "second", "fraction"),
    [
        (with_residuals((1, 0)), with_residuals((2, 0)), 0),
        (with_residuals((3, 0)), with_residuals((5, 0)), 2 / 3),
        (with_residuals((5, 0)), with_residuals((6, 0)), 4 / 9),
        (with_residuals((5, 0), count=7), with_residuals((6, 0)), 4 / 9),
        (with_residuals((5, 0), count=6), with_residuals((6, 0)), 0),
    ],
)
def test_change_between_links_counts_as_far_as_enough_patches_disagree(first, second, fraction):
    """With equal errors and a weight w, least squares give each link w^2 / (1 + 2 w^2) of the change."""
    refinements = adjust_refinements(
        np.zeros((3, 2)), np.full(3, MIN_STEP_ERROR), [None, first, second], joints=[1]
    )
    np.testing.assert_allclose(refinements, [(0, 0), (-fraction, 0), (fraction, 0)], atol=0.01)


def test_change_between_links_counts_less_if_its_patches_scatter():
    """The patches of the second link move a pixel further, with a scatter of 3 pixels."""
    checks = (-1) ** np.indices((7, 7)).sum(0)[..., None] * (3.0, -3.0)
    links = [with_residuals((15, 0)), with_residuals(checks + np.array([16, 0]), count=48)]
    error = 3 / np.sqrt(48 / GRID.overlap)  # that of the mean of the independent patches
    first, second = adjust_refinements(np.zeros((2, 2)), np.full(2, error / 2), links, joints=[0])
    assert second - first == pytest.approx((2 / 3, 0), abs=0.15)  # a weight of 1, as in the test above


@pytest.mark.parametrize(("distance", "is_seen"), [(3, True), (4, False)])
def test_detail_is_searched_one_pixel_beyond_the_largest_change(distance, is_seen):
    noise = np.random.default_rng(1).standard_normal(TISSUE.shape, np.float32)
    matches = PatchMatches.from_affine(GRID, np.eye(2), np.zeros(2))
    vars(matches)["spread"] = SimpleNamespace(centre=np.zeros(2), error=0.5)
    change = shift_refinement(noise, np.roll(noise, (1, -distance), (0, 1)), matches)
    np.testing.assert_allclose(change, (1, -1.5) if is_seen else (0, 0), atol=0.03)
