"""Data that are far noisier than the training data of a model get a warning."""

import pytest
import simulated
from made_up_plans import volume_of

from emdiffuse.models.description import read_description
from emdiffuse.restoration.planning.unfamiliar_noise import warn_if_noisy


@pytest.mark.parametrize(
    ("sigma", "noise", "is_warned"), [(60, 0.2, True), (0, 0.2, False), (60, None, False)]
)
def test_noise_is_reported_if_the_model_knows_its_own(sigma, noise, is_warned, small_model, caplog):
    volume = volume_of(simulated.with_noise(simulated.tissue()[:2, :64, :64], sigma))
    warn_if_noisy(volume, read_description(small_model).but(noise=noise), [0, 1])
    assert ("nois" in caplog.text) == is_warned
