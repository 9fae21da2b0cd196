"""Dense tissue loses no more than the rest of its slice, and even noise is removed as before."""

import numpy as np
import pytest
import torch
from scipy.ndimage import gaussian_filter

import emdiffuse
from emdiffuse.restoration.corrections import denoising
from emdiffuse.restoration.corrections.dense_tissue import keep_dense_tissue

SIDE = 256
CLOUD = np.s_[64:160, 64:160]
CENTRE = np.s_[88:136, 88:136]
FAR = np.s_[208:, :]


def grain(seed, sigma):
    field = gaussian_filter(np.random.default_rng(seed).standard_normal((SIDE, SIDE)), sigma)
    return torch.from_numpy(np.float32(field / field.std()))


def test_dense_tissue_gets_back_what_it_lost_beyond_the_rest():
    tissue = grain(0, 1)
    tissue[CLOUD] *= 3
    scan = tissue + 0.5 * grain(1, 0)
    denoised = 0.5 * tissue
    result = keep_dense_tissue(scan, denoised)
    assert (result * tissue)[CENTRE].sum() / tissue[CENTRE].square().sum() > 0.85
    assert torch.allclose(result[FAR], denoised[FAR], atol=0.05)


@pytest.mark.parametrize("ground", ["resin", "a noisier tile", "padding"])
def test_noise_stays_removed(ground):
    tissue = grain(0, 1.5)
    noise = 0.5 * grain(1, 0)
    left_in = 0.6 * torch.from_numpy(gaussian_filter(noise, 1))  # as a denoiser does within tissue
    if ground == "resin":
        tissue[CLOUD] = left_in[CLOUD] = 0
    elif ground == "a noisier tile":
        noise[:, 176:] *= 2
    else:
        tissue[:, 96:] = noise[:, 96:] = left_in[:, 96:] = 0
    denoised = tissue + left_in
    result = keep_dense_tissue(tissue + noise, denoised)
    assert (result - denoised).square().mean() < 0.002 * noise.square().mean()


def test_blank_tile_is_unchanged():
    blank = torch.zeros(SIDE, SIDE)
    assert keep_dense_tissue(blank, blank).equal(blank)


@pytest.mark.exhaustive
def test_restoration_keeps_granules_that_sections_do_not_share(monkeypatch):
    granules = np.stack([10 * grain(z, 1) for z in range(3)])
    granules[:, *CLOUD] *= 1.6
    noise = np.stack([8 * grain(10 + z, 0.6) for z in range(3)])
    stack = 128 + 30 * np.tanh(3 * grain(20, 6).numpy()) + granules + noise

    def kept():
        result = np.asarray(emdiffuse.restore(stack, "emdiffuse-n", neighbours=True))[1]
        return np.polyfit(granules[1][CENTRE].ravel(), (result - stack[1])[CENTRE].ravel(), 1)[0] + 1

    with_guard = kept()
    monkeypatch.setattr(denoising, "keep_dense_tissue", lambda scan, denoised: denoised)
    assert with_guard > kept() + 0.05


def test_slice_without_noise_stays_as_it_was_denoised():
    scan = torch.zeros(64, 64)
    assert torch.equal(keep_dense_tissue(scan, scan + 1), scan + 1)
