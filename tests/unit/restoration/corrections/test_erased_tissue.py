"""Dense tissue that a denoiser has removed from a section is returned, and noise is not."""

import numpy as np
import pytest
import tifffile
import torch
from scipy.ndimage import gaussian_filter

import emdiffuse
from emdiffuse.restoration.corrections.erased_tissue import erased_tissue

RNG = np.random.default_rng(0)
NOISE = RNG.normal(size=(256, 256))
CLOUD = np.s_[40:120, 40:120]
INSIDE = np.s_[56:104, 56:104]
OUTSIDE = np.s_[160:, 160:]
TERMINAL = np.s_[122:202, 222:302]


def band(image):
    return gaussian_filter(np.float32(image), 1.2) - gaussian_filter(np.float32(image), 3)


def returned_share(result, original):
    return (result * original).sum() / (original * original).sum()


def returned(removed):
    return erased_tissue(torch.from_numpy(np.float32(removed)), removed.size).numpy()


def test_texture_that_is_coarser_than_the_noise_is_returned_where_it_lies():
    texture = band(RNG.normal(size=NOISE.shape))
    removed = NOISE.copy()
    removed[CLOUD] += texture[CLOUD] / texture.std()
    result = returned(removed)
    assert returned_share(result[INSIDE], texture[INSIDE] / texture.std()) > 0.5
    assert result[OUTSIDE].std() < 0.1


@pytest.mark.parametrize("gain", [0, 3], ids=["padding", "a noisier tile"])
def test_noise_is_not_returned_however_strong(gain):
    removed = NOISE.copy()
    removed[CLOUD] *= gain
    assert returned(removed)[INSIDE].std() <= 0.1 * gain


@pytest.mark.slow
@pytest.mark.parametrize("tile", [None, 192])
def test_real_cloud_of_vesicles_keeps_its_fine_structure_in_tiles_of_any_size(real_data, tile):
    stack = tifffile.imread(real_data / "more/vnc_vesicle_cloud_4x384.tif")
    restored = emdiffuse.restore(stack, instrument="serial-sections", factor=10, align=False, tile=tile)
    kept, measured = band(restored[10:20].mean(0)), band(stack[1])
    assert returned_share(kept[TERMINAL], measured[TERMINAL]) > 0.62


@pytest.mark.parametrize(("field_pixels", "is_kept"), [(128**2, True), (1024**2, False)])
def test_coarse_grain_is_kept_in_part_only_where_it_might_be_a_cloud(field_pixels, is_kept):
    grain = torch.from_numpy(np.float32(gaussian_filter(NOISE, 1)))
    share = returned_share(erased_tissue(grain, field_pixels), grain)
    assert 0.15 < share < 0.5 if is_kept else share < 0.05


@pytest.mark.slow
def test_real_cloud_that_fills_a_crop_is_not_wiped(real_data):
    stack = tifffile.imread(real_data / "more/vnc_vesicle_cloud_4x384.tif")[:3, 98:226, 198:326]
    restored = emdiffuse.restore(stack, instrument="serial-sections", factor=5, align=False)
    kept, measured = band(restored[5:10].mean(0)), band(stack[1])
    assert returned_share(kept[24:104, 24:104], measured[24:104, 24:104]) > 0.35
