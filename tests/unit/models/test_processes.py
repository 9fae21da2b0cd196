"""The processes and the losses with which networks are trained."""

from math import nan
from unittest.mock import Mock

import pytest
import torch

from emdiffuse.config import Training
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.models import processes
from emdiffuse.models.networks.build import build_network, copy_into_deeper_network
from emdiffuse.models.specs import NativeSpec
from emdiffuse.runtime.errors import ConfigError

LEVELS = {"multipliers": (1,), "blocks": 1}
SMALL = {"channels": 8, **LEVELS}
BLIND = NativeSpec(conditions=1, residual_scale=0.5, blind_spot=(1, 2), **SMALL)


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


@pytest.mark.parametrize("with_mean", [False, True])
def test_mean_network_is_copied_into_a_deeper_network_on_request(with_mean):
    small, large = (NativeNetwork(1, 8, (1,), blocks, mean=SMALL) for blocks in (1, 2))
    copy_into_deeper_network(small, large, with_mean)
    assert large.mean.entry.weight.equal(small.mean.entry.weight) == with_mean
