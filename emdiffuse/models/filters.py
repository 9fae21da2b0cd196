"""Gaussian filters and bilinear upsampling in PyTorch.

Images are restored in tiles, and a pixel should get the same value whichever tile it is in. The rounding
errors of these functions therefore do not depend on the shape of the image, except in `fast_gaussian`.
"""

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
    # Each pass filters the second to last axis and then transposes the images, so the first pass filters
    # along y, and the second along x.
    for _ in range(2):
        length = images.shape[-2]
        padded = _mirror_pad(images, radius)
        total = padded.narrow(-2, radius, length) * float(weights[radius])
        # The kernel is symmetric, so the two pixels at the same distance from the centre share a weight.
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
            cv2.sepFilter2D(image, ddepth=-1, kernelX=taps, kernelY=taps, borderType=cv2.BORDER_REFLECT)
            for image in images.numpy()
        ]
        return torch.from_numpy(np.stack(planes))

    # Each pass treats the columns as separate channels, and convolves them. That also transposes the images,
    # so the second pass filters along x and restores the order of the axes. Shapes are for the first pass.
    kernel = _gaussian_kernel(sigma, radius, images.device)
    for _ in range(2):
        columns = _mirror_pad(images, radius)[:, :, None]  # (n, padded y, 1, x)
        columns = columns.permute(0, 3, 1, 2)  # (n, x, padded y, 1)
        column_count = columns.shape[1]
        kernel_per_column = kernel.expand(column_count, 1, -1, 1)  # (x, 1, taps, 1)
        images = F.conv2d(columns, kernel_per_column, groups=column_count)[..., 0]  # (n, x, y)
    return images


@lru_cache(16)
def _gaussian_taps(sigma: float, radius: int) -> NDArray[np.float64]:
    weights = np.exp(-0.5 * (np.arange(-radius, radius + 1) / sigma) ** 2)
    return np.asarray(weights / weights.sum())


@lru_cache(16)
@torch.inference_mode(False)  # a cached tensor may later be used outside inference mode
def _gaussian_kernel(sigma: float, radius: int, device: torch.device) -> Tensor:
    """Return the Gaussian weights as a column (taps, 1) on a device."""
    return upload(_gaussian_taps(sigma, radius)[:, None].astype(np.float32), device)


def _mirror_pad(images: Tensor, radius: int) -> Tensor:
    """Extend images (..., y, x) along y by their mirror images."""
    return images.contiguous().index_select(-2, _mirrored_rows(images.shape[-2], radius, images.device))


@lru_cache(16)
@torch.inference_mode(False)
def _mirrored_rows(count: int, radius: int, device: torch.device) -> Tensor:
    """Return the row indices that extend an image of `count` rows by `radius` mirrored rows at each end."""
    return upload(np.pad(np.arange(count), radius, "symmetric"), device)


def upsample_cells(cells: NDArray[Any], size: int, sides: tuple[slice, ...], device: torch.device) -> Tensor:
    """Upsample a coarse grid bilinearly, and return a region (y, x) of the resulting image.

    A cell is a square block of pixels. It has one value, which belongs to its centre.

    * cells: the values of the cells, (rows, columns).
    * size: the width of a cell in pixels, an even number.
    * sides: the region to return, as a slice of pixels along y and one along x.
    """
    region_y = sides[0]
    region_x = sides[1]
    rows, crop_y = _enclosing_cells(cells.shape[0], size, region_y.start, region_y.stop)
    columns, crop_x = _enclosing_cells(cells.shape[1], size, region_x.start, region_x.stop)

    # Interpolate along x on the CPU: `size` pixels lie between the centres of two adjacent cells.
    enclosing = cells.T[columns][:, None, rows]  # (columns, 1, rows)
    centres = np.ascontiguousarray(enclosing, np.float32)
    left = centres[:-1]
    right = centres[1:]
    lines = (right - left) * _fractions(size) + left  # (columns - 1, size, rows)
    lines = lines.reshape(-1, len(rows))[crop_x]  # (x, rows)
    lines = np.ascontiguousarray(lines.T)[:, None]  # (rows, 1, x)

    # Interpolate between these lines along y, on the device.
    steps = np.diff(lines, axis=0)
    both = np.stack([lines[:-1], steps])
    upper, differences = upload(both, device)
    pixels = (differences * _fractions_on_device(size, device)).add_(upper)  # (rows - 1, size, x)
    return pixels.flatten(0, 1)[crop_y]


@lru_cache(64)
def _enclosing_cells(count: int, cell_size: int, start: int, stop: int) -> tuple[NDArray[np.intp], slice]:
    """Find the cells along one axis whose centres enclose the pixels from `start` to `stop`.

    Return their indices, and the same pixels as a slice that counts from the centre of the first cell. Beyond
    the ends of the grid, which has `count` cells, the outermost cell is repeated.
    """
    first_centre = cell_size // 2
    first, offset = divmod(start - first_centre, cell_size)
    last = -(-(stop - first_centre) // cell_size)  # division that rounds up
    cells = np.arange(first, last + 1)
    return cells.clip(0, count - 1), slice(offset, offset + stop - start)


@cache
def _fractions(size: int) -> NDArray[np.float32]:
    """Return the interpolation weights (size, 1), from 0 to 1, of the pixels between two cell centres."""
    return ((np.arange(size)[:, None] + 0.5) / size).astype(np.float32)


@cache
@torch.inference_mode(False)
def _fractions_on_device(size: int, device: torch.device) -> Tensor:
    return upload(_fractions(size), device)
