"""Each kind of network is built with its settings, and gets its process and its loss."""

from math import nan
from unittest.mock import Mock

import pytest
import torch

from emdiffuse.config import Training
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.core.published import JointProcess, PublishedProcess
from emdiffuse.core.reverse import ReverseProcess
from emdiffuse.models import processes
from emdiffuse.models.networks.build import build_network, copy_into_deeper_network, to_channels_last
from emdiffuse.models.specs import NativeSpec, Unet3dSpec, UnetSpec
from emdiffuse.runtime.errors import ConfigError

LEVELS = {"multipliers": (1,), "blocks": 1}
SMALL = {"channels": 8, **LEVELS}
UNET = {"base_channels": 8, **LEVELS}
BLIND = NativeSpec(conditions=1, residual_scale=0.5, blind_spot=(1, 2), **SMALL)
REVERSE = NativeSpec(conditions=1, residual_scale=0.5, mean=SMALL, uncertainty=True, reverse_process=True)
JOINT = Unet3dSpec(in_channels=7, residual_scale=0.5, **UNET)


@pytest.mark.parametrize(
    ("spec", "loss", "in_training", "afterwards"),
    [
        (BLIND, "even", NativeProcess(0.5, 0.25, (1, 2), even=True), NativeProcess(0.5, blind_spot=(1, 2))),
        (REVERSE, "even", ReverseProcess(0.5, 0.25, even=True), ReverseProcess(0.5)),
        (JOINT, "mse", NativeProcess(0.5, 0.25), NativeProcess(0.5)),
        (Unet3dSpec(out_channels=2, **UNET), "difficulty", JointProcess(True), JointProcess(True)),
        (UnetSpec(in_channels=2, **UNET), "mse", PublishedProcess(False), PublishedProcess(False)),
    ],
)
def test_process_suits_the_network(spec, loss, in_training, afterwards):
    training = Training(loss=loss, mean_share=0.25)
    assert processes.new_process(build_network(spec), training) == in_training
    assert processes.process_of(Mock(network=spec)) == afterwards


def test_noisy_targets_train_only_the_mean():
    assert processes.new_process(build_network(BLIND), Training(mean_share=0.25), noisy=True).mean_share == 1


def test_loss_of_a_plugin_gets_the_present_slices_with_zeros_where_the_target_is_unknown(monkeypatch):
    function = Mock(return_value=torch.tensor(7.0))
    monkeypatch.setattr(processes, "LOSSES", Mock(built_in=(), load=lambda name: function))
    loss = processes.loss_function("mine", Mock())
    target = torch.tensor([[1, nan], [nan, nan], [3, 4]]).view(1, 3, 1, 2)
    assert loss(torch.full_like(target, 5), target) == 7
    assert [images.tolist() for images in function.call_args.args] == [
        [[[[5, 0]]], [[[5, 5]]]],
        [[[[1, 0]]], [[[3, 4]]]],
    ]
    for function.return_value in (7.0, torch.ones(2)):
        with pytest.raises(ConfigError, match="'mine' must return a tensor with a single number"):
            loss(target, target)


def test_checkpointing_reaches_the_network():
    assert build_network(BLIND, checkpointing=True).checkpointing
    assert build_network(JOINT, checkpointing=True).unet.checkpointing


def test_layout_for_gpus_follows_the_dimensions_of_the_kernels():
    flat, deep = to_channels_last(torch.nn.Conv2d(2, 3, 2)), to_channels_last(torch.nn.Conv3d(2, 3, 2))
    assert flat.weight.stride(1) == deep.weight.stride(1) == 1


@pytest.mark.parametrize("with_mean", [False, True])
def test_mean_network_is_copied_into_a_deeper_network_on_request(with_mean):
    small, large = (NativeNetwork(1, 8, (1,), blocks, mean=SMALL) for blocks in (1, 2))
    copy_into_deeper_network(small, large, with_mean)
    assert large.mean.entry.weight.equal(small.mean.entry.weight) == with_mean
