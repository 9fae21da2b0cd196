"""Judge the noise of a whole volume from its record, for a model that was trained only on clean slices."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from math import prod

import numpy as np

from emdiffuse.imaging.measures import Measures
from emdiffuse.models.description import Description
from emdiffuse.stores.cells import LEAST_TISSUE
from emdiffuse.stores.record import record_of
from emdiffuse.stores.volume import Volume

NOISIER = 1.4
"""Noise, relative to that of a model's training data, from which denoising gains 0.1 dB or more."""
IN_RECORD = 0.9
"""Ratio of the record's figure to that of a description; it is 0.8 to 1.05 in 14 noisy stacks of tissue."""
ENOUGH_CELLS, MOST_CELLS = 7, 128
"""Cells of tissue that are judged, and cells among which they are sought. A lazy array must measure each."""


def is_too_noisy_for(description: Description, volume: Volume) -> bool:
    """Return whether a model needs the whole volume denoised."""
    if description.corrects_slices or description.noise is None:
        return False
    return _typical_noise(volume) > NOISIER * IN_RECORD * description.noise


def _typical_noise(volume: Volume) -> float:
    """Return the ratio of noise to contrast in the tissue, or in all cells if the noise hides the tissue."""
    of_all = []
    of_tissue = []
    for cell in islice(_random_cells(volume), MOST_CELLS):
        ratio = (cell.finest / cell.contrast).item()
        if np.isfinite(ratio):
            of_all.append(ratio)
        if cell.tissue >= LEAST_TISSUE:
            of_tissue.append(ratio)
        if len(of_tissue) == ENOUGH_CELLS:
            break
    return float(np.median(of_tissue or of_all or [0]))


def _random_cells(volume: Volume) -> Iterator[Measures]:
    """Yield single cells within any tissue mask, always in the same order."""
    record = record_of(volume)
    count = prod(record.shape)
    for number in np.random.default_rng(0).choice(count, min(count, MOST_CELLS**2), replace=False):
        z, row, column = map(int, np.unravel_index(number, record.shape))
        cell = (slice(row, row + 1), slice(column, column + 1))
        if volume.is_tissue((slice(z, z + 1), *record.grid.pixels(cell))):
            yield record.read(range(z, z + 1), cell)
