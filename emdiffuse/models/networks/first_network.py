"""The network `native-0`, with which users trained models before the formats had versions.

The network computes D slices in the *gap* between two measured slices. It always works on a fixed number of
*slots*, which are evenly spaced positions in the gap (11, or 1 for images). The slices are spread over the
slots by linear interpolation, and the output is interpolated back. Everything else is as in
`core.networks.native`.
"""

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
        # The input is the measured slices, for a gap the difference of the inner two, and the slots.
        # `space_to_depth` turns each of these into 4 channels of half the resolution.
        in_channels = 4 * (spec.conditions + (1 if spec.conditions > 1 else 0) + spec.slots)
        self.entry = nn.Conv2d(in_channels, widths[0], 3, padding=1)
        self.down, self.up = build_levels(widths, blocks_per_level(spec.blocks, len(widths)), width)
        last_channels = 3 * spec.channels // 2
        self.last = NativeBlock(widths[0] + in_channels, last_channels, width)
        self.norm = PixelNorm(last_channels)
        self.exit = nn.Conv2d(last_channels, 4 * spec.slots, 3, padding=1)
        self.to(memory_format=torch.channels_last)

    def forward(self, x: Tensor, gamma: Tensor, *batch: Tensor) -> Tensor:
        """Predict the flow of the noisy residual; see `NativeNetwork.forward`.

        * x: (N, D, H, W), the noisy residual of the slices.
        * gamma: (N,), its signal level; 0 for pure noise.
        * batch: the measured slices (N, C, H, W), the positions (N, D) of the slices in the gap from 0 to 1,
          the anisotropy factor (N,), and the slice thickness, which is not used.
        """
        condition, positions, factor, _ = batch

        # Stack the condition with the noisy slices, which are spread over the slots.
        conditions = [condition]
        if condition.shape[1] > 1:  # channels 1 and 2 are the slices just before and after the gap
            conditions.append((condition[:, 2:3] - condition[:, 1:2]) / self.residual_scale)
        context = space_to_depth(torch.cat(conditions, 1))
        weights = self._slot_weights(positions)
        # Pure noise is replaced by zeros. In the sums, d counts the slices and m the slots.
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
        in_slot_units = (positions * (self.slots + 1)).clamp(1, self.slots)
        distances = (in_slot_units.unsqueeze(-1) - slots).abs()
        return (1 - distances).clamp(min=0).nan_to_num(0.0)  # the position of an absent slice is NaN

    @staticmethod
    def _level_features(gamma: Tensor, factor: Tensor) -> Tensor:
        """Embed the time of the flow and the factor by cosines and sines."""
        alpha = gamma.sqrt()
        sigma = (1 - gamma).clamp(min=0).sqrt()
        time = sigma / (alpha + sigma)
        # The frequencies rise geometrically from 1 towards 100.
        frequencies = torch.exp(
            torch.arange(FREQUENCY_COUNT, device=gamma.device) * (math.log(100) / FREQUENCY_COUNT)
        )
        scalars = torch.stack([time * math.pi, factor.log2()], 1)  # (N, 2)
        angles = scalars[:, :, None] * frequencies  # (N, 2, frequency)
        return torch.cat([angles.cos(), angles.sin()], 1).flatten(1)
