"""Keep the brightness of the measured slices where a large structure begins or ends between them.

A network that was trained on slices with random jumps in brightness (flicker) evens these out. At the surface
of a specimen in resin, the network takes a part of the true change for flicker, and leaves a band. Where the
measured slices around a gap differ by more than flicker would, the slices generated between them therefore
get the coarse brightness of a linear interpolation.

Values are in network units, in which the intensity range of a slice is [-1, 1].
"""

import torch.nn.functional as F
from torch import Tensor

from emdiffuse.core.batch import Batch, linear_interpolation
from emdiffuse.core.networks.layers import is_cpu_inference
from emdiffuse.models.filters import fast_gaussian

BIN_SIZE = 8
"""Side of the bins in which brightness is measured, in pixels."""
DETECTION_SIGMA = 4.0
"""Standard deviation, in bins, of the Gaussian that averages out organelles to detect a surface."""
CORRECTION_SIGMA = 1.5
"""Standard deviation, in bins, of the Gaussian that smooths the correction."""
SURFACE_CONTRAST_RANGE = (0.15, 0.3)
"""Difference in brightness over which the correction sets in; tissue has a contrast of about 0.4."""


def with_measured_brightness(restored: Tensor, gap: Batch) -> Tensor:
    """Return the generated slices (D, H, W) of a single gap, corrected near the surfaces of structures."""
    # Detect surfaces by the change in brightness across the four slices around the gap.
    slices = _bin_means(gap.condition[0, :4])
    smoothed = fast_gaussian(slices, DETECTION_SIGMA)
    change = smoothed.amax(0) - smoothed.amin(0)
    low, high = SURFACE_CONTRAST_RANGE
    weight = ((change - low) / (high - low)).clamp(0, 1)
    if is_cpu_inference(weight) and not weight.any():
        return restored

    # Give the result there the coarse brightness of the linear interpolation.
    expected = linear_interpolation(slices[None], gap.positions)[0]
    correction = weight * fast_gaussian(expected - _bin_means(restored), CORRECTION_SIGMA)
    return restored + _upsample(correction, *restored.shape[1:])


def _upsample(bins: Tensor, height: int, width: int) -> Tensor:
    """Interpolate images bilinearly; one axis at a time, a CPU is twice as fast."""
    wide = F.interpolate(bins, width, mode="linear")  # (slice, row, x)
    columns = wide[None].permute(0, 3, 1, 2)  # (1, x, slice, row): each column of pixels is a channel
    return F.interpolate(columns, (len(bins), height), mode="bilinear")[0].permute(1, 2, 0)


def _bin_means(images: Tensor) -> Tensor:
    """Return the mean of each bin, reducing rows first, which is fastest.

    The sides of a tile are multiples of `BIN_SIZE`.
    """
    return F.avg_pool1d(images.unflatten(1, (-1, BIN_SIZE)).mean(2), BIN_SIZE)
