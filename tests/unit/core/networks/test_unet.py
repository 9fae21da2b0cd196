"""The U-Net: equal to the published one to 1e-5, and in any size."""

import hashlib

import pytest
import torch
import torch.nn.functional as F
from torch.testing import assert_close

from benchmarks.support.plain_unet import PlainUNet, random_weights
from emdiffuse.core.networks import unet
from emdiffuse.core.networks.unet import (
    GroupNorm,
    UNet,
)
from emdiffuse.models.networks.build import build_network
from emdiffuse.models.networks.precision import autocast_for
from emdiffuse.models.specs import UnetSpec

PUBLISHED = {
    "2d": (
        {"in_channels": 2},
        15_677_345,
        326,
        "fce0ba98caf4633ecc8b4613220cec56acfbb9eea98c3bd410aa90454ec108f5",
    ),
    "vem": (
        {"in_channels": 3, "slice_index": True},
        16_615_873,
        330,
        "93abbbc7ca1603f3777e2980d11b1c8fc28dbe335c29729d05034a2511708a03",
    ),
}
SMALL = {"in_channels": 2, "base_channels": 16, "multipliers": (1, 2), "blocks": 1, "head_channels": 16}


def filled(network, seed=0):
    shapes = {name: list(tensor.shape) for name, tensor in network.state_dict().items()}
    network.load_state_dict(random_weights(shapes, seed))
    return network.eval()


def arguments(network, *shape, seed=1):
    generator = torch.Generator().manual_seed(seed)
    inputs = [torch.randn(shape, generator=generator), torch.rand(shape[0], generator=generator)]
    if network.channel_embed is not None:
        inputs.append(torch.arange(shape[0]))
    return inputs


def relative(result, expected):
    return ((result - expected).norm() / expected.norm()).item()


@pytest.mark.parametrize("kind", PUBLISHED)
def test_parameter_names_and_shapes_match_the_published_network(kind):
    kwargs, parameters, entries, digest = PUBLISHED[kind]
    with torch.device("meta"):
        state = UNet(**kwargs).state_dict()
    lines = "\n".join(sorted(f"{name} {list(tensor.shape)}" for name, tensor in state.items()))
    assert sum(tensor.numel() for tensor in state.values()) == parameters
    assert len(state) == entries
    # hash of the sorted lines "name [shape]" of the published checkpoint
    assert hashlib.sha256(lines.encode()).hexdigest() == digest


@pytest.mark.slow
@pytest.mark.each_value_once
@pytest.mark.parametrize("images", [1, 3])
@pytest.mark.parametrize("kind", PUBLISHED)
def test_unet_equals_its_reference_implementation(kind, images):
    kwargs = PUBLISHED[kind][0]
    network = filled(UNet(**kwargs))
    inputs = arguments(network, images, kwargs["in_channels"], 32, 48)
    with torch.no_grad():
        expected = PlainUNet(network.state_dict())(*inputs)
        assert relative(network(*inputs), expected) < 1e-5
    assert relative(network(*inputs).detach(), expected) < 1e-5  # with autograd
    with torch.inference_mode():
        assert relative(network(*inputs), expected) < 1e-5
    assert expected.std() > 0.1


def test_narrower_network_with_a_slice_index_equals_the_reference_implementation():
    network = filled(UNet(3, base_channels=16, slice_index=True))
    assert {module.num_groups for module in network.modules() if isinstance(module, GroupNorm)} == {16}
    inputs = arguments(network, 2, 3, 8, 16)
    with torch.no_grad():
        assert relative(network(*inputs), PlainUNet(network.state_dict())(*inputs)) < 1e-5


def test_group_norm_is_exact_on_large_images_far_from_zero():
    norm = filled(GroupNorm(4, 8))
    x = torch.randn(2, 8, 256, 256, generator=torch.Generator().manual_seed(0)) + 30
    scale, shift = torch.randn(2, 2, 8, generator=torch.Generator().manual_seed(1)).unbind(0)
    double = torch.nn.GroupNorm(4, 8, dtype=torch.float64)
    double.load_state_dict(norm.state_dict())
    expected = (double(x.double()) * (1 + scale[..., None, None]) + shift[..., None, None]).detach()
    for layout in (torch.contiguous_format, torch.channels_last):
        with torch.no_grad():
            result = norm(x.contiguous(memory_format=layout), (scale, shift))
        assert relative(result.double(), expected) < 3e-6
        assert result.is_contiguous(memory_format=layout)


@pytest.mark.slow
@pytest.mark.parametrize("checkpointing", [False, True])
def test_gradients_equal_the_reference_implementation(checkpointing):
    network = filled(UNet(2, base_channels=16, checkpointing=checkpointing)).train()
    inputs = arguments(network, 2, 2, 16, 16)
    network(*inputs).square().mean().backward()

    weights = {name: tensor.clone().requires_grad_() for name, tensor in network.state_dict().items()}
    PlainUNet(weights)(*inputs).square().mean().backward()
    size = torch.stack([tensor.grad.norm() for tensor in weights.values()]).norm()
    for name, parameter in network.named_parameters():
        error = (parameter.grad - weights[name].grad).norm()
        assert error <= 1e-4 * weights[name].grad.norm() + 1e-6 * size, name


def test_dropout_is_active_only_in_training():
    network = filled(UNet(**SMALL, dropout=0.5))
    inputs = arguments(network, 1, 2, 8, 8)
    with torch.no_grad():
        assert torch.equal(network(*inputs), network(*inputs))
        network.train()
        assert not torch.equal(network(*inputs), network(*inputs))


@pytest.mark.parametrize(
    ("channels", "multipliers"), [(8, [1]), (16, [1]), (8, [1, 2]), (8, [1, 13]), (40, [1])]
)
def test_unet_runs_with_any_width_at_its_attention(channels, multipliers):
    network = filled(UNet(2, base_channels=channels, multipliers=multipliers, blocks=1))
    output = network(*arguments(network, 1, 2, 8, 8))
    assert output.shape == (1, 1, 8, 8) and output.isfinite().all()


def test_inputs_are_not_overwritten():
    network = filled(UNet(**SMALL))
    inputs = arguments(network, 1, 2, 8, 8)
    inputs[0] = inputs[0].contiguous(memory_format=torch.channels_last)
    before = inputs[0].clone()
    with torch.no_grad():
        network(*inputs)
    assert torch.equal(inputs[0], before)


@pytest.mark.parametrize("slices", [1, 5])
def test_unet_3d_accepts_any_number_of_slices(slices):
    network = filled(UNet(**SMALL, dims=3))
    assert network.input_blocks[0][0].weight.shape == (16, 2, 3, 3, 3)
    inputs = arguments(network, 2, 2, slices, 8, 12)
    with torch.no_grad():
        output = network(*inputs)
    assert output.shape == (2, 1, slices, 8, 12)
    assert relative(network(*inputs).detach(), output) < 1e-5


def test_unet_3d_restores_slices_jointly():
    network = filled(UNet(**SMALL, dims=3))
    x, gamma = arguments(network, 1, 2, 5, 8, 8)
    with torch.no_grad():
        before = network(x, gamma)
        x[:, :, 4] += 1
        assert not torch.allclose(network(x, gamma)[:, :, 0], before[:, :, 0])


def test_invalid_network_arguments_give_clear_errors():
    network = UNet(**SMALL)
    with pytest.raises(ValueError, match="no slice index"):
        network(torch.zeros(1, 2, 8, 8), torch.zeros(1), torch.zeros(1))
    with pytest.raises(ValueError, match=r"index.*missing"):
        UNet(**SMALL, slice_index=True)(torch.zeros(1, 2, 8, 8), torch.zeros(1))
    with pytest.raises(ValueError, match="dimensions"):
        UNet(2, dims=4)


def test_build_network_passes_the_arguments_on():
    spec = UnetSpec(**SMALL, out_channels=2)
    assert build_network(spec)(torch.zeros(1, 2, 8, 8), torch.zeros(1)).shape == (1, 2, 8, 8)


def test_precision_follows_the_device():
    autocast, scaler = autocast_for("cpu")
    assert not scaler.is_enabled()
    network = filled(UNet(**SMALL))
    inputs = arguments(network, 2, 2, 8, 8)
    with torch.no_grad():
        expected = network(*inputs)
        with autocast:
            assert torch.equal(network(*inputs), expected)
        with autocast_for("cpu", "bfloat16")[0]:
            rough = network(*inputs)
    assert rough.dtype == torch.bfloat16
    assert 1e-5 < relative(rough.float(), expected) < 0.05
    with pytest.raises(ValueError, match="'int8'"):
        autocast_for("cpu", "int8")


def random(*shape):
    return torch.randn(shape, generator=torch.Generator().manual_seed(0))


@pytest.mark.parametrize("shape", [(2, 5, 3, 4), (2, 5, 2, 3, 4)])
def test_local_norm_standardises_the_channels_of_each_pixel(shape):
    x, (scale, shift) = random(*shape), random(2, 2, 5)
    standard = (x - x.mean(1, keepdim=True)) / (x.var(1, correction=0, keepdim=True) + 1e-5).sqrt()
    norm, per_channel = unet.ChannelNorm(5), (2, 5, *[1] * (len(shape) - 2))
    assert_close(norm(x), standard)
    assert_close(norm(x, (scale, shift)), standard * (1 + scale.view(per_channel)) + shift.view(per_channel))


@pytest.mark.parametrize("training", [False, True])
def test_group_norm_equals_that_of_pytorch_also_on_faint_images(training):
    norm, x, (scale, shift) = filled(unet.GroupNorm(2, 6)), 0.003 * random(2, 6, 3, 4), random(2, 2, 6)
    expected = F.group_norm(x, 2, norm.weight, norm.bias)
    with torch.set_grad_enabled(training):
        assert_close(norm(x), expected)
        assert_close(
            norm(x, (scale, shift)), expected * (1 + scale[..., None, None]) + shift[..., None, None]
        )


def test_volumes_are_resampled_only_in_the_plane():
    volume = random(1, 2, 3, 4, 6)
    enlarged = unet.upsample_by_two(volume)
    assert enlarged.equal(volume.repeat_interleave(2, 3).repeat_interleave(2, 4))
    assert_close(unet.downsample_by_two(enlarged), volume)


@pytest.mark.parametrize(
    ("shape", "message"),
    [
        ((1, 2, 6, 8), "multiples of 4, not 6 x 8"),
        ((1, 2, 8, 6), "multiples of 4, not 8 x 6"),
        ((2, 8, 8), "a 2-D network takes images of 4 axes, not 3"),
    ],
)
def test_image_that_does_not_fit_the_levels_is_refused(shape, message):
    with torch.device("meta"):
        network = unet.UNet(2, base_channels=8, multipliers=(1, 1, 1), blocks=1)
    with pytest.raises(ValueError, match=message):
        network(torch.zeros(shape), torch.zeros(1))
