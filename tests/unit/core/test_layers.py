"""The layers of the native network, and its inputs for what a denoiser removed, against plain formulas."""

from unittest.mock import Mock

import pytest
import torch
import torch.nn.functional as F
from torch.testing import assert_close

from emdiffuse.core.batch import Batch
from emdiffuse.core.networks import layers
from emdiffuse.core.networks.mean import binomial_filter
from emdiffuse.core.networks.native import NativeNetwork, _estimate_removed_tissue

SMALL = {"channels": 8, "multipliers": (1,), "blocks": 1}


@pytest.fixture(autouse=True)
def _seeded():
    with torch.random.fork_rng([]):
        torch.manual_seed(0)
        yield


def randomised(module):
    for parameter in module.parameters():
        torch.nn.init.normal_(parameter, std=0.2)
    return module.eval()


def recorded_inputs(module):
    calls = []
    module.register_forward_pre_hook(lambda _, inputs: calls.append(inputs))
    return calls


def test_pixels_are_regrouped_as_by_pytorch():
    x = torch.randn(2, 4, 6, 10)
    assert layers.space_to_depth(x).equal(F.pixel_unshuffle(x, 2))
    assert layers.space_to_depth(x).is_contiguous(memory_format=torch.channels_last)
    assert layers.depth_to_space(x).equal(F.pixel_shuffle(x, 2))
    assert_close(layers.halve(x), F.avg_pool2d(x, 2))


@pytest.mark.parametrize("training", [False, True])
def test_activations_are_overwritten_only_without_autograd(training):
    x = torch.ones(1, 2, 1, 1)
    with torch.set_grad_enabled(training):
        results = layers.silu(x), layers.add_in_place(x, x), layers.PixelNorm(2)(x, overwrite=True)
        assert [result is x for result in results] == [not training] * 3
        assert layers.PixelNorm(2)(x) is not x
        assert layers.is_cpu_inference(x) != training
        assert not layers.is_cpu_inference(x.to("meta"))


@pytest.mark.parametrize(
    ("checkpointing", "training", "recomputes"), [(True, True, 1), (True, False, 0), (False, True, 0)]
)
def test_activations_are_recomputed_only_in_training(checkpointing, training, recomputes, monkeypatch):
    monkeypatch.setattr(layers, "checkpoint", checkpoint := Mock())
    with torch.set_grad_enabled(training):
        layers.call_layer(Mock(), checkpointing, torch.ones(1))
    assert [call.kwargs for call in checkpoint.call_args_list] == [{"use_reentrant": False}] * recomputes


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


def test_detail_path_joins_the_widened_trunk_with_fine_features_and_noisy_slices():
    path = randomised(layers.DetailPath(3, 2, 4, trunk_inputs=5, trunk_outputs=6, embedding=7))
    condition, noisy, features = torch.randn(1, 3, 4, 6), torch.randn(1, 2, 4, 6), torch.randn(1, 6, 2, 3)
    assert [tuple(weight.shape) for weight in path.parameters(recurse=True)][:7] == [
        *((4, 3, 3, 3), (4,)),
        (5, 4, 2, 2),
        (4, 2, 1, 1),
        (6,),
        *((6, 4, 2, 2), (4,)),
    ]
    fine, narrowed = path.encode(condition)
    assert_close(fine, F.conv2d(condition, path.entry.weight, path.entry.bias, padding=1))
    assert_close(narrowed, F.conv2d(F.silu(fine), path.narrow.weight, stride=2))
    embedding, joined = torch.randn(1, 7), path.widen(path.norm(features)) + fine
    assert_close(path(features, fine, None, embedding), path.block(joined, embedding))
    expected = path.block(joined + path.noisy_entry(noisy), embedding)
    assert_close(path(features, fine, noisy, embedding), expected)


def test_bypass_sums_the_given_images_by_position_and_local_gate():
    bypass = randomised(layers.Bypass(images=5, channels=6, embedding=7))
    images, features, embedding = torch.randn(2, 3, 4, 8), torch.randn(2, 6, 2, 4), torch.randn(2, 4, 7)
    gates = 2 * bypass.gates(features).sigmoid().repeat_interleave(2, 2).repeat_interleave(2, 3)
    weights = bypass.weights(embedding)[..., None, None]
    expected = sum(weights[:, :, k] * (gates[:, k] * images[:, k])[:, None] for k in range(3))
    assert_close(bypass(images, features, embedding), expected)


@pytest.mark.parametrize("noisy", [False, True])
def test_head_gives_the_same_slices_in_chunks_and_in_a_larger_batch(noisy, monkeypatch):
    monkeypatch.setattr(layers, "CPU_CHUNK_ACTIVATIONS", 1)
    head, features, embedding = randomised(layers.Head(6, 5)), torch.randn(2, 6, 7, 9), torch.randn(3, 5)
    slices, gaps = torch.randn(3, 4, 7, 9) if noisy else None, torch.zeros(3, dtype=torch.long)
    expected = head(features, slices, embedding, gaps)
    with torch.no_grad():
        assert_close(head(features[:1], slices, embedding, gaps), expected)


def test_removed_detail_counts_as_tissue_where_its_local_power_is_low():
    removed = 0.1 * torch.randn(1, 2, 20, 24)
    power = F.avg_pool2d(removed**2, 2)
    for step in (1, 2, 4):
        power = binomial_filter(power, step)
    tissue, gain = _estimate_removed_tissue(removed)
    assert_close(gain, 1 / (1 + power / 0.06**2))
    assert_close(tissue[..., 1::2, ::2], removed[..., 1::2, ::2] * gain)


def test_network_sees_the_removed_tissue_in_its_trunk_its_detail_path_and_its_bypass():
    network = randomised(NativeNetwork(**SMALL, residual_scale=0.5, sees_removed=True, detail_channels=8))
    seen = map(recorded_inputs, (network.removed_entry, network.detail.entry, network.bypass))
    trunk, detail, bypass = seen
    values = torch.tensor([0, 1, 3, 7, 0.06, 0, 0, -0.12])  # the Wiener gains are 1/2, 1, 1 and 1/5
    batch = Batch.of_gaps(values.view(1, 8, 1, 1).expand(1, 8, 8, 12), torch.tensor([0.25, 0.5]), 4)
    network(torch.zeros(batch.shape), torch.zeros(1), *batch)

    def channels(calls):
        return calls[0][0][0, :, 0, 0].tolist()

    assert channels(trunk) == pytest.approx([2] * 4 + [0] * 8 + [-1.6] * 4 + [2, 0, 0, 3.2], abs=1e-5)
    assert channels(detail)[::4] == pytest.approx([0, 1, 3, 7, 4, 0.5, 0, 0, -0.4])
    assert channels(bypass) == pytest.approx([2, 4, 8, 0.06, 0, 0, -0.048])


def test_bypass_and_head_get_the_same_embedding_of_each_slice():
    network = randomised(NativeNetwork(**SMALL, sees_removed=True))
    head, bypass = recorded_inputs(network.head), recorded_inputs(network.bypass)
    batch = Batch.of_gaps(torch.randn(2, 4, 4, 6), torch.tensor([0.25, 0.5, 0.75]), 4)
    network(torch.zeros(batch.shape), torch.tensor([0, 0.5]), *batch)
    assert_close(bypass[0][2].flatten(0, 1), head[0][2])


def test_compiled_network_computes_absent_slices_without_changing_the_others(monkeypatch):
    network = randomised(NativeNetwork(**SMALL))
    batch = Batch.of_gaps(torch.randn(2, 4, 4, 6), torch.tensor([0.25, 0.5, torch.nan]), 4)
    inputs = (torch.randn(batch.shape), torch.tensor([0.3, 0.5]), *batch)
    eager = network(*inputs)
    monkeypatch.setattr(torch.compiler, "is_compiling", lambda: True)
    compiled = network(*inputs)
    assert_close(compiled[:, :2], eager[:, :2])
    assert compiled[:, 2].all() and not eager[:, 2].any()


@pytest.mark.parametrize(("conditions", "draws_residuals"), [(1, True), (4, False)])
def test_only_networks_for_images_draw_residuals(conditions, draws_residuals):
    network = NativeNetwork(conditions, **SMALL, uncertainty=True)
    assert (network.uncertainty.sampler is not None) == draws_residuals
    assert network.entry.weight.is_contiguous(memory_format=torch.channels_last)


def test_last_block_is_half_as_wide_again_as_the_first():
    assert NativeNetwork(**SMALL).head.exit.in_channels == 12


def test_flow_at_pure_noise_is_what_a_separate_mean_network_removes():
    network = NativeNetwork(1, **SMALL, residual_scale=0.5, mean=SMALL).eval()
    network.mean.forward = lambda images: images - 3
    batch = Batch.of_images(torch.randn(1, 1, 4, 6))
    assert_close(network(batch.condition, torch.zeros(1), *batch), torch.full(batch.shape, 6.0))
