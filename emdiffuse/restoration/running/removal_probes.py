"""Measure what a denoiser typically removes around a tile; see `corrections.dense_tissue`.

The denoiser is run on *probes*, small squares with fixed positions in the slice, so that neighbouring tiles
get the same or nearly the same bound, whatever their size. Boxes are in pixels of the result.
"""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import product
from math import ceil, prod

import torch
from torch import Tensor

from emdiffuse.core.boxes import Box, expand, relative_to, round_up_to_multiple
from emdiffuse.core.process import after_each_evaluation
from emdiffuse.core.tiles import TILE_MULTIPLE
from emdiffuse.models.inference import RestorationModel
from emdiffuse.restoration.corrections.cell_spectra import CELL_SIZE
from emdiffuse.restoration.corrections.denoising import scan_and_mean
from emdiffuse.restoration.corrections.dense_tissue import (
    PROBES_PER_SIDE,
    TypicalCell,
    measure_probe,
    probe_sides,
    typical_cell,
)
from emdiffuse.restoration.running.views import NetworkView
from emdiffuse.runtime.threads import ThreadSafeCache

MAX_SMALL_SLICE_PIXELS = 800**2
"""Size up to which a slice is one tile by default. Its probes are then cut from that tile, at no cost."""
SMALL_SLICE_MARGIN = 48
"""Margin of the probes if such a slice is divided after all, so that they agree with those of one tile."""
MAX_CACHED_PROBES = 1024
"""Number of probes whose measures are kept, at 1.4 kB each."""


class RemovalProbes:
    """Measures the probes of one input, and caches those that tiles have in common.

    * shape: the height and the width of a restored slice.
    * read: returns a box of a slice, as the model is given it.
    * has_margin: whether the probes of a small slice get their margin, which takes four times as long.
    * cache: the measures that earlier requests for the same input have left.
    """

    def __init__(
        self,
        model: RestorationModel,
        shape: Sequence[int],
        read: Callable[[int, Box], Tensor],
        has_margin: bool = True,
        cache: ThreadSafeCache[Tensor] | None = None,
    ) -> None:
        self.model = model.uncompiled()  # or it would be compiled again for the shape of the probes
        self.shape = [round_up_to_multiple(length, TILE_MULTIPLE) for length in shape]
        self.read = read
        is_small = prod(self.shape) <= MAX_SMALL_SLICE_PIXELS
        self.margin = SMALL_SLICE_MARGIN if is_small and has_margin else 0
        self.scale = model.description.scale
        self.cell_size = CELL_SIZE * self.scale
        self._measures = ThreadSafeCache[Tensor](MAX_CACHED_PROBES) if cache is None else cache

    def around(self, slices: Sequence[int], yx_box: Box, view: NetworkView) -> TypicalCell:
        """Return the typical cell around a box of a slice; `slices` are all that the model sees with it."""
        probes = []
        for box in product(*map(self._nearest_sides, yx_box, self.shape, strict=True)):
            measure = partial(self._measure, slices, box, view)
            probes.append(self._measures.get((*slices, box, view), measure))
        return typical_cell(probes, slice_cells=prod(ceil(length / self.cell_size) for length in self.shape))

    def _nearest_sides(self, side: slice, length: int) -> list[slice]:
        """Return the pixels of the probes along an axis that lie nearest to a range of pixels."""
        cell = self.cell_size
        sides = [
            slice(probe.start * cell, min(probe.stop * cell, length))
            for probe in probe_sides(ceil(length / cell), self.scale)
        ]
        sides.sort(key=lambda probe: abs(probe.start + probe.stop - side.start - side.stop))
        return sides[:PROBES_PER_SIDE]

    @torch.inference_mode()
    def _measure(self, slices: Sequence[int], box: Box, view: NetworkView) -> Tensor:
        outer = expand(box, self.margin, self.shape)
        stack = view.convert_image(torch.stack([self.read(z, outer) for z in slices]))
        with after_each_evaluation(lambda: None):  # a probe is not a step of the tile's progress
            images = scan_and_mean(self.model, stack)
        scan, mean = (view.convert_image(image)[relative_to(box, outer)] for image in images)
        return measure_probe(scan, mean, self.scale)
