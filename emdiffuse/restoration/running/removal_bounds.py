"""Measure what super-resolution removes around a tile, which bounds the noise in it (`coarse_texture`).

The base class divides the input slice (the *scan*) into large blocks, and selects those around a tile. Here,
the network is run on a *probe*, a small square, in each of these blocks. The probes have fixed positions in
the slice, so neighbouring tiles get the same or nearly the same bound, whatever their size.
"""

from functools import partial
from itertools import product

import torch
from torch import Tensor

from emdiffuse.core.boxes import Box, downscale_box, slice_around
from emdiffuse.core.process import after_each_evaluation
from emdiffuse.models.devices import upload
from emdiffuse.models.inference import RestorationModel
from emdiffuse.restoration.corrections.coarse_texture import SCALE, removal_bound, scan_and_removed
from emdiffuse.restoration.corrections.denoising import denoise
from emdiffuse.restoration.corrections.texture import NoiseBound
from emdiffuse.restoration.running.conditions import read_image
from emdiffuse.restoration.running.noise_bounds import NoiseBoundEstimator
from emdiffuse.runtime.threads import ThreadSafeCache
from emdiffuse.stores.volume import Volume

PROBE_SIZE = 96
"""Side of a probe, in pixels of the scan. In much smaller ones, the network removes less than in a tile."""
MAX_CACHED_PROBES = 256
"""Number of probes that are kept, at 74 kB each."""


class RemovalBoundEstimator(NoiseBoundEstimator):
    """Measures the noise bounds of one input for a model that enlarges it."""

    def __init__(self, model: RestorationModel) -> None:
        super().__init__()
        self.model = model.uncompiled()  # or it would be compiled again for the shape of the probes
        self._probes: ThreadSafeCache[tuple[Tensor, Tensor]] = ThreadSafeCache(MAX_CACHED_PROBES)

    def around(self, volume: Volume, z: int, yx_box: Box) -> NoiseBound | None:
        """Return the bound for some rows and columns of the enlarged slice."""
        return super().around(volume, z, downscale_box(yx_box, SCALE))

    def _of_blocks(
        self, volume: Volume, z: int, rows: list[slice], columns: list[slice]
    ) -> NoiseBound | None:
        """Return the bound from the probes in a grid of blocks; the base class calls and caches this."""
        probes = []
        for y, x in product(_probe_starts(rows), _probe_starts(columns)):
            probes.append(self._probes.get((z, y, x), partial(self._probe, volume, z, y, x)))
        return removal_bound(probes)

    @torch.inference_mode()
    def _probe(self, volume: Volume, z: int, y: int, x: int) -> tuple[Tensor, Tensor]:
        """Return the scan in a probe, and what the model removes from it."""
        shape = (SCALE * PROBE_SIZE, SCALE * PROBE_SIZE)
        (pixels,) = read_image(volume, z, (SCALE * y, SCALE * x), shape, SCALE, hides_fill=True)
        condition = upload(pixels, self.model.working_device)
        with after_each_evaluation(lambda: None):  # a probe is not a step of the tile's progress
            return scan_and_removed(condition, denoise(self.model, condition))


def _probe_starts(blocks: list[slice]) -> list[int]:
    """Return where the probes begin along an axis: one in each block, or two if there is only one."""
    whole = slice(blocks[0].start, blocks[-1].stop)
    centres = [(block.start + block.stop) // 2 for block in blocks]
    if len(blocks) == 1:
        centres = [whole.stop // 4, 3 * whole.stop // 4]
    return sorted({slice_around(centre, PROBE_SIZE, whole).start for centre in centres})
