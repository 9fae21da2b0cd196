"""The small networks that describe the error of a posterior mean: its size, and for images its texture.

Conventions
-----------
* Both see the condition and the mean, not the features of the network that computed it. They therefore also
  serve a mean that was filtered, averaged, or fused with neighbouring slices.
* Their inputs are ratios of local differences, so the result scales with the contrast of an image, and has no
  floor at low noise.
* Both are local, and their last layers start at zero.
"""

from collections.abc import Callable, Sequence

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from emdiffuse.core.batch import POSITION_FEATURE_COUNT, Batch, plain_estimate, position_features
from emdiffuse.core.networks.layers import add_in_place, depth_to_space, space_to_depth, zero_module
from emdiffuse.core.networks.mean import binomial_filter, octave_bands
from emdiffuse.core.slice_grid import CONDITION_OFFSETS

VARIANCE_CELL_SIZE = 4
"""Side of the cells for which the variance is predicted, in pixels."""
MIN_ERROR_UNIT = 1e-3
"""Lower bound of the local unit in which the error is predicted; it matters only in blank regions."""
MIN_RELATIVE_POWER = 1e-3
"""Power, relative to the square of that unit, below which a signal counts as absent."""
MAX_LOG_DEVIATION = 5.0
"""Bound of the logarithm of the standard deviation in that unit."""


class DilatedNetwork(nn.Module):
    """A stack of residual 3 x 3 convolutions."""

    def __init__(self, inputs: int, channels: int, outputs: int, dilations: Sequence[int]) -> None:
        super().__init__()
        self.entry = nn.Conv2d(inputs, channels, 3, padding=1, padding_mode="replicate")
        self.layers = nn.ModuleList(
            nn.Conv2d(channels, channels, 3, padding=n, dilation=n) for n in dilations
        )
        self.exit = zero_module(nn.Conv2d(channels, outputs, 3, padding=1))

    def forward(self, x: Tensor) -> Tensor:
        """Map x (N, inputs, H, W) to float32 (N, outputs, H, W)."""
        h = self.entry(x.contiguous(memory_format=torch.channels_last))
        for layer in self.layers:
            h = add_in_place(layer(F.silu(h)), h)
        out: Tensor = self.exit(h)
        return out.float()


class UncertaintyNetwork(nn.Module):
    """The variance head and, in models for single images, the network that draws residuals.

    `gain` scales the standard deviation; it is calibrated on held-out data after training.
    """

    gain: Tensor

    def __init__(self, images: bool) -> None:
        super().__init__()
        # The inputs are the 6 signals of `deviation`, and 2 x 2 pixels of the 5 images of `bind`.
        self.variance = DilatedNetwork(6 + POSITION_FEATURE_COUNT, channels=24, outputs=1, dilations=(1, 2))
        self.sampler = DilatedNetwork(4 * 5, 40, outputs=4, dilations=(1, 2, 1, 1)) if images else None
        self.register_buffer("gain", torch.ones(()))

    def forward(self, mean: Tensor, x: Tensor, gamma: Tensor, *condition: Tensor) -> Tensor:
        """Return the standard deviation and, for images, the velocity of `x`: (N, 1 or 2, D, H, W)."""
        batch = Batch(*condition)
        deviation = self.deviation(batch, mean)
        if self.sampler is None:
            return deviation[:, None]
        return torch.stack([deviation, self.bind(batch, mean, deviation.detach())(x, gamma)], 1)

    def deviation(self, batch: Batch, mean: Tensor) -> Tensor:
        """Return the standard deviation of the error of a mean (N, D, H, W)."""
        depth, height, width = mean.shape[1:]
        # Add back the channels that hold what a denoiser removed: some was tissue, which the mean lacks.
        slices = torch.stack(batch.condition.split(len(CONDITION_OFFSETS), 1)).sum(0)
        middle = slices.shape[1] // 2
        before = slices[:, -middle - 1, None]  # the slices beside the gap; for an image, both are the image
        after = slices[:, middle, None]

        # Measure local powers: of the correction by the network, the change across the gap, and fine detail.
        removed = plain_estimate(slices, batch.positions) - mean
        changes = [removed, after - before, binomial_filter(removed, step=1)]
        signals = [*changes, *octave_bands(mean, count=2), *octave_bands(after, count=1)]
        powers = [
            F.avg_pool2d(x * x, VARIANCE_CELL_SIZE, ceil_mode=True).expand(-1, depth, -1, -1) for x in signals
        ]

        # The first two powers give the unit of the variance, so that the network sees only their log ratios.
        unit = binomial_filter(binomial_filter(powers[0] + powers[1] / 16, 1), 2) + MIN_ERROR_UNIT**2
        ratios = (torch.stack(powers, 2) / unit[:, :, None] + MIN_RELATIVE_POWER).log() / 3

        # From these and its position in the gap, predict the deviation of each cell in that unit.
        features = position_features(batch.positions.nan_to_num(0.5), batch.factor, batch.thickness)
        inputs = torch.cat([ratios, features[..., None, None].expand(-1, -1, -1, *unit.shape[2:])], 2)
        log_deviation = self.variance(inputs.flatten(0, 1)).view_as(unit)  # (N, D, row, column)
        log_deviation = log_deviation.clamp(-MAX_LOG_DEVIATION, MAX_LOG_DEVIATION)
        cell_deviations = self.gain * unit.sqrt() * log_deviation.exp()
        deviations = F.interpolate(cell_deviations, scale_factor=VARIANCE_CELL_SIZE, mode="bilinear")
        return deviations[..., :height, :width]

    def bind(self, batch: Batch, mean: Tensor, deviation: Tensor) -> Callable[[Tensor, Tensor], Tensor]:
        """Return ``velocity(x, gamma)`` of the noisy residuals (N, 1, H, W) around a mean."""
        # Give the context in units of the deviation; asinh compresses strong edges.
        removed = plain_estimate(batch.condition, batch.positions) - mean
        context = (torch.cat([removed, *octave_bands(mean, 2)], 1) / deviation).asinh()

        def velocity(x: Tensor, gamma: Tensor) -> Tensor:
            assert self.sampler is not None
            angle = gamma.sqrt().acos()[:, None, None, None].expand_as(x)
            return depth_to_space(self.sampler(space_to_depth(torch.cat([context, x, angle], 1))))

        return velocity
