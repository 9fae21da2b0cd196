"""An approximate flow is refined to a fraction of a pixel."""

import numpy as np
import pytest
from numpy.testing import assert_allclose
from scipy import ndimage

from emdiffuse.imaging import refinement
from emdiffuse.imaging.refinement import refine_flow

TISSUE = ndimage.gaussian_filter(np.random.default_rng(0).standard_normal((62, 83), np.float32), 2)


def test_shift_is_found_despite_another_contrast():
    moving = 50 + 30 * ndimage.shift(TISSUE, (0.6, -1.3), mode="nearest")
    flow = refine_flow(TISSUE, moving, np.zeros((2, 62, 83), np.float32), windows=(20, 14))
    assert_allclose(flow.mean((1, 2)), (0.6, -1.3), atol=0.05)


def test_large_differences_and_positions_outside_get_less_weight_and_the_flow_is_smoothed(monkeypatch):
    calls = []
    monkeypatch.setattr(refinement, "ITERATIONS_PER_WINDOW", 1)
    monkeypatch.setattr(refinement, "_normalise_locally", lambda image: image)
    monkeypatch.setattr(refinement, "gaussian_blur", lambda image, sigma: calls.append(sigma) or image)
    monkeypatch.setattr(
        refinement, "_least_squares_step", lambda *inputs: calls.append(inputs) or np.ones((2, 1, 1))
    )
    moving = np.float32([[0, 4, 0, 0]] * 4)
    flow = refine_flow(0 * moving, moving, np.float32([0 * moving, 0 * moving + 0.75]), windows=[24])
    _, _, (_, difference, weight, window), *sigmas = calls
    assert_allclose([difference[0], weight[0]], [[3, 1, 0, 0], [1 / 10, 1 / 2, 1, 0]])
    assert (window, sigmas) == (24, [2, 2])
    assert_allclose(flow[:, 0, 0], (1, 1.75), rtol=1e-5)


@pytest.mark.parametrize("motion", [(0.4, -0.7), (5, -7)])
def test_step_is_the_damped_least_squares_solution_of_at_most_a_pixel(motion):
    random = np.random.default_rng(0)
    gradient = np.array([[2, 0], [1, 3]]) @ random.normal(size=(2, 16))
    weight = random.uniform(0, 1, 16)
    difference = -np.array(motion) @ gradient
    tensor = (weight * gradient) @ gradient.T
    expected = np.linalg.solve(tensor + 0.03 * np.trace(tensor) / 2 * np.eye(2), tensor @ motion).clip(-1, 1)
    images = gradient.reshape(2, 4, 4), difference.reshape(4, 4), weight.reshape(4, 4)
    assert_allclose(refinement._least_squares_step(*images, window=8).ravel(), expected, rtol=1e-4)


def test_grid_repeats_the_edge_and_is_enlarged_by_cubic_interpolation():
    values = np.float32([[1, 2, 3, 6, 8]] * 3)
    assert_allclose(refinement._window_means(values, 0.1), [[3, 8]])
    enlarged = refinement._upsample_grid(np.float32([[0, 0, 8, 0, 0]]), (3, 18))
    assert enlarged.shape == (3, 18) and enlarged.min() < 0
    assert_allclose(enlarged[:, :10][:, 2:], enlarged[:, 10:][:, ::-1], atol=1e-5)


def test_local_contrast_is_one_apart_from_a_tenth_of_its_mean():
    signs = (-1.0) ** np.indices((8, 12)).sum(0)
    assert_allclose(refinement._normalise_locally(np.float32(70 + 5 * signs)), signs / 1.1, atol=1e-3)
