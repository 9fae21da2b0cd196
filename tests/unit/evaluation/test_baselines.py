"""Interpolation of slices: exact at real slices, correct between them, independent of blocks."""

import sys
import types
from fractions import Fraction

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation.baselines import (
    GAUSSIAN_SIGMA,
    compute_baseline,
    denoise_plane,
    interpolate,
    interpolation_weights,
)
from emdiffuse.evaluation.methods import available_baselines
from emdiffuse.imaging.noise import two_scale_haar_noise
from emdiffuse.imaging.resampling import enlarge, enlarge_by_back_projection
from emdiffuse.imaging.slice_flow import slice_flow

KINDS = available_baselines("vemdiffuse-i")


def column(*values: float, dtype: str = "float32") -> np.ndarray:
    return np.array(values, dtype).reshape(-1, 1, 1)


def whole(slices: np.ndarray, factor: Fraction, kind: str) -> np.ndarray:
    grid = SliceGrid(len(slices), factor)
    return interpolate(slices, grid, range(grid.length), kind)


def test_interpolation_matches_hand_computed_values():
    slices, factor = column(0, 4, 20, 12), Fraction(4)
    assert whole(slices, factor, "nearest").ravel().tolist() == [0, 0, 0, 4, 4, 4, 4, 20, 20, 20, 20, 12, 12]
    assert whole(slices, factor, "linear").ravel().tolist() == [0, 1, 2, 3, 4, 8, 12, 16, 20, 18, 16, 14, 12]
    # Half way: (-1 * a + 9 * b + 9 * c - 1 * d) / 16; at the ends the outermost slice is repeated.
    cubic = whole(slices, factor, "cubic").ravel()
    assert cubic[[2, 6, 10]].tolist() == [(9 * 4 - 20) / 16, (9 * 24 - 12) / 16, (-4 + 9 * 32 - 12) / 16]


def test_cubic_reproduces_parabolas_inside():
    z = np.arange(6.0)
    values = whole(column(*(z**2 - 3 * z + 1)), Fraction(5), "cubic").ravel()
    fine = np.arange(26) / 5
    np.testing.assert_allclose(values[5:21], (fine**2 - 3 * fine + 1)[5:21], atol=1e-5)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("factor", [Fraction(6), Fraction(2), Fraction(5, 2), Fraction(31, 3)])
@pytest.mark.parametrize("dtype", ["uint8", "uint16", "float32"])
@pytest.mark.each_value_once
def test_interpolation_is_exact_at_real_slices(kind, factor, dtype):
    real = (np.random.default_rng(0).random((7, 3, 4)) * 250).astype(dtype)
    grid = SliceGrid(7, factor)
    result = whole(real, factor, kind)
    assert result.shape == (grid.length, 3, 4)
    assert result.dtype == real.dtype
    at = {z: grid.real(z) for z in range(grid.length) if grid.real(z) is not None}
    assert len(at) >= 2
    for z, index in at.items():
        np.testing.assert_array_equal(result[z], real[index])


THICK = [(Fraction(6), 1), (Fraction(5), Fraction(3, 5)), (Fraction(45, 8), Fraction(1, 2))]


@pytest.mark.parametrize("factor, thickness", THICK)
def test_spline_averages_to_the_thick_slices(factor, thickness):
    grid = SliceGrid(9, factor, thickness=Fraction(thickness))
    assert {*available_baselines("vemdiffuse-i", grid.thick)} == {*KINDS, "spline"}
    real = np.random.default_rng(0).random((9, 3, 4)).astype(np.float32)
    result = interpolate(real, grid, range(grid.length), "spline")
    for z, image in enumerate(real):
        first, weights = grid.integration_weights(z)
        average = np.tensordot(weights, result[first : first + len(weights)], 1)
        np.testing.assert_allclose(average, image, atol=2e-3)  # the spline of each gap sees 12 slices


@pytest.mark.parametrize("factor, thickness", THICK)
def test_spline_recovers_a_ramp_from_thick_slices(factor, thickness):
    """A linear gradient along z is preserved: by the spline to the ends, by all between centres."""
    grid = SliceGrid(9, factor, thickness=Fraction(thickness))
    z = np.arange(grid.length)
    windows = [grid.integration_weights(i) for i in range(9)]
    real = column(*(weights @ z[first : first + len(weights)] for first, weights in windows))
    spline = interpolate(real, grid, range(grid.length), "spline").ravel()
    np.testing.assert_allclose(spline, z, atol=1e-3)
    inner = (z >= real[0, 0, 0]) & (z <= real[-1, 0, 0])
    for kind in ("linear", "flow"):
        values = interpolate(real, grid, range(grid.length), kind).ravel()
        np.testing.assert_allclose(values[inner], z[inner], atol=0.4)  # voxels are whole
        assert set(values[~inner]) <= {real[0, 0, 0], real[-1, 0, 0]}


def test_spline_of_a_region_equals_the_whole():
    grid = SliceGrid(30, Fraction(4), thickness=Fraction(1))
    first, weights = interpolation_weights(grid, range(50, 62), "spline")
    whole_first, all_weights = interpolation_weights(grid, range(grid.length), "spline")
    assert whole_first == 0 and weights.shape[1] < 16
    np.testing.assert_array_equal(weights, all_weights[50:62, first : first + weights.shape[1]])


@pytest.mark.parametrize("kind", KINDS)
def test_interpolation_of_a_region_equals_the_whole(kind):
    real = np.random.default_rng(1).integers(0, 256, (5, 6, 7), np.uint8)
    result, grid = whole(real, Fraction(7, 2), kind), SliceGrid(5, Fraction(7, 2))
    for begin in range(len(result)):
        part = interpolate(
            real, grid, range(begin, min(begin + 3, len(result))), kind, (slice(1, 4), slice(2, 7))
        )
        np.testing.assert_array_equal(part, result[begin : begin + 3, 1:4, 2:7])


def test_interpolation_reads_only_the_slices_it_needs():
    reads = []

    class Spy:
        shape, dtype = (1000, 4, 4), np.dtype(np.uint8)

        def __getitem__(self, box):
            reads.append(box[0])
            return np.zeros((box[0].stop - box[0].start, 4, 4), np.uint8)

    interpolate(Spy(), SliceGrid(1000, Fraction(6)), range(601, 606), "cubic")
    assert reads == [slice(99, 103)]


def test_overshoot_is_clipped_and_halves_round_to_even():
    slices = column(0, 0, 255, 255, dtype="uint8")
    assert whole(slices, Fraction(2), "cubic").ravel().tolist() == [0, 0, 0, 128, 255, 255, 255]
    assert whole(slices, Fraction(2), "linear").ravel().tolist() == [0, 0, 0, 128, 255, 255, 255]


def test_interpolation_works_with_two_slices():
    assert whole(column(10, 20), Fraction(2), "cubic").ravel().tolist() == [10, 15, 20]


def texture(shift: float, size: int = 96) -> np.ndarray:
    """Return smooth random blobs moved along x, float32 in about [0, 250]."""
    noise = np.random.default_rng(3).normal(size=(size, size))
    fy, fx = np.fft.fftfreq(size)[:, None], np.fft.fftfreq(size)
    spectrum = np.fft.fft2(noise) * np.exp(-200 * (fx**2 + fy**2)) * np.exp(-2j * np.pi * fx * shift)
    values = np.fft.ifft2(spectrum).real
    return (125 + 40 * values / values.std()).astype(np.float32)


def test_flow_points_from_a_slice_to_the_next():
    flow = slice_flow(texture(0), texture(3))[16:-16, 16:-16]
    assert np.median(flow[..., 0]) == pytest.approx(3, abs=0.2)
    assert np.median(flow[..., 1]) == pytest.approx(0, abs=0.2)


@pytest.mark.parametrize("z", [1, 3])
def test_flow_interpolation_follows_moving_structures(z):
    """The texture moves by one pixel in each output slice."""
    slices, window = np.stack([texture(0), texture(4)]), np.s_[16:80, 24:70]
    along_flow, linear = (
        interpolate(slices, SliceGrid(2, Fraction(4)), range(z, z + 1), kind, window) - texture(z)[window]
        for kind in ("flow", "linear")
    )
    assert np.mean(along_flow**2) < np.mean(linear**2) / 10


def test_noise_estimate_handles_white_and_smoothed_noise():
    white = np.random.default_rng(0).normal(0, 7, (256, 256))
    assert two_scale_haar_noise(white) == pytest.approx(7, rel=0.05)
    assert two_scale_haar_noise(gaussian_filter(white, 0.7)) == pytest.approx(
        gaussian_filter(white, 0.7).std(), rel=0.4
    )


@pytest.mark.parametrize("kind", ["gaussian", "nlm"])
def test_denoising_baselines_reduce_the_error(kind):
    truth = np.kron(np.indices((4, 4)).sum(axis=0) % 2 * 100.0, np.ones((24, 24)))
    noisy = truth + np.random.default_rng(0).normal(0, 15, truth.shape)
    result = denoise_plane(noisy, kind)
    assert np.mean((result - truth) ** 2) < np.mean((noisy - truth) ** 2) * (0.45 if kind == "nlm" else 1)
    np.testing.assert_allclose(denoise_plane(np.full((20, 20), 7.0), kind), 7, atol=1e-3)


def test_bm3d_receives_the_noise_level(monkeypatch):
    """The library, if installed, gets the plane and its noise."""
    calls = []
    library = types.ModuleType("bm3d")
    library.bm3d = lambda plane, noise: calls.append(noise) or plane / 2
    monkeypatch.setitem(sys.modules, "bm3d", library)
    noisy = np.random.default_rng(0).normal(100, 15, (64, 64)).astype(np.float32)
    np.testing.assert_allclose(denoise_plane(noisy, "bm3d"), noisy / 2)
    assert calls == [two_scale_haar_noise(noisy)]


@pytest.mark.parametrize(
    ("kind", "scale", "method"),
    [
        ("input", 1, lambda image: image),
        ("gaussian", 1, lambda image: gaussian_filter(image, GAUSSIAN_SIGMA)),
        ("nearest", 3, lambda image: np.kron(image, np.ones((3, 3)))),
        ("cubic", 3, lambda image: enlarge(image, 3)),
        ("back_projection", 2, lambda image: enlarge_by_back_projection(image, 2)),
    ],
)
def test_baseline_of_a_box_equals_that_of_the_whole_image(kind, scale, method):
    images = np.random.default_rng(0).uniform(0, 255, (2, 50, 20)).astype(np.float32)
    (part,) = compute_baseline(kind, images, ImageStack(2), np.s_[1:2, 37:47, 9:17], scale)
    np.testing.assert_allclose(part, method(images[1])[37:47, 9:17], atol=1e-3)


def test_spline_of_a_gap_weighs_the_slices_on_both_sides_alike():
    """The output slices 42 to 45 lie between the centres of the real slices 10 and 11."""
    grid = SliceGrid(30, Fraction(4), thickness=Fraction(1))
    first, weights = interpolation_weights(grid, range(42, 46), "spline")
    last = first + weights.shape[1] - 1
    assert (first + last) / 2 == 10.5
    np.testing.assert_allclose(weights, weights[::-1, ::-1], atol=1e-9)


def test_spline_has_the_least_curvature_that_the_slices_allow():
    """Any change that keeps the averages is orthogonal to the gradient of the curvature."""
    grid = SliceGrid(4, Fraction(3), thickness=Fraction(1))
    values = interpolate(column(0, 9, 2, 5, dtype="float64"), grid, range(12), "spline").ravel()
    gradient = np.convolve(np.diff(values, 2), [1, -2, 1])
    np.testing.assert_allclose(np.diff(gradient.reshape(4, 3)), 0, atol=1e-9)


def test_wide_integers_are_interpolated_without_loss():
    slices = column(2**30 + 1, 2**30 + 5, dtype="uint32")
    assert whole(slices, Fraction(2), "linear")[1].item() == 2**30 + 3


def test_flow_interpolation_starts_from_the_two_slices_around_each_gap():
    slices = column(0, 40, 200, 120) * np.ones((8, 8), np.float32)
    assert whole(slices, Fraction(2), "flow")[:, 4, 4] == pytest.approx([0, 20, 40, 120, 200, 160, 120])
