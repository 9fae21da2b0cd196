"""Find dense tissue, such as a cloud of vesicles, in what a denoiser has removed from a section.

Such tissue makes the *removed part* coarser than noise is, whereas more noise only makes it stronger. Its
*colour* is the local power of its fine bands, relative to that of its very finest grain. Most of a section
loses only noise, so the median colour is that of the noise; see `running.noise_colours`. But a cloud can
fill a small field, where it looks just like a coarse grain. Some of either is then returned everywhere.

Images are (y, x), with sides that are multiples of `CELL_SIZE`.
"""

import torch
import torch.nn.functional as F
from torch import Tensor

from emdiffuse.restoration.corrections.measured_detail import FINE_STEPS, FINEST_STEPS, blur
from emdiffuse.restoration.corrections.texture import EPSILON

CELL_SIZE = 4
"""Side of the cells in which the colour is measured, in pixels."""
WINDOW_STEPS = (1, 1, 1, 1)
"""The binomial filters that average the powers of the cells, as a Gaussian of 6 pixels would."""
GRAIN_ORDER = 3
"""Number of high-pass filters that leave only the very finest grain."""
REGION_STEPS = (1, 1, 2, 2, 4)
"""Those that then average the colours. A smaller region would give islands of grain, and holes in clouds."""
MAX_NOISE_COLOUR = 1.5
"""Multiple of the median colour that noise reaches by chance in such a region."""
MAX_CLOUD_PIXELS = 2**17
"""Size of the largest field of which a cloud is expected to fill the greater part."""
CLOUD_COLOURS = (7, 10)
"""Median colours between which a fine grain turns into one that might be such a cloud."""
CLOUD_SHARE = 0.3
"""The least share that is returned then. More would cost over 1 dB where it is heavy noise after all."""


def erased_tissue(removed: Tensor, field_pixels: int, noise_colour: Tensor | None = None) -> Tensor:
    """Return what is tissue in the removed part of a tile.

    * field_pixels: the size of the whole slice.
    * noise_colour: by default, it is measured in the tile.
    """
    fine = _fine_part(removed)
    colour = _colour(removed, fine)
    if noise_colour is None:
        noise_colour = colour.nanmedian()
    relative = blur((colour / noise_colour).nan_to_num_(1), REGION_STEPS)
    share = (1 - MAX_NOISE_COLOUR / relative).clamp_(min=0).sqrt_()
    if field_pixels <= MAX_CLOUD_PIXELS:
        low, high = CLOUD_COLOURS
        doubt = ((noise_colour - low) / (high - low)).nan_to_num(0).clamp(0, 1)
        share = share.maximum(doubt * CLOUD_SHARE)
    return F.interpolate(share[None], scale_factor=CELL_SIZE, mode="bilinear")[0, 0] * fine[0]


def colours(removed: Tensor) -> Tensor:
    """Return the colour of each cell of a removed part; NaN where nothing was removed, as in padding."""
    return _colour(removed, _fine_part(removed))


def _fine_part(removed: Tensor) -> Tensor:
    return removed - blur(removed[None], FINEST_STEPS + FINE_STEPS)


def _colour(removed: Tensor, fine: Tensor) -> Tensor:
    grain = removed[None]
    for _ in range(GRAIN_ORDER):
        grain = grain - blur(grain, (1,))
    powers = torch.cat([blur(fine, (1,)), grain]).square_()
    fine_power, grain_power = blur(F.avg_pool2d(powers, CELL_SIZE), WINDOW_STEPS).split(1)
    return (fine_power / grain_power).where(grain_power > EPSILON, torch.nan)
