"""What a model typically removes is measured by running it near the tile."""

import numpy as np
import pytest
import torch

from emdiffuse.config.shipped import model_folder
from emdiffuse.models.inference import RestorationModel
from emdiffuse.restoration.running.removal_probes import RemovalProbes
from emdiffuse.restoration.running.views import NetworkView

LEFT, RIGHT = np.s_[0:32, 0:64], np.s_[0:32, 4032:4096]


@pytest.mark.parametrize("transposed", [False, True])
def test_typical_loss_follows_the_noise_nearby_in_the_same_slice(transposed):
    sigmas = np.full((2, 1, 4096), 0.1)
    sigmas[1, :, 2048:] = 0.2
    noise = torch.from_numpy(np.random.default_rng(0).normal(0, sigmas, (2, 32, 4096))).float()
    model = RestorationModel.load(model_folder("emdiffuse-n"))
    probes = RemovalProbes(model, noise.shape[1:], lambda z, box: noise[z, *box])
    view = NetworkView(transposed=transposed)
    losses = [probes.around([z], box, view).loss.mean() for z in (0, 1) for box in (LEFT, RIGHT)]
    np.testing.assert_allclose(losses, np.square([0.1, 0.1, 0.1, 0.2]), rtol=0.25)
