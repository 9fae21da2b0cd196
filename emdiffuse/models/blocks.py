"""Fill the gaps of a small block in memory, without tiles and without the corrections of a restoration."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import torch
from numpy.typing import NDArray

from emdiffuse.core.batch import Batch
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.models.inference import RestorationModel


@torch.inference_mode()
def restore_block(folder: Path, slices: NDArray[np.float32], grid: SliceGrid) -> NDArray[np.float32]:
    """Return the posterior mean that a native model makes of some slices, both in network units."""
    model = RestorationModel.load(folder)
    (_, height, width) = slices.shape
    assert isinstance(model.process, NativeProcess) and isinstance(model.network, NativeNetwork)
    stride = model.network.stride
    padded = torch.from_numpy(np.pad(slices, [(0, 0), (0, -height % stride), (0, -width % stride)], "edge"))
    block = slices[[grid.nearest(z) for z in range(grid.length)]]
    for gap in filter(grid.generated, range(grid.gaps)):
        kind = torch.from_numpy(grid.positions(gap)), float(grid.width(gap)), float(grid.thickness_of(gap))
        mean = model.process.mean(model.network, Batch.of_gaps(padded[None, grid.around(gap)], *kind))
        block[grid.generated(gap)] = mean[0, :, :height, :width].numpy()
    return block
