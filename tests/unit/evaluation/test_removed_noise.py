"""The measurement of what a denoiser removes, with linear denoisers whose responses are known."""

import numpy as np
import pytest
from numpy.testing import assert_allclose
from scipy.ndimage import gaussian_filter, shift

from emdiffuse.evaluation.checks import removed, second_scan
from emdiffuse.evaluation.checks.removed import NoiseSample, RemovalMeasurement
from emdiffuse.evaluation.checks.second_scan import ScanComparison

NOISE, OTHER_NOISE = np.random.default_rng(0).normal(0, 4, (2, 48, 64))


def keeping(fraction):
    return lambda image: 100 + fraction * (image - 100)


def fine(image):
    return image - gaussian_filter(image, 4)


def test_response_holds_the_products_of_the_usable_pixels(monkeypatch):
    usable = np.indices(NOISE.shape)[1] < 40
    monkeypatch.setattr(removed, "sample_noise", lambda *_: NoiseSample(OTHER_NOISE, usable, 0.7))
    monkeypatch.setattr(removed, "GAUSSIAN_SIGMAS", (1.5,))
    result = removed.measure_removal(None, 100 + NOISE, keeping(0.6), None)
    detail, added_detail, power, added = (
        np.mean(usable * image**2) for image in (fine(NOISE), fine(OTHER_NOISE), NOISE, OTHER_NOISE)
    )
    assert result.unchanged == pytest.approx((detail, added_detail, added, 0, added))
    assert result.model == pytest.approx(
        (0.6 * detail, 0.6 * added_detail, 0.36 * added, 0.16 * power, 0.6 * added)
    )
    assert result.gaussians[1.5].remaining_noise == pytest.approx(
        np.mean(usable * gaussian_filter(OTHER_NOISE, 1.5) ** 2)
    )


@pytest.mark.parametrize(("kept", "fraction"), [(0.3, 0.49), (0.9, 0.05), (-0.5, 1)])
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


@pytest.mark.parametrize(
    ("width", "level", "ignored"), [(11, 0.3, range(38, 73)), (10, 0.3, ()), (30, 0.41, ())]
)
def test_wide_quiet_regions_are_ignored_with_their_edges(width, level, ignored):
    roughness = np.full((12, 160), 5.0)
    roughness[:, 50 : 50 + width] *= level
    usable = removed._usable_mask(roughness)
    assert np.flatnonzero(~usable[6]).tolist() == list(ignored)


def test_image_that_is_nearly_all_holes_and_edges_is_used_whole():
    roughness = np.full((12, 38), 5.0)
    roughness[:, 13:24] = 1.5
    assert removed._usable_mask(roughness).all()


def test_noise_level_is_interpolated_between_brightnesses_with_enough_pixels():
    """The brightnesses fall into the bins 0, 1, 6 and 11 of 12; the last pixels are not usable."""
    counts = [200, 200, 199, 401, 300]
    brightness = np.repeat([0.0, 10.5, 65.25, 120, 0], counts)
    roughness = np.repeat([1.0, 2, 9, 6, 50], counts)
    level = removed._noise_level(roughness, brightness, roughness < 50)
    assert_allclose(level, np.repeat([1, 2, 4, 6, 1], counts) / roughness[:1000].mean())
    assert (removed._noise_level(roughness[:199], brightness[:199], roughness[:199] > 0) == 1).all()
    assert (removed._noise_level(0 * roughness, brightness, roughness > 0) == 1).all()


def test_noise_is_assembled_from_flipped_copies_of_the_flattest_quarter():
    """Only four of the 6 x 8 patches are usable, and the flattest is the one in the bottom right corner."""
    image = np.random.default_rng(0).normal(3, 1, (90, 120))
    slope = np.full(image.shape, np.inf)
    slope[:16, :48] = 2
    slope[74:, 104:] = 1
    patch = image[74:, 104:] - image[74:, 104:].mean()
    flips = [patch, patch[::-1], patch[:, ::-1], patch[::-1, ::-1]]
    noise = removed._assemble_noise(image, slope)
    tiles = noise[:80, :112].reshape(5, 16, 7, 16).swapaxes(1, 2).reshape(-1, 16, 16)
    assert noise.shape == image.shape
    assert {[np.allclose(tile, flip) for flip in flips].index(True) for tile in tiles} == {0, 1, 2, 3}


def test_pickles_with_the_former_name_of_a_field_are_read():
    measurement = RemovalMeasurement.__new__(RemovalMeasurement)
    measurement.__setstate__({"removable": 0.4, "lattice": None})
    assert vars(measurement) == {"removable_fraction": 0.4, "lattice": None}


def test_second_scan_gives_the_shared_and_the_kept_structure():
    tissue = gaussian_filter(NOISE, 1, mode="wrap")
    first, second = 100 + tissue + OTHER_NOISE, 90 + tissue
    moved = shift(tissue, (0.6, -0.8), mode="grid-wrap")
    comparison = second_scan.compare_scans(first, second, (0.7 * tissue, moved))
    assert comparison.displacement == pytest.approx(1, abs=0.01)
    assert comparison.kept == pytest.approx(0.7 * np.mean(fine(tissue) ** 2))
    assert comparison.shared == pytest.approx(np.mean(fine(tissue) * fine(first)))


def test_lost_structure_is_pooled_over_the_windows():
    scans = [ScanComparison(0, kept, shared, []) for kept, shared in ((1, 4), (5, 6))]
    assert second_scan.lost_structure_fraction(scans) == pytest.approx(0.4)
