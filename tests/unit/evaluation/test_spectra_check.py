"""Lattices and invented detail, in images whose spectra are known."""

import numpy as np
import pytest
from numpy.testing import assert_allclose
from scipy.ndimage import gaussian_filter

from emdiffuse.evaluation.checks import spectra

Y, X = np.mgrid[:48, :64]
NOISE = np.random.default_rng(0).normal(0, 3, X.shape)
LATTICE = 10 * np.cos(2 * np.pi * (Y / 8 + X / 4))


def test_random_field_has_the_mean_and_the_spectrum_but_not_the_shapes():
    field = spectra.random_field(100 + NOISE, seed=1)
    assert_allclose(abs(np.fft.fft2(field)), abs(np.fft.fft2(100 + NOISE)), atol=1e-6)
    assert abs(np.corrcoef(field.ravel(), NOISE.ravel())[0, 1]) < 0.1
    assert field.mean() == pytest.approx(100 + NOISE.mean())


def test_random_field_of_a_lattice_has_only_its_noise():
    field = spectra.random_field(100 + NOISE + LATTICE, seed=1)
    assert (field.mean(), field.std()) == pytest.approx((100, 3), abs=0.15)


def test_linear_filter_invents_nothing():
    invention = spectra.measure_invention(100 + NOISE, lambda field: 0.4 * field + 7)
    assert invention.fraction == pytest.approx(0, abs=1e-9)
    assert_allclose(invention.restored, 0.4 * invention.field + 7)
    assert spectra.measure_invention(np.full((8, 8), 5.0), lambda field: field).fraction == 0


def test_invention_is_the_fine_detail_that_no_local_filter_of_the_spectrum_explains():
    """The filter is fitted over 1 x 2 frequency bins, and margins of 12 and 24 pixels are ignored."""
    image, added = np.random.default_rng(1).normal(0, [[[3]], [[1]]], (2, 48, 128))
    invention = spectra.measure_invention(100 + image, lambda field: 0.4 * field + added)
    field, detail = (np.fft.fft2(part - part.mean()) for part in (invention.field, added))
    cross, power = gaussian_filter([(detail * field.conj()).real, abs(field) ** 2], (0, 1, 2), mode="wrap")
    rest = np.fft.ifft2(detail - cross / power * field).real
    fine = (rest - gaussian_filter(rest, 2))[12:36, 24:104]
    assert invention.fraction == pytest.approx(fine.std() / image.std(), rel=1e-6)
    assert invention.fraction == pytest.approx(1 / 3, abs=0.03)


@pytest.mark.parametrize(("removed", "lost"), [(0.6, 0.6), (1.5, 1)])
def test_lost_lattice_has_its_period_and_the_removed_fraction(removed, lost):
    scan = 100 + NOISE + LATTICE
    lattice = spectra.find_lost_lattice(scan, scan - NOISE - removed * LATTICE)
    assert lattice == pytest.approx((1 / np.hypot(1 / 8, 1 / 4), lost), rel=0.02)


def test_noise_and_blank_images_have_no_lattice():
    assert spectra.find_lost_lattice(NOISE + LATTICE, LATTICE) is None
    assert spectra.find_lost_lattice(LATTICE, LATTICE) is None
    assert spectra.remove_lattices(NOISE) is NOISE


@pytest.mark.parametrize(("peak", "is_found"), [(26, False), (28, True)])
def test_peak_and_the_bins_around_it_must_hold_a_hundredth_of_the_power(monkeypatch, peak, is_found):
    power = np.ones((50, 70))
    power[0, 20] = peak
    monkeypatch.setattr(spectra, "_power_spectrum", lambda image: power)
    assert bool(spectra.find_lost_lattice(power, power)) == is_found


def test_lattice_is_removed_and_the_noise_stays():
    assert np.std(spectra.remove_lattices(100 + NOISE + LATTICE) - (100 + NOISE)) < 0.6


def test_peaks_are_high_isolated_and_fine():
    power = np.full((40, 60), 2.0)
    power[10, 10] = 50  # not above 25 times the background
    power[0, 15] = 80
    power[2, 0] = 900  # a period of 20 pixels
    power[37, 0] = 900
    power[20, 25:36] = power[25:36, 45] = 900  # ridges
    power[5, 25:35] = 900
    expected = [[0, 15], *([5, x] for x in range(25, 35)), [37, 0]]
    assert np.argwhere(spectra._peak_mask(power)).tolist() == expected


def test_neighbourhood_of_a_peak_wraps_around():
    power = np.full((40, 60), 2.0)
    power[0, 15] = 51
    rows, columns = np.nonzero(spectra._peak_neighbourhoods(power))
    assert (set(rows), set(columns)) == ({38, 39, 0, 1, 2}, {13, 14, 15, 16, 17})


@pytest.mark.parametrize(("peak", "is_found"), [(55, False), (62, True)])
def test_background_is_raised_where_the_medians_are_low_by_chance(peak, is_found):
    """The peak lies where a row and a column of low power cross; the local mean is about 3.4."""
    power = np.full((40, 60), 3.75)
    power[10] = power[:, 20] = 1
    power[10, 20] = peak
    assert spectra._peak_mask(power).any() == is_found


@pytest.mark.parametrize("axes", [(0, 1), (1, 0)])
def test_ridge_that_wraps_around_is_no_peak(axes):
    power = np.full((40, 60), 2.0)
    power[20, :3] = power[20, -8:] = 900
    assert not spectra._peak_mask(power.transpose(axes)).any()
