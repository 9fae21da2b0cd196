"""The mean network layer by layer, and how the later steps of the reverse process adapt it."""

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from scipy.ndimage import correlate
from torch.testing import assert_close

from emdiffuse.core.networks import mean
from emdiffuse.core.networks.reverse import LowRankAdapter, ReverseNetwork

SIZES = {"channels": 4, "multipliers": (1, 2), "blocks": 1}


@pytest.fixture(autouse=True)
def _seeded():
    with torch.random.fork_rng([]):
        torch.manual_seed(0)
        yield


def randomised(module):
    for parameter in module.parameters():
        torch.nn.init.normal_(parameter, std=0.15)
    return module


@pytest.mark.parametrize("training", [False, True])
def test_mean_network_is_a_unet_with_added_skips_and_modulated_blocks(training):
    network, image = randomised(mean.MeanNetwork(**SIZES)), torch.randn(2, 1, 8, 12)
    modulations = torch.randn(4, 2)

    def block(stage, h, number):
        scale, shift = modulations[number]
        return h + stage[0].conv2(F.relu(scale * stage[0].conv1(h) + shift))

    with torch.no_grad():
        network.entry.weight -= network.entry.weight.mean((1, 2, 3), keepdim=True)
    fine = network.entry(F.pad(F.pixel_unshuffle(image, 2), [1] * 4, "replicate"))
    fine = block(network.down[0], fine, 0)
    coarse = block(network.up[1], block(network.down[1], network.narrow[0](fine), 1), 2)
    expected = F.pixel_shuffle(network.exit(block(network.up[0], fine + network.widen[0](coarse), 3)), 2)

    assert network.block_sizes == [(2, 4), (4, 8), (4, 8), (2, 4)]
    with torch.set_grad_enabled(training):
        assert_close(network.residual(image + 3, modulations), expected, atol=1e-4, rtol=0)


@pytest.mark.parametrize(("keep_periodic", "removed"), [(False, 1), (True, 0.75)])
def test_periodic_part_of_the_noise_is_put_back_on_request(keep_periodic, removed, monkeypatch):
    monkeypatch.setattr(mean, "periodic_part", lambda noise: noise / 4)
    network = randomised(mean.MeanNetwork(**SIZES, keep_periodic=keep_periodic))
    image = torch.randn(1, 1, 8, 12)
    assert_close(network(image), image - removed * network.residual(image))


def test_new_block_keeps_the_variance_in_its_first_layer_and_adds_little():
    block = mean.PlainBlock(32)
    assert block.conv1.weight.std().item() == pytest.approx((2 / 288) ** 0.5, rel=0.03)
    assert block.conv2.weight.std().item() == pytest.approx(0.1 / 288**0.5, rel=0.03)


def test_octave_bands_are_differences_of_ever_wider_binomial_filters():
    image = torch.randn(1, 1, 9, 11)
    smooth = [image[0, 0].numpy()]
    for taps in ([1, 2, 1], [1, 0, 2, 0, 1], [1, 0, 0, 0, 2, 0, 0, 0, 1]):
        smooth.append(correlate(smooth[-1], np.outer(taps, taps) / 16, mode="nearest"))
    bands = torch.cat(mean.octave_bands(image, 3))[:, 0]
    np.testing.assert_allclose(bands, -np.diff(smooth, axis=0), atol=1e-5)


@pytest.mark.parametrize(("rank", "used"), [(2, 2), (9, 4)])
def test_adapter_starts_without_effect_and_trains_only_its_correction(rank, used):
    kernel = torch.randn(4, 3, 2, 2, requires_grad=True)
    adapter = LowRankAdapter(kernel, rank)
    mixture = adapter.mixture.view(4, used)
    assert adapter(kernel).equal(kernel) and adapter.mixture.shape == (4, used, 1, 1)
    assert_close(mixture.T @ mixture, torch.eye(used))
    adapted = randomised(adapter)(kernel)
    assert_close(adapted, kernel + torch.einsum("or,riyx->oiyx", mixture, adapter.filters))
    adapted.sum().backward()
    assert kernel.grad is None


def test_blocks_are_scaled_by_the_time_and_shifted_by_the_local_noise():
    network, noise = randomised(ReverseNetwork(SIZES, 0.5, 0)), torch.rand(1, 1, 8, 12)
    modulations = network.modulations(torch.tensor([1 / 8]), noise)
    for (scale, shift), layer, stride in zip(modulations, network.timing, (2, 4, 4, 2), strict=True):
        gain, offset = (layer.weight @ torch.tensor([4, 0.5, -3])).view(2, 1, -1, 1, 1)
        assert_close(scale, 1 + gain)
        assert_close(shift, offset * F.avg_pool2d(noise, stride))


@pytest.mark.parametrize("scans", [0, 1, 3])
def test_scans_of_a_batch_get_the_mean_network_and_later_states_the_adapted_one(scans):
    network = randomised(ReverseNetwork(SIZES, 0.5, adapter_rank=2))
    state, time, noise = torch.randn(3, 1, 8, 12), torch.tensor([0.5, 0.25, 0.1]), torch.rand(3, 1, 8, 12)
    first = network.mean.residual(state)
    later = network.mean.residual(state, network.modulations(time, noise), network.adapted_kernel)
    progress = (time, noise, torch.arange(3) < scans) if scans else (time, noise)
    assert network.stride == 4 and network.uncertainty.sampler is None
    assert_close(network(state), 2 * first, atol=1e-4, rtol=0)
    assert_close(network(state, *progress), 2 * torch.cat([first[:scans], later[scans:]]), atol=1e-4, rtol=0)


@pytest.mark.parametrize("shape", [(4, 6), (3, 6), (6, 3), (6, 9)])
@torch.no_grad()
def test_output_layer_is_a_plain_convolution_at_even_and_odd_sizes(shape):
    features, kernel = torch.randn(2, 5, *shape), torch.randn(4, 5, 3, 3)
    expected = F.conv2d(features, kernel, padding=1)
    assert_close(mean._output_convolution(features, kernel), expected, atol=1e-4, rtol=0)
