"""Super-resolution keeps the dense texture of a coarse scan, and still removes its noise."""

import numpy as np
import pytest
import torch
from own_models import own
from scipy.ndimage import gaussian_filter

import emdiffuse
from emdiffuse.imaging.resampling import block_means, enlarge
from emdiffuse.restoration.corrections.coarse_texture import keep_coarse_texture, scan_and_removed
from emdiffuse.restoration.corrections.texture import NoiseBound

SHAPE = (96, 224)
INNER = np.s_[16:80, 8:56]


def grain(shape, sigma, seed=0):
    field = gaussian_filter(np.random.default_rng(seed).standard_normal(shape), sigma)
    return field / field.std()


@pytest.fixture(scope="module")
def granular():
    """A scan whose first columns are full of granules, and these granules."""
    granules = np.where(np.arange(SHAPE[1]) < 72, 16 * grain(SHAPE, 0.75, 1), 0)
    tissue = 128 + 25 * np.tanh(3 * grain(SHAPE, 8, 2))
    return np.float32(tissue + granules + 5 * grain(SHAPE, 0, 3)), granules


def kept(result, granules):
    binned = block_means(np.asarray(result), 2)
    detail, wanted = ((image - gaussian_filter(image, 2))[INNER] for image in (binned, granules))
    return np.sum(detail * wanted) / np.sum(wanted**2)


def test_scan_is_recovered_from_its_enlargement():
    scan = grain((40, 56), 0)
    condition = torch.from_numpy(enlarge(scan, 2))
    recovered, removed = scan_and_removed(condition, torch.zeros_like(condition))
    np.testing.assert_allclose(recovered[4:-4, 4:-4], scan[4:-4, 4:-4], atol=0.02)
    assert torch.equal(removed, recovered)


def test_pretrained_model_needs_the_correction_for_the_finest_granules(granular):
    scan, coarser = granular
    granules = np.where(coarser, 16 * grain(SHAPE, 0.5, 1), 0)
    scan = np.float32(scan - coarser + granules)
    with_correction = kept(emdiffuse.restore(scan, "emdiffuse-r"), granules)
    unguarded = own("smoothing-enlarger")
    assert with_correction > kept(emdiffuse.restore(scan, unguarded), granules) + 0.1


@pytest.mark.slow
def test_granules_that_fill_their_tile_survive_without_a_seam(granular):
    scan, granules = granular
    tiled = emdiffuse.restore(scan, "emdiffuse-r", tile=128)
    part = tiled[40:100, 90:200]
    tiled = np.asarray(tiled)
    assert kept(tiled, granules) > 0.75 and np.array_equal(part, tiled[40:100, 90:200])
    difference = tiled - np.asarray(emdiffuse.restore(scan, "emdiffuse-r"))
    assert difference.std(0).max() < 0.1 * scan.std()


@pytest.mark.parametrize("sigma", [0, 0.6, (0, 1)])
@pytest.mark.parametrize("beside", ["noise", "stronger noise", "padding"])
def test_noise_is_not_put_back(sigma, beside):
    factor = {"noise": 1, "stronger noise": 1.5, "padding": 0}[beside]
    noise = grain((136, 168), sigma) * np.where(np.arange(168) < 64, factor, 1)
    condition = torch.from_numpy(enlarge(noise, 2))
    result = keep_coarse_texture(condition, torch.zeros_like(condition), None)
    assert float(result.square().mean()) < 0.02 * float(condition.square().mean())


def test_result_averages_to_a_scan_that_has_no_noise():
    scan = grain((40, 56), 0.5)
    condition = torch.from_numpy(enlarge(scan, 2))
    no_noise = NoiseBound(*np.zeros((2, 5), np.float32))
    result = keep_coarse_texture(condition, condition / 2, no_noise)
    assert np.std(block_means(result.numpy(), 2) - scan) < 0.05


def test_blank_image_stays_blank():
    blank = torch.zeros(16, 48)
    assert torch.equal(keep_coarse_texture(blank, blank, None), blank)
