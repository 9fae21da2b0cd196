"""Crop patches at random from the blocks of a store (`patches.blocks`), on any device.

Conventions
-----------
* The blocks of one *pool* at a time are in the memory of the device. Most stores are a single pool. A larger
  one is divided into pools that alternate. With the key `examples`, each has blocks of every dataset.
* The pool of a step depends only on the store and the settings, so that all devices see the same crops.
* The images of an example are weighted sums of the planes of its crop, which also makes thick slices.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import pairwise
from math import ceil
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from emdiffuse.config import Model
from emdiffuse.core.batch import Batch
from emdiffuse.models.devices import upload
from emdiffuse.patches.cut import PatchStore
from emdiffuse.patches.gaps import gap_from_planes, with_random_thickness
from emdiffuse.patches.origins import Patch, PatchOrigin
from emdiffuse.runtime.errors import DataError

VALUES_PER_POOL = 2**28
"""Approximate number of values in a pool, which then takes half a gigabyte."""
PASSES_PER_POOL = 2
"""A pool is replaced after this many times its size has been cropped, so that loading time is negligible."""
CPU = torch.device("cpu")


class PatchCrop(NamedTuple):
    """The position of one training patch.

    * number: number of its block.
    * block: origin of that block, with the slice thickness drawn for this crop.
    * offset: (depth, row, column) within the planes of the block.
    """

    number: int
    block: PatchOrigin
    offset: tuple[int, ...]


class CropSampler:
    """Draws and cuts random crops from the pool of one training step."""

    def __init__(self, patches: PatchStore, model: Model, step: int) -> None:
        self.patches = patches
        self.model = model
        self.size = patches.target.shape[-1]
        pool_count = ceil(patches.blocks.size / VALUES_PER_POOL)
        steps_per_pool = ceil(PASSES_PER_POOL * VALUES_PER_POOL / (model.training.batch * self.size**2))
        self.pool = (step // steps_per_pool % pool_count, pool_count)
        self.datasets = tuple(range(len(model.datasets))) if model.examples else (None,)

    def choose(self, random: np.random.Generator, count: int, dataset: int | None = None) -> list[PatchCrop]:
        """Choose crops from one dataset, or from all."""
        blocks = self.patches.blocks
        _, rows = blocks.partition(*self.pool, dataset)
        if not len(rows):
            name = self.patches.facts.datasets[dataset or 0]
            raise DataError(
                f"{self.patches.path}: `examples` names {name}, which has no training patch; raise "
                "`patches.limit`, or lower `patches.size`"
            )
        # Draw a cell for each crop, and an offset within that cell.
        cells = blocks.cells[random.choice(rows, count)]
        steps = np.array([[blocks.layouts[number].step] for number in cells[:, 0]])
        offsets = cells[:, 1:4] + steps * random.integers(cells[:, 4:])
        origins = [blocks.origins[number] for number in cells[:, 0]]
        if self.model.thicknesses[1] and blocks.positions is None:
            origins = [with_random_thickness(origin, self.model, random) for origin in origins]
        fields = zip(cells[:, 0].tolist(), origins, offsets.tolist(), strict=True)
        return [PatchCrop(number, origin, tuple(offset)) for number, origin, offset in fields]

    def cut(self, crops: Sequence[PatchCrop], device: torch.device = CPU) -> tuple[Batch, Tensor]:
        """Return the batch and the target (N, D, H, W) of some crops; absent slices are NaN."""
        planes = self._planes(crops, device)
        plane_weights = self._weights(crops, planes.shape[1])
        condition, target, positions = (np.stack(part) for part in zip(*plane_weights, strict=True))
        weights = np.nan_to_num(np.concatenate([condition, target], 1)[..., 0])
        factors = [crop.block.factor for crop in crops]
        thicknesses = [crop.block.permille / 1000 for crop in crops]
        columns = [upload(np.asarray(part, np.float32), device) for part in (positions, factors, thicknesses)]
        # One matrix product turns the planes into the images of both condition and target.
        images = (upload(weights, device) @ planes.flatten(2)).unflatten(2, (self.size, self.size))
        batch = Batch(images[:, : condition.shape[1]], *columns)
        absent = batch.positions.isnan()[:, :, None, None]
        return batch, torch.where(absent, torch.nan, images[:, condition.shape[1] :])

    def _planes(self, crops: Sequence[PatchCrop], device: torch.device) -> Tensor:
        """Return the planes (N, depth, H, W) of crops; a shallower one repeats its last plane."""
        key = (self.pool, self.datasets, device)
        values, starts = self.patches.pool.get(key, partial(self._load, device))
        # For each crop: the index of its first value in the pool, its strides, and its last plane.
        table = []
        for number, _, (z, y, x) in crops:
            _, _, height, width, depth, _ = self.patches.blocks.layouts[number]
            table.append((starts[number] + (z * height + y) * width + x, height * width, width, depth - 1))
        columns = upload(np.array(table, np.int32).T, device)
        first, plane_stride, row_stride, last_plane = columns[..., None, None, None]
        # Gather all crops with a single index.
        planes = torch.arange(max(row[-1] for row in table) + 1, dtype=torch.int32, device=device)
        pixels = torch.arange(self.size, dtype=torch.int32, device=device)
        corners = first + plane_stride * planes[:, None, None].minimum(last_plane)
        index = corners + row_stride * pixels[:, None] + pixels
        selected: Tensor = values.index_select(0, index.flatten())
        return selected.view(index.shape).float()

    def _weights(self, crops: Sequence[PatchCrop], depth: int) -> list[Patch]:
        """Return the weight of each plane in the images of each crop, by cutting an identity matrix."""
        identity = np.eye(depth, dtype=np.float32)[..., None]
        positions = self.patches.blocks.positions
        if positions is not None or not self.model.volumetric:
            cut = Patch(*np.split(identity, [self.patches.condition.shape[1]]))
            if positions is None:
                return [cut] * len(crops)
            return [cut._replace(positions=positions[crop.number]) for crop in crops]
        kinds = [crop.block._replace(dataset=0, z=0, y=0, x=0) for crop in crops]
        gaps = {kind: gap_from_planes(identity, kind, self.model) for kind in set(kinds)}
        return [gaps[kind] for kind in kinds]

    def _load(self, device: torch.device) -> tuple[Tensor, dict[int, int]]:
        """Return the values of the pool on a device, and where each block starts among them."""
        blocks = self.patches.blocks
        numbers = [number for dataset in self.datasets for number in blocks.partition(*self.pool, dataset)[0]]
        edges = np.cumsum([0, *(blocks.layouts[number].size for number in numbers)]).tolist()
        values = np.empty(edges[-1], np.float16)
        for number, (start, stop) in zip(numbers, pairwise(edges), strict=True):
            values[start:stop] = blocks.read(blocks.layouts[number])
        return torch.from_numpy(values).to(device), dict(zip(numbers, edges, strict=False))
