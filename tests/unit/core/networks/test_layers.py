"""The layers of the native network, and the shortcuts that must not change their results."""

import pytest
import torch
import torch.nn.functional as F
from random_weights import randomised
from torch.testing import assert_close

from emdiffuse.core.batch import Batch
from emdiffuse.core.networks import layers
from emdiffuse.core.networks.native import NativeNetwork

SMALL = {"channels": 8, "multipliers": (1,), "blocks": 1}
pytestmark = pytest.mark.usefixtures("seeded")


@pytest.mark.parametrize("mode", [torch.enable_grad, torch.inference_mode])
def test_pixels_are_regrouped_as_by_pytorch(mode):
    x = torch.randn(2, 4, 6, 10)
    with mode():
        regrouped = layers.space_to_depth(x)
    assert regrouped.equal(F.pixel_unshuffle(x, 2))
    assert regrouped.is_contiguous(memory_format=torch.channels_last)
    assert layers.depth_to_space(x).equal(F.pixel_shuffle(x, 2))
    assert_close(layers.halve(x), F.avg_pool2d(x, 2))


@pytest.mark.parametrize("dtype", [torch.float32, torch.float16])
def test_norm_counts_omitted_channels_as_zero_and_keeps_blank_pixels(dtype):
    x = torch.tensor([[6e3, 0], [8e3, 0]], dtype=dtype).view(1, 2, 1, 2)
    assert_close(layers.PixelNorm(4)(x)[0, :, 0], torch.tensor([[1.2, 0], [1.6, 0]]))


@pytest.mark.parametrize("training", [False, True])
@pytest.mark.parametrize("outputs", [5, 7])
def test_block_treats_omitted_channels_as_zero(outputs, training):
    block, x, embedding = (
        randomised(layers.NativeBlock(5, outputs, 3)),
        torch.randn(2, 5, 4, 6),
        torch.randn(2, 3),
    )
    x[:, 3:] = 0
    expected = block(x, embedding)
    with torch.set_grad_enabled(training):
        assert_close(block(x[:, :3], embedding), expected)


def test_new_layers_add_nothing():
    block, x = layers.NativeBlock(4, 4, 3), torch.randn(2, 4, 4, 6)
    assert_close(block(x, torch.randn(2, 3)), x + block.conv2.bias[:, None, None])
    network = NativeNetwork(**SMALL, sees_removed=True, detail_channels=8)
    batch = Batch.of_gaps(torch.randn(1, 8, 8, 8), torch.tensor([0.5]), 2)
    assert not network(torch.randn(batch.shape), torch.tensor([0.5]), *batch).any()


@pytest.mark.parametrize("noisy", [False, True])
def test_head_gives_the_same_slices_in_chunks_and_in_a_larger_batch(noisy, monkeypatch):
    monkeypatch.setattr(layers, "CPU_CHUNK_ACTIVATIONS", 1)
    head, features, embedding = randomised(layers.Head(6, 5)), torch.randn(2, 6, 7, 9), torch.randn(3, 5)
    slices, gaps = torch.randn(3, 4, 7, 9) if noisy else None, torch.zeros(3, dtype=torch.long)
    expected = head(features, slices, embedding, gaps)
    with torch.no_grad():
        assert_close(head(features[:1], slices, embedding, gaps), expected)


def test_compiled_network_computes_absent_slices_without_changing_the_others(monkeypatch):
    network = randomised(NativeNetwork(**SMALL))
    batch = Batch.of_gaps(torch.randn(2, 4, 4, 6), torch.tensor([0.25, 0.5, torch.nan]), 4)
    inputs = (torch.randn(batch.shape), torch.tensor([0.3, 0.5]), *batch)
    eager = network(*inputs)
    monkeypatch.setattr(torch.compiler, "is_compiling", lambda: True)
    compiled = network(*inputs)
    assert_close(compiled[:, :2], eager[:, :2])
    assert compiled[:, 2].all() and not eager[:, 2].any()


def test_flow_at_pure_noise_is_what_a_separate_mean_network_removes():
    network = NativeNetwork(1, **SMALL, residual_scale=0.5, mean=SMALL).eval()
    network.mean.forward = lambda images: images - 3
    batch = Batch.of_images(torch.randn(1, 1, 4, 6))
    assert_close(network(batch.condition, torch.zeros(1), *batch), torch.full(batch.shape, 6.0))
