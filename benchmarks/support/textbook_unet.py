"""A textbook U-Net with a squared error and its own training loop: the baseline for training from scratch."""

import math
import time
from typing import cast

import numpy as np
import torch
import torch.nn.functional as F
from torch import Tensor, nn

WIDTHS = (32, 64, 128)
BATCH, LEARNING_RATE = 2, 2e-3
"""The best of several settings for 40 seconds, on another specimen than that of the benchmark."""


def _block(inputs: int, outputs: int) -> nn.Module:
    convolutions = nn.Conv2d(inputs, outputs, 3, padding=1), nn.Conv2d(outputs, outputs, 3, padding=1)
    for convolution in convolutions:  # with PyTorch's default, it takes far longer to learn anything
        nn.init.kaiming_normal_(convolution.weight, nonlinearity="relu")
        nn.init.zeros_(cast(Tensor, convolution.bias))
    return nn.Sequential(convolutions[0], nn.ReLU(), convolutions[1], nn.ReLU())


class TextbookUNet(nn.Module):
    """Maps an image, or the four slices around a gap, to a correction of their linear interpolation."""

    def __init__(self, inputs: int, positions: Tensor) -> None:
        super().__init__()
        self.positions = positions[None, :, None, None]
        self.down = nn.ModuleList(map(_block, (inputs, *WIDTHS), WIDTHS, strict=False))
        self.up = nn.ModuleList(_block(WIDTHS[n + 1] + WIDTHS[n], WIDTHS[n]) for n in (1, 0))
        self.exit = nn.Conv2d(WIDTHS[0], len(positions), 1)
        for parameter in self.exit.parameters():
            nn.init.zeros_(parameter)
        self.to(memory_format=torch.channels_last)

    def forward(self, images: Tensor) -> Tensor:
        skips = [self.down[0](images)]
        for block in self.down[1:]:
            skips.append(block(F.max_pool2d(skips[-1], 2)))
        features = skips.pop()
        for block in self.up:
            features = block(torch.cat([F.interpolate(features, scale_factor=2), skips.pop()], 1))
        plain = images if images.shape[1] == 1 else torch.lerp(images[:, 1:2], images[:, 2:3], self.positions)
        return plain + self.exit(features)


def train_unet(inputs: Tensor, targets: Tensor, positions: Tensor, seconds: float, seed: int) -> TextbookUNet:
    """Train on patches (N, C, H, W) for a CPU time, with Adam, a cosine decay and flips."""
    torch.manual_seed(seed)
    network, random = TextbookUNet(inputs.shape[1], positions), np.random.default_rng(seed)
    optimizer, begin = torch.optim.Adam(network.parameters()), time.process_time()
    while (fraction := (time.process_time() - begin) / seconds) < 1:
        optimizer.param_groups[0]["lr"] = LEARNING_RATE * (1 + math.cos(math.pi * fraction)) / 2
        rows = torch.from_numpy(random.integers(len(inputs), size=BATCH))
        flips = [axis for axis in (2, 3) if random.random() < 0.5]
        optimizer.zero_grad()
        F.mse_loss(network(inputs[rows].flip(flips)), targets[rows].flip(flips)).backward()
        optimizer.step()
    return network.eval()
