"""The measurement of what a denoiser removes, with linear denoisers whose responses are known."""

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from emdiffuse.evaluation.checks import removed
from emdiffuse.evaluation.checks.denoising import NoiseCheck
from emdiffuse.evaluation.checks.second_scan import fine_structure

NOISE, OTHER_NOISE = np.random.default_rng(0).normal(0, 4, (2, 48, 64))


def keeping(fraction):
    return lambda image: 100 + fraction * (image - 100)


@pytest.mark.parametrize(("kept", "fraction"), [(0.3, 0.7**2), (0.5, 0.5**2)])
def test_sampled_noise_is_as_strong_as_what_the_reference_removes(kept, fraction):
    sample = removed.sample_noise(100 + NOISE, keeping(kept))
    assert sample.removable_fraction == pytest.approx(fraction)
    assert sample.noise.std() == pytest.approx(4 * (1 - kept), rel=0.1) and sample.usable.all()


def test_sampled_noise_follows_the_brightness_and_comes_from_flat_tissue(monkeypatch):
    """The reference removes half of the added noise in the flat columns, and all of it on the ramp."""
    monkeypatch.setattr(removed, "MIN_BIN_PIXELS", 50)
    x = np.arange(64)
    clean = np.broadcast_to(50 + 4.0 * np.maximum(x - 32, 0), NOISE.shape)
    scan = clean + NOISE * clean / 50

    def reference(image):
        return clean + np.where(x < 32, 0.5, 0) * (image - scan)

    sample = removed.sample_noise(scan, reference)
    assert sample.removable_fraction == pytest.approx(0.25)
    assert sample.noise[:, :24].std() == pytest.approx(4, rel=0.15)
    assert sample.noise[:, 54:].std() == pytest.approx(4 * 3.1, rel=0.2)


def test_linear_denoiser_keeps_its_fraction_of_the_detail_and_of_the_added_noise():
    result = removed.measure_removal(None, 100 + NOISE, keeping(0.6), keeping(0.2))
    model, unchanged = result.model, result.unchanged
    assert model[:2] == pytest.approx([0.6 * unchanged[0], 0.6 * unchanged[1]])
    assert model.remaining_noise == pytest.approx(0.6**2 * unchanged.remaining_noise)


def test_wide_region_without_noise_is_not_measured():
    scan = 100 + np.tile(NOISE, (1, 3))
    scan[:, 70:110] = 100
    usable = removed.sample_noise(scan, keeping(0.3)).usable
    assert not usable[:, 66:114].any() and usable[:, :40].all(), "the hole is left out with its edges"


def test_estimates_agree_with_what_the_clean_image_shows_also_beside_a_hole():
    random = np.random.default_rng(1)
    clean = 100 + 150 * gaussian_filter(random.normal(size=(128, 192)), 3)
    scan = random.normal(clean, 10)
    clean[:, 150:] = scan[:, 150:] = 100
    measured = removed.measure_removal(None, scan, *2 * [lambda image: gaussian_filter(image, 1.4)])
    result = NoiseCheck("scan", "ours", (measured,))

    def mean_product(first, second):
        return np.mean(first * second, where=measured.usable)

    error, noise = measured.restored - clean, scan - clean
    reduction = 100 * (1 - mean_product(error, error) / mean_product(noise, noise))
    assert result.error_reduction() == pytest.approx(reduction, abs=5)
    assert result.error_reduction(sigma=1.4) == pytest.approx(result.error_reduction())
    structure, kept = fine_structure(clean), fine_structure(measured.restored)
    lost = 1 - mean_product(kept, structure) / mean_product(structure, structure)
    assert result.weakening == pytest.approx(lost, abs=0.08)
    assert result.noise == pytest.approx(10, rel=0.1)
