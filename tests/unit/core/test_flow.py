"""The rectified flow of the native network: its training examples, losses, means and samples."""

from unittest.mock import Mock

import pytest
import torch
from torch.testing import assert_close

from emdiffuse.config import Sampler
from emdiffuse.core.batch import Batch
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.process import Draws


def gaps(count=1):
    """Return gaps in which linear interpolation gives 2 and 3."""
    slices = torch.tensor([9.0, 1, 5, 9]).view(1, 4, 1, 1).repeat(count, 1, 2, 3)
    return Batch.of_gaps(slices, torch.tensor([0.25, 0.5]), 4)


def test_wanted_flow_leads_from_each_training_example_back_to_its_residual():
    target = torch.tensor([3.0, 1]).view(1, 2, 1, 1).expand(4, 2, 2, 3)
    residual = (target - torch.tensor([2.0, 3]).view(1, 2, 1, 1)) / 0.5
    (x, gamma, *_), flow = NativeProcess(0.5, mean_share=0.25).example(gaps(4), target, Draws(5, 4))
    assert_close(NativeProcess.denoiser(lambda *_: flow, gaps(4))(x, gamma), residual)
    assert (gamma == 0).tolist() == [True, False, False, False], "a quarter of the batch trains the mean"


@pytest.mark.parametrize("even", [False, True])
def test_faint_example_weighs_more_in_the_loss_than_a_strong_one(even):
    def loss(strength, error=0.1, absent=0):
        wanted = torch.full((1, 2 + absent, 2, 3), strength)
        output = wanted + error
        wanted[:, 2:] = torch.nan
        return NativeProcess(1, even=even).loss(output, wanted)

    assert loss(0.2) > 2 * loss(2.0) and loss(0.0).isfinite()
    assert_close(loss(2.0, error=-0.2), 4 * loss(2.0))
    assert_close(loss(2.0, absent=1), loss(2.0))


def test_only_hidden_pixels_count_in_the_loss_of_a_blind_spot():
    wanted = torch.tensor([torch.nan, 3.0, torch.nan, 1]).view(1, 1, 2, 2)
    assert NativeProcess(1, blind_spot=(0, 0)).loss(torch.zeros_like(wanted), wanted) == (9 + 1) / 2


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
