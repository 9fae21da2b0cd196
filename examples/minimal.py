"""Train a small diffusion model and fill the gaps of a volume, with `emdiffuse.core` alone.

    emdiffuse samples
    python examples/minimal.py samples/fib.tif restored.tif

The model learns from the first two thirds of an isotropic volume. Of the rest, only every fourth slice is
kept, and the others are restored. This takes about a minute on a CPU.
"""

import itertools
import sys
from fractions import Fraction

import numpy as np
import tifffile
import torch
from torch import Tensor

from emdiffuse.core.batch import Batch
from emdiffuse.core.flow import GAMMA_LAST, NativeProcess
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.core.process import Draws
from emdiffuse.core.samplers import unipc
from emdiffuse.core.schedules import log_snr_levels
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.core.tiles import TileAxis

FACTOR, PATCH, BATCH = 4, 32, 8
RESIDUAL_SCALE = 0.2
"""About the error of linear interpolation, in which units the network works."""


def train(volume: Tensor, steps: int) -> NativeNetwork:
    """Train a network on gaps that are cut at random from an isotropic volume (z, y, x) in [-1, 1]."""
    torch.manual_seed(0)
    network = NativeNetwork(channels=16, multipliers=(1, 2), blocks=1, residual_scale=RESIDUAL_SCALE)
    process, optimizer = NativeProcess(RESIDUAL_SCALE), torch.optim.AdamW(network.parameters())
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimizer, 5e-3, total_steps=steps)
    boxes = volume.unfold(0, 3 * FACTOR + 1, 1).unfold(1, PATCH, 1).unfold(2, PATCH, 1)
    for step in range(steps):
        # four measured slices are the condition, and those between the middle two the target
        stacks = boxes[tuple(torch.randint(count, (BATCH,)) for count in boxes.shape[:3])]
        batch = Batch.of_gaps(stacks[:, ::FACTOR], torch.arange(1, FACTOR) / FACTOR, FACTOR)
        arguments, flow = process.example(batch, stacks[:, FACTOR + 1 : 2 * FACTOR], Draws(step, BATCH))
        optimizer.zero_grad()
        process.loss(network(*arguments), flow).backward()
        optimizer.step()
        schedule.step()
    return network.eval()


def restore_gap(network: NativeNetwork, batch: Batch, noise: Tensor | None) -> Tensor:
    """Return the mean of all plausible slices of a gap, or the one sample that grows from some noise."""
    process = NativeProcess(RESIDUAL_SCALE)
    if noise is None:
        return process.mean(network, batch)
    residual = unipc(process.denoiser(network, batch), noise[None], log_snr_levels(8, 0.0, GAMMA_LAST))
    return process.plain(batch) + RESIDUAL_SCALE * residual


@torch.no_grad()
def fill_gaps(network: NativeNetwork, slices: Tensor, sample: bool = False, tile: int = 128) -> Tensor:
    """Return the isotropic volume between slices (z, y, x), whose sides are multiples of 16."""
    grid = SliceGrid(len(slices), Fraction(FACTOR))
    rows, columns = (TileAxis(length, tile, halo=32, blend=16) for length in slices.shape[1:])
    volume = torch.zeros(grid.length, *slices.shape[1:])
    volume[::FACTOR] = slices
    noise = torch.randn(volume.shape)  # one field for all tiles, so that they agree where they overlap
    for gap, row, column in itertools.product(range(grid.gaps), range(rows.count), range(columns.count)):
        zs, y, x = grid.generated(gap), rows.starts[row], columns.starts[column]
        sides = np.s_[y : y + rows.tile, x : x + columns.tile]
        batch = Batch.of_gaps(
            slices[None, grid.around(gap), *sides], torch.tensor(grid.positions(gap)), FACTOR
        )
        restored = restore_gap(network, batch, noise[zs, *sides] if sample else None)[0]
        # discard the halo of the tile, and blend the rest with its neighbours
        (top, bottom), (left, right) = rows.support(row, row + 1), columns.support(column, column + 1)
        window = torch.tensor(np.outer(rows.window(row), columns.window(column)))
        volume[zs, top:bottom, left:right] += window * restored[:, top - y : bottom - y, left - x : right - x]
    return volume


def main(source: str, output: str, steps: int = 600) -> None:
    """Train, restore, and compare the result with the slices that were left out."""
    image = tifffile.imread(source)
    image = image[:, : image.shape[1] // 16 * 16, : image.shape[2] // 16 * 16]
    low, high = np.percentile(image, (0.5, 99.5))
    training, test = torch.tensor(2 * (image - low) / (high - low) - 1).float().split(-(-2 * len(image) // 3))
    network, slices = train(training, steps), test[::FACTOR]
    mean = fill_gaps(network, slices)
    linear = torch.nn.functional.interpolate(
        slices[None, None], mean.shape, mode="trilinear", align_corners=True
    )
    results = {"linear interpolation": linear, "mean": mean, "one sample": fill_gaps(network, slices, True)}
    for name, result in results.items():
        print(f"{name}: {10 * torch.log10(4 / (result - test[: len(mean)]).square().mean()):.2f} dB PSNR")
    tifffile.imwrite(output, ((mean + 1) / 2 * (high - low) + low).numpy(), photometric="minisblack")


if __name__ == "__main__":
    main(*sys.argv[1:3])
