"""Keep the brightness of the measured slices where a large structure begins or ends between them.

A network that was trained on flickering slices evens out their brightness. Where a specimen begins in resin,
it takes a part of that change for flicker, and leaves a band. Where the slices around a gap differ by more
than flicker would, the result therefore gets the coarse brightness of their linear interpolation.

Values are in network units.
"""

from __future__ import annotations

import torch.nn.functional as F
from torch import Tensor

from emdiffuse.core.batch import Batch, linear_interpolation
from emdiffuse.core.networks.layers import is_cpu_inference
from emdiffuse.models.filters import blur

BIN = 8
"""Side of the bins in which brightness is measured, in pixels."""
WIDE, COARSE = 4.0, 1.5
"""Gaussians, in bins, that average out organelles, and that define the brightness which is corrected."""
SURFACE = (0.15, 0.3)
"""Difference in brightness over which the correction sets in; tissue has a contrast of about 0.4."""


def with_measured_brightness(restored: Tensor, gap: Batch) -> Tensor:
    """Return the generated slices (D, H, W) of a single gap, corrected near the surfaces of structures."""
    slices = _binned(gap.condition[0, :4])
    wide = blur(slices, WIDE)
    change = wide.amax(0) - wide.amin(0)
    low, high = SURFACE
    share = ((change - low) / (high - low)).clamp(0, 1)
    if is_cpu_inference(share) and not share.any():
        return restored
    expected = linear_interpolation(slices[None], gap.positions)[0]
    correction = share * blur(expected - _binned(restored), COARSE)
    return restored + _enlarged(correction, *restored.shape[1:])


def _enlarged(bins: Tensor, height: int, width: int) -> Tensor:
    """Interpolate images bilinearly; one axis at a time, a CPU is twice as fast."""
    wide = F.interpolate(bins, width, mode="linear")
    columns = wide[None].permute(0, 3, 1, 2)  # each is a channel
    return F.interpolate(columns, (len(bins), height), mode="bilinear")[0].permute(1, 2, 0)


def _binned(images: Tensor) -> Tensor:
    """Return the means of bins, rows first, which is fastest. The sides of a tile are multiples of `BIN`."""
    return F.avg_pool1d(images.unflatten(1, (-1, BIN)).mean(2), BIN)
