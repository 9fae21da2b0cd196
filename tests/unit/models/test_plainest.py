"""The bound on the noise keeps tissue that sections do not share, and still lets all noise be removed."""

import numpy as np
import pytest
import tifffile
from scipy.ndimage import gaussian_filter

import emdiffuse
from emdiffuse.config.shipped import model_folder
from emdiffuse.models.inference import load_cached_model
from emdiffuse.models.neighbours.bands import FrequencyBands, as_tensor
from emdiffuse.models.neighbours.plainest import plainest_power
from emdiffuse.restoration.corrections.denoising import fuse_array

SIDE = 192
ROWS, COLUMNS = np.indices((SIDE, SIDE))


def field(sigma, seed, shape=(SIDE, SIDE)):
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
    "scan lines": field(0, 1) + 0.5 * field(0, 2, (SIDE, 1)),
}
GROUNDS = {  # the amplitudes of the tissue and of the noise
    "tissue alone": (1, 1),
    "quiet resin": (COLUMNS > 70, np.where(COLUMNS > 70, 1, 0.5)),
    "padding": (COLUMNS > 100, COLUMNS > 100),
    "hole": (np.hypot(ROWS - 90, COLUMNS - 90) > 50,) * 2,
    "clean tile": (1, np.where(ROWS > 90, 1, 0.3)),
}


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


@pytest.mark.parametrize("model", ["emdiffuse-n", "emdiffuse-n@5"], ids=["student", "refiner"])
def test_texture_that_sections_do_not_share_is_kept(model):
    shared = 3 * field(3, 0)
    stack = [shared + 2 * field(1, 10 + z) * (COLUMNS > 64) + field(0.7, 20 + z) for z in range(7)]
    denoised = fuse_array(load_cached_model(model_folder(model), "cpu"), np.stack(stack)).denoised
    assert kept_detail((stack[0] - shared)[:, 80:], (denoised - shared)[:, 80:]) > 0.5


@pytest.mark.slow
def test_real_sections_keep_their_fine_anatomy(real_data):
    stack = tifffile.imread(real_data / "more/vnc_sections_20x96x256.tif")[10:18]
    restored = emdiffuse.restore(stack, instrument="serial-sections", voxel_size=(46, 4.6, 4.6), align=False)
    assert kept_detail(stack[4], restored[40:50].mean(0)) > 0.6
