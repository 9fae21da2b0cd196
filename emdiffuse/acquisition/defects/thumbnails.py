"""Read an area of some slices at a reduced size, in bounded memory.

The result is a *thumbnail*. Its pixels are called *bins*, to tell them from the pixels of the slice.
"""

from math import ceil, sqrt
from typing import NamedTuple

import numpy as np

from emdiffuse.core.boxes import Box, overlapping_cells, shape_of
from emdiffuse.imaging.warping import Image, bin_image
from emdiffuse.readers.base import Source
from emdiffuse.stores.grids import whole_box

THUMBNAIL_SIDE = 256
"""Maximum side of a square thumbnail, in pixels; other shapes have at most the same area."""
READ_DEPTH = 64
"""Maximum number of slices that are read at once."""
READ_SIDE = 512
"""Minimum side of the pieces that are read at once, in pixels."""


class BinnedArea(NamedTuple):
    """A box (y, x) of a slice, and the binning that reduces it to a thumbnail."""

    box: Box
    binning: int

    @classmethod
    def of(cls, box: Box) -> BinnedArea:
        """Return a box with the binning that reduces it to the size of a thumbnail."""
        height, width = shape_of(box)
        return cls(box, min(ceil(sqrt(height * width) / THUMBNAIL_SIDE), height, width))

    @property
    def shape(self) -> tuple[int, ...]:
        """The number of whole bins along y and x."""
        return tuple(length // self.binning for length in shape_of(self.box))

    def part(self, bins: Box) -> BinnedArea:
        """Return the part of this area that a box of its bins covers."""
        box = []
        for side, within in zip(self.box, bins, strict=True):
            box.append(
                slice(side.start + within.start * self.binning, side.start + within.stop * self.binning)
            )
        return BinnedArea(tuple(box), self.binning)

    def read(self, source: Source, zs: range) -> Image:
        """Return the bins (z, y, x) of some slices."""
        images = np.empty((len(zs), *self.shape), np.float32)
        # Read in pieces (z in slices, y and x in bins) that follow `source.block`, the shape decoded at once.
        depth = min(source.block[0], READ_DEPTH)
        sides = [ceil(max(side, READ_SIDE) / self.binning) for side in source.block[1:]]
        whole = (slice(zs.start, zs.stop), *whole_box(self.shape))
        for _, piece in overlapping_cells(whole, (depth, *sides), (zs.stop, *self.shape)):
            first = max(piece[0].start, zs.start)
            pixels = source.read(first, piece[0].stop, *self.part(piece[1:]).box)
            for z, image in enumerate(pixels, first):
                images[z - zs.start][piece[1:]] = bin_image(image, self.binning)
        return images

    def read_slice(self, source: Source, z: int) -> Image:
        """Return the bins (y, x) of one slice."""
        return np.asarray(self.read(source, range(z, z + 1))[0])
