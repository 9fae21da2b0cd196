"""The bound of a tile's noise is measured around it, in its own slice."""

import numpy as np
import torch
from made_up_plans import volume_of

from emdiffuse.evaluation.checks.noise_bounds import NoiseBoundEstimator, noise_bound

LEFT, RIGHT = np.s_[0:32, 0:64], np.s_[0:32, 4032:4096]


def test_bound_follows_the_power_of_the_noise_nearby():
    sigmas = np.full((2, 1, 4096), 4.0)
    sigmas[1, :, 2048:] = 8
    volume = volume_of(np.random.default_rng(0).normal(120, sigmas, (2, 32, 4096)).astype(np.float32))
    estimator = NoiseBoundEstimator()
    powers = [estimator.around(volume, z, box)[1] for z in (0, 1) for box in (LEFT, RIGHT)]
    np.testing.assert_allclose(np.mean(np.divide(powers, powers[0]), 1), [1, 1, 1, 2**2], rtol=0.2)


def test_coarse_tissue_that_is_everywhere_does_not_raise_the_bound():
    powers = torch.tensor([50.0, 2, 1, 1, 1])[:, None, None].expand(5, 4, 4)
    np.testing.assert_allclose(noise_bound(powers).least, 1, rtol=1e-4)


def test_slice_that_is_narrower_than_a_cell_has_no_bound():
    volume = volume_of(np.random.default_rng(0).normal(120, 4, (1, 8, 64)).astype(np.float32))
    assert NoiseBoundEstimator().around(volume, 0, np.s_[0:8, 0:64]) is None
