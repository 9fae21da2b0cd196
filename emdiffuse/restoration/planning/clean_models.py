"""Decide whether a volume is too noisy for a model that was trained only on clean slices.

Noise is measured in *cells*, the squares of a slice for which `stores.cells` keeps statistics. It is the
standard deviation of the finest detail, divided by the contrast.
"""

from collections.abc import Iterator
from itertools import islice
from math import prod

import numpy as np

from emdiffuse.imaging.measures import CellMeasures
from emdiffuse.models.description import ModelDescription
from emdiffuse.stores.cells import MIN_TISSUE_FRACTION
from emdiffuse.stores.record import cell_statistics
from emdiffuse.stores.volume import Volume

MAX_NOISE_RATIO = 1.4
"""Noise, relative to that of a model's training data, from which denoising gains 0.1 dB or more."""
CELL_NOISE_SCALE = 0.9
"""Ratio of the noise estimate of the cells to the estimate that a model's description uses. It was 0.8 to
1.05 in 14 noisy stacks."""
TISSUE_CELL_COUNT = 7
"""Number of tissue cells from which the noise is judged."""
MAX_SEARCHED_CELLS = 128
"""Maximum number of cells that are searched for tissue, since a lazy array must measure each."""


def is_too_noisy_for(description: ModelDescription, volume: Volume) -> bool:
    """Return whether a model needs the whole volume denoised."""
    if description.corrects_slices or description.noise is None:
        return False
    return _typical_noise(volume) > MAX_NOISE_RATIO * CELL_NOISE_SCALE * description.noise


def _typical_noise(volume: Volume) -> float:
    """Return the ratio of noise to contrast in the tissue, or in all cells if the noise hides the tissue."""
    all_ratios = []
    tissue_ratios = []
    for cell in islice(_random_cells(volume), MAX_SEARCHED_CELLS):
        ratio = (cell.finest / cell.contrast).item()
        if np.isfinite(ratio):
            all_ratios.append(ratio)
        if cell.tissue >= MIN_TISSUE_FRACTION:
            tissue_ratios.append(ratio)
        if len(tissue_ratios) == TISSUE_CELL_COUNT:
            break
    return float(np.median(tissue_ratios or all_ratios or [0]))


def _random_cells(volume: Volume) -> Iterator[CellMeasures]:
    """Yield single cells within any tissue mask, always in the same order."""
    statistics = cell_statistics(volume)
    count = prod(statistics.shape)
    for number in np.random.default_rng(0).choice(count, min(count, MAX_SEARCHED_CELLS**2), replace=False):
        z, row, column = (int(index) for index in np.unravel_index(number, statistics.shape))
        cell = (slice(row, row + 1), slice(column, column + 1))
        if volume.is_tissue((slice(z, z + 1), *statistics.grid.pixels(cell))):
            yield statistics.read(range(z, z + 1), cell)
