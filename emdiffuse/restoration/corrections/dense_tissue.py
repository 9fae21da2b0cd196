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
    usable = noisy_cells(scan_powers[-1].cpu().numpy())
    if not usable.any():
        return denoised
    cells = torch.from_numpy(usable).to(scan.device)
    powers = pool_powers(scan_powers) + EPSILON
    level = powers[-1]
    covariance = (scan_powers + band_powers(removed) - band_powers(denoised)) / 2
    loss = pool_powers(covariance)[:-1].clamp(min=EPSILON)

    # Resin rightly loses more than tissue, in which a denoiser leaves some noise, but it is not dense.
    is_dense = pool_powers(powers / _typical(powers, level, cells))[DENSITY_BAND] > 1
    excess = loss / _typical(loss, level, cells)
    certainty = is_dense * certainty_of_excess(pool_powers(excess)[TISSUE_BANDS].mean(0))
    return put_back(denoised, removed, certainty * (1 - 1 / excess).clamp(min=0))


def _typical(powers: Tensor, level: Tensor, cells: Tensor) -> Tensor:
    """Return the median of some cells in each band, raised where the level of the noise is higher."""
    median, relative = (
        values[:, cells].median(1).values[:, None, None] for values in (powers, powers / level)
    )
    return torch.maximum(median, relative * level)
