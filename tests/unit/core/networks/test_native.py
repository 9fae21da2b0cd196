"""The native network: local, equivariant to its grid, blind at pure noise, with any number of slices."""

import pytest
import torch
from plain_native import PlainNative

from benchmarks.support.plain_unet import random_weights
from emdiffuse.core.batch import Batch
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.models.networks.build import copy_into_deeper_network, load_network


@pytest.fixture
def network(small_model):
    return load_network(small_model)


def inputs(size=32, depth=5, count=2, factor=6.0):
    generator = torch.Generator().manual_seed(1)
    x = torch.randn((count, depth, size, size), generator=generator)
    condition = torch.randn((count, 4, size, size), generator=generator)
    positions = (torch.arange(1, depth + 1) / (depth + 1)).expand(count, -1)
    kind = torch.full((count,), factor), torch.zeros(count)
    return x, torch.full((count,), 0.4), condition, positions, *kind


def healthy(**settings):
    network = NativeNetwork(**settings)
    shapes = {name: list(tensor.shape) for name, tensor in network.state_dict().items()}
    network.load_state_dict(random_weights(shapes, seed=0))
    return network


NAN = float("nan")
THICK = [(i - 2.5) / 6 for i in range(9)]
CASES = {
    "image": ({"conditions": 1}, [[0.5]] * 2, [1.0, 1.0], 0.0),
    "no whole factor": ({}, [[8 / 45, 16 / 45, 24 / 45, 32 / 45, 40 / 45]] * 2, [5.625, 5.625], 0.0),
    "two factors": ({}, [[1 / 4, 2 / 4, 3 / 4], [1 / 3, 2 / 3, NAN]], [4.0, 3.0], 0.0),
    "thick slices at the end of a volume": ({}, [THICK] * 2, [6.0, 6.0], 1.0),
    "beyond what is trained": (
        {"factors": (4, 6), "thickness": (0, 0.5)},
        [[0.25, 0.5]] * 2,
        [2.0, 12.0],
        0.9,
    ),
}


@pytest.mark.parametrize("settings, positions, factor, thickness", CASES.values(), ids=CASES.keys())
def test_native_network_equals_its_reference_implementation(settings, positions, factor, thickness):
    """Skipping, caching and overwriting change neither the output nor any gradient."""
    network = healthy(channels=8, residual_scale=0.3, **settings)
    weights = {name: tensor.detach().clone() for name, tensor in network.state_dict().items()}
    for tensor in weights.values():
        tensor.requires_grad_()
    kind = torch.tensor(positions), torch.tensor(factor), torch.full((2,), thickness)
    generator = torch.Generator().manual_seed(1)
    x = torch.randn((2, kind[0].shape[1], 16, 24), generator=generator)
    condition = torch.randn((2, settings.get("conditions", 4), 16, 24), generator=generator)
    gamma = torch.tensor([0.4, 0.0])

    known = {name: settings[name] for name in ("factors", "thickness") if name in settings}
    plain = PlainNative(weights, 0.3, **known)(x, gamma, condition, *kind)
    output = network(x, gamma, condition, *kind)
    with torch.no_grad():
        flow = network.bind(condition, *kind)
        overwriting = [flow(x, gamma), flow(x, gamma)]
    for result in (output, *overwriting):
        torch.testing.assert_close(result, plain, rtol=0, atol=1e-5 * plain.std().item())
    plain.square().mean().backward()
    output.square().mean().backward()
    for name, parameter in network.named_parameters():
        wanted = weights[name].grad
        torch.testing.assert_close(parameter.grad, wanted, rtol=0, atol=1e-4 * wanted.abs().max().item())


@torch.inference_mode()
def test_lower_precision_stays_close_to_float32():
    network = healthy(channels=8).eval()
    flow = network.bind(*inputs()[2:])
    with torch.autocast("cpu", torch.bfloat16):
        lower = network.bind(*inputs()[2:])(*inputs()[:2])
    exact = flow(*inputs()[:2])
    assert (lower - exact).norm() / exact.norm() < 0.03


@torch.inference_mode()
def test_output_ignores_the_noise_at_the_pure_noise_level(network):
    x, _, *known = inputs()
    pure, some = torch.zeros(2), torch.full((2,), 1e-3)
    assert torch.equal(network(x, pure, *known), network(-x, pure, *known))
    assert not torch.equal(network(x, some, *known), network(-x, some, *known))


@pytest.mark.exhaustive
@torch.inference_mode()
def test_slice_changes_smoothly_with_its_position():
    """Halfway, a slice changes about half as much: no position has separate weights."""
    network = healthy(channels=8).eval()
    x, gamma, condition, _, *kind = inputs(depth=1, factor=6.0)

    def at(t):
        return network(x, 0 * gamma, condition, torch.full((2, 1), t), *kind)

    for t in (0.0, 1 / 12, 0.31, 0.5, 0.9):
        near, far = ((at(t + step) - at(t)).norm() for step in (1e-3, 2e-3))
        assert 0 < near < 0.05 * at(t).norm() and far / near == pytest.approx(2, rel=0.05)


def test_one_factor_trains_the_weights_of_all_factors():
    """A step on gaps of 6 has a gradient at every weight: all are trained."""
    network = healthy(channels=8)
    *known, thickness = inputs(depth=5, factor=6.0)
    network(*known, thickness + 0.5).square().mean().backward()
    for name, parameter in network.named_parameters():
        assert parameter.grad is not None and (parameter.grad != 0).float().mean() > 0.95, name


@torch.inference_mode()
def test_tile_equals_the_whole_image(network):
    """Nothing is global: far enough from a tile's edge, its output equals the whole image's."""
    whole = inputs(size=160, count=1)
    tile = tuple(v[:, :, 16:144, 16:144] if v.ndim == 4 else v for v in whole)
    inside, there = network(*tile)[:, :, 40:-40, 40:-40], network(*whole)[:, :, 56:-56, 56:-56]
    assert (inside - there).abs().max() / there.abs().max() < 1e-4


@torch.inference_mode()
@pytest.mark.each_value_once
@pytest.mark.parametrize("blocks", [4, (2, 3, 6)])
@pytest.mark.parametrize("conditions, depth", [(4, 5), (1, 1)])
def test_deepened_network_keeps_its_output(conditions, depth, blocks):
    small = healthy(channels=8, multipliers=(1, 2, 2), conditions=conditions)
    large = healthy(channels=8, multipliers=(1, 2, 2), conditions=conditions, blocks=blocks)
    x, gamma, condition, *rest = inputs(depth=depth)
    arguments = (x, gamma, condition[:, :conditions], *rest)
    copy_into_deeper_network(small, large)
    torch.testing.assert_close(large(*arguments), small(*arguments))
    assert sum(p.numel() for p in large.parameters()) > 1.4 * sum(p.numel() for p in small.parameters())


@pytest.mark.slow
def test_exported_network_equals_the_eager_one(network):
    x, gamma, *rest = inputs()
    with torch.no_grad():
        graph = torch.export.export(network, (x, gamma, *rest)).module()
        torch.testing.assert_close(graph(2 * x, gamma / 2, *rest), network(2 * x, gamma / 2, *rest))


@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.parametrize(("conditions", "channels"), [(1, 8), (1, 16), (3, 32), (4, 8), (4, 88)])
def test_shortcuts_of_inference_give_the_mean_that_was_trained(conditions, channels, count):
    """At some of these widths, the last block has as many inputs as outputs."""
    torch.manual_seed(0)
    network = NativeNetwork(conditions, channels, (1,), 1).eval()
    for parameter in network.parameters():
        torch.nn.init.normal_(parameter, std=0.1)
    positions = torch.tensor([0.25, 0.5, torch.nan] if conditions == 4 else [0.5])
    batch = Batch.of_gaps(torch.randn(count, conditions, 12, 20), positions, 4)
    inputs = (torch.randn(batch.shape), torch.zeros(count), *batch)
    with torch.no_grad():
        inferred = network(*inputs)
    torch.testing.assert_close(inferred, network(*inputs))


@pytest.mark.parametrize("conditions", [4, 8], ids=["slices", "and what was removed"])
@pytest.mark.parametrize("gamma", [0.0, 0.4], ids=["mean", "sample"])
def test_detail_path_sees_what_binning_hides_from_the_trunk(conditions, gamma):
    network = healthy(channels=8, multipliers=(1, 2), blocks=1, detail_channels=8, sees_removed=True).eval()
    x, _, condition, *geometry = inputs(count=1)
    condition = condition.repeat(1, conditions // 4, 1, 1)
    level = torch.full((1,), gamma)
    trunk_outputs = []
    network.last.register_forward_hook(lambda module, arguments, output: trunk_outputs.append(output.clone()))
    network.bypass = None
    chequered = condition.clone()
    chequered[:, :4] += (-1) ** (torch.arange(32) + torch.arange(32)[:, None])
    with torch.no_grad():
        plain, changed = (network(x, level, each, *geometry) for each in (condition, chequered))

    assert network.stride == 8 and trunk_outputs[0].shape[2:] == (8, 8)
    assert not torch.allclose(*trunk_outputs, atol=1e-2, rtol=1e-2), "the detail path informs the trunk"
    torch.testing.assert_close(network(x, level, condition, *geometry), plain, atol=1e-4, rtol=1e-4)

    trunk_outputs.clear()
    with torch.no_grad():
        network.detail.narrow.weight.zero_()
        plain, changed = (network(x, level, each, *geometry) for each in (condition, chequered))
    torch.testing.assert_close(*trunk_outputs, atol=1e-3, rtol=1e-3)
    assert (plain - changed).std() > 0.05 * plain.std()


@torch.no_grad()
def test_network_takes_heavy_noise_that_a_denoiser_removed_for_no_tissue():
    network = healthy(channels=8, multipliers=(1,), blocks=1, sees_removed=True).eval()
    network.removed_entry.weight.zero_()  # so that only the bypass puts anything back
    x, gamma, condition, *geometry = inputs(size=8)

    def put_back(amplitude):
        with_removed = torch.cat([condition, amplitude * condition.sign()], 1)
        change = network(x, gamma, with_removed, *geometry) - network(x, gamma, condition, *geometry)
        return change.std().item()

    assert put_back(0.02) == pytest.approx(2 * put_back(0.01), rel=0.15)
    assert put_back(2) < put_back(0.02) / 2
