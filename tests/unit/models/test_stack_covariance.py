"""What the covariances of a stack say about its slices, and the Wiener filter that follows from them."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch
from numpy.testing import assert_allclose

from emdiffuse.models.neighbours import covariance, plainest, wiener
from emdiffuse.models.neighbours.bands import FrequencyBands, as_tensor
from emdiffuse.models.neighbours.covariance import FINE_BANDS, StackCovariance
from emdiffuse.models.neighbours.risk import error_estimator

WHITE = np.random.default_rng(0).normal(size=(4, 40, 48))
STACK = 5 + WHITE[0] + WHITE[1:]


def in_every_band(matrix):
    return np.tile(np.array(matrix, float), (36, 1, 1))


def mixed(*slices):
    """Return the covariances of slices that are mixtures of independent sources."""
    mixture = np.array(slices, float)
    return in_every_band(mixture @ mixture.T + 1e-6 * np.eye(len(slices)))


@pytest.mark.parametrize(
    ("slices", "kept"),
    [
        ([(1, 0, 0), (0, 1, 0), (0, 0, 1)], [0, 1, 2]),
        ([(1, 0, 0), (0, 1, 0), (1, 1, 0), (0, 0, 1)], [0, 1, 3]),
        ([(1, 1, 0), (0, 0, 1), (1, 0, 0), (0, -1, 0)], [0, 1]),
        ([(1, 0, 0, 0), (0, 1, 0, 0), (0, 0, 1, 0), (0, 1, 1, 1.6)], [0, 1, 2]),
        ([(1, 0, 0, 0), (0, 1, 0, 0), (0, 0, 1, 0), (0, 1, 1, 1.8)], [0, 1, 2, 3]),
    ],
    ids=["none", "a neighbour", "the slice itself", "56 % its own", "62 % its own"],
)
def test_interpolated_neighbours_or_the_sources_of_an_interpolated_slice_are_dropped(slices, kept):
    assert covariance._drop_interpolated(mixed(*slices)) == kept


def test_interpolation_is_found_in_any_of_the_diagonal_bands():
    matrices = in_every_band(np.eye(4))
    matrices[21] = mixed((1, 0, 0), (0, 1, 0), (0, 0, 1), (1, 1, 0))[0]
    assert covariance._drop_interpolated(matrices) == [0, 1, 2]
    matrices[21] = mixed((1, 1, 0), (1, 0, 0), (0, 0, 1), (0, 1, 0))[0]
    assert covariance._drop_interpolated(matrices) == [0, 2]


@pytest.mark.parametrize(
    ("last", "usable"),
    [
        ((0, 0, 0.021), True),
        ((0, 0, 0.019), False),
        ((0, 2, 1), True),
        ((0, -2.1, 1), False),
        ((3, 0, 1), False),
    ],
)
def test_blank_neighbours_and_copies_are_found_in_the_finest_band(last, usable):
    matrices = in_every_band(np.eye(3))
    matrices[-1] = mixed((2, 0, 0), (0, 9, 0), last)[0]
    assert covariance._drop_blanks_and_copies(matrices, [0, 1, 2]) == [0, 1, 2][: 2 + usable]


def test_stack_keeps_only_its_usable_slices():
    stack = StackCovariance(np.insert(STACK, 1, 0, axis=0))
    assert_allclose(stack.slices, STACK, rtol=1e-6)
    assert_allclose(stack.covariance, StackCovariance(STACK).covariance, rtol=1e-5)
    assert_allclose(stack.shared(STACK[1]), stack.covariance[:, 1], rtol=1e-4, atol=1e-5)
    assert_allclose(StackCovariance(STACK, 2 * stack.spectra).covariance, 4 * stack.covariance, rtol=1e-5)


def test_inverse_averages_eigenvalues_as_far_as_chance_may_have_spread_them():
    matrices = np.tile([[4, 3], [3, 9.0]], (3, 1, 1))  # the eigenvalues of the correlation are 1.5 and 0.5
    samples = np.array([1e9, 0, 4 / np.log(3)])  # the last gives the other a weight of 1/3
    expected = [np.linalg.inv([[4, shared], [shared, 9]]) for shared in (3, 0, 1.5)]
    assert_allclose(covariance._regularised_inverse(matrices, samples), expected, atol=1e-9)


@pytest.mark.parametrize(
    ("log_powers", "damping"), [((0, -1, -1.7), 0), ((0, -1, -3.225), 2), ((0, 1, 0.2625), 1)]
)
@pytest.mark.parametrize("axis", [0, 1])
def test_damping_of_the_finest_bands_is_undone_along_each_axis(log_powers, damping, axis):
    def spectrum(profile):
        return np.exp(np.moveaxis(np.add.outer(profile, np.arange(6.0)), 0, axis)).ravel()

    profile = np.array([7, 5, 4, *log_powers])
    restored = StackCovariance.as_recorded(None, spectrum(profile))
    assert_allclose(restored, spectrum(profile + damping * np.array([0, 0, 0, 0, 0.15, 1])))


@pytest.mark.parametrize(
    ("removed", "expected"), [(0.5, [0, np.log(0.5)]), (-4, [-3, np.log(0.02)]), (30, [5, np.log(20)])]
)
def test_noise_features_are_those_that_the_networks_were_trained_on(removed, expected):
    levels, matrix = np.arange(1, 37), np.array([[4, -2, 1], [-2, 4, 0], [1, 0, 1]])
    stack = StackCovariance(STACK)
    stack.covariance = levels[:, None, None] * matrix.astype(float)
    stack.precision = np.linalg.inv(stack.covariance)  # half of the power of the slice is unpredictable
    stack.as_recorded = lambda power: power
    stack.shared = lambda image: np.outer(levels, [2 * removed * image.mean(), 9, 9])

    features, _, coupling = stack.noise_features(STACK[0] - 1)

    eigenvalues = 2 * (1 + 0.5**0.5 * np.array([-1, -0.6, 0]))  # the smallest, the first quintile, the median
    assert_allclose(features[0], np.log(levels / 18.5))
    constants = [np.log(2), *2 * np.log(eigenvalues), 0, 1, 1, *expected, -1]
    assert_allclose(features[1:].T, [constants] * 36, atol=1e-5)
    assert_allclose(coupling, [1, -0.5, 0.25])


def test_noise_features_are_clipped_and_the_coupling_is_that_of_the_fine_bands():
    stack = StackCovariance(STACK[:2])
    stack.covariance = in_every_band([[1, 0.9999], [0.9999, 1]])
    stack.covariance[FINE_BANDS] = [[2, 0], [0, 2]]
    stack.covariance[-1] = [[2, 1], [1, 2]]
    stack.precision = np.linalg.inv(stack.covariance)
    features, _, coupling = stack.noise_features()
    assert features[:2, 0].tolist() == [0, 8] and features[0].max() == 8
    assert_allclose(features[5:7], 0)
    assert_allclose(coupling, [1, 0.5 * stack.bands.sizes[-1] / stack.bands.sizes[FINE_BANDS].sum()])


@pytest.fixture
def filter_of(monkeypatch):
    """Return a function that gives the filter of `STACK` as if tissue had the power 2, and noise these."""

    def build(noise_powers=(3, 3, 3), bound=np.inf, coupling=(1, 0, 0)):
        matrices = in_every_band(2 + np.diag(noise_powers))
        monkeypatch.setattr(FrequencyBands, "covariances", lambda self, spectra: matrices.copy())
        monkeypatch.setattr(covariance, "_regularised_inverse", lambda matrices, _: np.linalg.inv(matrices))
        monkeypatch.setattr(
            wiener, "estimate_noise", lambda _: (np.full(36, 3.0), np.tile(coupling, (36, 1)))
        )
        monkeypatch.setattr(wiener, "plainest_power", lambda image: np.full(36, bound))
        return wiener.WienerFilter(STACK)

    return build


CENTRED = STACK - STACK.mean((1, 2), keepdims=True)


def test_slices_with_equal_noise_get_equal_weights(filter_of):
    linear, average = filter_of().estimates(strength=0.5).numpy() - STACK[0].mean()
    assert_allclose(linear, 2 / 9 * CENTRED.sum(0), atol=1e-4)
    assert_allclose(average, (CENTRED[0] + CENTRED.mean(0)) / 2, atol=1e-4)


def test_plainest_tissue_bounds_the_noise_but_not_the_expected_gain(filter_of):
    """The squared errors are 6/5 for the slice alone, and 2/3 with its neighbours."""
    for bound, level in [(np.inf, 3**0.5), (2.25, 1.5)]:
        result = filter_of(bound=bound)
        assert (result.level, result.gain) == pytest.approx((level, 10 * np.log10(1.8)), rel=1e-4)


def test_noise_that_all_slices_share_gives_no_gain_by_averaging(filter_of):
    shared = filter_of(coupling=(1, 1, 1))
    assert_allclose(shared.max_noise, 3, rtol=1e-4)
    assert_allclose(shared.estimates(strength=1)[1], STACK[0], atol=1e-4)


def test_level_weighs_each_band_by_its_size(filter_of):
    result = filter_of()
    result.noise = np.eye(36)[7]
    assert result.level**2 == pytest.approx(result.bands.sizes[7] / STACK[0].size)


def test_neighbours_are_split_into_tissue_and_no_more_noise_than_is_unpredictable(filter_of):
    result = filter_of(noise_powers=(3, 8, 0.1))
    result.noise = np.full(36, 3.5)
    precision = np.linalg.inv(2 + np.diag([3, 8, 0.1]))
    powers = [3.5 * 10 / 5, 1 / precision[2, 2]]
    expected = np.einsum("n,nm,myx->nyx", powers, precision[1:], CENTRED)
    tissue, noise = result.split(slice(1, 3))
    assert_allclose(noise, expected, atol=1e-4)
    assert_allclose(tissue, CENTRED[1:] - expected, atol=1e-4)


def test_nonlinear_part_is_what_a_regression_on_the_slices_leaves(filter_of):
    result = filter_of()
    result.shared = lambda image: np.tile([2, 5, 2], (36, 1))  # the covariances of the second slice
    part = result.nonlinear_part(as_tensor(7 + WHITE[0]))
    assert_allclose(part, WHITE[0] - WHITE[0].mean() - CENTRED[1], atol=1e-4)


def test_risk_of_a_shrunk_slice_follows_steins_formula():
    bands, noise = FrequencyBands(STACK.shape[1:]), np.full(36, 4.0)
    noise[0] = 0
    variance = 4 * (1 - bands.sizes[0] / STACK[0].size)
    error = error_estimator(STACK, SimpleNamespace(bands=bands, noise=noise))
    expected = np.mean((0.25 * STACK[0]) ** 2) + (2 * 0.75 - 1) * variance
    assert error(lambda stack: 0.75 * stack[0]) == pytest.approx(expected, abs=0.04)
    assert error(lambda stack: stack[1]) == pytest.approx(np.mean((STACK[1] - STACK[0]) ** 2) - variance)


def test_devices_other_than_the_cpu_get_the_same_covariances_and_mixtures():
    bands, weights = FrequencyBands(STACK.shape[1:]), np.random.default_rng(0).normal(size=(2, 36, 3))
    spectra = bands.spectra(as_tensor(STACK))
    along_x = bands._x.gains.T @ as_tensor(weights.reshape(2, 3, 6, 6))
    expected = bands.covariances(spectra), bands._weighted_sums(spectra, along_x)
    bands.device = torch.device("mps")
    assert_allclose(bands.covariances(spectra), expected[0], atol=1e-4)
    assert_allclose(bands._weighted_sums(spectra, along_x), expected[1], atol=1e-4)


def test_window_powers_are_those_of_half_overlapping_windows():
    image = as_tensor(WHITE.reshape(96, 80)[:48])
    powers, bands = plainest._window_powers(image), FrequencyBands((32, 32))
    assert powers.shape == (2, 4, 36)
    assert_allclose(
        powers[1, 2], bands.covariances(bands.spectra(image[None, 16:, 32:64]))[:, 0, 0], rtol=1e-3
    )


def test_coarsest_bands_are_limited_to_blurred_white_noise():
    squares = np.square(plainest.BAND_CENTRES)
    blurred = np.exp(-np.add.outer(3 * squares, 5 * squares))
    measured = blurred.copy()
    measured[:2, :2] *= 50
    assert_allclose(plainest._without_coarse_tissue(measured.ravel()), blurred.ravel())
    lines = np.ones((6, 6))
    lines[2:, :2] = [[4], [8], [8], [8]]
    lines[:2, :2] = [[9, 3], [9, 9]]
    assert plainest._without_coarse_tissue(lines.ravel())[[1, 7]].tolist() == [3, 4]


def test_bound_is_the_colour_of_the_plainest_window_outside_holes_at_the_mean_level(monkeypatch):
    levels = np.array([0.1, 4, 2, 3, 6, 2.9])[:, None]  # a hole, its edge, and four usable windows
    colours = np.where(FINE_BANDS, 1, np.array([1, 1, 5, 4, 2, 3])[:, None])
    monkeypatch.setattr(plainest, "_window_powers", lambda image: (levels * colours)[None])
    monkeypatch.setattr(plainest, "_without_coarse_tissue", lambda power: power)
    assert_allclose(plainest.plainest_power(torch.zeros(32, 112)), 1.2 * 3 * colours[4])
    assert np.isinf(plainest.plainest_power(torch.zeros(31, 112))).all()


def test_neighbour_with_one_source_is_judged_in_the_finest_band_alone():
    related = mixed((1, 0, 0), (0, 1, 0), (0, 1, 0.8))[0]
    for band, count in [(28, 3), (35, 2)]:
        matrices = in_every_band(np.eye(3))
        matrices[band] = related
        assert len(covariance._drop_interpolated(matrices)) == count


def test_noise_of_a_neighbour_follows_its_power_in_the_finest_band(filter_of):
    result = filter_of()
    _, before = result.split(slice(1, 2))
    result.covariance[-1, 1, 1] /= 2
    assert_allclose(result.split(slice(1, 2))[1], before / 2, atol=1e-4)
