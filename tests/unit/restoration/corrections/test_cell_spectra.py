"""Patterns have their power in the band of their frequency, and holes are told from noise."""

import numpy as np
import pytest
import torch

from emdiffuse.restoration.corrections.cell_spectra import (
    BAND_CENTRES,
    band_powers,
    has_noise,
    split_into_bands,
)


@pytest.mark.parametrize(("band", "frequency"), list(enumerate(BAND_CENTRES)))
def test_stripes_have_their_power_in_the_band_of_their_frequency(band, frequency):
    stripes = torch.cos(torch.pi * frequency * (torch.arange(96) + 0.5)).expand(32, 96)
    assert band_powers(stripes).mean((1, 2)).argmax() == band
    np.testing.assert_allclose(band_powers(stripes.T), band_powers(stripes).mT, rtol=1e-4, atol=1e-5)
    assert (split_into_bands(stripes + 7, 4)[band] - stripes)[:, 16:-16].abs().max() < 0.1


def test_white_noise_has_its_variance_in_every_band():
    noise = 3 * torch.randn(128, 128, generator=torch.Generator().manual_seed(0))
    np.testing.assert_allclose(band_powers(noise).mean((1, 2)), 3**2, rtol=0.1)


@pytest.mark.parametrize("level", [1, np.inf, np.nan])
def test_hole_has_no_noise_even_beside_wide_padding(level):
    levels = torch.tensor([10, 10, 10, level] + [0.0] * 30)
    assert has_noise(levels).tolist() == [True] * 3 + [False] * 31
