"""Image filters in PyTorch. Except in `fast_gaussian`, rounding does not depend on an image's shape."""

from __future__ import annotations

from functools import cache, lru_cache
from typing import Any

import numpy as np
import torch
import torch.nn.functional as F
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.core.networks.layers import is_cpu_inference
from emdiffuse.models.devices import upload


def reproducible_gaussian(images: Tensor, sigma: float, radius: int | None = None) -> Tensor:
    """Filter images (..., y, x) as `scipy.ndimage.gaussian_filter` does, mirrored at their edges.

    The taps are added one by one, because a convolution chooses its order of summation by the image's shape.
    """
    radius = round(4 * sigma) if radius is None else radius
    weights = _gaussian_taps(sigma, radius)
    for _ in range(2):  # along y, and along y of the transposed result
        length = images.shape[-2]
        padded = _mirror_pad(images, radius)
        total = padded.narrow(-2, radius, length) * float(weights[radius])
        for offset, weight in enumerate(weights[:radius].tolist()):
            pair = padded.narrow(-2, offset, length) + padded.narrow(-2, 2 * radius - offset, length)
            total += pair.mul_(weight)
        images = total.mT
    return images.contiguous()


def fast_gaussian(images: Tensor, sigma: float) -> Tensor:
    """Compute `reproducible_gaussian` of images (n, y, x) by convolution, which is faster."""
    radius = round(4 * sigma)
    if is_cpu_inference(images):
        import cv2

        taps = _gaussian_taps(sigma, radius)
        planes = [
            cv2.sepFilter2D(image, -1, taps, taps, borderType=cv2.BORDER_REFLECT) for image in images.numpy()
        ]
        return torch.from_numpy(np.stack(planes))
    kernel = _gaussian_kernel(sigma, radius, images.device)
    for _ in range(2):  # each column is a channel
        columns = _mirror_pad(images, radius)[:, :, None].permute(0, 3, 1, 2)
        count = columns.shape[1]
        images = F.conv2d(columns, kernel.expand(count, 1, -1, 1), groups=count)[..., 0]
    return images


@lru_cache(16)
def _gaussian_taps(sigma: float, radius: int) -> NDArray[np.float64]:
    weights = np.exp(-0.5 * (np.arange(-radius, radius + 1) / sigma) ** 2)
    return np.asarray(weights / weights.sum())


@lru_cache(16)
@torch.inference_mode(False)  # it outlives the call
def _gaussian_kernel(sigma: float, radius: int, device: torch.device) -> Tensor:
    return upload(_gaussian_taps(sigma, radius)[:, None].astype(np.float32), device)


def _mirror_pad(images: Tensor, radius: int) -> Tensor:
    """Extend images (..., y, x) along y by their mirror images."""
    return images.contiguous().index_select(-2, _mirrored_rows(images.shape[-2], radius, images.device))


@lru_cache(16)
@torch.inference_mode(False)
def _mirrored_rows(count: int, radius: int, device: torch.device) -> Tensor:
    return upload(np.pad(np.arange(count), radius, "symmetric"), device)


def upsample_cells(cells: NDArray[Any], size: int, sides: tuple[slice, ...], device: torch.device) -> Tensor:
    """Interpolate linearly between the centres of cells, and return the pixels in a box.

    * cells: (rows, columns), one value per cell.
    * size: the side of a cell in pixels, an even number.
    * sides: the box (y, x) of pixels.
    """
    rows, row_range = _enclosing_cells(len(cells), size, sides[0].start, sides[0].stop)
    columns, column_range = _enclosing_cells(cells.shape[1], size, sides[1].start, sides[1].stop)

    # Interpolate along x on the host.
    corners = np.ascontiguousarray(cells.T[columns][:, None, rows], np.float32)
    wide = (corners[1:] - corners[:-1]) * _fractions(size) + corners[:-1]
    wide = np.ascontiguousarray(wide.reshape(-1, len(rows))[column_range].T)[:, None]

    # Interpolate along y on the device.
    first, steps = upload(np.stack([wide[:-1], wide[1:] - wide[:-1]]), device)
    return (steps * _fractions_on_device(size, device)).add_(first).flatten(0, 1)[row_range]


@lru_cache(64)
def _enclosing_cells(count: int, size: int, start: int, stop: int) -> tuple[NDArray[np.intp], slice]:
    """Return the cells whose centres enclose a range of pixels, and the range counted from the first centre.

    The outermost of the `count` cells continue to the edges.
    """
    first, offset = divmod(start - size // 2, size)
    cells = np.arange(first, -(-(stop - size // 2) // size) + 1)
    return cells.clip(0, count - 1), slice(offset, offset + stop - start)


@cache
def _fractions(size: int) -> NDArray[np.float32]:
    """Return the positions (size, 1) of the pixels between two centres, from 0 to 1."""
    return ((np.arange(size)[:, None] + 0.5) / size).astype(np.float32)


@cache
@torch.inference_mode(False)
def _fractions_on_device(size: int, device: torch.device) -> Tensor:
    return upload(_fractions(size), device)
