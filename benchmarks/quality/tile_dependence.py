"""Difference between a tile and the same region of the whole image, by the width of the halo.

    python -m benchmarks tile_dependence MODEL VOLUME.tif [--published]

MODEL is a trained native vEM model, VOLUME an isotropic volume, mirrored if it is smaller than 512. The error
is the largest difference inside a halo, over the largest value there; `--published` adds a published network
with random weights. The image has 512 pixels a side, the tile 256.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Annotated

import numpy as np
import tifffile
import torch
from torch import Tensor

from benchmarks.support.tables import Table
from emdiffuse.config import Tiling
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.networks.unet import UNet
from emdiffuse.models.inference import RestorationModel

SIDE, TILE, FACTOR = 512, 256, 6
LEVELS = (0.0, 0.05, 0.2, 0.5, 0.9, 0.98)


@torch.inference_mode()
def main(
    name: Annotated[str, "name or folder of the model"], volume: Path, *, published: bool = False
) -> None:
    halos = sorted({8, 16, 24, 32, 48, Tiling().halo})
    model = RestorationModel.load(model_folder(name))
    values = tifffile.imread(volume)
    z = len(values) // 2
    stack = values[z - FACTOR : z + 2 * FACTOR + 1 : FACTOR].astype(np.float32)
    low, high = np.percentile(values, [0.5, 99.5])
    missing = [(0, max(SIDE - n, 0)) for n in stack.shape[1:]]
    stack = np.pad(stack, [(0, 0), *missing], mode="symmetric")[:, :SIDE, :SIDE]
    condition = torch.from_numpy((stack - low) / (high - low) * 2 - 1).float()[None]
    generator = torch.Generator().manual_seed(0)
    noise = torch.randn(1, FACTOR - 1, SIDE, SIDE, generator=generator)
    kind = torch.arange(1, FACTOR)[None] / FACTOR, torch.full((1,), float(FACTOR)), torch.zeros(1)
    table = Table("network", "gamma", *(f"halo {halo}" for halo in halos))

    def row(name: str, level: float, call: Callable[[Tensor, Tensor], Tensor]) -> None:
        inner = slice((SIDE - TILE) // 2, (SIDE + TILE) // 2)
        whole = call(noise, condition)[..., inner, inner]
        tile = call(noise[..., inner, inner], condition[..., inner, inner])
        errors = []
        for halo in halos:
            inside = (..., slice(halo, TILE - halo), slice(halo, TILE - halo))
            errors.append(((tile - whole)[inside].abs().max() / whole[inside].abs().max()).item())
        table.row(name, f"{level:g}", *(f"{error:.1e}" for error in errors))

    for level in LEVELS:
        gamma = torch.tensor([level])

        def native(x: Tensor, c: Tensor, gamma: Tensor = gamma) -> Tensor:
            return model.network(x, gamma, c, *kind)

        row("native", level, native)
    if published:
        torch.manual_seed(0)
        network = UNet(2).eval()
        for parameter in network.parameters():
            parameter.add_(0.02 * torch.randn_like(parameter))
        gamma = torch.tensor([0.5])
        row("published", 0.5, lambda x, c: network(torch.cat([c[:, 1:2], x[:, :1]], 1), gamma))
