"""Image filters in PyTorch. Except in `blur`, their rounding does not depend on the shape of the image."""

from __future__ import annotations

import numpy as np
import torch
import torch.nn.functional as F
from numpy.typing import NDArray
from torch import Tensor


def gaussian(images: Tensor, sigma: float, radius: int | None = None) -> Tensor:
    """Filter images (..., y, x) as `scipy.ndimage.gaussian_filter` does, mirrored at their edges.

    The taps are added one by one, because a convolution chooses its order of summation by the image's shape.
    """
    radius = round(4 * sigma) if radius is None else radius
    weights = _taps(sigma, radius)
    for _ in range(2):  # along y, and along y of the transposed result
        length, padded = images.shape[-2], _mirrored(images, radius)
        total = padded.narrow(-2, radius, length) * float(weights[radius])
        for offset, weight in enumerate(weights[:radius].tolist()):
            pair = padded.narrow(-2, offset, length) + padded.narrow(-2, 2 * radius - offset, length)
            total += pair.mul_(weight)
        images = total.mT
    return images.contiguous()


def blur(images: Tensor, sigma: float) -> Tensor:
    """Compute `gaussian` of images (n, y, x) by convolution, which is faster."""
    radius = round(4 * sigma)
    kernel = torch.as_tensor(np.float32(_taps(sigma, radius)[:, None]), device=images.device)
    for _ in range(2):  # each column is a channel
        columns = _mirrored(images, radius)[:, :, None].permute(0, 3, 1, 2)
        count = columns.shape[1]
        images = F.conv2d(columns, kernel.expand(count, 1, -1, 1), groups=count)[..., 0]
    return images


def _taps(sigma: float, radius: int) -> NDArray[np.float64]:
    weights = np.exp(-0.5 * (np.arange(-radius, radius + 1) / sigma) ** 2)
    return np.asarray(weights / weights.sum())


def _mirrored(images: Tensor, radius: int) -> Tensor:
    """Extend images (..., y, x) along y by their mirror images."""
    rows = np.pad(np.arange(images.shape[-2]), radius, "symmetric")
    return images.contiguous().index_select(-2, torch.as_tensor(rows, device=images.device))


def upsample(cells: Tensor, size: int, sides: tuple[slice, ...]) -> Tensor:
    """Interpolate linearly between the centres of cells (..., y, x) of `size` pixels, in a box of pixels."""
    columns = _interpolate_rows(cells.mT.contiguous(), size, sides[1])
    return _interpolate_rows(columns.mT.contiguous(), size, sides[0])


def _interpolate_rows(rows: Tensor, size: int, side: slice) -> Tensor:
    """Interpolate along the second to last axis, along which gathering is a fast copy of whole rows."""
    position = np.clip((np.arange(side.start, side.stop) + 0.5) / size - 0.5, 0, rows.shape[-2] - 1)
    below = torch.as_tensor(position.astype(np.int64), device=rows.device)
    fraction = torch.as_tensor((position % 1).astype(np.float32), device=rows.device)
    steps = torch.diff(rows, dim=-2, append=rows[..., -1:, :])
    return steps.index_select(-2, below).mul_(fraction[:, None]).add_(rows.index_select(-2, below))
