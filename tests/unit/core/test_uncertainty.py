"""The variance head, and the diffusion of residuals around a mean."""

import numpy as np
import pytest
import torch

from emdiffuse.config import Sampler
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.batch import Batch
from emdiffuse.core.flow import starting_level
from emdiffuse.core.networks.uncertainty import UncertaintyNetwork
from emdiffuse.core.process import Draws
from emdiffuse.core.uncertainty import UncertaintyProcess, gaussian_nll_loss, sample_around_mean
from emdiffuse.models.networks.build import load_network


@pytest.fixture
def network():
    torch.manual_seed(0)
    return UncertaintyNetwork(images=True)


def test_likelihood_is_highest_at_the_true_deviation_and_ignores_absent_slices():
    error = 0.3 * torch.randn(2, 3, 64, 64, generator=torch.Generator().manual_seed(0))
    error[0, 2] = torch.nan
    deviation = torch.tensor(0.3, requires_grad=True)
    gaussian_nll_loss(deviation.expand_as(error), error).backward()
    assert abs(deviation.grad) < 0.1
    assert gaussian_nll_loss(torch.full_like(error, 0.2), error) > gaussian_nll_loss(
        deviation.expand_as(error), error
    )


def test_deviation_scales_with_the_contrast_and_has_no_floor(network):
    torch.nn.init.normal_(network.variance.exit.weight, std=0.05)
    scan, mean = torch.randn(2, 1, 1, 30, 34)
    full, faint = (network.deviation(Batch.of_images(k * scan + k), k * mean + k) for k in (1, 0.02))
    torch.testing.assert_close(faint, 0.02 * full, rtol=0.01, atol=0)


@pytest.mark.parametrize("name", ["unipc", "heun"])
def test_untrained_sampler_adds_the_predicted_variance_to_the_mean(network, name):
    scan, mean, white = torch.randn(3, 1, 1, 96, 96)
    batch = Batch.of_images(scan)
    sample = sample_around_mean(network, batch, mean, Sampler(name=name, steps=8), lambda step: white)
    residual = ((sample - mean) / network.deviation(batch, mean)).detach()
    assert abs(residual.mean()) < 0.05 and residual.std() == pytest.approx(1, abs=0.1)


@pytest.mark.slow
def test_training_learns_the_size_and_the_grain_of_the_errors(network):
    def scans():
        noise = 0.1 * torch.randn(4, 1, 16, 8).repeat_interleave(2, 3)  # pairs of columns are equal
        return Batch.of_images(0.1 * torch.randn(4, 1, 16, 16)), 0.5 * noise

    process = UncertaintyProcess(lambda batch: 0 * batch.condition, network)
    optimizer = torch.optim.Adam(network.parameters(), 3e-3)
    for step in range(70):
        arguments, wanted = process.example(*scans(), Draws(step, 4))
        optimizer.zero_grad()
        process.loss(network(*arguments), wanted).backward()
        optimizer.step()
    batch, white = scans()[0], torch.randn(4, 1, 16, 16)
    with torch.no_grad():
        sample = process.sample(network, batch, Sampler(name="unipc", steps=8), lambda step: white)
    assert sample.std() == pytest.approx(0.05, rel=0.25)
    assert (sample[..., ::2] * sample[..., 1::2]).mean() > 0.6 * sample.var()


def test_map_of_a_gap_is_that_of_its_measured_slices():
    """What a denoiser removed may have been tissue, so hiding it must not narrow the map."""
    torch.manual_seed(0)
    network, (denoised, removed) = UncertaintyNetwork(images=False), torch.randn(2, 1, 4, 32, 32)
    gap, mean = (torch.tensor([[0.5]]), torch.tensor([2.0]), torch.zeros(1)), denoised[:, 1:3].mean(1, True)
    shown, measured, hidden = (
        network.deviation(Batch(condition, *gap), mean)
        for condition in (torch.cat([denoised, removed], 1), denoised + removed, denoised)
    )
    assert shown.equal(measured) and (shown > hidden).all()


def test_sharpening_starts_from_the_mean_with_only_a_part_of_the_noise(network):
    scan, mean, white = torch.randn(3, 1, 1, 16, 16)
    batch, level = Batch.of_images(scan), starting_level(0.3)
    sample = sample_around_mean(
        network, batch, mean, Sampler(name="heun", steps=32), {0: white}.get, time=0.3
    )
    residual = (sample - mean) / network.deviation(batch, mean)
    torch.testing.assert_close(residual, (1 - level) ** 0.5 * white, atol=0.02, rtol=0.02)


@pytest.mark.parametrize(
    ("model", "slices", "expected"),
    [
        ("emdiffuse-n@10", 1, [0.09932, 0.1335, 0.1595]),
        ("vemdiffuse@10", 4, [0.4385, 0.81, 1.526]),
    ],
)
def test_stored_heads_get_the_features_that_they_were_trained_on(model, slices, expected):
    """Any change to the features would silently spoil the map and the samples of every stored model."""
    head = load_network(model_folder(model)).float().uncertainty
    values = torch.from_numpy(np.random.default_rng(0).normal(0, 0.2, (1, 5, 18, 22))).float().cumsum(3)
    batch, mean = (
        Batch.of_gaps(values[:, :slices], torch.tensor([0.5]), slices),
        values[:, slices // 2, None] * 0.9,
    )
    outputs = head(mean, values[:, 4:], torch.tensor([0.5]), *batch)[0, :, 0, [0, 9, 17], [0, 11, 21]]
    assert outputs.flatten().tolist() == pytest.approx(expected, rel=2e-3)


def test_example_holds_the_error_of_the_mean_and_bounds_the_effect_of_dirt(network):
    scan, target = 0.1 * torch.randn(2, 3, 1, 16, 16)
    target[0, 0, 3, 3] = 1e6
    target[1, 0, :4] = torch.nan
    process = UncertaintyProcess(lambda batch: batch.condition / 2, network)
    arguments, wanted = process.example(Batch.of_images(scan), target, Draws(0, 3))
    torch.testing.assert_close(wanted[:, 0], target - scan / 2, equal_nan=True)
    assert wanted[:, 1].nan_to_num().abs().max() < 100
    assert process.loss(network(*arguments), wanted).isfinite()


def test_loss_is_lowest_for_the_true_deviation_and_velocity(network):
    error, velocity = torch.randn(2, 2, 1, 32, 32)
    process = UncertaintyProcess(lambda batch: batch.condition, network)

    def loss(deviation, predicted):
        output = torch.stack([torch.full_like(error, deviation), predicted], 1)
        return process.loss(output, torch.stack([0.3 * error, velocity], 1))

    assert loss(0.3, velocity) < min(loss(0.2, velocity), loss(0.5, velocity), loss(0.3, 0 * velocity))
