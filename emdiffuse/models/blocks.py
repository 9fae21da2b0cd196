"""Compute the slices between the measured slices of a small volume, in memory.

Unlike a full restoration, this uses no tiles and applies no corrections. A *gap* is the space between two
adjacent measured ("real") slices; a `SliceGrid` says which output slices lie in each gap.
"""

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
    """Fill the gaps between slices (z, y, x) with the posterior mean of the native model in `folder`.

    A native model is one of emdiffuse's own architecture, which gives this mean in one evaluation. The
    intensities of the slices and of the result are scaled to [-1, 1].
    """
    model = RestorationModel.load(folder)
    _, height, width = slices.shape
    assert isinstance(model.process, NativeProcess) and isinstance(model.network, NativeNetwork)
    stride = model.network.stride
    padding = [(0, 0), (0, -height % stride), (0, -width % stride)]  # up to multiples of the stride
    padded = torch.from_numpy(np.pad(slices, padding, "edge"))

    # Start with the nearest real slice everywhere, then replace the generated slices.
    block = slices[[grid.nearest(z) for z in range(grid.length)]]
    for gap in range(grid.gaps):
        if not grid.generated(gap):
            continue
        batch = Batch.of_gaps(
            padded[None, grid.around(gap)],  # (1, 4, y, x): two real slices on each side of the gap
            torch.from_numpy(grid.positions(gap)),
            factor=float(grid.width(gap)),
            thickness=float(grid.relative_thickness(gap)),
        )
        mean = model.process.mean(model.network, batch)
        block[grid.generated(gap)] = mean[0, :, :height, :width].numpy()
    return block
