"""The filter that finds periodic structure in what a denoiser removed."""

import numpy as np
import pytest
import torch
from random_weights import randomised
from scipy.ndimage import gaussian_filter

from emdiffuse.core.networks.mean import MeanNetwork
from emdiffuse.core.networks.periodic import WINDOW_STEP, periodic_part
from emdiffuse.models.graphs import onnx_graph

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


@torch.no_grad()
@pytest.mark.usefixtures("seeded")
def test_denoiser_that_keeps_periodic_structure_puts_it_back():
    network = randomised(MeanNetwork(8, (1,), 1))
    image = batch(fringes(3, 0.3) + WHITE)[..., :48, :64]
    plain = network(image)
    network.keep_periodic = True
    torch.testing.assert_close(network(image), plain + periodic_part(image - plain), atol=1e-3, rtol=0)


@pytest.mark.slow
@torch.no_grad()
def test_exported_networks_keep_periodic_structure():
    from onnxruntime import InferenceSession

    torch.manual_seed(0)
    network = MeanNetwork(8, (1, 2), 1, keep_periodic=True).eval()
    torch.nn.init.normal_(network.exit.weight, std=0.1)
    image = batch(fringes(3, 0.3) + WHITE)[..., :72, :104]  # no multiples of the distance between windows
    expected = network(image)
    assert (expected - image + network.residual(image)).std() > 0.05
    graph = InferenceSession(onnx_graph(network, image[..., :64, :64]))
    np.testing.assert_allclose(graph.run(None, {"input": image.numpy()})[0], expected, atol=1e-4)
    torch.testing.assert_close(torch.export.export(network, (image,)).module()(image), expected)
