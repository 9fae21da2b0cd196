"""Training and sampling as published by Lu et al., and the extension to all slices of a gap at once."""

from dataclasses import dataclass

import torch
from torch import Tensor, nn

from emdiffuse.core.batch import Batch
from emdiffuse.core.devices import to_device, widest_float_dtype
from emdiffuse.core.errors import DataError
from emdiffuse.core.objectives import NetworkFunction, as_denoiser, difficulty_aware_loss, split_difficulty
from emdiffuse.core.process import Draws, NoiseSource, SamplerSettings, run_sampler, step_count
from emdiffuse.core.schedules import (
    PUBLISHED_TRAINING_LEVELS,
    Levels,
    linear_gammas,
    log_snr_levels,
    q_sample,
)

PUBLISHED_GAMMA_RANGE = (4.3859782361332086e-5, 1.0 - 1e-4)
"""Noisiest training level of the published networks, and the least noisy level of their own sampling
process."""


@dataclass(frozen=True)
class PublishedProcess:
    """The process of the published networks: noise prediction of the image itself, one slice at a time.

    Training levels are drawn between neighbouring ones of the published schedule; x0 is clipped to [-1, 1]. A
    gap is conditioned on the real slice after it, then the one before it; a slice is identified by its index
    from 0 (Lu et al., doi 10.1038/s41467-024-49125-z, and its code).

    Attributes
    ----------
    difficulty_map : bool
        Whether the network has a second output, the difficulty map, and the difficulty-aware loss.
    """

    difficulty_map: bool = False

    def example(self, batch: Batch, target: Tensor, draws: Draws) -> tuple[tuple[Tensor, ...], Tensor]:
        """See `Process`; one slice of each gap is drawn, and the target is the noise, (N, 1, H, W)."""
        # Choose one of the present slices of each gap.
        count = len(target)
        present = ~batch.positions.isnan()
        fraction = draws.uniform().to(target.device)
        index = (fraction * present.sum(1)).long()  # the present slices come first
        x0 = target[torch.arange(count, device=target.device), index][:, None]
        gamma = _draw_training_levels(draws, target.device)
        eps = draws.normal(*x0.shape[1:]).to(target.device)

        # Show the network the condition and the noisy slice, and for a gap the slice's index.
        x = torch.cat([_published_condition(batch.condition), q_sample(x0, gamma, eps)], 1)
        level = gamma.to(x.dtype)
        is_image = batch.condition.shape[1] == 1
        arguments = (x, level) if is_image else (x, level, index)
        return arguments, eps

    def loss(self, output: Tensor, wanted: Tensor) -> Tensor:
        """Return the squared error, or the difficulty-aware loss."""
        if self.difficulty_map:
            return difficulty_aware_loss(wanted, output)
        return (output.float() - wanted).square().mean()

    def sample(
        self, network: nn.Module, batch: Batch, sampler: SamplerSettings, white: NoiseSource
    ) -> Tensor:
        """See `Process`; ``ddpm`` follows the published test schedule, others equal steps in log-SNR.

        Raises
        ------
        DataError
            If the factor is not an integer, because the network identifies slices by index.
        """
        predict = self._bind(network, batch)

        def call(x: Tensor, gamma: Tensor) -> Tensor:
            return split_difficulty(predict(x, gamma))[0] if self.difficulty_map else predict(x, gamma)

        denoise = as_denoiser(call, "epsilon", clip=(-1.0, 1.0))
        images = run_sampler(sampler, denoise, published_levels(sampler), lambda n: self._arrange(white(n)))
        return images.reshape(batch.shape)

    def difficulty(
        self, network: nn.Module, batch: Batch, restored: Tensor, gamma: float, eps: Tensor
    ) -> Tensor:
        """Return the difficulty of each pixel, from a network with a difficulty map.

        Parameters
        ----------
        network : Module
            Network trained with the difficulty-aware loss.
        batch : Batch
            Condition of the network.
        restored : Tensor
            (N, D, H, W), in [-1, 1]: the restored slices, to which noise of the level is added.
        gamma : float
            The level, in (0, 1).
        eps : Tensor
            Standard normal noise of the same shape.

        Returns
        -------
        Tensor
            (N, D, H, W): phi, positive; half its square is about the expected squared error of the noise's
            estimate.

        Raises
        ------
        DataError
            If the network was trained without the difficulty map.
        """
        if not self.difficulty_map:
            raise DataError("this network has no difficulty map: train with `training.loss: difficulty`")
        x0 = self._arrange(restored)
        levels = torch.full((len(x0),), gamma, device=restored.device)
        output = self._bind(network, batch)(q_sample(x0, levels, self._arrange(eps)), levels)
        return split_difficulty(output)[1].reshape(restored.shape)

    def _arrange(self, slices: Tensor) -> Tensor:
        """Return slices (N, D, H, W) as the network takes them: as separate images (N D, 1, H, W)."""
        return slices.reshape(-1, 1, *slices.shape[-2:])

    def _bind(self, network: nn.Module, batch: Batch) -> NetworkFunction:
        """Bind the network to its condition; the result takes slices in the layout of `_arrange`."""
        count, depth = batch.positions.shape
        condition = _published_condition(batch.condition).repeat_interleave(depth, 0)
        if condition.shape[1] == 1:
            return lambda x, gamma: network(torch.cat([condition, x], 1), gamma)
        if (batch.factor != batch.factor.round()).any():
            raise DataError("a published network only fills gaps of integer factors; use a native model")
        index = torch.arange(depth, device=condition.device).repeat(count)
        return lambda x, gamma: network(torch.cat([condition, x], 1), gamma, index)


@dataclass(frozen=True)
class JointProcess(PublishedProcess):
    """The published process for all slices of a gap at once, with a 3-D network.

    It is conditioned on the real slices on both sides of the gap, and on each slice's position, as channels
    (N, 3, D, H, W), so that slices are consistent with their neighbours, not only with the real slices.
    """

    def example(self, batch: Batch, target: Tensor, draws: Draws) -> tuple[tuple[Tensor, ...], Tensor]:
        """See `Process`; the target is the noise of every slice, (N, 1, D, H, W), NaN if absent."""
        gamma = _draw_training_levels(draws, target.device)
        eps = draws.normal(*target.shape[1:]).to(target.device)
        noisy = q_sample(target.nan_to_num(0.0), gamma, eps)[:, None]
        x = torch.cat([_joint_condition(batch), noisy], 1)
        return (x, gamma.to(x.dtype)), torch.where(target.isnan(), target, eps)[:, None]

    def loss(self, output: Tensor, wanted: Tensor) -> Tensor:
        """Return the loss of `PublishedProcess`, over the present slices."""
        present = ~wanted[:, 0, :, 0, 0].isnan()  # (N, D); below, it selects from (N, D, C, H, W)
        return super().loss(output.movedim(2, 1)[present], wanted.movedim(2, 1)[present])

    def _arrange(self, slices: Tensor) -> Tensor:
        """Return slices (N, D, H, W) as volumes (N, 1, D, H, W)."""
        return slices[:, None]

    def _bind(self, network: nn.Module, batch: Batch) -> NetworkFunction:
        condition = _joint_condition(batch)
        return lambda x, gamma: network(torch.cat([condition, x], 1), gamma)


def published_levels(sampler: SamplerSettings) -> Levels:
    """Return the sampling levels of a published network: its test schedule for ddpm, else log-SNR steps."""
    if sampler.name == "ddpm":
        return linear_gammas(beta_start=1e-4, beta_end=9e-2, steps=step_count(sampler))
    return log_snr_levels(step_count(sampler), *PUBLISHED_GAMMA_RANGE)


def _draw_training_levels(draws: Draws, device: torch.device) -> Tensor:
    """Draw levels (N,) between neighbouring ones of the published training schedule."""
    step = draws.integers(1, len(PUBLISHED_TRAINING_LEVELS))
    fraction = draws.uniform(dtype=torch.float64)
    levels = to_device(torch.from_numpy(PUBLISHED_TRAINING_LEVELS), step.device)
    gamma = levels[step - 1] + fraction * (levels[step] - levels[step - 1])
    return gamma.to(device, widest_float_dtype(device))


def _published_condition(condition: Tensor) -> Tensor:
    """Return a published network's condition: the image, or the slice after a gap, then the one before."""
    return condition if condition.shape[1] == 1 else condition[:, 1:3].flip(1)


def _joint_condition(batch: Batch) -> Tensor:
    """Return the slices after and before each gap, and the positions in it from -1 to 1, (N, 3, D, H, W)."""
    count, depth, height, width = batch.shape
    slices = _published_condition(batch.condition)[:, :, None].expand(-1, -1, depth, -1, -1)
    centred = 2 * batch.positions.nan_to_num(0.5) - 1
    positions = centred[:, None, :, None, None].expand(count, 1, depth, height, width)
    return torch.cat([slices, positions.to(slices.dtype)], 1)
