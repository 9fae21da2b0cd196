"""Measure what a denoiser typically removes around a tile; see `corrections.dense_tissue`.

A slice is divided into fixed *blocks*. A few small squares of each, the *probes*, are joined into a mosaic,
which is denoised. The typical cells of adjacent blocks fade into each other. So the bound at a pixel does not
depend on the tiles. Boxes are in pixels of the result.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext
from functools import cached_property, lru_cache, partial
from itertools import pairwise, product
from math import ceil, prod

import numpy as np
import torch
import torch.nn.functional as F
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.config import Sampler
from emdiffuse.core.boxes import Box, round_up_to_multiple, shape_of
from emdiffuse.core.process import after_each_evaluation
from emdiffuse.core.tiles import TILE_MULTIPLE
from emdiffuse.models.devices import DeviceError, translate_device_errors
from emdiffuse.models.inference import RestorationModel
from emdiffuse.restoration.corrections.cell_spectra import CELL_SIZE, EPSILON, band_powers
from emdiffuse.restoration.corrections.denoising import scan_and_result
from emdiffuse.restoration.corrections.dense_tissue import TypicalCell, typical_of_probes
from emdiffuse.restoration.corrections.particles import hide_particles
from emdiffuse.restoration.inputs.views import NetworkView
from emdiffuse.runtime.threads import ThreadSafeCache

BLOCK_CELLS = 96
"""Approximate side of a block, in cells."""
FADE_CELLS = 16
"""Width over which one block fades into the next, in cells."""
PROBE_CELLS = 6
"""Side of a probe, in cells."""
PROBES_PER_SIDE = 3
"""Number of probes along each side of a block. A model that enlarges costs more, and gets one less."""
MAX_WHITE_COLOUR = 2
"""Ratio of the coarsest band to the finest up to which a cell shows only white noise."""
MIN_PROBE_SCORE = 1.5
"""Mean score of its cells below which a probe is moved."""
MAX_CACHED_BLOCKS = 1024
"""Number of blocks whose typical cells are kept."""
MAX_CACHED_PROBES = 512
"""Number of probes whose pixels are kept, at 37 kB each, as the next slices are denoised with them too."""


class RemovalProbes:
    """Measures the blocks of one input, and caches those that tiles have in common.

    * shape: the height and the width of a restored slice.
    * read: returns a box of a slice, as the model is given it.
    * is_one_tile: whether a slice is one tile by default. All of it is then the probe, as in such a tile.
    * sampler: how a published network draws its result.
    * cache: what earlier requests for the same input have measured.
    """

    def __init__(
        self,
        model: RestorationModel,
        shape: Sequence[int],
        read: Callable[[int, Box], NDArray[np.float32]],
        is_one_tile: bool = False,
        sampler: Sampler | None = None,
        cache: ThreadSafeCache[TypicalCell] | None = None,
    ) -> None:
        self.model = model.uncompiled()  # or it would be compiled again for the shape of the mosaic
        self.shape = shape
        self.read = read
        self.read_probe = read if is_one_tile else lru_cache(MAX_CACHED_PROBES)(read)
        self.is_one_tile = is_one_tile
        self.sampler = sampler or Sampler()
        self.scale = model.description.scale
        self.cell = CELL_SIZE * self.scale
        self._typical = ThreadSafeCache[TypicalCell](MAX_CACHED_BLOCKS) if cache is None else cache

    def around(self, slices: Sequence[int], yx_box: Box, view: NetworkView) -> TypicalCell:
        """Return what is typical at each cell of a box; `slices` are all that the model sees, in order."""
        # The cells of an enlarged image are wider than the steps at which tiles begin.
        offset = tuple(side.start // TILE_MULTIPLE * TILE_MULTIPLE % self.cell for side in yx_box)
        sides = (slice(side.start - n, side.stop) for side, n in zip(yx_box, offset, strict=True))
        typicals, maps = [], []
        for (y, along_y), (x, along_x) in product(*map(self._blocks, sides, self.shape, strict=True)):
            typical = self._typical.get((*slices, y, x, view), partial(self._measure, slices, (y, x), view))
            typicals.append(typical)
            weight = np.outer(along_y, along_x) * np.isfinite(typical.power.numpy()).all()
            maps.append(view.convert_map(torch.from_numpy(weight)))
        weights = torch.stack(maps)[:, None] / sum(maps)
        *fields, _ = zip(*typicals, strict=True)
        power, loss, least_returned = ((weights * torch.stack(field).nan_to_num()).sum(0) for field in fields)
        return TypicalCell(power, loss, least_returned, offset[::-1] if view.transposed else offset)

    def _blocks(self, side: slice, length: int) -> Iterator[tuple[slice, NDArray[np.float32]]]:
        """Yield the blocks along an axis that reach a range of pixels, with their weights in its cells."""
        centres = np.arange(side.start, side.stop, self.cell, dtype=np.float32) + self.cell / 2
        count = 1 if self.is_one_tile else round(length / self.cell / BLOCK_CELLS)
        for block in self._divide(slice(0, length), count):
            depth = np.minimum(centres - block.start, block.stop - centres) / self.cell
            weights = (depth / FADE_CELLS + 0.5).clip(0, 1)
            if weights.any():
                yield block, weights

    def _divide(self, side: slice, count: int) -> list[slice]:
        """Divide a range of pixels into up to `count` parts of whole cells that each hold a probe."""
        cells = max((side.stop - side.start) // self.cell, 1)
        count = max(min(count, cells // PROBE_CELLS), 1)
        borders = (side.start + cells * n // count * self.cell for n in range(count + 1))
        return [slice(*pair) for pair in pairwise(borders)]

    @torch.inference_mode()
    def _measure(self, slices: Sequence[int], block: Box, view: NetworkView) -> TypicalCell:
        boxes = self._probe_boxes(slices[self.model.description.context], block)
        mosaics = [np.block([[self.read_probe(z, box) for box in row] for row in boxes]) for z in slices]
        try:
            return self._typical_of(np.stack(mosaics), view, self.model)
        except DeviceError as error:
            if not error.out_of_memory:
                raise
        # Unlike a tile, a probe cannot shrink, as the result would change.
        return self._typical_of(np.stack(mosaics), view, self._model_on_cpu)

    @cached_property
    def _model_on_cpu(self) -> RestorationModel:
        return RestorationModel.load(self.model.directory)

    @translate_device_errors()
    def _typical_of(
        self, mosaics: NDArray[np.float32], view: NetworkView, model: RestorationModel
    ) -> TypicalCell:
        """Return what a model typically removes from the first of some mosaics (slice, y, x)."""
        hidden, _ = hide_particles(mosaics, model.working_device, self.scale)
        stack = view.convert_image(hidden)
        # A probe is no step of the tile's progress, but the many steps of a published one can be cancelled.
        with after_each_evaluation(lambda: None) if model.description.native else nullcontext():
            scan, result = scan_and_result(model, stack, self.sampler)
        slice_cells = prod(ceil(length / self.cell) for length in self.shape)
        return typical_of_probes(scan, result, self.scale, slice_cells, has_neighbours=len(mosaics) > 1)

    def _probe_boxes(self, z: int, block: Box) -> list[list[Box]]:
        """Return the probes of a block, row by row."""
        if self.is_one_tile:
            return [[tuple(slice(0, round_up_to_multiple(length, TILE_MULTIPLE)) for length in self.shape)]]
        count = PROBES_PER_SIDE if self.scale == 1 else PROBES_PER_SIDE - 1
        # A narrow block has room for fewer probes across, and gets more along its length.
        across = [len(self._divide(side, count)) for side in reversed(block)]
        rows, columns = (self._divide(side, count**2 // n) for side, n in zip(block, across, strict=True))
        return [[self._probe_in(z, (y, x)) for x in columns] for y in rows]

    def _probe_in(self, z: int, part: Box) -> Box:
        """Return the centre of a part of a block, or another square if that shows mostly a ground."""
        cells = [length // self.cell for length in shape_of(part)]
        size = [min(count, PROBE_CELLS) for count in cells]

        def probe_at(corner: Sequence[int]) -> Box:
            starts = (side.start + index * self.cell for side, index in zip(part, corner, strict=True))
            return tuple(slice(start, start + n * self.cell) for start, n in zip(starts, size, strict=True))

        centre = probe_at([(count - n) // 2 for count, n in zip(cells, size, strict=True)])
        if self._scores(self.read_probe(z, centre)).mean() >= MIN_PROBE_SCORE:
            return centre
        (scores,) = F.avg_pool2d(self._scores(self.read(z, part)), size, stride=1)
        return probe_at(divmod(int(scores.argmax()), scores.shape[1]))

    def _scores(self, image: NDArray[np.float32]) -> Tensor:
        """Return for each cell (1, row, column) 0 if it is blank, 1 if it shows white noise, and else 2."""
        powers = band_powers(torch.from_numpy(image)[:: self.scale, :: self.scale])
        is_imaged = powers[-1:] > EPSILON
        return is_imaged * (1.0 + (powers[:1] > MAX_WHITE_COLOUR * powers[-1:]))
