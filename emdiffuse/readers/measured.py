"""The values of a stack exactly as measured, for everything that is shown as raw data.

Crops and alignments are applied by nearest neighbour, so no value is interpolated. A slice that is missing or
excluded is black here, whereas other sources return a neighbouring slice in its place.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import shape_of
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import SourceView, as_upright
from emdiffuse.readers.labels import warp_labels
from emdiffuse.stores.placement import CoordinateMap, GridStep


def measured_values(raw: Source, steps: Sequence[GridStep] = ()) -> Source:
    """Return the measured values of a raw stack, warped through the given steps (crops, alignments)."""
    shape = steps[-1].shape if steps else raw.shape
    return warp_labels(BlankMissingSlices(as_upright(raw)), CoordinateMap.backwards(steps), shape)


class UncorrectedSource(SourceView):
    """An upright source on the grid of a processed stack, but with the values of its raw stack."""

    def __init__(self, source: Source, raw: Source) -> None:
        self.wrap(as_upright(source))
        processing_steps = source.placement.steps[len(raw.placement.steps) :]  # those that `raw` lacks
        self._values = measured_values(raw, processing_steps)

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        return self._values.read(z0, z1, y, x)


class BlankMissingSlices(SourceView):
    """A source whose missing slices are black."""

    def __init__(self, source: Source) -> None:
        self.wrap(source)

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        if not any(z0 <= z < z1 for z in self.missing):
            return self._source.read(z0, z1, y, x)
        values = np.zeros(shape_of((slice(z0, z1), y, x)), self.dtype)
        for z in set(range(z0, z1)).difference(self.missing):
            values[z - z0] = self._source.plane(z, y, x)
        return values
