"""The native network of models before version 1, which is kept so that they restore as before.

Slices are spread over `slots` fixed positions in the gap (11, or 1 for images) by linear interpolation, the
network works on these, and its output is interpolated back. Everything else is as in `networks.native`.
"""

from __future__ import annotations

import math

import torch
from torch import Tensor, nn

from emdiffuse.core.networks.layers import (
    NativeBlock,
    PixelNorm,
    build_levels,
    depth_to_space,
    run_levels,
    silu,
    space_to_depth,
)
from emdiffuse.core.networks.native import blocks_per_level
from emdiffuse.models.specs import FirstNativeSpec

FREQUENCY_COUNT = 16
"""Number of frequencies that embed the time of the flow and the factor."""


class FirstNativeNetwork(nn.Module):
    """U-Net over the slots of a gap, or over an image, at half resolution; see `NativeNetwork`."""

    def __init__(self, spec: FirstNativeSpec) -> None:
        super().__init__()
        self.slots = spec.slots
        self.residual_scale = spec.residual_scale
        self.stride = 2 ** len(spec.multipliers)
        width = 4 * spec.channels
        self.embed = nn.Sequential(
            nn.Linear(4 * FREQUENCY_COUNT, width), nn.SiLU(), nn.Linear(width, width), nn.SiLU()
        )
        widths = [spec.channels * m for m in spec.multipliers]
        in_channels = 4 * (spec.conditions + (1 if spec.conditions > 1 else 0) + spec.slots)
        self.entry = nn.Conv2d(in_channels, widths[0], 3, padding=1)
        self.down, self.up = build_levels(widths, blocks_per_level(spec.blocks, len(widths)), width)
        last_channels = 3 * spec.channels // 2
        self.last = NativeBlock(widths[0] + in_channels, last_channels, width)
        self.norm = PixelNorm(last_channels)
        self.exit = nn.Conv2d(last_channels, 4 * spec.slots, 3, padding=1)
        self.to(memory_format=torch.channels_last)

    def forward(self, x: Tensor, gamma: Tensor, *batch: Tensor) -> Tensor:
        """Predict the flow of the noisy residual; see `NativeNetwork.forward`. The thickness is not used."""
        condition, positions, factor, _ = batch

        # Stack the condition with the noisy slices, which are spread over the slots.
        conditions = [condition]
        if condition.shape[1] > 1:
            conditions.append((condition[:, 2:3] - condition[:, 1:2]) / self.residual_scale)
        context = space_to_depth(torch.cat(conditions, 1))
        weights = self._slot_weights(positions)
        has_signal = (gamma > 0).to(x.dtype)[:, None, None]
        noisy = space_to_depth(torch.einsum("ndm,ndhw->nmhw", weights * has_signal, x))
        inputs = torch.cat([context, noisy], 1)

        # Run the U-Net, and interpolate its output back from the slots to the slices.
        embedding = self.embed(self._level_features(gamma, factor))
        h = run_levels(self.down, self.up, self.entry(inputs), embedding)
        out = self.exit(silu(self.norm(self.last(torch.cat([h, inputs], 1), embedding))))
        return torch.einsum("ndm,nmhw->ndhw", weights, depth_to_space(out))

    def _slot_weights(self, positions: Tensor) -> Tensor:
        """Return the weight of every slot for slices at positions (N, D): (N, D, slots); 0 if absent."""
        slots = torch.arange(1, self.slots + 1, device=positions.device, dtype=positions.dtype)
        nearest = (positions * (self.slots + 1)).clamp(1, self.slots)
        return (1 - (nearest.unsqueeze(-1) - slots).abs()).clamp(min=0).nan_to_num(0.0)

    @staticmethod
    def _level_features(gamma: Tensor, factor: Tensor) -> Tensor:
        """Embed the time of the flow and the factor by cosines and sines."""
        alpha = gamma.sqrt()
        sigma = (1 - gamma).clamp(min=0).sqrt()
        time = sigma / (alpha + sigma)
        frequencies = torch.exp(
            torch.arange(FREQUENCY_COUNT, device=gamma.device) * (math.log(100) / FREQUENCY_COUNT)
        )
        angles = torch.stack([time * math.pi, factor.log2()], 1)[:, :, None] * frequencies
        return torch.cat([angles.cos(), angles.sin()], 1).flatten(1)
