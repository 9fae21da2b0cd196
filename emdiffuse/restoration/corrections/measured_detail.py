"""Return a share of the fine detail that was removed from a noisy, thick slice.

The denoiser and the network that fills the gaps smooth in turn, so that double membranes merge, and vesicles
lose their lumen. The *residual* of a slice is the measurement minus the *average* of the output slices that
it covers. Two fine bands of it get back a share. Flicker lies in the coarser rest, and stays out.

* *Evenly*, the share is the same everywhere, so that no region goes blank.
* *At structures*, it rises with kept / (kept + removed), the local powers of the average and of the residual
  in that band. Plain regions thus stay smooth, and no estimate of the noise is needed. Where the denoiser
  has left no structure at all, `dense_tissue` takes over.

A pixel depends on those up to `reach.DETAIL_RADIUS` away, and its rounding does not depend on the box.
"""

import torch
from torch import Tensor

from emdiffuse.core.networks.mean import binomial_filter
from emdiffuse.decision.steps import ReturnedDetail

FINEST_STEPS = (1, 1)
"""The binomial filters that remove the finest band, as a Gaussian of 1 pixel would."""
FINE_STEPS = (1, 2, 4)
"""Those that then remove the second band, up to a Gaussian of about 3.5 pixels."""
WINDOW_STEPS = (1, 1, 2, 2, 4)
"""Those that average the powers, as a Gaussian of about 3.5 pixels would."""
EVEN_SHARES = (0.02, 0.2)
"""The shares of the finest band and of the next. The finest holds most of the grain."""
FINEST_STRUCTURE_SHARE = 0.7
"""The share of the finest band where the result shows far more than was removed."""
FINE_STRUCTURE_RAMP = (0.43, 0.92)
"""Kept fractions between which the share of the next band rises from 0 to 1. Noise reaches the first."""


def measured_detail(residual: Tensor, average: Tensor, where: ReturnedDetail) -> Tensor:
    """Return the part (y, x) of a slice's residual that is added back."""
    removed = _fine_bands(residual)
    if where == "evenly":
        return removed[0] * EVEN_SHARES[0] + removed[1] * EVEN_SHARES[1]
    finest, fine = _structure_fraction(_fine_bands(average), removed)
    low, high = FINE_STRUCTURE_RAMP
    fine_share = ((fine - low) / (high - low)).clamp_(0, 1)
    return removed[0] * (finest * FINEST_STRUCTURE_SHARE) + removed[1] * fine_share


def _structure_fraction(kept: Tensor, removed: Tensor) -> Tensor:
    """Return the fraction (band, y, x) of the local power that the result has kept."""
    kept_power = _blur(kept * kept, WINDOW_STEPS)
    removed_power = _blur(removed * removed, WINDOW_STEPS)
    return (kept_power / (kept_power + removed_power)).nan_to_num_(0)  # blank regions have no power


def _fine_bands(image: Tensor) -> Tensor:
    """Return the two fine bands (2, y, x) of an image."""
    smooth = _blur(image[None], FINEST_STEPS)
    return torch.cat([image - smooth, smooth - _blur(smooth, FINE_STEPS)])


def _blur(images: Tensor, steps: tuple[int, ...]) -> Tensor:
    """Apply binomial filters to images (n, y, x); they reach as far as the sum of their steps."""
    for step in steps:
        images = binomial_filter(images, step)
    return images
