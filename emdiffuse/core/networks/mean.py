"""The posterior-mean network: denoises images of any brightness, contrast and noise level.

Conventions
-----------
* Images are (N, 1, H, W), of any range. The result is the image minus the predicted noise.
* Without biases or normalisation the network is scale-equivariant, so what is learned at one noise level
  holds at others (Mohan et al. 2020, arXiv 1906.05478).
* The first layer sees only differences between pixels, so it is also equivariant to brightness offsets.
* No convolution runs at full resolution: 2 x 2 pixels become channels at the input (space to depth).
* Every convolution is local, so a tile with enough halo gives the same result as the whole image.
"""

from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise
from typing import cast

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from emdiffuse.core.networks.layers import (
    add_in_place,
    depth_to_space,
    is_cpu_inference,
    space_to_depth,
    zero_module,
)
from emdiffuse.core.networks.periodic import periodic_part

Modulation = tuple[Tensor, Tensor]
"""The scale and the shift of the features within a block."""
KernelLookup = Callable[[nn.Module], Tensor]
"""A function that returns the kernel that a convolution is to use."""

INITIAL_GAIN = 0.1
"""Size of the output of a new block, relative to its input."""


def stored_kernel(layer: nn.Module) -> Tensor:
    """Return the weights of a convolution."""
    return cast(Tensor, layer.weight)


class PlainBlock(nn.Module):
    """Two 3 x 3 convolutions without biases or norms, added to their input."""

    def __init__(self, channels: int) -> None:
        super().__init__()
        self.conv1 = nn.Conv2d(channels, channels, 3, padding=1, bias=False)
        self.conv2 = nn.Conv2d(channels, channels, 3, padding=1, bias=False)
        if self.conv1.weight.is_meta:  # random initialisation would import the compiler, taking seconds
            return
        nn.init.kaiming_normal_(self.conv1.weight, nonlinearity="relu")
        nn.init.normal_(self.conv2.weight, std=INITIAL_GAIN / (9 * channels) ** 0.5)

    def forward(
        self, x: Tensor, modulation: Modulation | None = None, kernel: KernelLookup = stored_kernel
    ) -> Tensor:
        """Map x (N, C, H, W) to the same shape."""
        h = F.conv2d(x, kernel(self.conv1), padding=1)
        if modulation is not None:
            scale, shift = modulation
            h = torch.addcmul(shift, h, scale)
        h = F.relu(h, inplace=not torch.is_grad_enabled())
        return add_in_place(F.conv2d(h, kernel(self.conv2), padding=1), x)


class MeanNetwork(nn.Module):
    """U-Net without biases or norms that predicts the noise of an image.

    * channels, multipliers: level i has ``channels * multipliers[i]`` channels; the first is at half
      resolution.
    * blocks: the number of blocks per level, in both the encoder and the decoder.
    * encoder_blocks, decoder_blocks: if given, they replace that by a number for each level, finest first.
    * inputs: the number of input images.
    * keep_periodic: whether periodic structure in the predicted noise stays in the image
      (`networks.periodic`).

    The attribute `block_sizes` lists the stride and the channels of each block, in the order in which they
    run.
    """

    def __init__(
        self,
        channels: int = 32,
        multipliers: Sequence[int] = (1, 2, 4),
        blocks: int = 2,
        inputs: int = 1,
        keep_periodic: bool = False,
        encoder_blocks: Sequence[int] = (),
        decoder_blocks: Sequence[int] = (),
    ) -> None:
        super().__init__()
        self.keep_periodic = keep_periodic
        widths = [channels * m for m in multipliers]
        width_pairs = list(pairwise(widths))
        encoder = list(zip(widths, encoder_blocks or [blocks] * len(widths), strict=True))
        decoder = list(zip(widths, decoder_blocks or [blocks] * len(widths), strict=True))
        self.block_sizes = _block_sizes(encoder) + _block_sizes(decoder)[::-1]
        self.entry = nn.Conv2d(4 * inputs, widths[0], 3, bias=False)
        self.down = nn.ModuleList(_blocks(width, count) for width, count in encoder)
        self.up = nn.ModuleList(_blocks(width, count) for width, count in decoder)
        self.narrow = nn.ModuleList(nn.Conv2d(fine, coarse, 2, 2, bias=False) for fine, coarse in width_pairs)
        self.widen = nn.ModuleList(
            nn.ConvTranspose2d(coarse, fine, kernel_size=2, stride=2, bias=False)
            for fine, coarse in width_pairs
        )
        self.exit = zero_module(nn.Conv2d(widths[0], 4, 3, padding=1, bias=False))
        self.to(memory_format=torch.channels_last)

    def forward(self, image: Tensor) -> Tensor:
        """Return the posterior mean of images (N, 1, H, W), whose sides are multiples of the stride."""
        noise = self.residual(image)
        return image - noise + periodic_part(noise) if self.keep_periodic else image - noise

    def residual(
        self, image: Tensor, modulations: Iterable[Modulation] = (), kernel: KernelLookup = stored_kernel
    ) -> Tensor:
        """Return the noise (N, 1, H, W) that is to be subtracted from images (N, inputs, H, W).

        * modulations: a scale and a shift for each block, in the order in which they run.
        * kernel: returns the kernel of each convolution, so that the caller can adapt it.
        """
        remaining = iter(modulations)

        h = _entry_convolution(space_to_depth(image), kernel(self.entry))

        # Run the encoder.
        skips = []
        for level, blocks in enumerate(self.down):
            for block in blocks.children():
                h = block(h, next(remaining, None), kernel)
            if level < len(self.narrow):
                skips.append(h)
                h = F.conv2d(h, kernel(self.narrow[level]), stride=2)

        # Run the decoder.
        for level in reversed(range(len(self.up))):
            for block in self.up[level].children():
                h = block(h, next(remaining, None), kernel)
            if level:
                h = add_in_place(F.conv_transpose2d(h, kernel(self.widen[level - 1]), stride=2), skips.pop())
        return depth_to_space(_output_convolution(h, kernel(self.exit)))


def _blocks(width: int, count: int) -> nn.Sequential:
    return nn.Sequential(*(PlainBlock(width) for _ in range(count)))


def _block_sizes(levels: Sequence[tuple[int, int]]) -> list[tuple[int, int]]:
    """Return the stride and the channels of each block, given the channels and blocks of each level."""
    return [(2 << level, width) for level, (width, count) in enumerate(levels) for _ in range(count)]


def _entry_convolution(image: Tensor, kernel: Tensor) -> Tensor:
    """Apply a 3 x 3 kernel without its mean, so that the result ignores the brightness.

    This needs full precision: in half, the rounded brightness and mean would draw a checkerboard.
    """
    device = image.device.type
    dtype = torch.get_autocast_dtype(device) if torch.is_autocast_enabled(device) else image.dtype
    with torch.autocast(device, enabled=False):
        kernel = kernel.to(image.dtype)
        kernel = kernel - kernel.mean((1, 2, 3), keepdim=True)
        padded = F.pad(image, (1, 1, 1, 1), mode="replicate")  # zeros would look like an edge
        return F.conv2d(padded, kernel).to(dtype)


def _output_convolution(h: Tensor, kernel: Tensor) -> Tensor:
    """Apply a 3 x 3 kernel with four output channels."""
    if not is_cpu_inference(h) or h.shape[2] % 2 or h.shape[3] % 2:
        return F.conv2d(h, kernel, padding=1)
    # Four channels underuse a CPU's SIMD. So compute 2 x 2 pixels at once, as 16 channels with stride 2, by
    # placing the kernel in each corner of a 4 x 4 one.
    shifted = [F.pad(kernel, (x, 1 - x, y, 1 - y)) for y in (0, 1) for x in (0, 1)]
    return depth_to_space(F.conv2d(h, torch.stack(shifted, 1).flatten(0, 1), stride=2, padding=1))


def octave_bands(images: Tensor, count: int) -> list[Tensor]:
    """Return the finest `count` bands of a Laplacian pyramid of images, all at full resolution."""
    bands = []
    for octave in range(count):
        smooth = binomial_filter(images, 2**octave)
        bands.append(images - smooth)
        images = smooth
    return bands


def binomial_filter(images: Tensor, step: int) -> Tensor:
    """Filter images with the weights 1/4, 1/2 and 1/4 at a distance of `step` pixels along both axes."""
    x = F.pad(images, (step,) * 4, mode="replicate")
    x = x[..., :-step] + x[..., step:]
    x = x[..., :-step] + x[..., step:]
    x = x[..., :-step, :] + x[..., step:, :]
    return (x[..., :-step, :] + x[..., step:, :]) / 16
