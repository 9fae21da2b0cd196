"""Measure the colour of the noise that a denoiser removes around a tile; see `corrections.erased_tissue`.

The denoiser is run on *probes*, small squares in the blocks that `noise_bounds` selects around the tile. They
have fixed positions in the slice, so neighbouring tiles get nearly the same colour, whatever their size.
"""

from collections.abc import Sequence
from functools import partial
from itertools import product

import numpy as np
import torch
from torch import Tensor

from emdiffuse.core.boxes import Box, slice_around
from emdiffuse.core.process import after_each_evaluation
from emdiffuse.models.devices import upload
from emdiffuse.models.inference import RestorationModel
from emdiffuse.restoration.corrections.denoising import fuse_tensors
from emdiffuse.restoration.corrections.erased_tissue import colours
from emdiffuse.restoration.running.conditions import read_image
from emdiffuse.restoration.running.noise_bounds import BLOCKS_PER_SIDE, MAX_CACHED_BLOCKS, blocks_around
from emdiffuse.restoration.running.removal_bounds import PROBE_SIZE
from emdiffuse.runtime.threads import ThreadSafeCache
from emdiffuse.stores.volume import Volume


class NoiseColourEstimator:
    """Measures the colours of the noise in one input, and caches the probes that tiles have in common."""

    def __init__(self, denoiser: RestorationModel, volume: Volume) -> None:
        self.denoiser = denoiser.uncompiled()  # or it would be compiled again for the shape of the probes
        self.volume = volume
        self._probes: ThreadSafeCache[Tensor] = ThreadSafeCache(MAX_CACHED_BLOCKS)

    def around(self, slices: Sequence[int], yx_box: Box) -> Tensor:
        """Return the colour for some rows and columns of the first slice, which is denoised with the rest."""
        probes = []
        for origin in product(*map(_probe_starts, yx_box, self.volume.array.shape[1:], strict=True)):
            probes.append(self._probes.get((slices[0], origin), partial(self._probe, slices, origin)))
        return torch.cat(probes).nanmedian()

    def _probe(self, slices: Sequence[int], origin: tuple[int, ...]) -> Tensor:
        """Return the colours of the cells of a probe."""
        y, x = origin
        images = [read_image(self.volume, z, (y, x), (PROBE_SIZE, PROBE_SIZE), scale=1) for z in slices]
        stack = upload(np.concatenate(images), self.denoiser.working_device)
        with after_each_evaluation(lambda: None):  # a probe is not a step of the tile's progress
            return colours(stack[0] - fuse_tensors(self.denoiser, stack).denoised)


def _probe_starts(side: slice, length: int) -> set[int]:
    """Return where the probes begin along an axis: one in each block, or as many in a narrower slice."""
    blocks = blocks_around(side, length)
    if len(blocks) == BLOCKS_PER_SIDE:
        centres = [(block.start + block.stop) // 2 for block in blocks]
    else:
        centres = [length * (2 * n + 1) // (2 * BLOCKS_PER_SIDE) for n in range(BLOCKS_PER_SIDE)]
    return {slice_around(centre, PROBE_SIZE, slice(0, length)).start for centre in centres}
