"""The common shift of a small field does not jump when other patches happen to match."""

import numpy as np
import pytest

from emdiffuse.imaging.slice_matching.patches import PatchGrid, PatchMatches
from emdiffuse.registration.stacks.fine_shift import adjust_refinements


@pytest.mark.parametrize("linear", [np.eye(2), np.diag([1.0, -1.0]), np.array([[0.0, 1], [-1, 0]])])
def test_error_of_one_link_cancels_between_turned_or_mirrored_slices(linear):
    grid = PatchGrid((208, 208), 2)
    tissue = np.random.default_rng(0).normal(0, 3, grid.centres.shape)
    tissue_after_turning = tissue[grid.nearest(grid.centres @ linear)]
    correlations = np.ones(tissue.shape[:2])
    error = np.array([2.0, -1.0])
    first = PatchMatches(grid, linear, np.zeros(2), tissue @ linear.T, correlations)
    second = PatchMatches(grid, linear.T, error, tissue_after_turning - error, correlations)

    refinements = adjust_refinements(np.zeros((2, 2)), np.array([0.1, 1.0]), [first, second], joints=[0])
    np.testing.assert_allclose(refinements, [(0, 0), -error], atol=0.05)
