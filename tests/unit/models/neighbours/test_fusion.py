"""The student and the refiner, on slices of simulated tissue whose truth is known."""

import numpy as np
import pytest
import simulated
import torch
from own_models import own

from emdiffuse.config.shipped import model_folder
from emdiffuse.models.inference import load_cached_model
from emdiffuse.models.neighbours.fusion import agreement_weight
from emdiffuse.restoration.corrections.denoising import denoise, fuse_tensors

NEAREST_FIRST = [30, 29, 31, 28, 32]
CLEAN = torch.tensor(simulated.tissue()[NEAREST_FIRST, :64, :80] / 100, dtype=torch.float32)
NOISY = CLEAN + 0.3 * torch.randn(CLEAN.shape, generator=torch.Generator().manual_seed(0))


@pytest.fixture(params=["emdiffuse-n", "own-denoiser"], ids=["student", "refiner"])
def model(request):
    return load_cached_model(model_folder(own(request.param)), "cpu")


def error_of(image):
    return float((image - CLEAN[0]).square().mean())


def test_close_neighbours_lower_the_error(model):
    fused = fuse_tensors(model, NOISY)
    assert fused.share == 1
    assert error_of(fused.denoised) < 0.8 * error_of(denoise(model, NOISY[0]))
    assert error_of(fused.average) < 0.6 * error_of(NOISY[0])


def test_slice_among_blank_ones_is_denoised_alone(model):
    fused = fuse_tensors(model, torch.stack([NOISY[0], 0 * NOISY[0], 0 * NOISY[0]]))
    assert fused.share == 0
    assert fused.denoised.equal(denoise(model, NOISY[0]))


def test_method_gives_way_only_where_it_removes_structure():
    noise = NOISY[0] - CLEAN[0]
    with_particle = noise.clone()
    with_particle[40:50, 40:50] += 1
    weight = agreement_weight(with_particle, noise)
    assert weight[42:48, 42:48].max() == 0
    assert np.min([weight[:25].min(), weight[:, 65:].min()]) == 1
