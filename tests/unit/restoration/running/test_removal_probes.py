"""What a model typically removes is measured by running it on probes near the tile."""

import numpy as np
import pytest
import torch
from scipy.ndimage import gaussian_filter

from emdiffuse.config.shipped import model_folder
from emdiffuse.models.inference import RestorationModel
from emdiffuse.restoration.inputs.views import NetworkView
from emdiffuse.restoration.running.removal_probes import RemovalProbes

WIDTH = 4096
LEFT, RIGHT = np.s_[0:32, 0:64], np.s_[0:32, 4032:4096]


def probes_of(sigmas):
    """Return the probes of two slices of noise with these standard deviations."""
    noise = np.float32(np.random.default_rng(0).normal(0, sigmas, (2, 32, WIDTH)))
    model = RestorationModel.load(model_folder("emdiffuse-n"))
    return RemovalProbes(model, noise.shape[1:], lambda z, box: noise[z, *box])


@pytest.mark.parametrize("transposed", [False, True])
def test_typical_loss_follows_the_noise_nearby_in_the_same_slice(transposed):
    sigmas = np.full((2, 1, WIDTH), 0.1)
    sigmas[1, :, 2048:] = 0.2
    probes, view = probes_of(sigmas), NetworkView(transposed=transposed)
    losses = [probes.around([z], box, view).loss.mean() for z in (0, 1) for box in (LEFT, RIGHT)]
    np.testing.assert_allclose(losses, np.square([0.1, 0.1, 0.1, 0.2]), rtol=0.25)


@pytest.mark.parametrize("tile", [128, 512])
def test_typical_loss_has_no_step_and_does_not_depend_on_the_tiles(tile):
    probes = probes_of(np.linspace(0.1, 0.2, WIDTH))

    def losses(width):
        boxes = (np.s_[0:32, start : start + width] for start in range(0, WIDTH, width))
        return torch.cat([probes.around([0], box, NetworkView()).loss for box in boxes], 2)

    whole = losses(WIDTH)
    torch.testing.assert_close(losses(tile), whole)
    assert whole[..., -1].mean() > 2 * whole[..., 0].mean()
    assert whole.log().diff().abs().max() < 0.1


@pytest.mark.parametrize("start", [0, 1700, 3900])
def test_probes_find_a_small_specimen_on_a_blank_ground(start):
    sigmas = np.zeros(WIDTH)
    sigmas[start : start + 144] = 0.1
    typical = probes_of(sigmas).around([0], np.s_[0:32, start : start + 128], NetworkView())
    assert typical.loss.mean() == pytest.approx(0.1**2, rel=0.3)


@pytest.mark.parametrize("is_upright", [False, True])
def test_one_plain_patch_does_not_set_the_bound_of_a_narrow_strip(is_upright):
    white, coarse, field = np.random.default_rng(0).normal(0, 0.1, (3, 32, 1536))
    scan = 0.6 * np.tanh(400 * gaussian_filter(field, 4)) + white
    granules = gaussian_filter(coarse, 0.8)
    model = RestorationModel.load(model_folder("emdiffuse-n"))

    def loss(strip):
        strip = np.float32(strip.T if is_upright else strip)
        probes = RemovalProbes(model, strip.shape, lambda z, box: strip[box])
        return probes.around([0], np.s_[0:32, 0:32], NetworkView()).loss[0].mean()

    is_plain = abs(np.arange(1536) - 768) < 64
    assert loss(scan + np.where(is_plain, 2, 8) * granules) > 0.5 * loss(scan + 8 * granules)
