"""Read a patch store that holds a grid of training patches, and no blocks to crop them from.

Releases before commit e42a836f cut such stores. A training that was stopped on one cannot cut another, since
the stage `train` is given only the store.
"""

import numpy as np
from numpy.typing import NDArray

from emdiffuse.patches.blocks import BlockLayout, Blocks
from emdiffuse.patches.origins import TRAINING, PatchOrigin
from emdiffuse.stores.array import Array


def patches_as_blocks(
    condition: Array, target: Array, origins: NDArray[np.int64], positions: NDArray[np.float32]
) -> Blocks:
    """Return each training patch as a block. The `start` of its layout is its row in the arrays."""
    patches = (PatchOrigin(*origin) for origin in origins.tolist())
    training = {row: origin for row, origin in enumerate(patches) if origin.split == TRAINING}
    planes = condition.shape[1] + target.shape[1]
    height, width = target.shape[2:]

    def read(layout: BlockLayout) -> NDArray[np.float16]:
        parts = [array[layout.start : layout.start + 1, :, :, :].ravel() for array in (condition, target)]
        return np.nan_to_num(np.concatenate(parts))

    layouts = [BlockLayout(row, planes, height, width, depth=planes, step=1) for row in training]
    # Each block has one cell, which holds only the offset (0, 0, 0).
    cells = np.array([(number, 0, 0, 0, 1, 1, 1) for number in range(len(training))])
    return Blocks(list(training.values()), layouts, cells, read, positions[list(training)])
