"""Model the error of a posterior mean: its variance and, for images, its texture by a diffusion model.

    target = mean + deviation * residual

The standard deviation is learned by the Gaussian likelihood of the error (Nix and Weigend 1994). The residual
then has a variance near one, so its diffusion model only has to learn the fine texture, and a better mean
gives better samples. That model predicts the velocity, which is zero for a white residual; even a short
training run therefore gives samples with the right variance.

`gamma` is the share of signal in the variance of a noisy residual: 1 for data, 0 for noise. `draws` gives
the random numbers of a training batch, and ``white(step)`` the standard normal noise of a sampling step.
"""

from collections.abc import Callable
from dataclasses import dataclass

import torch
from torch import Tensor, nn

from emdiffuse.core.batch import Batch
from emdiffuse.core.flow import GAMMA_LAST, starting_level
from emdiffuse.core.networks.uncertainty import UncertaintyNetwork
from emdiffuse.core.objectives import as_denoiser, masked_mse, training_target
from emdiffuse.core.process import Draws, NoiseSource, SamplerSettings, run_sampler, step_count
from emdiffuse.core.schedules import log_snr_levels, q_sample

MAX_RESIDUAL = 6.0
"""Bound to which the residuals are clipped in training, so that dirt in a target does not dominate a step."""


@dataclass(frozen=True)
class UncertaintyProcess:
    """Trains an uncertainty network on the errors of a frozen estimator of the `mean`; see `Process`."""

    mean: Callable[[Batch], Tensor]
    network: UncertaintyNetwork

    @torch.no_grad()
    def example(self, batch: Batch, target: Tensor, draws: Draws) -> tuple[tuple[Tensor, ...], Tensor]:
        """Return the network's arguments, and its target (N, 2, D, H, W): error and velocity, stacked."""
        mean = self.mean(batch)
        error = target - mean
        residual = (error / self.network.deviation(batch, mean)).clamp(-MAX_RESIDUAL, MAX_RESIDUAL)
        gamma = (torch.pi / 2 * draws.uniform()).cos().square().to(mean.device)  # the cosine schedule
        eps = draws.normal(*mean.shape[1:]).to(mean.device)
        x = q_sample(residual.nan_to_num(0.0), gamma, eps)
        velocity = training_target("velocity", residual, eps, gamma)
        arguments = (mean, x, gamma, *batch)
        return arguments, torch.stack([error, velocity], 1)

    def loss(self, output: Tensor, wanted: Tensor) -> Tensor:
        """Return the error's negative log-likelihood, plus the velocity's MSE if the network can sample."""
        loss = gaussian_nll_loss(output[:, 0], wanted[:, 0])
        return loss if self.network.sampler is None else loss + masked_mse(output[:, 1], wanted[:, 1])

    def sample(
        self, network: nn.Module, batch: Batch, sampler: SamplerSettings, white: NoiseSource
    ) -> Tensor:
        """Draw an image around the mean."""
        assert isinstance(network, UncertaintyNetwork)
        return sample_around_mean(network, batch, self.mean(batch), sampler, white)


def gaussian_nll_loss(deviation: Tensor, error: Tensor) -> Tensor:
    """Return the mean of ``log(deviation) + (error / deviation)^2 / 2`` where `error` (N, ...) is not NaN."""
    valid = ~error.isnan().flatten(1)
    losses = (deviation.log() + (error.nan_to_num(0.0) / deviation).square() / 2).flatten(1)
    return ((losses * valid).sum(1) / valid.sum(1).clamp(min=1)).mean()


def sample_around_mean(
    network: UncertaintyNetwork,
    batch: Batch,
    mean: Tensor,
    sampler: SamplerSettings,
    white: NoiseSource,
    time: float = 1.0,
) -> Tensor:
    """Draw an image around its mean (N, 1, H, W).

    Sampling starts at `time` (1 is pure noise, 0 is data): 1 gives a sample; less only sharpens the mean.
    """
    deviation = network.deviation(batch, mean)
    first_gamma = starting_level(time)

    def noise(step: int) -> Tensor:
        return white(step) if step else (1 - first_gamma) ** 0.5 * white(0)  # a noised residual of zero

    denoise = as_denoiser(network.bind(batch, mean, deviation), "velocity")
    levels = log_snr_levels(step_count(sampler), first_gamma, GAMMA_LAST)
    return mean + deviation * run_sampler(sampler, denoise, levels, noise)
