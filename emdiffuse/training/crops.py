"""Crop patches at random from the blocks of a store (`patches.blocks`), on any device.

Conventions
-----------
* A *block* is a stack of 2D *planes* that is larger than a patch. Its *cells* are boxes of the offsets at
  which a patch may be cropped.
* A *pool* is the set of blocks that is in the memory of the device. Most stores are a single pool. A larger
  store is divided into pools that take turns. With the setting `examples`, each pool has blocks of every
  dataset.
* Decoding a pool takes seconds. The latest pools therefore stay in the memory of the host, and the next one
  is decoded in the background.
* The pool of a step depends only on the store and the settings, so that all devices see the same crops.
* Each image of an example, in its input (*condition*) or its target, is a weighted sum of the planes of its
  crop. Most weights just select one plane, but a thick slice averages several.
"""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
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
"""A pool is replaced after this many times its size has been cropped."""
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
    """Draws and cuts random crops from the pool of one training step.

    * model: the user's settings for the model.
    * pool: the index of this step's pool, and the number of pools.
    * datasets: the numbers of the datasets that are drawn from separately, or (None,) for all together.
    """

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
        block_numbers = cells[:, 0]
        first_offsets = cells[:, 1:4]
        offset_counts = cells[:, 4:]
        steps = np.array([[blocks.layouts[number].step] for number in block_numbers])
        offsets = first_offsets + steps * random.integers(offset_counts)
        origins = [blocks.origins[number] for number in block_numbers]
        _, max_thickness = self.model.thicknesses
        if max_thickness and blocks.positions is None:  # finished patches already have a thickness
            origins = [with_random_thickness(origin, self.model, random) for origin in origins]
        fields = zip(block_numbers.tolist(), origins, offsets.tolist(), strict=True)
        return [PatchCrop(number, origin, tuple(offset)) for number, origin, offset in fields]

    def cut(self, crops: Sequence[PatchCrop], device: torch.device = CPU) -> tuple[Batch, Tensor]:
        """Return the batch and the target (N, D, H, W) of some crops; absent slices are NaN."""
        planes = self._planes(crops, device)
        plane_weights = self._weights(crops, planes.shape[1])
        condition_weights, target_weights, positions = (np.stack(p) for p in zip(*plane_weights, strict=True))
        channels = condition_weights.shape[1]
        # (N, image, plane); the weights of absent slices are NaN, and become 0
        weights = np.nan_to_num(np.concatenate([condition_weights, target_weights], axis=1)[..., 0])
        factors = [crop.block.factor for crop in crops]
        thicknesses = [crop.block.permille / 1000 for crop in crops]
        columns = [upload(np.asarray(part, np.float32), device) for part in (positions, factors, thicknesses)]
        # One matrix product turns the planes into the images of both condition and target.
        images = (upload(weights, device) @ planes.flatten(2)).unflatten(2, (self.size, self.size))
        batch = Batch(images[:, :channels], *columns)
        absent = batch.positions.isnan()[:, :, None, None]
        return batch, torch.where(absent, torch.nan, images[:, channels:])

    def _planes(self, crops: Sequence[PatchCrop], device: torch.device) -> Tensor:
        """Return the planes (N, depth, H, W) of crops; a shallower one repeats its last plane."""
        key = (self.pool, self.datasets, device)
        values, starts = self.patches.pool.get(key, partial(self._load, device))
        # For each crop: the index of its first value in the pool, its strides, and its last plane.
        table = []
        for number, _, (z, y, x) in crops:
            _, _, height, width, depth, _ = self.patches.blocks.layouts[number]
            first_value = starts[number] + (z * height + y) * width + x
            table.append((first_value, height * width, width, depth - 1))
        columns = upload(np.array(table, np.int32).T, device)
        first, plane_stride, row_stride, last_plane = columns[..., None, None, None]  # each (N, 1, 1, 1)
        # Gather all crops with a single index (N, depth, H, W) into the flat values of the pool.
        max_depth = max(last for *_, last in table) + 1
        planes = torch.arange(max_depth, dtype=torch.int32, device=device)
        pixels = torch.arange(self.size, dtype=torch.int32, device=device)
        corners = first + plane_stride * planes[:, None, None].minimum(last_plane)
        index = corners + row_stride * pixels[:, None] + pixels
        selected: Tensor = values.index_select(0, index.flatten())
        return selected.view(index.shape).float()

    def _weights(self, crops: Sequence[PatchCrop], depth: int) -> list[Patch]:
        """Return, for each crop, the weights (image, plane, 1) of the planes in its condition and target.

        Cutting a patch is linear in its planes. So it yields these weights when it is applied to an identity
        matrix, in which plane i is 1 at pixel i and 0 elsewhere.
        """
        identity = np.eye(depth, dtype=np.float32)[..., None]
        positions = self.patches.blocks.positions
        if positions is not None or not self.model.volumetric:
            # The planes already are the images of the condition, followed by those of the target.
            cut = Patch(*np.split(identity, [self.patches.condition.shape[1]]))
            if positions is None:
                return [cut] * len(crops)
            return [cut._replace(positions=positions[crop.number]) for crop in crops]
        # The weights of a volume's patch do not depend on where it lies, so compute them once for each kind.
        kinds = [crop.block._replace(dataset=0, z=0, y=0, x=0) for crop in crops]
        gaps = {kind: gap_from_planes(identity, kind, self.model) for kind in set(kinds)}
        return [gaps[kind] for kind in kinds]

    def _load(self, device: torch.device) -> tuple[Tensor, dict[int, int]]:
        """Return the values of the pool on a device, and where each block starts among them."""
        index, count = self.pool
        values, starts = self._decoded(index)
        if count > 1:
            # If this fails, the step that needs the pool decodes it again, and raises the error.
            background = ThreadPoolExecutor(1, "next pool")
            background.submit(self._decoded, (index + 1) % count)
            background.shutdown(wait=False)
        return values.to(device), starts

    def _decoded(self, index: int) -> tuple[Tensor, dict[int, int]]:
        """Return a pool in the memory of the host, waiting for it if another thread is decoding it."""
        pool: tuple[Tensor, dict[int, int]]
        pool = self.patches.decoded_pools.get((index, self.datasets), partial(self._decode, index))
        return pool

    def _decode(self, index: int) -> tuple[Tensor, dict[int, int]]:
        _, count = self.pool
        blocks = self.patches.blocks
        numbers: list[int] = []
        for dataset in self.datasets:
            block_numbers, _ = blocks.partition(index, count, dataset)
            numbers += block_numbers
        edges = np.cumsum([0, *(blocks.layouts[number].size for number in numbers)]).tolist()
        values = np.empty(edges[-1], np.float16)
        for number, (start, stop) in zip(numbers, pairwise(edges), strict=True):
            values[start:stop] = blocks.read(blocks.layouts[number])
        return torch.from_numpy(values), dict(zip(numbers, edges, strict=False))
