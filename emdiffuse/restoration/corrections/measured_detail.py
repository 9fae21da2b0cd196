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


def measured_detail(residuals: Tensor, averages: Tensor, where: ReturnedDetail) -> Tensor:
    """Return the part of the residuals (n, y, x) of some slices that is added back."""
    if where == "evenly":
        finest, fine = _fine_bands(residuals)
        return finest * EVEN_SHARES[0] + fine * EVEN_SHARES[1]
    bands = _fine_bands(torch.cat([residuals, averages]))  # together, so that a GPU gets fewer calls
    removed_power, kept_power = _blur(bands * bands, WINDOW_STEPS).chunk(2, 1)
    finest_kept, fine_kept = (kept_power / (kept_power + removed_power)).nan_to_num_(0)  # 0 where it is blank
    low, high = FINE_STRUCTURE_RAMP
    fine_share = ((fine_kept - low) / (high - low)).clamp_(0, 1)
    finest, fine = bands[:, : len(residuals)]
    return finest * (finest_kept * FINEST_STRUCTURE_SHARE) + fine * fine_share


def _fine_bands(images: Tensor) -> Tensor:
    """Return the two fine bands (2, n, y, x) of some images."""
    smooth = _blur(images, FINEST_STEPS)
    return torch.stack([images - smooth, smooth - _blur(smooth, FINE_STEPS)])


def _blur(images: Tensor, steps: tuple[int, ...]) -> Tensor:
    """Apply binomial filters to images; they reach as far as the sum of their steps."""
    for step in steps:
        images = binomial_filter(images, step)
    return images
