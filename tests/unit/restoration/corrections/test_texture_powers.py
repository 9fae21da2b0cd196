"""The spectra of cells, the bounds of their noise, and the fractions of texture that are put back."""

import numpy as np
import pytest
import torch
from scipy.fft import dctn

from emdiffuse.restoration.corrections import coarse_texture, dense_tissue, texture
from emdiffuse.restoration.corrections.texture import NoiseBound


def noise(*shape, seed=0):
    return torch.randn(shape, generator=torch.Generator().manual_seed(seed))


def in_cells(powers, shape=(2, 3)):
    """Return the same powers in each cell."""
    return torch.tensor(powers, dtype=torch.float32)[:, None, None].repeat(1, *shape)


def band_gains(frequency):
    return np.array([np.interp(frequency, np.linspace(0, 1, 6), peak) for peak in np.eye(6)[1:]])


def assert_close(actual, expected):
    np.testing.assert_allclose(actual, np.broadcast_to(expected, np.shape(actual)), rtol=1e-4, atol=1e-5)


def test_powers_are_weighted_means_of_the_squared_cosine_transform():
    texture._cell_filters.cache_clear()
    image = noise(32, 48)
    weights = band_gains(np.hypot(*np.indices((16, 16))) / 16) ** 2
    squares = dctn(image[16:, 32:].numpy(), norm="ortho") ** 2
    powers = texture.band_powers(image)
    assert powers.shape == (5, 2, 3)
    assert_close(powers[:, 1, 2], (weights * squares).sum((1, 2)) / weights.sum((1, 2)))


def test_bands_of_an_image_are_triangles_in_the_spectrum_of_its_mirrored_copy():
    texture._image_filters.cache_clear()
    image = noise(16, 32) + 3
    frequency = np.hypot(np.fft.fftfreq(32, 0.5)[:, None], np.fft.fftfreq(48, 0.5))
    spectrum = np.fft.fft2(np.pad(image.numpy(), 8, "reflect"))
    expected = np.fft.ifft2(spectrum * band_gains(frequency.clip(0.2))[:4]).real[:, 8:24, 8:40]
    assert_close(texture.split_into_bands(image), expected)


def test_pooling_reaches_the_adjacent_cells():
    powers = torch.zeros(1, 5, 7)
    powers[0, 2, 3] = 16
    assert_close(texture.pool_powers(powers)[0], np.outer([0, 1, 2, 1, 0], [0, 0, 1, 2, 1, 0, 0]))


@pytest.mark.parametrize(("level", "is_hole"), [(1.6, False), (1.5, True), (np.inf, True), (np.nan, True)])
def test_hole_and_its_neighbours_do_not_count_as_noisy(level, is_hole):
    levels = torch.tensor([[10, 10, 10, level, 10, 10, 10]])
    assert texture.noisy_cells(levels).tolist() == [[True] * 2 + [not is_hole] * 3 + [True] * 2]


def test_wide_padding_does_not_lower_the_level_of_a_hole():
    levels = torch.tensor([[10, 10, 10, 1, 1, 1] + [0.0] * 30])
    assert texture.noisy_cells(levels).tolist() == [[True] * 2 + [False] * 34]


def test_bound_is_a_low_quantile_of_the_cells_without_the_tissue_of_the_coarse_bands(monkeypatch):
    monkeypatch.setattr(texture, "pool_powers", lambda powers: powers)
    powers = in_cells([20, 6, 3, 2, 4], (1, 101))
    powers[:4] *= torch.arange(101) + 3  # the quantile of these factors is 10
    colour, least = texture.noise_bound(powers)
    assert_close(least, [67.5, 45, 30, 20])
    assert_close(colour, least / 4)
    assert texture.noise_bound(0 * powers) is None


@pytest.mark.parametrize(
    ("spectrum", "of_noise"),
    [
        ([40, 6, 2, 4], [2, 2, 2, 4]),
        ([40, 6.5, 2, 4], [40, 6.5, 2, 4]),
        ([9, 5, 4, 2], [6.25, 5, 4, 2]),
        ([3, 5, 4, 2], [3, 5, 4, 2]),
    ],
)
def test_noise_flattens_towards_the_coarse_bands_unless_it_was_enlarged(spectrum, of_noise):
    assert_close(texture._noise_fraction(np.float32(spectrum)) * spectrum, of_noise)


def test_bound_follows_the_level_but_has_a_floor():
    bound = NoiseBound(np.float32([2, 0.5]), np.float32([3, 1]))
    assert bound.at(torch.tensor([[1.0, 4.0]])).tolist() == [[[3, 8]], [[1, 2]]]


@pytest.mark.parametrize(
    ("removed", "gains"),
    [
        ([8, 4, 0.25, 0.25, 9], [0.75, 0.5, 0, 0]),
        ([8, 3, 2, 2, 9], [0.375, 1 / 6, 0.25, 0.25]),
        ([8, 2, 2, 2, 9], [0, 0, 0, 0]),
        ([2, 2, 2, 8, 9], [0, 0, 0.5, 0.75]),
    ],
)
def test_wiener_gain_applies_as_far_as_a_finer_band_lost_more_than_the_noise(removed, gains):
    bound = NoiseBound(np.full(4, 0.5, np.float32), np.zeros(4, np.float32))  # a power of 2 at the level 4
    actual = texture._restoration_gains(in_cells([2, 2, 8, 8, 4]), in_cells(removed), bound)
    assert_close(actual, in_cells(gains))


def test_gains_of_each_band_are_interpolated_between_the_cells():
    gains = torch.zeros(4, 1, 2)
    gains[0, 0, 1] = 0.5
    result = texture.put_back(torch.full((16, 32), 3.0), torch.full((16, 32), 2.0), gains)
    assert_close(result, np.interp(np.arange(32), (7.5, 23.5), (3, 4)))


def test_all_bands_but_the_finest_are_put_back_into_a_scan_without_noise():
    scan, denoised = noise(16, 32), 0.25 * noise(16, 32, seed=1)
    bound = NoiseBound(np.zeros(4, np.float32), np.full(4, 1e-9, np.float32))
    expected = denoised + texture.split_into_bands(scan - denoised).sum(0)
    assert_close(texture.keep_texture(scan, denoised, bound), expected)


@pytest.mark.parametrize(
    ("density", "losses", "gains"),
    [
        (2, [4, 2, 1, 0.5], [0.75, 0.5, 0, 0]),
        (2, [2, 1, 4, 8], [0.25, 0, 0.375, 0.4375]),
        (2, [1, 1, 4, 8], [0, 0, 0, 0]),
        (1, [4, 2, 1, 0.5], [0, 0, 0, 0]),
    ],
)
def test_dense_cell_gets_back_its_loss_beyond_that_of_the_typical_cell(density, losses, gains, monkeypatch):
    scan, loss = in_cells([20, 20, 20, 20, 2], (1, 5)), in_cells([3] * 5, (1, 5))
    scan[1, 0, 4] *= density
    loss[:4, 0, 4] *= torch.tensor(losses)
    powers = {5: scan, 3: scan / 4, 2: 1.25 * scan - 2 * loss}  # of the scan, the removed part and the rest
    monkeypatch.setattr(dense_tissue, "band_powers", lambda image: powers[int(image)])
    monkeypatch.setattr(dense_tissue, "pool_powers", lambda powers: powers)
    monkeypatch.setattr(dense_tissue, "put_back", lambda denoised, removed, gains: gains)
    actual = dense_tissue.keep_dense_tissue(torch.tensor(5.0), torch.tensor(2.0))
    assert_close(actual[:, 0].T, [[0] * 4] * 4 + [gains])


def test_typical_power_rises_with_the_level_of_the_noise():
    powers, level = torch.tensor([[[4.0, 6, 8, 99, 99]]]), torch.tensor([[2.0, 2, 2, 1, 4]])
    assert dense_tissue._typical(powers, level, level == 2).tolist() == [[[6, 6, 6, 6, 12]]]


def test_coarse_scan_is_deblurred_along_both_axes():
    binned = torch.zeros(7, 9)
    binned[3, 4] = 1
    enlarged = torch.kron(binned, torch.ones(2, 2))
    scan, removed = coarse_texture.scan_and_removed(enlarged, torch.full((14, 18), 2.0))
    kernel = [-0.0039, 0.0257, -0.1093, 1.175, -0.1093, 0.0257, -0.0039]
    assert_close(scan, np.outer(kernel, [0, *kernel, 0]))
    assert_close(removed, scan - 2)


def test_coarse_scan_is_mirrored_to_whole_cells():
    image = noise(10, 27)
    expected = np.pad(image.numpy(), ((0, 6), (0, 5)), "symmetric")
    assert np.array_equal(coarse_texture._pad_to_cells(image), expected)


def test_coarse_cells_have_the_powers_of_the_removed_part_and_the_level_of_the_scan():
    scan, removed = noise(16, 16), noise(16, 16, seed=1)
    expected = torch.cat([texture.band_powers(removed), texture.band_powers(scan)[4:]])
    assert_close(coarse_texture._cell_powers(scan, removed), expected)


def test_removal_bound_is_the_lower_quartile_of_the_cells_with_noise_times_a_tolerance(monkeypatch):
    monkeypatch.setattr(coarse_texture, "_cell_powers", lambda powers, _: torch.tensor(powers).T[:, None])
    noisy = [[6.0 * n, 1.0 * n, 10] for n in (0, 2, 3, 4, 5)]
    others = [[0, 0, 1.5], [np.nan, 0, 10], *[[0, 0, 0]] * 30]
    samples = [(noisy[:2], None), (noisy[2:] + others, None)]
    assert_close(coarse_texture.least_removal(samples), [[1.2, 0.2], [12, 2]])
    assert_close(coarse_texture.removal_bound(samples), [[0.48, 0.08], [4.8, 0.8]])


def test_coarse_texture_is_the_part_of_each_band_that_exceeds_the_bound(monkeypatch):
    monkeypatch.setattr(coarse_texture, "_cell_powers", lambda *_: in_cells([8, 16, 1, 2, 16, 4], (1, 2)))
    removed = noise(12, 27)
    bound = NoiseBound(np.full(5, 0.5, np.float32), np.zeros(5, np.float32))
    bands = texture.split_into_bands(coarse_texture._pad_to_cells(removed))[:, :12, :27]
    expected = 0.75 * bands[0] + 0.875 * bands[1] + 0.875 * (removed - bands.sum(0))
    assert_close(coarse_texture.removed_texture(removed, removed, bound), expected)


def test_enlargement_averages_to_the_texture_and_a_tenth_of_the_remaining_grain(monkeypatch):
    monkeypatch.setattr(coarse_texture, "removed_texture", lambda scan, removed, bound: removed / 2)
    condition, restored = noise(32, 48), noise(32, 48, seed=1)
    _, removed = coarse_texture.scan_and_removed(condition, restored)
    added = coarse_texture.keep_coarse_texture(condition, restored, "bound") - restored
    error = added.reshape(16, 2, 24, 2).mean((1, 3)) - 0.55 * removed
    assert error.std() < 0.07 * removed.std()


def test_texture_is_enlarged_by_cubics():
    enlarged = coarse_texture._enlarge(torch.tensor([[0.0, 0, 256, 0, 0]]))
    assert_close(enlarged, [0, -9, -27, 67, 225, 225, 67, -27, -9, 0])


def test_noise_of_a_cell_is_judged_by_the_finest_band_alone(monkeypatch):
    scan = in_cells([20, 20, 20, 20, 2], (1, 9))
    scan[:, 0, 8] *= torch.tensor([1, 0.01, 1, 3, 1])
    scan[4, 0, 0] = 0
    calls = []
    monkeypatch.setattr(dense_tissue, "band_powers", lambda image: scan)
    monkeypatch.setattr(dense_tissue, "pool_powers", lambda powers: powers)
    monkeypatch.setattr(dense_tissue, "put_back", lambda *_: None)
    monkeypatch.setattr(dense_tissue, "_typical", lambda powers, *others: calls.append(others) or powers)
    dense_tissue.keep_dense_tissue(5, 2)
    level, cells = calls[0]
    assert_close(level, scan[4])
    assert cells.tolist() == [[False] * 2 + [True] * 7]
