"""The rectified flow of the native network: its training examples, losses, means and samples."""

from math import nan
from unittest.mock import Mock

import pytest
import torch
from torch.testing import assert_close

from emdiffuse.config import Sampler
from emdiffuse.core.batch import Batch
from emdiffuse.core.flow import NativeProcess, starting_level
from emdiffuse.core.process import Draws


def gaps(count=1):
    """Return gaps in which linear interpolation gives 2 and 3."""
    slices = torch.tensor([9.0, 1, 5, 9]).view(1, 4, 1, 1).repeat(count, 1, 2, 3)
    return Batch.of_gaps(slices, torch.tensor([0.25, 0.5]), 4)


def test_starting_level_falls_with_time_and_leaves_some_noise():
    assert [starting_level(time) for time in (0, 0.25, 0.75, 1)] == pytest.approx([0.99, 0.9, 0.1, 0])


def test_training_examples_lie_on_the_straight_path_from_the_residual_to_noise():
    target = torch.tensor([3.0, 1]).view(1, 2, 1, 1).expand(4, 2, 2, 3)
    residual = torch.tensor([2.0, -4]).view(1, 2, 1, 1)
    twin = Draws(5, 4)
    time, noise = twin.normal().sigmoid().view(4, 1, 1, 1), twin.normal(2, 2, 3)
    time[0], noise[0] = 1, 0  # the first example trains the mean

    process = NativeProcess(0.5, mean_share=0.25)
    (x, gamma, *_, pure_noise), flow = process.example(gaps(4), target, Draws(5, 4))

    length = torch.hypot(time, 1 - time)
    assert pure_noise.tolist() == [True, False, False, False]
    assert_close(flow, noise - residual)
    assert_close(x * length, (1 - time) * residual + time * noise)
    assert_close(gamma.sqrt(), ((1 - time) / length).flatten())


@pytest.mark.parametrize(
    ("settings", "losses"),
    [
        ({}, (2.5 / 5.1, 0.01 / 0.1004)),
        ({"even": True}, (2.5 / 5**0.65, 0.01 / 0.004**0.65)),
        ({"blind_spot": (0, 0)}, (2.5, 0.01)),
    ],
)
def test_loss_weighs_each_example_by_the_power_of_its_present_slices(settings, losses):
    """The squared errors of the two examples are 2.5 and 0.01, and their powers 5 and 0.0004."""
    values = torch.tensor([[[2, 1, 9], [0.12] * 3], [[1, 3, nan], [0.02] * 3]])
    output, wanted = values[..., None, None].expand(-1, -1, -1, 2, 4)
    assert NativeProcess(1, **settings).loss(output, wanted).item() == pytest.approx(sum(losses) / 2)


@pytest.mark.parametrize("training", [False, True])
@pytest.mark.parametrize(
    ("batch", "expected"), [(gaps(), [1.5, 2.5]), (Batch.of_images(torch.ones(1, 1, 2, 3)), [0.5])]
)
def test_mean_is_the_plain_estimate_minus_the_flow_and_leaves_the_input_alone(batch, expected, training):
    network = Mock(return_value=torch.full(batch.shape, 2.0, requires_grad=training))
    before = batch.condition.clone()
    with torch.set_grad_enabled(training):
        mean = NativeProcess(0.25).mean(network, batch)
    x, gamma, *_ = network.call_args.args
    assert mean[0, :, 0, 0].tolist() == expected and batch.condition.equal(before)
    assert not x.any() and gamma.tolist() == [0]


def test_sample_is_the_plain_estimate_plus_the_scaled_residual():
    def flow_to_four(x, gamma, *batch):
        return (x - 4 * gamma.sqrt()) / (1 - gamma).sqrt() - 4

    sampler, white = Sampler(name="ddim", steps=2), lambda step: torch.ones(1, 2, 2, 3)
    sample = NativeProcess(0.5).sample(flow_to_four, gaps(), sampler, white)
    assert sample[0, :, 0, 0].tolist() == pytest.approx([4, 5], abs=1e-3)


def test_sharpening_starts_from_the_noised_mean():
    network = Mock(return_value=torch.zeros(1, 2, 2, 3))
    mean, sampler = torch.full((1, 2, 2, 3), 4.0), Sampler(name="ddim", steps=2, sharpen=0.25)
    NativeProcess(0.5).sharpen(network, gaps(), sampler, mean, {0: -mean}.get)
    x, gamma, *_ = network.call_args_list[0].args
    expected = [0.9**0.5 * residual - 0.1**0.5 * 4 for residual in (4, 2)]
    assert x[0, :, 0, 0].tolist() == pytest.approx(expected, abs=1e-6)
    assert gamma.item() == pytest.approx(0.9)


def test_denoiser_hides_pure_noise_from_the_network():
    network = Mock(return_value=torch.zeros(2, 2, 2, 3))
    NativeProcess.denoiser(network, gaps(2))(torch.full((2, 2, 2, 3), 3.0), torch.tensor([0, 0.5]))
    assert network.call_args.args[0][:, 0, 0, 0].tolist() == [0, 3]
