"""The inputs of the 3-D U-Net, and the parts of the U-Net that only it or the published volume model use."""

from math import pi

import pytest
import torch
import torch.nn.functional as F
from torch.testing import assert_close

from benchmarks.support.plain_unet import PlainUNet, random_weights
from emdiffuse.core.batch import Batch
from emdiffuse.core.networks import unet
from emdiffuse.core.networks.joint import JointNetwork


def random(*shape):
    return torch.randn(shape, generator=torch.Generator().manual_seed(0))


def filled(module):
    shapes = {name: list(tensor.shape) for name, tensor in module.state_dict().items()}
    module.load_state_dict(random_weights(shapes, seed=0))
    return module


def test_joint_network_gives_seven_channels_and_the_time_to_a_local_unet():
    network = JointNetwork(0.25, in_channels=7, base_channels=8, multipliers=(1,), blocks=1, dims=3)
    assert not any(isinstance(part, unet.GroupNorm | unet.AttentionBlock) for part in network.modules())
    assert network.unet.out[2].weight.is_contiguous(memory_format=torch.channels_last_3d)
    calls = []
    filled(network).unet.register_forward_hook(lambda _, inputs, output: calls.append((*inputs, output)))
    slices = torch.tensor([0.0, 1, 5, 2]).view(1, 4, 1, 1).expand(1, 4, 2, 3)
    batch = Batch.of_gaps(slices, torch.tensor([0.25, torch.nan]), 4, thickness=0.5)

    flow = network(torch.full(batch.shape, 9.0), torch.tensor([0.25]), *batch)

    ((channels, time, output),) = calls
    assert channels[0, :, :, 0, 0].T.tolist() == [[4, 2, 8, -6, -1, 0.5, 9], [2, 2, 8, -6, 2, 0.5, 9]]
    assert time.item() == pytest.approx(100 * pi / 6)
    assert flow.equal(output.squeeze(1))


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


def test_slice_index_is_embedded_after_the_level():
    network = filled(unet.UNet(3, base_channels=8, multipliers=(1,), blocks=1, slice_index=True))
    plain, gamma, index = PlainUNet(network.state_dict()), torch.tensor([0.2, 0.7]), torch.tensor([3, 1])
    parts = plain.mlp("cond_embed", plain.waves(gamma)), plain.mlp("channel_embed", plain.waves(index))
    assert_close(network._embed(gamma, index), torch.cat(parts, 1))
    assert not unet.UNet(2, base_channels=8, multipliers=(1,), blocks=1)(random(2, 2, 3, 5), gamma).any()


@pytest.mark.parametrize(("channels", "heads"), [(8, 1), (56, 1), (64, 2), (104, 2), (120, 3)])
def test_attention_has_as_many_heads_as_divide_its_channels(channels, heads):
    assert unet.AttentionBlock(channels, head_channels=32, groups=8).heads == heads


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
