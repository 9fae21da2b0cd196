"""Gaussian filters and bilinear upsampling, against SciPy and PyTorch."""

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from scipy.ndimage import gaussian_filter

from emdiffuse.models.filters import fast_gaussian, reproducible_gaussian, upsample_cells

IMAGES = np.random.default_rng(0).normal(size=(2, 7, 12)).astype(np.float32)


@pytest.mark.parametrize("radius", [None, 2])
def test_reproducible_gaussian_equals_that_of_scipy(radius):
    filtered = reproducible_gaussian(torch.from_numpy(IMAGES), 1.3, radius)
    np.testing.assert_allclose(filtered, gaussian_filter(IMAGES, 1.3, radius=radius, axes=(1, 2)), atol=1e-6)


@pytest.mark.parametrize("inference", [False, True])
def test_fast_gaussian_equals_that_of_scipy(inference):
    with torch.inference_mode(inference):
        filtered = fast_gaussian(torch.from_numpy(IMAGES), 1.3)
    np.testing.assert_allclose(filtered, gaussian_filter(IMAGES, 1.3, axes=(1, 2)), atol=1e-6)


@pytest.mark.parametrize("region", [np.s_[0:42, 0:72], np.s_[5:16, 21:23], np.s_[39:41, 2:10]])
def test_any_region_of_upsampled_cells_equals_that_of_the_whole_image(region):
    whole = F.interpolate(torch.from_numpy(IMAGES)[None], scale_factor=6, mode="bilinear")[0, 0]
    torch.testing.assert_close(upsample_cells(IMAGES[0], 6, region, torch.device("cpu")), whole[region])
