"""The network of the reverse process: the mean network, told how far the process has come.

Conventions
-----------
* The first step sees the scan alone, so it is the plain `MeanNetwork`, at the same cost.
* In later steps, each block scales its features by a function of the time, and shifts them in proportion to
  the noise that is left. The network thus stays equivariant to brightness and contrast.
* Both start at zero, so a trained mean network is a useful starting point for every step.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from emdiffuse.core.networks.layers import zeroed
from emdiffuse.core.networks.mean import MeanNetwork, Modulation
from emdiffuse.core.networks.uncertainty import UncertaintyNetwork

TIME_FEATURES = 3
FEATURE_GAIN = 4.0
"""Size of the features of the time, so that their few weights keep up at the low rates of fine-tuning."""


class ReverseNetwork(nn.Module):
    """A `MeanNetwork` with the arguments `mean`, which takes every step of `core.reverse`.

    It carries a variance head, which `forward` does not use.
    """

    def __init__(self, mean: Mapping[str, Any], residual_scale: float) -> None:
        super().__init__()
        self.mean = MeanNetwork(**mean)
        self.residual_scale = residual_scale
        self.stride = 2 ** len(self.mean.down)
        self.timing = nn.ModuleList(
            zeroed(nn.Linear(TIME_FEATURES, 2 * width, bias=False)) for _, width in self.mean.block_sizes
        )
        self.uncertainty = UncertaintyNetwork(images=False)

    def forward(self, state: Tensor, *progress: Tensor) -> Tensor:
        """Return the difference of states (N, 1, H, W) from the clean images, in units of `residual_scale`.

        `progress` holds the arguments of `modulations`. Without it, the states are scans, and the filters of
        the mean apply.
        """
        if progress:
            removed = self.mean.residual(state, self.modulations(*progress))
        else:
            removed = state - self.mean(state)
        return removed / self.residual_scale

    def modulations(self, time: Tensor, noise: Tensor) -> Iterator[Modulation]:
        """Yield the scale and shift of each block; at time 1, they change nothing.

        `time` is (N,), and `noise` (N, 1, H, W) is the standard deviation of the noise that is left.
        """
        features = torch.stack([torch.ones_like(time), time, time.log2() / 4], 1)
        features = FEATURE_GAIN * features * (time < 1)[:, None]
        for layer, (stride, _) in zip(self.timing, self.mean.block_sizes, strict=True):
            scale, shift = layer(features)[:, None, None].chunk(2, dim=3)
            shift = shift * F.avg_pool2d(noise, stride)[:, 0, :, :, None]  # channels last, like the features
            yield 1 + scale.permute(0, 3, 1, 2), shift.permute(0, 3, 1, 2)
