"""Removing noise is no loss of detail, whatever its kind; removing tissue is."""

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter
from scipy.signal import lfilter

from emdiffuse.imaging.kept_detail import ComparedSlice, Detail

SHAPE = (256, 256)


def compare_detail(measured, restored):
    return ComparedSlice(measured, restored).detail()


def random_field(seed, sigma=0.0):
    field = gaussian_filter(np.random.default_rng(seed).normal(size=SHAPE), sigma)
    return field / field.std()


TISSUE = 128 + 30 * random_field(0, 12) + 20 * random_field(1, 1.5) * (random_field(2, 16) > -0.5)
RIGHT_HALF = np.indices(SHAPE)[1] >= 128
NOISES = {
    "none": 0 * TISSUE,
    "white": 10 * random_field(3),
    "heavy": 60 * random_field(3),
    "grain": 20 * random_field(3, 0.8),
    "scan lines": 30 * lfilter([1], [1, -0.55], random_field(3)),
    "stripes": 5 * random_field(3) + 20 * random_field(4)[0],
    "a noisier tile": np.where(RIGHT_HALF, 40, 8) * random_field(3),
    "shot noise": 2 * np.sqrt(TISSUE.clip(0)) * random_field(3),
}


@pytest.mark.parametrize("kind", NOISES)
def test_noise_explains_what_a_perfect_denoiser_removes(kind):
    cells = compare_detail(TISSUE + NOISES[kind], TISSUE)
    assert cells.total().unexplained < 0.02 and np.nanmax(cells.in_squares(6).unexplained) < 0.15


@pytest.mark.parametrize("kind", ["white", "grain"])
def test_bound_of_pure_noise_is_its_power(kind):
    """The plainest cells are weak by chance, which must not lower the bound."""
    noises = (10 * random_field(seed, 0.6 * (kind == "grain")) for seed in range(8))
    totals = [compare_detail(128 + noise, 128 + noise).total() for noise in noises]
    assert np.mean([total.noise / total.power for total in totals]) == pytest.approx(1, abs=0.12)


@pytest.mark.parametrize("unit", [1e-9, 1, 300])
def test_blur_is_not_explained(unit):
    whole = compare_detail(unit * (TISSUE + NOISES["white"]), unit * gaussian_filter(TISSUE, 2)).total()
    assert 0.3 < whole.kept < 0.6 and whole.unexplained > 0.3


@pytest.mark.parametrize(("gain", "kept"), [(1, 1), (0.75, 1), (1.3, 1), (1 / 3, 0.5), (0, 0)])
def test_only_a_moderate_change_of_contrast_is_flicker(gain, kept):
    assert compare_detail(TISSUE, gain * TISSUE + 9).total().kept == pytest.approx(kept)


@pytest.mark.parametrize("filling", [0, np.nan, 255 + 0.3 * random_field(5)], ids=["padding", "NaN", "hole"])
def test_region_without_noise_does_not_lower_the_bound(filling):
    measured, restored = (
        np.where(RIGHT_HALF, image, filling) for image in (TISSUE + NOISES["heavy"], TISSUE)
    )
    assert compare_detail(measured, restored).total().unexplained < 0.02


@pytest.mark.parametrize("image", [np.zeros(SHAPE), np.full(SHAPE, np.nan), TISSUE[:48, :48], TISSUE[:8]])
def test_too_little_tissue_is_not_compared(image):
    assert compare_detail(image, image) is None


@pytest.mark.parametrize("kept", [0.3, 1])
def test_shared_detail_is_measured_whatever_the_noise(kept):
    """The result keeps all of the noise, but only a fraction of the fine tissue."""
    coarse = 128 + 100 * random_field(0, 12)
    fine, noise = 20 * random_field(1, 1.5), 20 * random_field(3, 0.8)
    adjacent = coarse + fine + 20 * random_field(4, 0.8)
    shared = ComparedSlice(coarse + fine + noise, coarse + kept * fine + noise).shared_with(adjacent)
    assert shared.kept == pytest.approx(kept, abs=0.1)


@pytest.mark.parametrize(("period", "is_detail"), [(9, True), (96, False)])
@pytest.mark.parametrize("angle", [0.5, 1])
def test_only_the_loss_of_fine_structure_counts(period, is_detail, angle):
    """The result lacks a wave, which is either as fine as vesicles or mere shading."""
    y, x = np.indices(SHAPE)
    wave = 12 * np.sin(2 * np.pi * (y * np.cos(angle) + x * np.sin(angle)) / period)
    kept = compare_detail(TISSUE + wave, TISSUE).total().kept
    assert kept < 0.7 if is_detail else kept > 0.97


def test_loss_is_found_in_its_cells_and_missing_pixels_are_left_out():
    measured, restored = TISSUE + NOISES["white"], TISSUE + NOISES["white"]
    restored[32:48, 80:96] = restored[32:48, 80:96].mean()
    measured[200, 10] = restored[100, 250] = np.nan
    cells = compare_detail(measured, restored)
    assert np.argwhere(cells.kept < 0.99).tolist() == [[2, 5]]
    assert np.argwhere(cells.power == 0).tolist() == [[6, 15], [12, 0]]


def test_evidence_of_a_loss_grows_with_the_root_of_the_area():
    fine = 20 * random_field(1, 1.5)
    measured, restored = 128 + 100 * random_field(0, 12) + np.stack([fine, 0.5 * fine])
    small, large = (
        ComparedSlice(measured[part], restored[part]).shared_with(measured[part])
        for part in (np.s_[:128, :128], np.s_[:])
    )
    assert large.evidence_of_loss(0.2) == pytest.approx(2 * small.evidence_of_loss(0.2), rel=0.2)
    assert large.evidence_of_loss(0.8) < 0 < large.evidence_of_loss(0.2)


def test_squares_sum_their_cells_unless_most_of_them_are_not_compared():
    power = np.array([[1, 2, 0, 0], [3, 4, 5, 0.0]])
    squares = Detail(power, power / 2, power / 8).in_squares(2)
    assert squares.power.tolist() == [[10, 11, 0]]
    assert (squares.kept[0, 0], squares.explained[0, 0]) == (1 / 2, 1 / 8)
    assert Detail(1, 1, 3).explained == 1
