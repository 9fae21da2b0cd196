"""The posterior-mean network: denoises images of any brightness, contrast and noise level.

Conventions
-----------
* Images are (N, 1, H, W), of any range. The result is the image minus the predicted noise.
* Without biases or normalisation the network is scale-equivariant, so what is learned at one noise level
  holds at others (Mohan et al. 2020, arXiv 1906.05478).
* The first layer sees only differences between pixels, so it is also equivariant to brightness offsets.
* No convolution runs at full resolution: 2 x 2 pixels become channels at the input (space to depth).
* Every convolution is local, so a tile with enough halo gives the same result as the whole image.

Faint detail
------------
In strong noise, a network cannot tell weak ridges from chance, and draws some that are not there. What it
removed is therefore fitted locally as a mix of frequency bands of the image, which is a linear filter and
cannot invent anything. The rest is the network's own contribution. It is kept where it is strong, as at
membranes, and shrunk to zero where it is weak compared with the noise.

The fit is made on a grid of `CELL` pixels, as tiles are, and reaches about 3 `CELL` pixels around a pixel.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise
from typing import cast

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from emdiffuse.core.networks.layers import add, depth_to_space, is_cpu_inference, space_to_depth, zeroed
from emdiffuse.core.networks.periodic import periodic_part

Modulation = tuple[Tensor, Tensor]
"""The scale and the shift of the features within a block."""
Kernels = Callable[[nn.Module], Tensor]
"""Returns the kernel that a convolution is to use."""

INITIAL_GAIN = 0.1
"""Size of the output of a new block, relative to its input."""

CELL = 16
"""Side of the cells in which the fit is made, in pixels. Each also uses the cells around it."""
THRESHOLD = 0.08
"""Amplitude, relative to the removed noise, below which the network's own detail is taken out."""
BANDS, RIDGE = 4, 1e-3
"""Number of octaves in the fit, and the fraction of their power that is added to make it stable."""
TINY = 1e-12
"""Keeps divisions and solutions finite on flat images."""


def own_kernel(layer: nn.Module) -> Tensor:
    """Return the weights of a convolution."""
    return cast(Tensor, layer.weight)


class PlainBlock(nn.Module):
    """Two 3 x 3 convolutions without biases or norms, added to their input."""

    def __init__(self, channels: int) -> None:
        super().__init__()
        self.conv1, self.conv2 = (nn.Conv2d(channels, channels, 3, padding=1, bias=False) for _ in range(2))
        if self.conv1.weight.is_meta:  # random initialisation would import the compiler, taking seconds
            return
        nn.init.kaiming_normal_(self.conv1.weight, nonlinearity="relu")
        nn.init.normal_(self.conv2.weight, std=INITIAL_GAIN / (9 * channels) ** 0.5)

    def forward(
        self, x: Tensor, modulation: Modulation | None = None, kernel: Kernels = own_kernel
    ) -> Tensor:
        """Map x (N, C, H, W) to the same shape."""
        h = F.conv2d(x, kernel(self.conv1), padding=1)
        if modulation is not None:
            scale, shift = modulation
            h = torch.addcmul(shift, h, scale)
        h = F.relu(h, inplace=not torch.is_grad_enabled())
        return add(F.conv2d(h, kernel(self.conv2), padding=1), x)


class MeanNetwork(nn.Module):
    """U-Net without biases or norms that predicts the noise of an image.

    Level i has ``channels * multipliers[i]`` channels; the first is at half resolution. With
    `keep_periodic`, periodic structure in the predicted noise stays in the image (`networks.periodic`). With
    `drop_faint`, faint detail that the network adds is taken out, except in training (`faint_part`).
    `block_sizes` lists the stride and the channels of each block, in the order in which they run.
    """

    def __init__(
        self,
        channels: int = 32,
        multipliers: Sequence[int] = (1, 2, 4),
        blocks: int = 2,
        inputs: int = 1,
        keep_periodic: bool = False,
        drop_faint: bool = False,
    ) -> None:
        super().__init__()
        self.keep_periodic = keep_periodic
        self.drop_faint = drop_faint
        widths = [channels * m for m in multipliers]
        steps = list(pairwise(widths))
        way_down = [(2 << level, width) for level, width in enumerate(widths) for _ in range(blocks)]
        self.block_sizes = way_down + way_down[::-1]
        self.entry = nn.Conv2d(4 * inputs, widths[0], 3, bias=False)
        self.down, self.up = (
            nn.ModuleList(nn.Sequential(*(PlainBlock(w) for _ in range(blocks))) for w in widths)
            for _ in range(2)
        )
        self.narrow = nn.ModuleList(nn.Conv2d(fine, coarse, 2, 2, bias=False) for fine, coarse in steps)
        self.widen = nn.ModuleList(
            nn.ConvTranspose2d(coarse, fine, 2, 2, bias=False) for fine, coarse in steps
        )
        self.exit = zeroed(nn.Conv2d(widths[0], 4, 3, padding=1, bias=False))
        self.to(memory_format=torch.channels_last)

    def forward(self, image: Tensor) -> Tensor:
        """Return the posterior mean of images (N, 1, H, W), whose sides are multiples of the stride."""
        noise = self.residual(image)
        if self.drop_faint and not self.training:
            noise = noise - faint_part(image, noise)
        return image - noise + periodic_part(noise) if self.keep_periodic else image - noise

    def residual(
        self, image: Tensor, modulations: Iterable[Modulation] = (), kernel: Kernels = own_kernel
    ) -> Tensor:
        """Map images (N, inputs, H, W) to what is to be subtracted (N, 1, H, W)."""
        remaining = iter(modulations)
        entry = kernel(self.entry)
        entry = entry - entry.mean((1, 2, 3), keepdim=True)
        # zero padding would look like an edge
        h = F.conv2d(F.pad(space_to_depth(image), (1, 1, 1, 1), mode="replicate"), entry)
        skips = []
        for level, blocks in enumerate(self.down):
            for block in blocks.children():
                h = block(h, next(remaining, None), kernel)
            if level < len(self.narrow):
                skips.append(h)
                h = F.conv2d(h, kernel(self.narrow[level]), stride=2)
        for level in reversed(range(len(self.up))):
            for block in self.up[level].children():
                h = block(h, next(remaining, None), kernel)
            if level:
                h = add(F.conv_transpose2d(h, kernel(self.widen[level - 1]), stride=2), skips.pop())
        return depth_to_space(_convolve_to_few(h, kernel(self.exit)))


def _convolve_to_few(h: Tensor, kernel: Tensor) -> Tensor:
    """Apply a 3 x 3 kernel with four outputs. A CPU computes 2 x 2 pixels at once, to fill its vectors."""
    if not is_cpu_inference(h) or h.shape[2] % 2 or h.shape[3] % 2:
        return F.conv2d(h, kernel, padding=1)
    shifted = [F.pad(kernel, (x, 1 - x, y, 1 - y)) for y in (0, 1) for x in (0, 1)]
    return depth_to_space(F.conv2d(h, torch.stack(shifted, 1).flatten(0, 1), stride=2, padding=1))


def faint_part(images: Tensor, noise: Tensor) -> Tensor:
    """Return the faint part of the `noise` removed from images (N, 1, H, W) that no linear filter gives."""
    height, width = images.shape[2:]
    padding = (0, -width % CELL, 0, -height % CELL)
    images, noise = (F.pad(each.float(), padding, mode="replicate") for each in (images, noise))
    signals = torch.cat([*octaves(images, BANDS), noise], 1)
    with torch.autocast(images.device.type, enabled=False):
        moments = _moments(signals)
        gram = moments[..., :BANDS, :BANDS]
        cross = moments[..., :BANDS, BANDS:]
        gram = gram + torch.diag_embed(RIDGE * gram.diagonal(dim1=-2, dim2=-1) + TINY)
        inverse, _ = torch.linalg.inv_ex(gram.contiguous())  # otherwise wrong on MPS (PyTorch issue 165850)
        weights = (inverse @ cross)[..., 0].permute(0, 3, 1, 2)
    rest = noise - (_to_pixels(weights) * signals[:, :BANDS]).sum(1, keepdim=True)
    power = binomial(binomial(binomial(rest * rest, 1), 2), 4)
    limit = THRESHOLD**2 * _to_pixels(moments[:, None, ..., BANDS, BANDS])
    return (rest * (limit / (power + TINY)).clamp(max=1))[..., :height, :width]


def octaves(images: Tensor, count: int) -> list[Tensor]:
    """Return the finest `count` octaves of images."""
    bands = []
    for octave in range(count):
        smooth = binomial(images, 2**octave)
        bands.append(images - smooth)
        images = smooth
    return bands


def binomial(images: Tensor, step: int) -> Tensor:
    """Filter images with the weights 1/4, 1/2 and 1/4 at a distance of `step` pixels along both axes."""
    x = F.pad(images, (step,) * 4, mode="replicate")
    x = x[..., :-step] + x[..., step:]
    x = x[..., :-step] + x[..., step:]
    x = x[..., :-step, :] + x[..., step:, :]
    return (x[..., :-step, :] + x[..., step:, :]) / 16


def _moments(signals: Tensor) -> Tensor:
    """Return the mean products (N, row, column, C, C) of signals (N, C, H, W) around each cell."""
    cells = signals.unfold(2, CELL, CELL).unfold(3, CELL, CELL).permute(0, 2, 3, 1, 4, 5).flatten(4)
    products = (cells @ cells.mT / CELL**2).permute(0, 3, 4, 1, 2)
    return binomial(products.flatten(1, 2), 1).view(products.shape).permute(0, 3, 4, 1, 2)


def _to_pixels(cells: Tensor) -> Tensor:
    return F.interpolate(cells.contiguous(), scale_factor=CELL, mode="bilinear")
