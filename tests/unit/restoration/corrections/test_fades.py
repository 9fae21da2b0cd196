"""The structure score of blocks, and the weights with which a result fades in empty regions."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
from made_up_plans import mask_of, plan_for, tissue, volume_of
from scipy.ndimage import uniform_filter

from emdiffuse.restoration.corrections import fades
from emdiffuse.restoration.corrections.empty import EmptyRegions, detect_structure


@pytest.mark.parametrize("shape", [(48, 84), (45, 84), (48, 82)])
def test_score_compares_the_local_variance_of_block_means_with_their_noise(shape):
    y, x = np.indices(shape)
    pixels = np.float32(0.3 + 0.007 * y + np.random.default_rng(0).normal(0, 0.005 * x))
    means = (
        np.pad(pixels, [(0, 48 - shape[0]), (0, 84 - shape[1])], "edge").reshape(12, 4, 21, 4).mean((1, 3))
    )
    means = np.float64(means)
    diagonal = np.diff(np.diff(means, axis=0, append=means[-1:]), axis=1, append=means[:, -1:]) / 2
    square, mean, noise = (uniform_filter(each, 9, mode="mirror") for each in (means**2, means, diagonal**2))
    expected = ((square - mean**2) / (0.0025 + 1.5 * noise.clip(max=0.0025)) - 1).clip(0, 1)
    assert ((expected > 0) & (expected < 1)).mean() > 0.2 and noise.min() < 0.0025 < noise.max()
    np.testing.assert_allclose(detect_structure(pixels), [expected, means], atol=1e-4)


def test_score_ranges_from_empty_to_structured():
    pixels = np.zeros((8, 120), np.float32)
    pixels[:, 100:] = 1
    assert detect_structure(pixels)[0].tolist() == [[0] * 21 + [1] * 8 + [0]] * 2


def test_box_is_analysed_with_a_halo_that_begins_at_a_block():
    values = tissue(3, 101, 120)
    values[2] = 90
    volume = volume_of(values)
    regions = EmptyRegions(plan_for(volume, images=True, scale=2), volume, np.s_[102:160, 20:50])
    assert (regions.size, regions.yx_box) == (8, np.s_[62:120, 20:50])
    np.testing.assert_allclose(regions.analyse(1).pixels, values[1, 20:, :53] / 100 - 1.2, atol=1e-6)
    assert np.array_equal(regions.weights([2]), np.zeros((21, 14))) and 2 not in regions._recent
    for slices in ([1, 2], [2, 1]):
        assert np.array_equal(regions.weights(slices), regions.analyse(1).structure)


def test_fades_follow_the_sampler_and_the_mask():
    volume = volume_of(tissue(2, 8, 8))
    box = np.s_[0:8, 0:8]
    assert fades.Fades.of(plan_for(volume, sampler={"empty": "mark"}), volume, box) == (None, None)
    masked = replace(volume, tissue_mask=mask_of(np.ones((2, 2, 2))))
    assert None not in fades.Fades.of(plan_for(volume, sampler={"empty": "plain"}), masked, box)


def test_pixels_outside_the_tissue_are_not_blended_but_empty_ones_are():
    def fade(*cells):
        return SimpleNamespace(weights=lambda slices: np.array([cells]), size=2, yx_box=np.s_[0:1, 0:8])

    def blended(empty, border):
        return fades.Fades(empty, border).blended_mask([0, 1]).int().tolist()

    assert blended(fade(1, 1, 1, 1), None) == 0
    assert blended(fade(1, 1, 1, 0), None) == [[0, 0, 0, 0, 0, 1, 1, 1]]
    assert blended(None, fade(0, 1, 1, 1)) == [[0, 1, 1, 0, 0, 0, 0, 0]]
    assert blended(fade(1, 1, 1, 0), fade(0, 1, 1, 1)) == [[0, 1, 1, 0, 0, 1, 1, 1]]
