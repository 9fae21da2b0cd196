"""The noise of an input is found in an average that includes it, and in no independent scan."""

import numpy as np
import pytest
import tifffile
from scipy.ndimage import gaussian_filter

from emdiffuse.imaging.shared_noise import noise_variance, shared_noise, without_share

STRUCTURE = gaussian_filter(np.random.default_rng(0).normal(size=(256, 256)), 1.2)
TISSUE = 128 + 30 * STRUCTURE / STRUCTURE.std()


def frames(count, blur=0.0):
    """Return frames with noise of sigma = 20, which a `blur` correlates along the rows."""
    noise = gaussian_filter(np.random.default_rng(1).normal(size=(count, *TISSUE.shape)), (0, 0, blur))
    return TISSUE + 20 * noise / noise.std()


@pytest.mark.parametrize("count", [2, 4, 16])
@pytest.mark.parametrize(("blur", "gain"), [(0, 1), (0.6, 1), (0, 16)], ids=["white", "correlated", "summed"])
def test_average_becomes_that_of_the_other_frames(count, blur, gain):
    first, *others = scans = frames(count, blur)
    target = gain * scans.mean(0)
    share = shared_noise(first, target)
    assert share == pytest.approx(1 / count, rel=0.15)
    assert np.std(without_share(first, target, share) / gain - np.mean(others, axis=0)) < 1.5


@pytest.mark.parametrize("count", [1, 3, 100])
def test_independent_scans_share_nothing_even_under_the_same_text(count):
    first, *others = frames(count + 1)
    target = np.mean(others, axis=0)
    assert shared_noise(first, target) == 0
    for image in (first, target):
        image[230:250, 10:120:3] = 255
    assert shared_noise(first, target) == 0


def test_grain_of_a_clean_image_is_not_taken_for_the_streaks_of_its_scan():
    clean = np.random.default_rng(2).normal(TISSUE, 4)
    streaks = frames(1, blur=3)[0] - TISSUE
    assert shared_noise(np.random.default_rng(3).normal(clean + streaks, 8), clean) == 0


def test_copies_blank_images_and_tiny_ones_are_left_alone():
    first, second = frames(2)
    assert shared_noise(first, first) == shared_noise(first, 0 * first) == 0
    assert shared_noise(first[:40, :40], (first + second)[:40, :40]) == 0


def test_noise_of_a_target_is_measured_whatever_that_of_the_scan():
    first, *others = frames(5)
    target = np.mean(others, axis=0)
    target[:50] = np.nan
    assert noise_variance(first, target) == pytest.approx(20**2 / 4, rel=0.1)


def test_real_pairs_are_independent_and_a_real_average_is_not(real_data):
    def read(name):
        return tifffile.imread(real_data / f"{name}.tif")

    first, _, second = read("more/mouse_cortex_scanned_twice_1008x664")
    pairs = [(first, second), (read("brain22_level07_input"), read("brain22_level07_gt"))]
    for kind in ("dwell", "line"):
        pairs += zip(*(read(f"more/kriss_sem_{kind}_{role}") for role in ("noisy", "clean")), strict=True)
    with np.load(real_data / "mussel_overlaps_1_3.npz") as strips:
        pairs += [(strips[name], strips[f"{name[:-1]}b"]) for name in strips if name.endswith("a")]
    assert len(pairs) == 29 and not any(shared_noise(*pair) for pair in pairs)
    assert shared_noise(first, first / 2 + second / 2) == pytest.approx(0.5, abs=0.03)
