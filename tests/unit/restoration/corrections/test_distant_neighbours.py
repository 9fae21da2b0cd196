"""The safeguards keep tissue that distant neighbours do not share, and still let all noise be removed."""

import numpy as np
import pytest
import simulated
import torch
from scipy.ndimage import gaussian_filter

import emdiffuse
from emdiffuse.config.shipped import model_folder
from emdiffuse.models.inference import load_cached_model
from emdiffuse.models.neighbours.bands import FrequencyBands, as_tensor
from emdiffuse.restoration.corrections.denoising import fuse_array
from emdiffuse.restoration.corrections.distant_neighbours import keep_dense_tissue, plainest_power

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


def test_slice_without_noise_stays_as_it_was_denoised():
    scan = torch.zeros(64, 64)
    assert torch.equal(keep_dense_tissue(scan, scan + 1), scan + 1)


TILE = (192, 192)
ROWS, COLUMNS = np.indices(TILE)


def field(sigma, seed, shape=TILE):
    values = gaussian_filter(np.random.default_rng(seed).normal(size=shape), sigma)
    return values / values.std()


def band_powers(image):
    bands = FrequencyBands(image.shape)
    return bands.covariances(bands.spectra(as_tensor(image[None])))[:, 0, 0], bands.sizes


def kept_detail(measured, restored):
    before, after = (
        gaussian_filter(np.float32(image), 1.2) - gaussian_filter(np.float32(image), 3)
        for image in (measured, restored)
    )
    return np.sum(before * after) / np.sum(before**2)


NOISES = {
    "white": field(0, 1),
    "correlated": field((0.4, 0.7), 1),
    "coarse grain": field(1.1, 1) + 0.1 * field(0, 2),
    "scan lines": field(0, 1) + 0.5 * field(0, 2, (len(ROWS), 1)),
}
GROUNDS = {  # the amplitudes of the tissue and of the noise
    "tissue alone": (1, 1),
    "quiet resin": (COLUMNS > 70, np.where(COLUMNS > 70, 1, 0.5)),
    "padding": (COLUMNS > 100, COLUMNS > 100),
    "hole": (np.hypot(ROWS - 90, COLUMNS - 90) > 50,) * 2,
    "clean tile": (1, np.where(ROWS > 90, 1, 0.3)),
}


@pytest.mark.each_value_once
@pytest.mark.parametrize("ground", GROUNDS)
@pytest.mark.parametrize("kind", NOISES)
def test_bound_covers_the_noise(kind, ground):
    tissue_amplitude, noise_amplitude = GROUNDS[ground]
    noise = NOISES[kind] * noise_amplitude
    bound = plainest_power(as_tensor(noise + (2 * field(3, 3) - 6) * tissue_amplitude))
    power, sizes = band_powers(noise)
    covered = sizes @ np.minimum(power, bound) / (sizes @ power)
    assert covered > 0.8


def test_bound_leaves_out_tissue_that_spares_a_region():
    noise = NOISES["white"]
    bound = plainest_power(as_tensor(noise + 3 * field(1, 3) * (COLUMNS > 64)))
    power, sizes = band_powers(noise)
    assert sizes @ bound < 1.6 * sizes @ power


def test_bound_leaves_out_coarse_tissue_that_is_everywhere():
    image = NOISES["white"] + 5 * field(5, 3)
    power, _ = band_powers(image)
    assert plainest_power(as_tensor(image))[0] < power[0] / 50


@pytest.mark.parametrize("image", [np.ones((20, 99)), np.full((64, 64), np.nan)], ids=["narrow", "NaN"])
def test_image_that_cannot_be_measured_has_no_bound(image):
    assert np.isinf(plainest_power(as_tensor(image))).all()


def test_texture_that_sections_do_not_share_is_kept():
    shared = 3 * field(3, 0)
    stack = [shared + 2 * field(1, 10 + z) * (COLUMNS > 64) + field(0.7, 20 + z) for z in range(7)]
    denoised = fuse_array(load_cached_model(model_folder("emdiffuse-n@9"), "cpu"), np.stack(stack)).denoised
    assert kept_detail((stack[0] - shared)[:, 80:], (denoised - shared)[:, 80:]) > 0.5


@pytest.mark.parametrize(
    "settings",
    [{"neighbours": True}, {"denoiser": "emdiffuse-n@9"}],
    ids=["on request", "an earlier denoiser"],
)
def test_sections_that_still_meet_their_neighbours_keep_their_own_texture(settings):
    granules = np.stack([14 * field(1, z)[:96, :160] * (COLUMNS[:96, :160] > 64) for z in range(5)])
    stack = np.float32(simulated.tissue()[30, :96, :160] + granules + 8 * field(0, 9, granules.shape))
    restored = emdiffuse.restore(stack, voxel_size=(100, 10, 10), **settings)
    assert restored.decision.denoising.neighbours
    lost = (stack[2] - restored[2])[:, 80:]
    assert np.sum(lost * granules[2, :, 80:]) < 0.5 * np.sum(granules[2, :, 80:] ** 2)
