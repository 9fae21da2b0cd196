"""Training and sampling of emdiffuse's own (*native*) network, as a flow from noise to a residual.

The *residual* is the target minus a *plain estimate*: the input image, or the interpolation of two slices.
"""

from collections.abc import Callable
from dataclasses import dataclass

import torch
from torch import Tensor, nn

from emdiffuse.core.batch import Batch, BlindSpotRadii, plain_estimate
from emdiffuse.core.devices import to_device
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.core.objectives import Denoiser, as_denoiser, masked_mse, training_target
from emdiffuse.core.process import Draws, NoiseSource, SamplerSettings, run_sampler, step_count
from emdiffuse.core.schedules import log_snr_levels, q_sample

GAMMA_LAST = 0.998
"""Highest level at which a native network is evaluated; the remaining noise is below that of the data."""
MAX_STARTING_GAMMA = 0.99
"""Highest level from which sharpening starts, so that some noise is left to remove."""
POWER_FLOOR = 0.1
"""Mean square of the target, in units of the residual's variance, below which an example has less weight."""
ERROR_EXPONENT = 0.65
"""Exponent with which a denoiser's error grows with the noise variance."""
MIN_VARIANCE = 0.004
"""Lower bound of the noise variance that normalises the error, relative to the residual's variance."""


def starting_level(time: float) -> float:
    """Return the level gamma (1 for data, 0 for noise) at a time of the flow (0 for data, 1 for noise)."""
    return min((1 - time) ** 2 / ((1 - time) ** 2 + time**2), MAX_STARTING_GAMMA)


def _error_and_power(output: Tensor, wanted: Tensor) -> tuple[Tensor, Tensor]:
    """Return the mean squared error and the mean squared target of each example, without absent slices."""
    present = ~wanted[:, :, :1, :1].isnan()  # (N, D, 1, 1); an absent slice is NaN throughout
    target = wanted.nan_to_num(0.0)
    slice_counts = present.sum((1, 2, 3))
    errors = ((output.float() - target).square() * present).mean((2, 3)).sum(1) / slice_counts
    power = (target.square() * present).mean((2, 3)).sum(1) / slice_counts
    return errors, power


def noise_balanced_loss(output: Tensor, wanted: Tensor) -> Tensor:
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
        For a network that is trained on hidden pixels: extent of the blind spot along y and x.
    even : bool
        Whether light and heavy noise have equal weight in the loss.
    """

    scale: float
    mean_share: float = 0.5
    blind_spot: BlindSpotRadii | None = None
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

        # Draw a time and noise for each example. Those that train the mean get the time 1, and no noise.
        pure_noise = draws.first(self.mean_share)
        trains_mean = to_device(pure_noise, x0.device)
        time = torch.sigmoid(draws.normal()).to(x0.device)
        time[trains_mean] = 1.0
        eps = draws.normal(*x0.shape[1:]).to(x0.device)
        eps[trains_mean] = 0.0

        # Convert the time of the flow to a level, and add the noise to the residual.
        gamma = (1 - time) ** 2 / ((1 - time) ** 2 + time**2)
        x = q_sample(x0.nan_to_num(0.0), gamma, eps)
        return (x, gamma, *batch, pure_noise), training_target("flow", x0, eps)

    def loss(self, output: Tensor, wanted: Tensor) -> Tensor:
        """Return the squared error, averaged over the present slices of each gap, then over the batch.

        The error of each example is divided by that of predicting zero, so that tissues and factors with
        small changes between slices are learned as well as others; `POWER_FLOOR` prevents empty examples from
        dominating. If pixels were hidden, only these count.
        """
        if self.blind_spot is not None:  # equal weights: the power of a few noisy pixels is unreliable
            return masked_mse(output, wanted)
        if self.even:
            return noise_balanced_loss(output, wanted)
        errors, power = _error_and_power(output, wanted)
        return (errors / (power + POWER_FLOOR)).mean()

    def sample(
        self, network: nn.Module, batch: Batch, sampler: SamplerSettings, white: NoiseSource
    ) -> Tensor:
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
        flow = _bind_network(network, batch)(base.new_zeros(()).expand_as(base), gamma)
        can_overwrite = base.shape[1] > 1 and not torch.is_grad_enabled()  # an image's base is the input
        return torch.add(base, flow.to(base.dtype), alpha=-self.scale, out=base if can_overwrite else None)

    def plain(self, batch: Batch) -> Tensor:
        """Return the plain estimate to which the residual is added, (N, D, H, W)."""
        return plain_estimate(batch.condition, batch.positions, self.blind_spot)

    def sharpen(
        self, network: nn.Module, batch: Batch, sampler: SamplerSettings, mean: Tensor, white: NoiseSource
    ) -> Tensor:
        """Sharpen the posterior mean by adding noise and following the flow back to the data.

        `sampler.sharpen` (0 to 1) sets the amount of noise. The closer it is to 1, the more noise becomes
        texture; at 1 the mean is forgotten, and the result is a sample. At equal PSNR the result is sharper
        than a weighted mean of mean and sample. After Ohayon et al. 2024 (arXiv 2410.00418), who train a
        separate flow; here the sampling flow is used.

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
            if step:  # only step 0, the starting state, contains the mean
                return white(step)
            return level**0.5 * (mean - base) / self.scale + (1 - level) ** 0.5 * white(0)

        levels = log_snr_levels(step_count(sampler), level, GAMMA_LAST)
        return base + self.scale * run_sampler(sampler, self.denoiser(network, batch), levels, noise)

    @staticmethod
    def denoiser(network: nn.Module, batch: Batch) -> Denoiser:
        """Bind a network to its condition, and return a denoiser of the residual in units of `scale`."""
        flow = as_denoiser(_bind_network(network, batch), "flow")

        def denoise(x: Tensor, gamma: Tensor) -> Tensor:
            has_signal = (gamma > 0).to(x.dtype)[:, None, None, None]
            return flow(x * has_signal, gamma)

        return denoise


def _bind_network(network: nn.Module, batch: Batch) -> Callable[[Tensor, Tensor], Tensor]:
    """Return ``flow(x, gamma)`` of a network for a batch; a compiled network cannot precompute anything."""
    if isinstance(network, NativeNetwork):
        return network.bind(*batch)
    return lambda x, gamma: network(x, gamma, *batch)
