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

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from emdiffuse.models.networks.faint import faint_part
from emdiffuse.models.networks.native_blocks import add, depth_to_space, space_to_depth
from emdiffuse.models.networks.periodic import periodic_part

INITIAL_GAIN = 0.1
"""Size of the output of a new block, relative to its input."""


class PlainBlock(nn.Module):
    """Two 3 x 3 convolutions without biases or norms, added to their input."""

    def __init__(self, channels: int) -> None:
        super().__init__()
        self.conv1, self.conv2 = (nn.Conv2d(channels, channels, 3, padding=1, bias=False) for _ in range(2))
        if self.conv1.weight.is_meta:  # random initialisation would import the compiler, taking seconds
            return
        nn.init.kaiming_normal_(self.conv1.weight, nonlinearity="relu")
        nn.init.normal_(self.conv2.weight, std=INITIAL_GAIN / (9 * channels) ** 0.5)

    def forward(self, x: Tensor) -> Tensor:
        """Map x (N, C, H, W) to the same shape."""
        h = self.conv1(x)
        return add(self.conv2(F.relu(h, inplace=not torch.is_grad_enabled())), x)


class MeanNetwork(nn.Module):
    """U-Net without biases or norms that predicts the noise of an image.

    Level i has ``channels * multipliers[i]`` channels; the first is at half resolution. With
    `keep_periodic`, periodic structure in the predicted noise stays in the image (`networks.periodic`). With
    `drop_faint`, faint detail that the network adds is taken out, except in training (`networks.faint`).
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
        self.keep_periodic, self.drop_faint = keep_periodic, drop_faint
        widths = [channels * m for m in multipliers]
        steps = list(pairwise(widths))
        self.entry = nn.Conv2d(4 * inputs, widths[0], 3, bias=False)
        self.down, self.up = (
            nn.ModuleList(nn.Sequential(*(PlainBlock(w) for _ in range(blocks))) for w in widths)
            for _ in range(2)
        )
        self.narrow = nn.ModuleList(nn.Conv2d(fine, coarse, 2, 2, bias=False) for fine, coarse in steps)
        self.widen = nn.ModuleList(
            nn.ConvTranspose2d(coarse, fine, 2, 2, bias=False) for fine, coarse in steps
        )
        self.exit = nn.Conv2d(widths[0], 4, 3, padding=1, bias=False)
        nn.init.zeros_(self.exit.weight)
        self.to(memory_format=torch.channels_last)

    def forward(self, image: Tensor) -> Tensor:
        """Return the posterior mean of images (N, 1, H, W), whose sides are multiples of the stride."""
        noise = self.residual(image)
        if self.drop_faint and not self.training:
            noise = noise - faint_part(image, noise)
        return image - noise + periodic_part(noise) if self.keep_periodic else image - noise

    def residual(self, image: Tensor) -> Tensor:
        """Map images (N, inputs, H, W) to what is to be subtracted (N, 1, H, W)."""
        kernel = self.entry.weight
        kernel = kernel - kernel.mean((1, 2, 3), keepdim=True)
        # zero padding would look like an edge
        h = F.conv2d(F.pad(space_to_depth(image), (1, 1, 1, 1), mode="replicate"), kernel)
        skips = []
        for level, blocks in enumerate(self.down):
            h = blocks(h)
            if level < len(self.narrow):
                skips.append(h)
                h = self.narrow[level](h)
        for level in reversed(range(len(self.up))):
            h = self.up[level](h)
            if level:
                h = add(self.widen[level - 1](h), skips.pop())
        return depth_to_space(self.exit(h))
