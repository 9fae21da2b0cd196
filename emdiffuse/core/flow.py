"""The process of the native network: a flow from noise to the residual of a plain estimate."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import torch
from torch import Tensor, nn

from emdiffuse.core.batch import Batch, Reach, plain_estimate
from emdiffuse.core.devices import to_device
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.core.objectives import Denoiser, as_denoiser, masked_mse, training_target
from emdiffuse.core.process import Draws, Sampler, White, run_sampler, step_count
from emdiffuse.core.schedules import log_snr_levels, q_sample

GAMMA_LAST = 0.998
"""Highest level at which a native network is evaluated; the remaining noise is below that of the data."""

GAMMA_SHARP = 0.99
"""Highest starting level of a flow from the mean, so that steps remain."""

POWER_FLOOR = 0.1
"""Power of the flow, in units of the residual's variance, below which examples have less weight."""

ERROR_EXPONENT = 0.65
"""Exponent with which a denoiser's error grows with the noise variance."""
MIN_VARIANCE = 0.004
"""Lower bound of the noise variance that normalises the error, relative to the residual's variance."""


def starting_level(time: float) -> float:
    """Return the level at which sampling starts, for a time of the flow from 0 (data) to 1 (noise)."""
    return min((1 - time) ** 2 / ((1 - time) ** 2 + time**2), GAMMA_SHARP)


def _error_and_power(output: Tensor, wanted: Tensor) -> tuple[Tensor, Tensor]:
    """Return the mean squares of the error and of the target on the present slices of each example."""
    present = ~wanted[:, :, :1, :1].isnan()
    target = wanted.nan_to_num(0.0)
    errors = ((output.float() - target).square() * present).mean((2, 3)).sum(1) / present.sum((1, 2, 3))
    return errors, (target.square() * present).mean((2, 3)).sum(1) / present.sum((1, 2, 3))


def even_loss(output: Tensor, wanted: Tensor) -> Tensor:
    """Return a squared error in which examples with light and heavy noise count equally."""
    errors, power = _error_and_power(output, wanted)
    return (errors / power.clamp(min=MIN_VARIANCE) ** ERROR_EXPONENT).mean()


@dataclass(frozen=True)
class NativeProcess:
    """Rectified flow of the residual to a plain estimate (Liu et al. 2022, arXiv 2209.03003).

    Attributes
    ----------
    scale : float
        Standard deviation of the residual.
    mean_share : float
        Fraction of a training batch at pure noise, where the network learns the posterior mean.
    blind_spot : tuple of int, optional
        For a network that learns from hidden pixels: extent of the blind spot along y and x.
    even : bool
        Whether light and heavy noise have equal weight in the loss.
    """

    scale: float
    mean_share: float = 0.5
    blind_spot: Reach | None = None
    even: bool = False

    def example(self, batch: Batch, target: Tensor, draws: Draws) -> tuple[tuple[Tensor, ...], Tensor]:
        """See `Process`; the target is the flow ``eps - x0``, at pure noise minus the posterior mean.

        Parameters
        ----------
        batch : Batch
            Condition of the network.
        target : Tensor
            (N, D, H, W), in [-1, 1]; NaN in absent slices, and where pixels were not hidden.
        draws : Draws
            Random numbers for levels and noise.

        Returns
        -------
        tuple
            The arguments of `NativeNetwork.forward`, and the flow (N, D, H, W).
        """
        x0 = (target - self.plain(batch)) / self.scale
        pure_noise = draws.first(self.mean_share)
        means = to_device(pure_noise, x0.device)
        time = torch.sigmoid(draws.normal()).to(x0.device)
        time[means] = 1.0
        eps = draws.normal(*x0.shape[1:]).to(x0.device)
        eps[means] = 0.0
        gamma = (1 - time) ** 2 / ((1 - time) ** 2 + time**2)
        x = q_sample(x0.nan_to_num(0.0), gamma, eps)
        return (x, gamma, *batch, pure_noise), training_target("flow", x0, eps)

    def loss(self, output: Tensor, wanted: Tensor) -> Tensor:
        """Return the squared error, averaged over the present slices of each gap, then over the batch.

        The error of each example is divided by that of predicting zero, so that tissues and factors with
        small changes between slices are learned as well as others; `POWER_FLOOR` prevents empty examples from
        dominating. If pixels were hidden, only these count.
        """
        if self.blind_spot is not None:  # equal weights: the power of few noisy pixels is itself noise
            return masked_mse(output, wanted)
        if self.even:
            return even_loss(output, wanted)
        errors, power = _error_and_power(output, wanted)
        return (errors / (power + POWER_FLOOR)).mean()

    def sample(self, network: nn.Module, batch: Batch, sampler: Sampler, white: White) -> Tensor:
        """See `Process`; one step gives the posterior mean, for which no noise is drawn."""
        if sampler.steps == 1:
            return self.mean(network, batch)
        levels = log_snr_levels(step_count(sampler), 0.0, GAMMA_LAST)
        residual = run_sampler(sampler, self.denoiser(network, batch), levels, white)
        return self.plain(batch) + self.scale * residual

    def mean(self, network: nn.Module, batch: Batch) -> Tensor:
        """Return the posterior mean (N, D, H, W) in one evaluation: at pure noise, it is minus the flow."""
        base = self.plain(batch)
        gamma = torch.zeros(len(base), device=base.device)
        flow = _bound(network, batch)(base.new_zeros(()).expand_as(base), gamma)
        reusable = base.shape[1] > 1 and not torch.is_grad_enabled()  # an image is the condition itself
        return torch.add(base, flow.to(base.dtype), alpha=-self.scale, out=base if reusable else None)

    def plain(self, batch: Batch) -> Tensor:
        """Return the plain estimate to which the residual is added, (N, D, H, W)."""
        return plain_estimate(batch.condition, batch.positions, self.blind_spot)

    def sharpen(
        self, network: nn.Module, batch: Batch, sampler: Sampler, mean: Tensor, white: White
    ) -> Tensor:
        """Sharpen the posterior mean: add noise of the level `sampler.sharpen` (0 to 1), and follow the flow.

        The closer to 1, the more noise becomes texture; at 1 the mean is forgotten, and the result is a
        sample. At equal PSNR the result is sharper than a weighted mean of mean and sample. After Ohayon et
        al. 2024 (arXiv 2410.00418), who train a separate flow; here the sampling flow is used.

        Parameters
        ----------
        network, batch, sampler, white
            See `Process.sample`.
        mean : Tensor
            (N, D, H, W), in [-1, 1].

        Returns
        -------
        Tensor
            (N, D, H, W), in [-1, 1].
        """
        base = self.plain(batch)
        level = starting_level(sampler.sharpen)

        def noise(step: int) -> Tensor:
            if step:
                return white(step)
            return level**0.5 * (mean - base) / self.scale + (1 - level) ** 0.5 * white(0)

        levels = log_snr_levels(step_count(sampler), level, GAMMA_LAST)
        return base + self.scale * run_sampler(sampler, self.denoiser(network, batch), levels, noise)

    @staticmethod
    def denoiser(network: nn.Module, batch: Batch) -> Denoiser:
        """Bind a network to its condition, and return a denoiser of the residual in units of `scale`."""
        flow = as_denoiser(_bound(network, batch), "flow")

        def denoise(x: Tensor, gamma: Tensor) -> Tensor:
            visible = (gamma > 0).to(x.dtype)[:, None, None, None]
            return flow(x * visible, gamma)

        return denoise


def _bound(network: nn.Module, batch: Batch) -> Callable[[Tensor, Tensor], Tensor]:
    """Return ``flow(x, gamma)`` of a network for a batch; a compiled network cannot precompute anything."""
    if isinstance(network, NativeNetwork):
        return network.bind(*batch)
    return lambda x, gamma: network(x, gamma, *batch)
