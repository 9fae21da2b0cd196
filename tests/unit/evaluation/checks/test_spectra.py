"""Lattices and invented detail, in images whose spectra are known."""

import numpy as np
import pytest
from numpy.testing import assert_allclose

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


@pytest.mark.parametrize(("removed", "lost"), [(0.6, 0.6), (1.5, 1)])
def test_lost_lattice_has_its_period_and_the_removed_fraction(removed, lost):
    scan = 100 + NOISE + LATTICE
    lattice = spectra.find_lost_lattice(scan, scan - NOISE - removed * LATTICE)
    assert lattice == pytest.approx((1 / np.hypot(1 / 8, 1 / 4), lost), rel=0.02)


def test_noise_and_blank_images_have_no_lattice():
    assert spectra.find_lost_lattice(NOISE + LATTICE, LATTICE) is None
    assert spectra.find_lost_lattice(LATTICE, LATTICE) is None
    assert spectra.remove_lattices(NOISE) is NOISE


def test_lattice_is_removed_and_the_noise_stays():
    assert np.std(spectra.remove_lattices(100 + NOISE + LATTICE) - (100 + NOISE)) < 0.6


def test_added_detail_is_measured_relative_to_the_contrast_of_the_image():
    image, added = np.random.default_rng(1).normal(0, [[[3]], [[1]]], (2, 48, 128))
    invention = spectra.measure_invention(100 + image, lambda field: 0.4 * field + added)
    assert invention.fraction == pytest.approx(1 / 3, abs=0.03)


def test_irregular_stripes_are_no_lattice():
    assert spectra.find_lost_lattice(100 + NOISE + 3 * NOISE[0], np.full(X.shape, 100.0)) is None
