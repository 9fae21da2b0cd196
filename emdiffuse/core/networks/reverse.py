"""The network of the reverse process: the mean network, conditioned on the time of the process.

Conventions
-----------
* Time runs from 1 (the noisy *scan*) to 0 (clean). The first step sees only the scan, and is a `MeanNetwork`.
* In later steps, each block scales its features by a function of the time, and shifts them in proportion to
  the noise that is left. The network thus stays equivariant to brightness and contrast.
* Later steps also add a correction of low rank to each kernel (Hu et al. 2021, arXiv 2106.09685), and train
  only that. They can thus learn to draw membranes, while the mean stays as cautious as it was.
* All of these start at zero, so a trained mean network is a useful starting point for every step.
"""

from collections.abc import Iterator, Mapping
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from emdiffuse.core.networks.layers import zero_module
from emdiffuse.core.networks.mean import MeanNetwork, Modulation, stored_kernel
from emdiffuse.core.networks.uncertainty import UncertaintyNetwork

TIME_FEATURE_COUNT = 3
"""Number of features that encode the time: a constant, the time, and its logarithm."""
TIME_FEATURE_GAIN = 4.0
"""Scale of these features, so that their few weights adapt quickly at the low learning rates of
fine-tuning."""
ADAPTER_RANK = 32
"""Rank of the adapters of a new network: full at its finest level, and about a third more weights in all."""


class LowRankAdapter(nn.Module):
    """A correction of low rank to a kernel; its factors have four axes, so that Muon trains them."""

    def __init__(self, kernel: Tensor, rank: int) -> None:
        super().__init__()
        rank = min(rank, len(kernel))
        self.filters = nn.Parameter(torch.zeros(rank, *kernel.shape[1:]))
        self.mixture = nn.Parameter(torch.empty(len(kernel), rank, 1, 1))
        if not kernel.is_meta:
            nn.init.orthogonal_(self.mixture)

    def forward(self, kernel: Tensor) -> Tensor:
        """Return the corrected kernel, through which no gradient reaches the original."""
        correction = self.mixture.flatten(1) @ self.filters.flatten(1)
        return kernel.detach() + correction.view(kernel.shape)


class ReverseNetwork(nn.Module):
    """A `MeanNetwork` that takes every step of `core.reverse`; `mean` holds its arguments.

    With an `adapter_rank` of 0, all steps use and train the same kernels. The network carries a variance
    head, which `forward` does not use.
    """

    def __init__(self, mean: Mapping[str, Any], residual_scale: float, adapter_rank: int) -> None:
        super().__init__()
        self.mean = MeanNetwork(**mean)
        self.residual_scale = residual_scale
        self.stride = 2 ** len(self.mean.down)
        self.timing = nn.ModuleList(
            zero_module(nn.Linear(TIME_FEATURE_COUNT, 2 * width, bias=False))
            for _, width in self.mean.block_sizes
        )
        self.uncertainty = UncertaintyNetwork(images=False)
        layers = [layer for layer in self.mean.modules() if isinstance(layer, nn.Conv2d | nn.ConvTranspose2d)]
        self.adapter_of: dict[nn.Module, nn.Module] = {}
        if adapter_rank:
            self.adapter_of = {layer: LowRankAdapter(layer.weight, adapter_rank) for layer in layers}
        self.adapters = nn.ModuleList(self.adapter_of.values())

    def forward(self, state: Tensor, *progress: Tensor) -> Tensor:
        """Return the difference of states (N, 1, H, W) from the clean images, in units of `residual_scale`.

        `progress` holds the further arguments of `removed`. Without it, the states are scans, and the mean
        network also applies its filters for periodic structure and faint detail.
        """
        removed = self.removed(state, *progress) if progress else state - self.mean(state)
        return removed / self.residual_scale

    def removed(self, state: Tensor, time: Tensor, noise: Tensor, is_scan: Tensor | None = None) -> Tensor:
        """Return the predicted noise of states (N, 1, H, W).

        * time, noise: see `modulations`.
        * is_scan: (N,), on the CPU; marks the unprocessed scans, with which a training batch begins.
        """
        scan_count = 0 if is_scan is None else int(is_scan.sum())
        parts = []
        if scan_count:
            parts.append(self.mean.residual(state[:scan_count]))
        if scan_count < len(state):
            modulations = self.modulations(time[scan_count:], noise[scan_count:])
            parts.append(self.mean.residual(state[scan_count:], modulations, self.adapted_kernel))
        return torch.cat(parts)

    def adapted_kernel(self, layer: nn.Module) -> Tensor:
        """Return the kernel of a convolution in the steps after the first."""
        kernel = stored_kernel(layer)
        return self.adapter_of[layer](kernel) if self.adapter_of else kernel

    def modulations(self, time: Tensor, noise: Tensor) -> Iterator[Modulation]:
        """Yield the scale and shift of each block in a later step.

        `time` is (N,), and `noise` (N, 1, H, W) is the standard deviation of the remaining noise.
        """
        features = TIME_FEATURE_GAIN * torch.stack([torch.ones_like(time), time, time.log2() / 4], 1)
        for layer, (stride, _) in zip(self.timing, self.mean.block_sizes, strict=True):
            scale, shift = layer(features)[:, None, None].chunk(2, dim=3)  # each (N, 1, 1, C)
            shift = shift * F.avg_pool2d(noise, stride)[:, 0, :, :, None]  # channels last, like the features
            yield 1 + scale.permute(0, 3, 1, 2), shift.permute(0, 3, 1, 2)
