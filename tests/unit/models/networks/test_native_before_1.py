"""Models from before version 1 keep the shapes of their weights and the inputs that they were trained on."""

from math import nan, pi

import pytest
import torch
import torch.nn.functional as F
from torch.testing import assert_close

from emdiffuse.core.batch import Batch
from emdiffuse.models.networks.build import build_network
from emdiffuse.models.specs import FirstNativeSpec

SIZES = {"channels": 8, "multipliers": (2, 1, 1), "blocks": 1, "residual_scale": 0.5}


def run(conditions, slots, values, positions, gamma):
    """Return a network, the inputs and outputs of its layers, and its flow for noisy slices of 1, 2, ..."""
    network, seen = build_network(FirstNativeSpec(conditions=conditions, slots=slots, **SIZES)), {}
    for name in ("embed", "entry", "last", "exit"):
        network.get_submodule(name).register_forward_hook(
            lambda _, inputs, output, name=name: seen.update({name: (inputs[0], output)})
        )
    condition = torch.tensor(values).float().view(1, -1, 1, 1).expand(-1, -1, 8, 16)
    batch = Batch.of_gaps(condition, torch.tensor(positions), 8)
    x = (1.0 + torch.arange(len(positions))).view(1, -1, 1, 1).expand(batch.shape)
    return network, seen, network(x, torch.tensor([gamma]), *batch)


def test_slices_of_a_gap_are_spread_over_the_nearest_slots_and_read_back_from_them():
    network, seen, flow = run(4, 11, [9, 1, 4, 7], [0, 4.25 / 12, 1, nan], gamma=0.36)
    inputs = seen["entry"][0]
    assert inputs[0, ::4, 0, 0].tolist() == pytest.approx([9, 1, 4, 7, 6, 1, 0, 0, 1.5, 0.5, *[0] * 5, 3])
    assert seen["last"][0][:, 16:].equal(inputs)
    slots = F.pixel_shuffle(seen["exit"][1], 2)[0]
    assert_close(flow[0], torch.stack([slots[0], 0.75 * slots[3] + 0.25 * slots[4], slots[10], 0 * slots[0]]))

    shapes = {"embed.0": (32, 64), "entry": (16, 64, 3, 3), "exit": (44, 12, 3, 3)}
    assert {name: network.get_submodule(name).weight.shape for name in shapes} == shapes
    assert network.stride == 8


def test_image_at_pure_noise_is_shown_alone():
    _, seen, _ = run(1, 1, [9], [0.5], gamma=0.0)
    assert seen["entry"][0][0, ::4, 0, 0].tolist() == [9, 0]


def test_time_and_factor_are_embedded_by_cosines_and_then_sines():
    _, seen, _ = run(1, 1, [9], [0.5], gamma=0.36)
    frequencies = 100 ** (torch.arange(16) / 16)
    angles = torch.cat([pi * 0.8 / 1.4 * frequencies, 3 * frequencies])
    assert_close(seen["embed"][0][0], torch.cat([angles.cos(), angles.sin()]), atol=1e-3, rtol=0)
