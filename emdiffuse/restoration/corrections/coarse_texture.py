"""Keep the dense texture of a coarse scan, which super-resolution takes for noise.

In a coarse scan, cristae and vesicles are as fine as noise, and there is rarely a plain region in which the
module `texture` could measure the noise. But a network that removes only noise removes the same spectrum
everywhere. The cells from which it removes least therefore give an upper bound of the noise, and what it
removed beyond that bound is put back.

The noisier the scan, the more tolerance the bound gets, as real noise varies with the brightness and with any
resampling. In a nearly clean scan the bound is close to zero, so the result averages to the measured pixels.

* A *cell* is a square of `CELL_SIZE` pixels of the scan.
* *Powers* (band, row, column) are the mean squares of each cell in a few frequency bands, the finest last.
* The noise *level* of a cell is the power of the scan in the finest band.
* A `NoiseBound` gives each band a power relative to the level (`colour`), and a floor (`least`).
"""

from collections.abc import Sequence

import torch
import torch.nn.functional as F
from torch import Tensor

from emdiffuse.restoration.corrections.texture import (
    CELL_SIZE,
    EPSILON,
    MIN_RELATIVE_LEVEL,
    NoiseBound,
    band_powers,
    pool_powers,
    split_into_bands,
)

SCALE = 2
"""The enlargement for which this is made."""
UNHARMED_FRACTION = 0.25
"""Fraction of the cells that is taken to lose only noise, in each band."""
MAX_TOLERANCE = 2.0
"""Factor by which the removed power may exceed that of these cells, if the finest band is all noise."""
KEPT_GRAIN = 0.1
"""Fraction of the removed part that is always put back, as grainy tissue looks like noise everywhere."""
DEBLURRING_KERNEL = (1.1750, -0.1093, 0.0257, -0.0039)
"""One side of the filter that undoes the blur of cubic enlargement followed by binning."""


def scan_and_removed(condition: Tensor, restored: Tensor) -> tuple[Tensor, Tensor]:
    """Recover the scan (y, x) from its enlargement, and return it with what the network removed from it."""
    scan = _bin(condition)
    reach = len(DEBLURRING_KERNEL) - 1
    for _ in range(2):  # along x, and along x of the transposed result
        padded = F.pad(scan[None], (reach, reach), mode="replicate")[0]
        shifted = padded.unfold(1, scan.shape[1], 1).unbind(1)  # one image for each tap of the filter
        terms = (DEBLURRING_KERNEL[abs(offset)] * values for offset, values in enumerate(shifted, -reach))
        scan = sum(terms, torch.zeros_like(scan)).mT
    return scan, scan - _bin(restored)


def least_removal(samples: Sequence[tuple[Tensor, Tensor]]) -> NoiseBound | None:
    """Return a low quantile of the power that was removed from the cells, or None if no cell shows noise.

    * samples: pairs of a scan (y, x) and what was removed from it.
    """
    # `cells` is (band + 1, cell); its last row is the noise level.
    cells = torch.cat([_cell_powers(*sample).flatten(1) for sample in samples], 1).cpu()
    cells = cells[:, cells.isfinite().all(0) & (cells[-1] > EPSILON)]
    if not cells.numel():
        return None
    # Padding and clipped regions have no noise to lose.
    cells = cells[:, cells[-1] > MIN_RELATIVE_LEVEL * cells[-1].quantile(0.75)]
    removed, level = cells[:-1], cells[-1]
    colour = (removed / level).quantile(UNHARMED_FRACTION, 1)
    least = removed.quantile(UNHARMED_FRACTION, 1)
    return NoiseBound(colour.numpy(), least.numpy())


def removal_bound(samples: Sequence[tuple[Tensor, Tensor]]) -> NoiseBound | None:
    """Return the most that may be removed as noise; see `least_removal`."""
    removal = least_removal(samples)
    if removal is None:
        return None
    noise_fraction = removal.colour[-1]  # of the power in the finest band
    tolerance = MAX_TOLERANCE * noise_fraction
    return NoiseBound(tolerance * removal.colour, tolerance * removal.least)


def removed_texture(scan: Tensor, removed: Tensor, bound: NoiseBound) -> Tensor:
    """Return the part of what was removed from a scan (y, x) that exceeds a bound."""
    powers = _cell_powers(scan, removed)
    # The gain of each band and cell is the fraction of the removed power that exceeds the bound.
    gains = (1 - bound.at(powers[-1]) / (powers[:-1] + EPSILON)).clamp(min=0)
    gains = F.interpolate(gains[None].contiguous(), scale_factor=CELL_SIZE, mode="bilinear")[0]
    padded = _pad_to_cells(removed)
    bands = split_into_bands(padded)
    finest = padded - bands.sum(0)
    texture = (gains[:-1] * bands).sum(0) + gains[-1] * finest
    return texture[: scan.shape[0], : scan.shape[1]]


def keep_coarse_texture(condition: Tensor, restored: Tensor, bound: NoiseBound | None) -> Tensor:
    """Put the texture of a scan back into its enlargement (y, x); without a `bound`, it is measured here."""
    scan, removed = scan_and_removed(condition, restored)
    bound = bound or removal_bound([(scan, removed)])
    if bound is None:
        return restored
    texture = torch.lerp(removed_texture(scan, removed, bound), removed, KEPT_GRAIN)
    enlarged = _enlarge(texture)
    return restored + enlarged + _enlarge(texture - _bin(enlarged))  # one round of back-projection


def _cell_powers(scan: Tensor, removed: Tensor) -> Tensor:
    """Return the pooled powers of the removed part, followed by the level of the noise in the scan."""
    level = band_powers(_pad_to_cells(scan))[-1:]
    return pool_powers(torch.cat([band_powers(_pad_to_cells(removed)), level]))


def _pad_to_cells(image: Tensor) -> Tensor:
    """Mirror an image, which must be at least half a cell in size, so that its sides become whole cells."""
    height, width = image.shape
    rows = torch.cat([image, image.flip(0)[: -height % CELL_SIZE]])
    return torch.cat([rows, rows.flip(1)[:, : -width % CELL_SIZE]], 1)


def _bin(image: Tensor) -> Tensor:
    return F.avg_pool2d(image[None], SCALE)[0]


def _enlarge(image: Tensor) -> Tensor:
    return F.interpolate(image[None, None], scale_factor=SCALE, mode="bicubic")[0, 0]
