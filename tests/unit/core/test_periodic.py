"""The filter that finds periodic structure in what a denoiser removed."""

import warnings
from unittest.mock import Mock

import numpy as np
import pytest
import torch
from numpy.lib.stride_tricks import sliding_window_view
from scipy.ndimage import gaussian_filter, uniform_filter

from emdiffuse.core.networks import periodic
from emdiffuse.core.networks.mean import MeanNetwork
from emdiffuse.core.networks.periodic import WINDOW_STEP, periodic_part

Y, X = np.mgrid[:128, :128]
WHITE = np.random.default_rng(0).normal(size=X.shape)


def batch(image):
    return torch.from_numpy(image).float()[None, None]


def fringes(period, angle):
    return np.cos(2 * np.pi * (X * np.cos(angle) + Y * np.sin(angle)) / period)


@pytest.mark.parametrize("angle", [0, 0.3, np.pi / 4, np.pi / 2])
@pytest.mark.parametrize("period", [2.4, 3.3, 4, 7])
def test_fringes_pass_without_the_noise(period, angle):
    pattern = 0.7 * fringes(period, angle)
    passed = periodic_part(batch(pattern + WHITE))[0, 0].numpy()
    assert np.sum(passed * pattern) / np.sum(pattern**2) > 0.8
    assert (passed - pattern).std() < 0.2


@pytest.mark.parametrize(
    "noise",
    [
        pytest.param(WHITE, id="white"),
        pytest.param(gaussian_filter(WHITE, (0, 0.8)), id="correlated along the lines"),
        pytest.param(gaussian_filter(WHITE, 1) - gaussian_filter(WHITE, 3), id="band-limited"),
        pytest.param(WHITE + WHITE[:, :1], id="shifted lines"),
        pytest.param(WHITE + WHITE[:1], id="curtaining"),
        pytest.param(WHITE + (-1.0) ** Y, id="alternating lines"),
        pytest.param(0 * WHITE, id="blank"),
    ],
)
def test_scan_noise_does_not_pass(noise):
    assert periodic_part(batch(noise)).std() <= 0.02 * noise.std()


@pytest.mark.parametrize("guided", [False, True])
@pytest.mark.parametrize("contrast", [0, 1])
def test_skipping_windows_without_a_peak_changes_nothing(guided, contrast):
    pattern = fringes(4, 0.3) * X / X.max()
    image = contrast * batch(pattern + WHITE)
    guide = contrast * batch(pattern + WHITE / 2) if guided else None
    with torch.no_grad():
        skipped = periodic_part(image, guide)
    torch.testing.assert_close(skipped, periodic_part(image, guide))


def test_tiled_output_equals_the_whole_image():
    image = batch(fringes(4, 0.3) * (X < 100) + WHITE)
    whole, tile = periodic_part(image), periodic_part(image[..., WINDOW_STEP:, WINDOW_STEP:])
    torch.testing.assert_close(
        tile[..., 2 * WINDOW_STEP :, 2 * WINDOW_STEP :], whole[..., 3 * WINDOW_STEP :, 3 * WINDOW_STEP :]
    )


@pytest.mark.slow
@torch.no_grad()
def test_exported_networks_keep_periodic_structure():
    torch.manual_seed(0)
    network = MeanNetwork(8, (1, 2), 1, keep_periodic=True).eval()
    torch.nn.init.normal_(network.exit.weight, std=0.1)
    image = batch(fringes(3, 0.3) + WHITE)[..., :72, :104]  # no multiples of the distance between windows
    expected = network(image)
    assert (expected - image + network.residual(image)).std() > 0.05
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # TorchScript is deprecated, but the BioImage Model Zoo needs it
        traced = torch.jit.trace(network, image[..., :64, :64])
    torch.testing.assert_close(traced(image), expected)
    torch.testing.assert_close(torch.export.export(network, (image,)).module()(image), expected)


@pytest.mark.parametrize("guided", [False, True])
@pytest.mark.parametrize("shape", [(16, 32), (21, 37)])
def test_windows_add_up_to_the_image_if_every_frequency_passes(shape, guided, monkeypatch):
    monkeypatch.setattr(periodic, "_peak_gains", torch.ones_like)
    image = batch(WHITE[: shape[0], : shape[1]])
    torch.testing.assert_close(periodic_part(image, 2 * image if guided else None), image)


def test_power_of_the_guide_is_measured_in_tapered_windows_and_averaged_over_nine(monkeypatch):
    monkeypatch.setattr(periodic, "_peak_gains", gains := Mock(side_effect=torch.ones_like))
    guide = WHITE[:21, :37]
    periodic_part(batch(0 * guide), batch(guide))
    taper = np.sin(np.linspace(1, 63, 32) * np.pi / 64)
    windows = sliding_window_view(np.pad(guide, ((16, 27), (16, 27))), (32, 32))[::16, ::16]
    powers = np.abs(np.fft.rfft2(windows * np.outer(taper, taper))) ** 2
    expected = uniform_filter(powers, (3, 3, 1, 1), mode="constant")
    np.testing.assert_allclose(gains.call_args.args[0][0], expected, rtol=1e-3, atol=1e-3)


def test_background_is_the_larger_mean_of_six_frequencies_along_either_axis():
    power = np.abs(np.fft.fft2(WHITE[:32, :32])) ** 2
    means = [np.mean([np.roll(power, n, axis) for n in (-4, -3, -2, 2, 3, 4)], 0) for axis in (0, 1)]
    background = periodic._background_power(batch(power[:, :17]))[0, 0]
    np.testing.assert_allclose(background, np.maximum(*means)[:, :17], rtol=1e-5)


@pytest.mark.parametrize(("ratio", "passed"), [(4.9, 0), (5.3, 0.1), (6.5, 0.5), (20, 1)])
def test_peak_and_its_adjacent_frequencies_get_wiener_gains(ratio, passed):
    power = torch.full((1, 32, 17), 3.0)
    power[0, 8:11:2, 5:8:2] = 6  # the diagonal neighbours raise each other's background to 3.5
    power[0, 9, 6] = 3 * ratio
    expected = torch.zeros_like(power)
    expected[0, 8:11:2, 5:8:2] = passed * (1 - 3.5 / 6)
    expected[0, 9, 6] = passed * (1 - 1 / ratio)
    torch.testing.assert_close(periodic._peak_gains(power), expected)
    assert periodic._may_have_peak(power).tolist() == [passed > 0]


@pytest.mark.parametrize(
    ("frequency", "passes"), [((14, 3), True), ((15, 3), False), ((3, 14), True), ((3, 15), False)]
)
def test_peaks_near_the_nyquist_frequency_do_not_pass(frequency, passes):
    power = torch.ones(32, 17)
    power[frequency] = 100
    assert periodic._peak_gains(power).any() == passes


def test_quick_test_for_peaks_is_exact_under_autocast():
    power = torch.ones(2, 32, 17)
    power[:, 9, 6] = torch.tensor([4.999, 5.001])
    with torch.autocast("cpu", torch.bfloat16):
        assert periodic._may_have_peak(power).tolist() == [False, True]
