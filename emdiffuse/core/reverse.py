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

from __future__ import annotations

from dataclasses import dataclass
from itertools import pairwise
from math import sqrt

import numpy as np
import torch
from torch import Tensor, nn

from emdiffuse.core.batch import Batch
from emdiffuse.core.devices import to_device
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.networks.mean import TINY, binomial
from emdiffuse.core.networks.periodic import periodic_part
from emdiffuse.core.process import Draws, Sampler, White, evaluated, step_count

FIRST_TIME, LAST_TIME = 1 / 2, 1 / 32
"""Times of the state after the first step, and of the result."""
FRESH_POWER = 0.6
"""Share of the power of the noise that a sample exchanges. With 0.3, samples differ too little."""
TEMPERATURE = 0.8
"""Distance of a sample from the mean, in predicted errors. With 1, it has 1.5 times the true fine power."""
OVERSTATED = 1.2
"""Factor on the noise level that later steps receive. With 1, they keep too much correlated noise."""
FULL_SHARPENING = 3.1
"""Factor of the change to the mean at `sharpen: 1`; with it, 0.3 costs up to 0.8 dB."""
FRESH_SHARE = 0.4
"""Share of the later states of the training that have fresh noise."""
SIGMA_ERROR = 0.12
"""Relative error of the noise level that the network is told in training, as restoration estimates it."""


@dataclass(frozen=True)
class ReverseProcess(NativeProcess):
    """The process of a `ReverseNetwork`; `mean_share` of a batch trains its first step."""

    def example(self, batch: Batch, target: Tensor, draws: Draws) -> tuple[tuple[Tensor, ...], Tensor]:
        """See `Process`; the target is the difference of a state from the clean image."""
        scan = batch.condition
        device = scan.device
        is_scan = draws.first(self.mean_share)
        # early times are drawn more often, since they decide on the structure
        time = (2 * LAST_TIME) ** (draws.uniform(1, 1, 1).to(device) ** 1.5)

        noise = (scan - target).nan_to_num(0.0)
        sigma = noise.square().mean((1, 2, 3), keepdim=True).sqrt()
        is_fresh = draws.uniform(1, 1, 1).to(device) < FRESH_SHARE
        fresh = _refreshed(noise, sigma * draws.normal(*scan.shape[1:]).to(device))
        state = scan - noise + time * torch.where(is_fresh, fresh, noise)
        state = torch.where(to_device(is_scan, device)[:, None, None, None], scan, state)

        level = time * sigma * (SIGMA_ERROR * draws.normal(1, 1, 1).to(device)).exp()
        return (state, time.flatten(), level.expand_as(state), is_scan), (state - target) / self.scale

    def mean(self, network: nn.Module, batch: Batch) -> Tensor:
        """Return the posterior mean (N, 1, H, W), which is the estimate of the first step."""
        return torch.add(batch.condition, network(batch.condition).float(), alpha=-self.scale)

    def go_on(
        self,
        network: nn.Module,
        scan: Tensor,
        mean: Tensor,
        deviation: Tensor,
        sampler: Sampler,
        white: White | None,
    ) -> Tensor:
        """Take the steps after the first; return a sample, or without `white` noise the sharpened image.

        `deviation` is the standard deviation of the error of the `mean`. All images are (N, 1, H, W).
        """
        noise = scan - mean
        noise = noise - periodic_part(noise)  # or an interference that the mean removed would partly return
        first_removed = _local_rms(noise)
        error = _local_rms(deviation)
        sigma = torch.hypot(first_removed, error)
        if white is not None:
            noise = _refreshed(noise, sigma * white(0))

        state = mean + FIRST_TIME * noise
        times = np.geomspace(FIRST_TIME, LAST_TIME, step_count(sampler) + 1)
        for time, next_time in pairwise(times.tolist()):
            level = OVERSTATED * time * sigma
            removed = self.scale * network(state, scan.new_full((len(scan),), time), level).float()
            evaluated()
            # More than its share of the noise would be tissue, such as the texture that the mean kept.
            removed = removed * (time * first_removed / _local_rms(removed)).clamp(max=1)
            state = state - (1 - next_time / time) * removed

        change = state - mean
        if white is None:
            return mean + FULL_SHARPENING * sqrt(sampler.sharpen) * change
        return mean + TEMPERATURE * error * change / _local_rms(change)


def _refreshed(noise: Tensor, fresh: Tensor) -> Tensor:
    return sqrt(1 - FRESH_POWER) * noise + sqrt(FRESH_POWER) * fresh


def _local_rms(images: Tensor) -> Tensor:
    """Return the root mean square within about 6 pixels; it is never zero."""
    power = images.float().square()
    for step in (1, 2, 4, 8):
        power = binomial(power, step)
    return (power + TINY).sqrt()
