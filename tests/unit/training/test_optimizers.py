"""The update step and the optimizers, beside values that are worked out by hand or by an SVD."""

from copy import deepcopy

import numpy as np
import pytest
import torch
from torch import nn

from emdiffuse.config import Training
from emdiffuse.training.optimizers import (
    learning_rate,
    new_optimizer,
    optimizer_step,
    orthogonalise,
    update_average,
)


@pytest.mark.parametrize(
    ("warmup", "step", "fraction", "factor"),
    [(4, 0, 0, 0.25), (4, 3, 0, 1), (4, 9, 1 / 3, 0.7525), (4, 9, 1, 0.01), (0, 0, 0, 1)],
)
def test_learning_rate_rises_linearly_and_falls_along_a_cosine(warmup, step, fraction, factor):
    training = Training(learning_rate=0.02, warmup=warmup)
    assert learning_rate(training, step, fraction) == pytest.approx(0.02 * factor)


def step_with_gradient(gradient, scaler):
    """Return two weights, which were zero, after a step of gradient descent at a rate of 0.5."""
    network = nn.ParameterList([torch.zeros(2)])
    loss = network[0] @ torch.tensor(gradient)
    (scaler.scale(loss) if scaler else loss).backward()
    optimizer_step(network, torch.optim.SGD(network.parameters(), lr=9), 0.5, scaler)
    return network[0].tolist()


@pytest.mark.parametrize("scale", [None, 1024.0], ids=["float32", "float16"])
@pytest.mark.parametrize(("gradient", "clipped"), [([0.3, 0.4], [0.3, 0.4]), ([3.0, 4.0], [0.6, 0.8])])
def test_gradient_is_clipped_at_its_true_size(scale, gradient, clipped):
    scaler = scale and torch.amp.GradScaler("cpu", init_scale=scale)
    assert step_with_gradient(gradient, scaler) == pytest.approx(-0.5 * np.array(clipped), rel=1e-5)


def test_overflow_skips_the_step_and_halves_the_scale():
    scaler = torch.amp.GradScaler("cpu", init_scale=1024.0)
    assert step_with_gradient([1e38, 1.0], scaler) == [0, 0]
    assert scaler.get_scale() == 512


@pytest.mark.parametrize(("step", "decay"), [(0, 0.1), (8, 0.5), (1000, 0.75)])
def test_moving_average_follows_closely_at_first_and_copies_buffers(step, decay):
    average, network = nn.BatchNorm1d(1), nn.BatchNorm1d(1)
    nn.init.zeros_(network.weight)
    network.running_mean.fill_(7)
    update_average(average, network, 0.75, step)
    assert average.weight.item() == pytest.approx(decay)
    assert (average.running_mean.item(), network.weight.item()) == (7, 0)


def orthogonalised_by_svd(gradient):
    """Apply the published quintic five times to the normalised singular values."""
    left, values, right = torch.linalg.svd(gradient.flatten(1).double(), full_matrices=False)
    values = values / values.norm()
    for _ in range(5):
        values = 3.4445 * values - 4.7750 * values**3 + 2.0315 * values**5
    return (left * values @ right).reshape(gradient.shape).float()


@pytest.mark.parametrize("shape", [(5, 6, 3, 1), (24, 5, 1, 1)], ids=["wide", "tall"])
def test_each_gradient_is_orthogonalised_whatever_its_size(shape):
    torch.manual_seed(0)
    gradients = [1e-3 * torch.randn(shape), 50 * torch.randn(shape)]
    expected = torch.stack([*map(orthogonalised_by_svd, gradients), torch.zeros(shape)])
    result = orthogonalise(torch.stack([*gradients, torch.zeros(shape)]))
    torch.testing.assert_close(result, expected, atol=1e-3, rtol=0)


def random_weights(*shapes):
    torch.manual_seed(0)
    return nn.ParameterList(torch.randn(shape) for shape in shapes)


def test_muon_orthogonalises_the_nesterov_momentum_of_wide_convolutions():
    training = Training(optimizer="muon", learning_rate=0.1, weight_decay=0.5)
    network = random_weights((5, 6, 3, 1), (5, 6, 3, 1), (24, 5, 1), (5, 5, 1), (3,))
    *trained, unused, _ = network
    expected = [weight.detach().clone() for weight in trained]
    momenta = [torch.zeros_like(weight) for weight in trained]
    before = unused.detach().clone()
    optimizer = new_optimizer(network, training)
    for step in range(3):
        for weight, result, momentum, longer_side in zip(
            trained, expected, momenta, (18, 18, 24), strict=True
        ):
            weight.grad = torch.randn_like(weight)
            momentum.mul_(0.95).add_(weight.grad)
            update = 0.2 * longer_side**0.5 * orthogonalised_by_svd(weight.grad + 0.95 * momentum)
            result.mul_(1 - 0.1 * 0.5).sub_(0.1 * update)
        optimizer.step()
        if step == 1:  # as when a training resumes
            saved = optimizer.state_dict()
            optimizer = new_optimizer(network, training)
            optimizer.load_state_dict(saved)
    torch.testing.assert_close([weight.detach() for weight in trained], expected, atol=1e-3, rtol=0)
    assert torch.equal(unused, before)


@pytest.mark.parametrize(
    ("name", "shapes", "betas"),
    [("muon", [(4, 6, 3), (6, 4, 3), (6, 6), (6,)], (0.9, 0.98)), ("adamw", [(6, 6, 3)], (0.9, 0.999))],
)
def test_all_other_weights_follow_adamw(name, shapes, betas):
    network = random_weights(*shapes)
    expected = deepcopy(network)
    ours = new_optimizer(network, Training(optimizer=name, learning_rate=0.1, weight_decay=0.5))
    theirs = torch.optim.AdamW(expected.parameters(), 0.1, betas, weight_decay=0.5)
    for _ in range(3):
        for weight, twin in zip(network, expected, strict=True):
            weight.grad = twin.grad = torch.randn_like(weight)
        ours.step()
        theirs.step()
    torch.testing.assert_close(network.state_dict(), expected.state_dict())
