"""Read an area of some slices at a reduced size, in bounded memory."""

from __future__ import annotations

from math import ceil, sqrt
from typing import NamedTuple

import numpy as np

from emdiffuse.core.boxes import Box, cells_in, shape_of
from emdiffuse.imaging.warping import Image, binned
from emdiffuse.readers.base import Source
from emdiffuse.stores.grids import whole_box

THUMBNAIL = 256
"""Maximum side of a square thumbnail, in pixels; other shapes have at most the same area."""
READ_DEPTH, READ_SIDE = 64, 512
"""Slices, and pixels along a side, that are read at once."""


class Area(NamedTuple):
    """Rows and columns of a slice, and the side of the bins in which they are looked at."""

    box: Box
    binning: int

    @classmethod
    def of(cls, box: Box) -> Area:
        """Return the area whose bins make a thumbnail of a box."""
        height, width = shape_of(box)
        return cls(box, min(ceil(sqrt(height * width) / THUMBNAIL), height, width))

    @property
    def shape(self) -> tuple[int, ...]:
        """The number of whole bins along y and x."""
        return tuple(length // self.binning for length in shape_of(self.box))

    def part(self, bins: Box) -> Area:
        """Return the area of some bins."""
        box = []
        for side, within in zip(self.box, bins, strict=True):
            box.append(
                slice(side.start + within.start * self.binning, side.start + within.stop * self.binning)
            )
        return Area(tuple(box), self.binning)

    def read(self, source: Source, zs: range) -> Image:
        """Return the bins (z, y, x) of some slices."""
        images = np.empty((len(zs), *self.shape), np.float32)
        depth = min(source.block[0], READ_DEPTH)
        sides = [ceil(max(side, READ_SIDE) / self.binning) for side in source.block[1:]]
        whole = (slice(zs.start, zs.stop), *whole_box(self.shape))
        for _, piece in cells_in(whole, (depth, *sides), (zs.stop, *self.shape)):
            first = max(piece[0].start, zs.start)
            pixels = source.read(first, piece[0].stop, *self.part(piece[1:]).box)
            for z, image in enumerate(pixels, first):
                images[z - zs.start][piece[1:]] = binned(image, self.binning)
        return images

    def of_slice(self, source: Source, z: int) -> Image:
        """Return the bins (y, x) of one slice."""
        return np.asarray(self.read(source, range(z, z + 1))[0])
