"""The reverse process of images, which leads from the scan to the clean image.

A scan is already a state of a diffusion (Delbracio and Milanfar 2023, arXiv 2303.11435). At a time t between
1 (the scan) and 0 (the clean image),

    state = clean + t * noise,  where noise = scan - clean.

Each step estimates the clean image, and moves the state a part of the way there. Later steps thus build on
the membranes that earlier ones found.

* The first estimate is the posterior mean.
* Continuing from there sharpens the mean, and needs no random numbers.
* For a sample, a part of the noise is first exchanged for fresh noise. A few steps give too little variance,
  so the sample's difference from the mean is scaled by the error that the variance head predicts.

Noise is exchanged only once, because fresh noise in every step gives blurred samples.
"""

from dataclasses import dataclass
from itertools import pairwise
from math import sqrt

import numpy as np
import torch
from torch import Tensor, nn

from emdiffuse.core.batch import Batch
from emdiffuse.core.devices import to_device
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.networks.mean import binomial_filter
from emdiffuse.core.networks.periodic import periodic_part
from emdiffuse.core.process import Draws, NoiseSource, SamplerSettings, report_evaluation, step_count

EPSILON = 1e-12
"""Keeps the gradient of a root finite on flat images."""
FIRST_TIME = 1 / 2
"""Time of the state after the first step."""
LAST_TIME = 1 / 32
"""Time of the result."""
FRESH_NOISE_POWER = 0.6
"""Fraction of the noise power that a sample replaces by fresh noise. With 0.3, samples differ too little."""
SAMPLE_TEMPERATURE = 0.8
"""Distance of a sample from the mean, in predicted errors. With 1, it has 1.5 times the true fine power."""
NOISE_LEVEL_FACTOR = 1.2
"""Factor on the noise level that later steps receive. With 1, they keep too much correlated noise."""
SHARPENING_GAIN = 3.1
"""Gain of the difference from the mean at `sharpen: 1`. With this gain, `sharpen: 0.3` costs up to 0.8 dB."""
FRESH_NOISE_PROBABILITY = 0.4
"""Fraction of the later states in training that have fresh noise."""
NOISE_LEVEL_JITTER = 0.12
"""Relative error that is added to the noise level in training, because a restoration only estimates that
level."""


@dataclass(frozen=True)
class ReverseProcess(NativeProcess):
    """The process of a `ReverseNetwork`; the fraction `mean_share` of a batch trains its first step."""

    def example(self, batch: Batch, target: Tensor, draws: Draws) -> tuple[tuple[Tensor, ...], Tensor]:
        """See `Process`; the target is the difference of a state from the clean image."""
        scan = batch.condition
        device = scan.device
        is_scan = draws.first(self.mean_share)
        # Times run from 1 down to 2 * LAST_TIME. The power 1.5 favours early ones, which decide on structure.
        time = (2 * LAST_TIME) ** (draws.uniform(1, 1, 1).to(device) ** 1.5)

        # Form the state at that time, in some examples with partly fresh noise.
        noise = (scan - target).nan_to_num(0.0)
        sigma = noise.square().mean((1, 2, 3), keepdim=True).sqrt()
        is_fresh = draws.uniform(1, 1, 1).to(device) < FRESH_NOISE_PROBABILITY
        fresh = _mix_in_fresh_noise(noise, sigma * draws.normal(*scan.shape[1:]).to(device))
        state = scan - noise + time * torch.where(is_fresh, fresh, noise)
        state = torch.where(to_device(is_scan, device)[:, None, None, None], scan, state)

        # Give the network a slightly wrong noise level.
        level = time * sigma * (NOISE_LEVEL_JITTER * draws.normal(1, 1, 1).to(device)).exp()
        return (state, time.flatten(), level.expand_as(state), is_scan), (state - target) / self.scale

    def mean(self, network: nn.Module, batch: Batch) -> Tensor:
        """Return the posterior mean (N, 1, H, W), which is the estimate of the first step."""
        return torch.add(batch.condition, network(batch.condition).float(), alpha=-self.scale)

    def run_later_steps(
        self,
        network: nn.Module,
        scan: Tensor,
        mean: Tensor,
        deviation: Tensor,
        sampler: SamplerSettings,
        white: NoiseSource | None,
    ) -> Tensor:
        """Take the steps after the first, and return a sample or the sharpened image.

        * scan, mean: the input and its posterior mean, (N, 1, H, W).
        * deviation: the standard deviation of the mean's error, of the same shape.
        * white: the source of noise for a sample; None to sharpen the mean.
        """
        # Estimate the noise of the scan, and its local standard deviation.
        noise = scan - mean
        noise = noise - periodic_part(noise)  # or periodic interference would partly return to the result
        noise_rms = _local_rms(noise)
        error_rms = _local_rms(deviation)
        sigma = torch.hypot(noise_rms, error_rms)
        if white is not None:
            noise = _mix_in_fresh_noise(noise, sigma * white(0))

        # Remove the remaining noise step by step.
        state = mean + FIRST_TIME * noise
        times = np.geomspace(FIRST_TIME, LAST_TIME, step_count(sampler) + 1)
        for time, next_time in pairwise(times.tolist()):
            level = NOISE_LEVEL_FACTOR * time * sigma
            removed = self.scale * network(state, scan.new_full((len(scan),), time), level).float()
            report_evaluation()
            # Remove at most the noise left at this time; more would be tissue, such as the mean's texture.
            removed = removed * (time * noise_rms / _local_rms(removed)).clamp(max=1)
            state = state - (1 - next_time / time) * removed

        # Scale the change from the mean.
        change = state - mean
        if white is None:
            return mean + SHARPENING_GAIN * sqrt(sampler.sharpen) * change
        return mean + SAMPLE_TEMPERATURE * error_rms * change / _local_rms(change)


def _mix_in_fresh_noise(noise: Tensor, fresh: Tensor) -> Tensor:
    """Replace a part of the noise by fresh noise."""
    return sqrt(1 - FRESH_NOISE_POWER) * noise + sqrt(FRESH_NOISE_POWER) * fresh


def _local_rms(images: Tensor) -> Tensor:
    """Return the root mean square within about 6 pixels; it is never zero."""
    power = images.float().square()
    for step in (1, 2, 4, 8):
        power = binomial_filter(power, step)
    return (power + EPSILON).sqrt()
