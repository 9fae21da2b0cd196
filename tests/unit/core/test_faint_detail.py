"""Faint detail that a denoiser adds is found; linear filtering and strong structure are not."""

import numpy as np
import pytest
import torch
from scipy.ndimage import gaussian_filter

from emdiffuse.core.networks.mean import FIT_CELL_SIZE, faint_detail

SCAN, OTHER = np.random.default_rng(0).normal(size=(2, 160, 150))
REMOVED = SCAN - gaussian_filter(SCAN, 1.5)
DETAIL = gaussian_filter(OTHER, 1) / gaussian_filter(OTHER, 1).std()


def faint(scan, removed):
    batches = (torch.tensor(image, dtype=torch.float32)[None, None] for image in (scan, removed))
    return faint_detail(*batches)[0, 0].numpy()


@pytest.mark.parametrize(("amplitude", "least", "most"), [(0.05, 0.9, 1), (0.5, 0, 0.05)])
def test_only_faint_detail_is_found(amplitude, least, most):
    found = faint(SCAN, REMOVED + amplitude * DETAIL)
    assert least < np.mean(found * DETAIL) / amplitude < most


def test_linear_filter_is_hardly_changed():
    assert faint(SCAN, REMOVED).std() < 0.04


def test_blank_image_has_no_faint_detail():
    assert not faint(np.full((40, 24), 0.3), np.zeros((40, 24))).any()


def test_result_is_the_same_in_a_tile_and_at_any_contrast():
    removed = REMOVED + 0.08 * DETAIL
    whole, tile = (
        faint(SCAN, removed),
        faint(3 + SCAN[FIT_CELL_SIZE:, FIT_CELL_SIZE:] / 10, removed[FIT_CELL_SIZE:, FIT_CELL_SIZE:] / 10),
    )
    assert np.allclose(
        10 * tile[4 * FIT_CELL_SIZE :, 4 * FIT_CELL_SIZE :],
        whole[5 * FIT_CELL_SIZE :, 5 * FIT_CELL_SIZE :],
        atol=1e-4,
    )
