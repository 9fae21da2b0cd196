"""What the published process and its 3-D form give to their networks, and make of the outputs."""

from math import log, nan
from unittest.mock import Mock

import pytest
import torch
from torch.testing import assert_close

from emdiffuse.config import Sampler
from emdiffuse.core.batch import Batch
from emdiffuse.core.errors import DataError
from emdiffuse.core.process import Draws
from emdiffuse.core.published import JointProcess, PublishedProcess

GAPS = Batch.of_gaps(torch.arange(8.0).view(2, 4, 1, 1).expand(2, 4, 2, 3), torch.tensor([0.25, 0.5]), 4)


def test_training_example_of_an_image_has_no_slice_index():
    scan, clean = torch.ones(2, 1, 2, 3), torch.full((2, 1, 2, 3), 0.5)
    (x, gamma), noise = PublishedProcess().example(Batch.of_images(scan), clean, Draws(0, 2))
    gamma = gamma.view(2, 1, 1, 1)
    assert_close(x, torch.cat([scan, gamma.sqrt() * clean + (1 - gamma).sqrt() * noise], 1))


def test_joint_example_has_noise_as_its_target_except_in_absent_slices():
    target = torch.tensor([0.5, nan]).view(1, 2, 1, 1).expand(2, 2, 2, 3)
    (x, gamma), noise = JointProcess().example(GAPS, target, Draws(0, 2))
    gamma = gamma.view(2, 1, 1)
    assert_close(x[:, 3, 0], gamma.sqrt() * 0.5 + (1 - gamma).sqrt() * noise[:, 0, 0])
    assert noise[:, 0, 1].isnan().all() and x.isfinite().all()


def test_each_slice_of_a_joint_example_has_its_own_noise():
    _, noise = JointProcess().example(GAPS, torch.zeros(GAPS.shape), Draws(0, 2))
    assert noise.unique().numel() == 2 * 2 * 2 * 3


def test_loss_is_the_squared_error_of_the_present_slices():
    output, wanted = torch.tensor([[1.0, 5, 9], [2, 2, nan]]).view(2, 1, 1, 3, 1, 1)
    assert JointProcess().loss(output, wanted) == (1 + 9) / 2


def test_network_gets_each_slice_with_its_index_and_its_neighbours_in_reverse():
    network = Mock(return_value=torch.zeros(4, 2, 2, 3))
    white = torch.tensor([[-9.0, 9], [9, 9]]).view(2, 2, 1, 1).expand(GAPS.shape)
    sampler = Sampler(name="ddim", steps=1)
    sample = PublishedProcess(difficulty_map=True).sample(network, GAPS, sampler, {0: white}.get)
    x, _, index = network.call_args.args
    assert x[..., 0, 0].tolist() == [[2, 1, -9], [2, 1, 9], [6, 5, 9], [6, 5, 9]]
    assert index.tolist() == [0, 1, 0, 1]
    assert_close(sample, white / 9)  # clipped to the range of images


def test_one_fractional_factor_in_a_batch_is_refused():
    batch = GAPS._replace(factor=torch.tensor([4, 2.5]))
    with pytest.raises(DataError, match="integer factors"):
        PublishedProcess().sample(Mock(), batch, Sampler(name="ddim", steps=1), Mock())


def test_difficulty_is_that_of_the_noised_restoration():
    output = torch.stack([torch.full(GAPS.shape, 9.0), torch.zeros(GAPS.shape)], 1)
    network, ones = Mock(return_value=output), torch.ones(GAPS.shape)
    difficulty = JointProcess(difficulty_map=True).difficulty(network, GAPS, 0.5 * ones, 0.36, 2 * ones)
    x, gamma = network.call_args.args
    assert_close(difficulty, (log(2) + 0.001) * ones)
    assert_close(x[1, :, :, 0, 0], torch.tensor([[6, 6], [5, 5], [-0.5, 0], [1.9, 1.9]]))
    assert gamma.tolist() == pytest.approx([0.36, 0.36])
    with pytest.raises(DataError, match="no difficulty map"):
        JointProcess().difficulty(network, GAPS, ones, 0.36, ones)
