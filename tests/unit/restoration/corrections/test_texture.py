"""Dense, fine texture survives denoising, and images without any are denoised as before."""

import numpy as np
import pytest
import torch
from own_models import own
from scipy.ndimage import gaussian_filter, rotate, zoom

import emdiffuse
from emdiffuse.restoration.corrections import texture
from emdiffuse.restoration.corrections.texture import NoiseBound, band_powers, keep_texture, noise_bound
from emdiffuse.restoration.running import noise_bounds

SHAPE = (96, 256)
FIELD, INNER = np.s_[..., :96], np.s_[..., 16:80, 16:80]
KEEPING, SMOOTHING = "emdiffuse-n", own("smoothing-denoiser")


def grain(random, shape, sigma):
    field = gaussian_filter(random.standard_normal(shape), sigma, axes=(-2, -1))
    return field / field.std()


def specimen(slices=1, contrast=25):
    """Return a noisy stack with a field of granules, which differ between slices, and these granules."""
    random = np.random.default_rng(0)
    granules = np.zeros((slices, *SHAPE))
    granules[FIELD] = contrast * grain(random, granules[FIELD].shape, 0.8)
    tissue = 128 + 25 * np.tanh(3 * grain(random, SHAPE, 12))
    tissue[FIELD] = 110
    noisy = tissue + granules + random.normal(0, 12, granules.shape)
    return noisy.astype(np.float32), granules


def kept(result, granules):
    result = np.asarray(result)[INNER]
    return np.sum((result - result.mean()) * granules[INNER]) / np.sum(granules[INNER] ** 2)


@pytest.mark.exhaustive
def test_granules_survive_in_an_image():
    (scan,), (granules,) = specimen()
    before, after = (np.asarray(emdiffuse.restore(scan, model)) for model in (SMOOTHING, KEEPING))
    assert kept(before, granules) < 0.4 and kept(after, granules) > 0.7
    assert np.array_equal(after[:, 160:], before[:, 160:])


@pytest.mark.parametrize("options", [{"texture": 1.0}, {"uncertainty": True}, {"strength": 0.9}])
def test_granules_survive_with_other_options(options):
    (scan,), (granules,) = specimen()
    assert kept(emdiffuse.restore(scan, KEEPING, **options), granules) > 0.7


def test_granules_survive_in_a_stack():
    scan, granules = specimen(slices=3)
    assert kept(emdiffuse.restore(scan, KEEPING, neighbours=True)[1], granules[1]) > 0.7


@pytest.mark.slow
def test_granules_survive_before_gaps_are_filled():
    scan, granules = specimen(slices=3)
    restored = emdiffuse.restore(scan, factor=2, instrument="fib-sem", align=False, denoise_first=True)
    assert kept(restored[2], granules[1]) > 0.7


def test_texture_that_fills_its_tile_is_judged_by_the_surroundings(monkeypatch):
    monkeypatch.setattr(noise_bounds, "BLOCK_SIZE", 80)
    (scan,), (granules,) = specimen()
    scan = np.pad(scan, ((0, 0), (64, 0)), "symmetric")  # now the first tile shows only granules
    whole = np.asarray(emdiffuse.restore(scan, KEEPING, tile=128))
    assert kept(whole[:, 64:], granules) > 0.7
    assert np.array_equal(emdiffuse.restore(scan, KEEPING, tile=128)[20:50, 70:130], whole[20:50, 70:130])


def noises():
    random, shape = np.random.default_rng(1), (192, 192)
    white, correlated = grain(random, shape, 0), grain(random, shape, 0.6)
    left = np.arange(shape[1]) < 112
    hot_pixels = 8.0 * (random.random(shape) < 0.002)
    return {
        "white": white,
        "correlated": correlated,
        "along the lines": grain(random, shape, (0, 1)),
        "rising with the brightness": correlated * np.linspace(0.5, 1.5, shape[1]),
        "two dwell times": correlated * np.where(left, 1, 2),
        "beside a hole": np.where(left, 0.15 * white, correlated),
        "beside padding": np.where(left, 0, correlated),
        "beside NaN": np.where(left, np.nan, correlated),
        "rotated": rotate(white, 0.6, reshape=False, order=1, mode="reflect"),
        "with hot pixels": correlated + hot_pixels,
        "none": np.zeros(shape),
    }


@pytest.mark.parametrize("kind", noises())
def test_noise_is_not_put_back(kind):
    noise = torch.from_numpy(noises()[kind].astype(np.float32))
    bound = noise_bound(band_powers(noise))
    scan = noise.nan_to_num()  # as a network sees it
    result = keep_texture(scan, torch.zeros_like(scan), bound)
    assert float(result.square().mean()) <= 0.005 * float(scan.square().mean())


@pytest.mark.parametrize(
    ("factor", "order"), [(3, 0), pytest.param(3, 1, marks=pytest.mark.exhaustive), (4, 3)]
)
def test_noise_of_an_enlarged_image_is_not_put_back(factor, order):
    random = np.random.default_rng(0)
    tissue = 128 + 25 * np.tanh(3 * grain(random, (48, 48), 4))
    noisy = tissue + random.normal(0, 12, tissue.shape)
    truth, scan = (
        zoom(image, factor, order=order, grid_mode=True, mode="reflect") for image in (tissue, noisy)
    )
    before, after = (
        np.std(emdiffuse.restore(np.rint(scan), model) - truth) for model in (SMOOTHING, KEEPING)
    )
    assert after < 1.02 * before


@pytest.mark.slow
def test_check_names_and_shows_texture_that_was_erased(tmp_path):
    (scan,), _ = specimen()
    erased, saved = (emdiffuse.check(scan[:, ::-1], model) for model in (SMOOTHING, KEEPING))
    _, y, x = erased.lost_texture.window
    row, column = np.add((y.start, x.start), erased.lost_texture.centre)
    assert erased.verdict == "smooths" and column >= 160
    assert f"around row {row}, column {column}" in str(erased)
    assert saved.verdict != "smooths" and saved.as_json()["lost_texture"] is None
    erased.save(tmp_path / "check.png")
    assert (tmp_path / "check.png").stat().st_size > 0


def white_noise(*shape, seed=0):
    return torch.randn(shape, generator=torch.Generator().manual_seed(seed))


def assert_close(actual, expected):
    np.testing.assert_allclose(actual, np.broadcast_to(expected, np.shape(actual)), rtol=1e-4, atol=1e-5)


def test_wide_padding_does_not_lower_the_level_of_a_hole():
    levels = torch.tensor([[10, 10, 10, 1, 1, 1] + [0.0] * 30])
    assert texture.noisy_cells(levels).tolist() == [[True] * 2 + [False] * 34]


def test_bound_follows_the_level_but_has_a_floor():
    bound = NoiseBound(np.float32([2, 0.5]), np.float32([3, 1]))
    assert bound.at(torch.tensor([[1.0, 4.0]])).tolist() == [[[3, 8]], [[1, 2]]]


def test_all_bands_but_the_finest_are_put_back_into_a_scan_without_noise():
    scan, denoised = white_noise(16, 32), 0.25 * white_noise(16, 32, seed=1)
    bound = NoiseBound(np.zeros(4, np.float32), np.full(4, 1e-9, np.float32))
    expected = denoised + texture.split_into_bands(scan - denoised).sum(0)
    assert_close(texture.keep_texture(scan, denoised, bound), expected)


@pytest.mark.parametrize(("band", "frequency"), list(enumerate(texture.BAND_CENTRES)))
def test_stripes_have_their_power_in_the_band_of_their_frequency(band, frequency):
    stripes = torch.cos(torch.pi * frequency * (torch.arange(96) + 0.5)).expand(32, 96)
    assert band_powers(stripes).mean((1, 2)).argmax() == band
    assert_close(band_powers(stripes.T), band_powers(stripes).mT)
    assert (texture.split_into_bands(stripes)[band] - stripes)[:, 16:-16].abs().max() < 0.1


def test_coarse_tissue_that_is_everywhere_does_not_raise_the_bound():
    powers = torch.tensor([50.0, 2, 1, 1, 1])[:, None, None].expand(5, 4, 4)
    assert_close(noise_bound(powers).least, 1)


def test_white_noise_has_the_same_power_in_every_band_and_its_bound_lies_near_it():
    powers = texture.band_powers(3 * white_noise(128, 128))
    np.testing.assert_allclose(powers.mean((1, 2)), 3**2, rtol=0.1)
    assert all(3**2 / 2 < least < 3 * 3**2 for least in texture.noise_bound(powers)[1])
    assert texture.noise_bound(0 * powers) is None


@pytest.mark.parametrize("level", [0.1, np.inf, np.nan])
def test_hole_and_its_neighbours_do_not_count_as_noisy(level):
    levels = torch.tensor([[10, 10, 10, level, 10, 10, 10]])
    assert texture.noisy_cells(levels).tolist() == [[True] * 2 + [False] * 3 + [True] * 2]
