"""Let dense tissue lose no more than the rest of a slice, when it is denoised with its neighbours.

The best denoiser takes the same from every region: the power of the noise. A filter along z takes a fixed
fraction instead, and so most from a cloud of vesicles or from cristae, which the next section does not share.
`texture` misses this where even the plainest cells show tissue, because its bound is then too high.

The *loss* is the covariance of the scan with what was removed from it; `texture` has the other terms.
"""

from __future__ import annotations

import torch
from torch import Tensor

from emdiffuse.restoration.corrections.texture import (
    EPSILON,
    band_powers,
    certainty_of_excess,
    noisy_cells,
    pool_powers,
    put_back,
)

TISSUE_BANDS = slice(0, 2)
"""The bands of vesicles and cristae, whose loss is the evidence."""
DENSITY_BAND = 1
"""The band by which a cell counts as dense; in the coarsest one, single membranes dominate."""


def keep_dense_tissue(scan: Tensor, denoised: Tensor) -> Tensor:
    """Put back what dense cells have lost beyond the typical cell."""
    removed = scan - denoised
    scan_powers = band_powers(scan)
    cells = noisy_cells(scan_powers[-1])
    powers = pool_powers(scan_powers) + EPSILON
    level = powers[-1]
    covariance = (scan_powers + band_powers(removed) - band_powers(denoised)) / 2
    loss = pool_powers(covariance)[:-1].clamp(min=EPSILON)

    # Resin rightly loses more than tissue, in which a denoiser leaves some noise, but it is not dense.
    is_dense = pool_powers(powers / _typical(powers, level, cells))[DENSITY_BAND] > 1
    excess = loss / _typical(loss, level, cells)
    certainty = is_dense * certainty_of_excess(pool_powers(excess)[TISSUE_BANDS].mean(0))
    gains = certainty * (1 - 1 / excess).clamp(min=0)
    return put_back(denoised, removed, gains.nan_to_num())  # NaN if no cell has noise


def _typical(powers: Tensor, level: Tensor, cells: Tensor) -> Tensor:
    """Return the median of some cells in each band, raised where the level of the noise is higher."""
    # Indexing by the cells would make a GPU wait for their number.
    chosen = torch.stack([powers, powers / level]).where(cells, torch.nan)
    median, relative = chosen.flatten(2).nanmedian(2).values[..., None, None]
    return torch.maximum(median, relative * level)
