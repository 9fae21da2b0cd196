"""The input of a network, and the plain estimate that the network improves.

Conventions
-----------
* A *batch* is the condition of a network: N images, or N *gaps* between real (measured) slices, in each of
  which up to D slices are restored. An image counts as one slice at position 1/2, factor 1 and thickness 0.
  A gap has two real slices on each side; four more channels may hold what a denoiser removed from them.
* The *plain estimate* is the linear interpolation of a gap, or the image itself.
* A *blind spot* is a cross: a pixel, and the `reach` pixels on each side along y and x with which its noise
  is correlated. (0, 0) is a single pixel.
* For a model that is trained on hidden pixels, the plain estimate of a pixel must not contain the pixel
  itself, whose noise would pass into the output. So it is the Gaussian-weighted mean outside the blind spot.

Sources: Krull et al. 2019 (Noise2Void, arXiv 1811.10980); Batson and Royer 2019 (Noise2Self, arXiv
1901.11365); Broaddus et al. 2020 (structured blind spots, doi 10.1109/ISBI45749.2020.9098336).
"""

import functools
from typing import NamedTuple

import torch
import torch.nn.functional as F
from torch import Tensor

from emdiffuse.core.devices import dtype_without_tf32, to_device
from emdiffuse.core.slice_grid import CONDITION_OFFSETS

BlindSpotRadii = tuple[int, int]
"""The number of pixels that a blind spot extends on each side, along y and x."""

SURROUNDINGS_SIGMA = 1.2
"""Standard deviation of the Gaussian weights of the surroundings, in pixels."""
SURROUNDINGS_RADIUS = 4
"""Half width of the window of these weights, in pixels."""
POSITION_FEATURE_COUNT = 7
"""Number of features of a slice's position; see `position_features`."""


class Batch(NamedTuple):
    """The condition of a network: N gaps with up to D slices to restore in each, or N images.

    * condition: (N, C, H, W) in [-1, 1]; the real slices at `CONDITION_OFFSETS` of a gap, or one image.
    * positions: (N, D); the position of each slice to restore in its gap, NaN if the slice is absent.
    * factor: (N,); the anisotropy factor.
    * thickness: (N,); the fraction of the slice spacing that a real slice integrates over.
    """

    condition: Tensor
    positions: Tensor
    factor: Tensor
    thickness: Tensor

    @classmethod
    def of_images(cls, condition: Tensor) -> Batch:
        """Return the batch of images (N, 1, H, W)."""
        ones = torch.ones(len(condition), device=condition.device)
        return cls(condition, 0.5 * ones[:, None], ones, 0 * ones)

    @classmethod
    def of_gaps(cls, condition: Tensor, positions: Tensor, factor: float, thickness: float = 0.0) -> Batch:
        """Return a batch of gaps (N, 4, H, W) that share their positions (D,), factor and thickness."""
        ones = torch.ones(len(condition), device=condition.device)
        expanded = positions.to(condition.device).expand(len(condition), -1)
        return cls(condition, expanded, factor * ones, thickness * ones)

    @property
    def shape(self) -> tuple[int, ...]:
        """Shape of the restored slices, (N, D, H, W)."""
        return (*self.positions.shape, *self.condition.shape[2:])

    def to(self, device: torch.device) -> Batch:
        """Return the batch on a device."""
        return Batch(*(to_device(tensor, device) for tensor in self))


def position_features(positions: Tensor, factor: Tensor, thickness: Tensor) -> Tensor:
    """Return smooth low-order functions of slice positions, which interpolate between trained positions.

    Maps (N, D) to (N, D, `POSITION_FEATURE_COUNT`): three powers of the centred position, the log distances
    to both real slices, the log factor and the thickness. The divisors keep the features of order one.
    """
    centred = 2 * positions - 1
    to_before = positions * factor[:, None]
    to_after = (1 - positions) * factor[:, None]
    features = [
        centred,
        centred.square(),
        centred**3,
        (1 + to_before.square()).log2() / 4,
        (1 + to_after.square()).log2() / 4,
        (factor.log2() / 2)[:, None].expand_as(positions),
        thickness[:, None].expand_as(positions),
    ]
    return torch.stack(features, -1)


def plain_estimate(condition: Tensor, positions: Tensor, blind_spot: BlindSpotRadii | None = None) -> Tensor:
    """Return the plain estimate: interpolated slices, the image, or the surroundings of its pixels.

    The condition (N, C, H, W) has 4 slices around a gap, 1 image, or a slice between its 2 neighbours. The
    result is (N, D, H, W).
    """
    if condition.shape[1] >= len(CONDITION_OFFSETS):
        return linear_interpolation(condition, positions)
    middle = condition.shape[1] // 2
    image = condition[:, middle : middle + 1]
    return image if blind_spot is None else mean_of_surroundings(image, blind_spot)


def linear_interpolation(condition: Tensor, positions: Tensor) -> Tensor:
    """Interpolate the middle two of the slices (N, 4, H, W) at positions (N, D), giving (N, D, H, W).

    Positions are clamped to [0, 1]; NaN gives the slice before the gap.
    """
    before = condition[:, 1:2]
    after = condition[:, 2:3]
    t = positions.nan_to_num(0.0).clamp(0, 1)[:, :, None, None]
    return torch.addcmul(before, t, after - before)


def cubic_interpolation(batch: Batch) -> Tensor:
    """Interpolate the gaps of a batch by the Catmull-Rom spline through their four slices.

    Averaging over a thickness T adds T^2 / 24 times the second derivative to a slice, which is subtracted.
    """
    a, b, c, d, *_ = batch.condition.split(1, dim=1)  # the gap lies between b and c
    t = batch.positions.nan_to_num(0.0).clamp(0, 1)[:, :, None, None]
    spline = b + t / 2 * (c - a + t * (2 * a - 5 * b + 4 * c - d + t * (3 * (b - c) + d - a)))
    curvature = torch.lerp(a - 2 * b + c, b - 2 * c + d, t)
    return spline - batch.thickness[:, None, None, None] ** 2 / 24 * curvature


def blind_spot_mask(reach: BlindSpotRadii, radius: int) -> Tensor:
    """Return the mask of a blind spot in a square window of side ``2 * radius + 1``."""
    y, x = torch.meshgrid(*(torch.arange(-radius, radius + 1),) * 2, indexing="ij")
    return ((x == 0) & (y.abs() <= reach[0])) | ((y == 0) & (x.abs() <= reach[1]))


@functools.cache
def _surroundings_kernel(reach: BlindSpotRadii, device: torch.device, dtype: torch.dtype) -> Tensor:
    """Return normalised Gaussian weights that are zero in the blind spot."""
    offsets = torch.arange(-SURROUNDINGS_RADIUS, SURROUNDINGS_RADIUS + 1, dtype=torch.float64)
    profile = torch.exp(-0.5 * (offsets / SURROUNDINGS_SIGMA) ** 2)
    weights = torch.outer(profile, profile).masked_fill(blind_spot_mask(reach, SURROUNDINGS_RADIUS), 0.0)
    return (weights / weights.sum())[None, None].to(device, dtype)


def mean_of_surroundings(images: Tensor, reach: BlindSpotRadii) -> Tensor:
    """Return the weighted mean around each pixel of images (N, 1, H, W), excluding its blind spot.

    Autocast and TF32 are avoided, because no network corrects the rounding of this estimate.
    """
    exact = images.to(torch.promote_types(images.dtype, dtype_without_tf32(images.device)))
    kernel = _surroundings_kernel(reach, exact.device, exact.dtype)
    with torch.autocast(images.device.type, enabled=False):
        weights = F.conv2d(torch.ones_like(exact[:1]), kernel, padding=SURROUNDINGS_RADIUS)  # < 1 at edges
        return (F.conv2d(exact, kernel, padding=SURROUNDINGS_RADIUS) / weights).to(images.dtype)
