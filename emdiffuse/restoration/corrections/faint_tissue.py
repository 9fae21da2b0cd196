"""Stretch the contrast of very faint tissue before gaps are filled.

Beside something far brighter, such as a charging edge, tissue may fill a hundredth of its slice's range. The
network's own small errors then rival the tissue, and show as a checkerboard and as bands along z. The cells
of `exposure` are too coarse to leave such an edge out.

Values are in network units, in which ordinary tissue has a *contrast*, or standard deviation, of about 0.4.
"""

import torch
import torch.nn.functional as F
from torch import Tensor

from emdiffuse.core.networks.layers import is_cpu_inference
from emdiffuse.core.networks.mean import binomial_filter
from emdiffuse.restoration.corrections.exposure import LocalExposure

CELL_SIZE = 8
"""Side of the cells in pixels. Each is measured together with those around it."""
FAINT_CONTRASTS = (0.05, 0.08)
"""Contrasts between which the stretch fades out."""
STRUCTURE_BIN = 4
"""Side of the bins that average out noise, but not tissue, in pixels."""
STRUCTURE_RANGE = (0.35, 0.5)
"""Fractions of the variance that these bins keep, between which noise turns into tissue."""
RADIUS_PER_CONTRAST = 3
"""Half the width of the range of some tissue, relative to its contrast."""
MIN_CONTRAST = 1e-3
"""Contrast below which a region is blank."""


def faint_exposure(slices: Tensor) -> LocalExposure | None:
    """Return the range of any faint tissue in the measured slices (n, y, x) around a gap."""
    bins = F.avg_pool2d(slices, STRUCTURE_BIN)
    moments = torch.stack([bins, bins.square(), F.avg_pool2d(slices.square(), STRUCTURE_BIN)]).mean(1)
    moments = F.avg_pool2d(moments, CELL_SIZE // STRUCTURE_BIN)
    mean, _, square = binomial_filter(moments[None], 1)[0]
    contrast = (square - mean.square()).clamp(min=0).sqrt()
    low, high = FAINT_CONTRASTS
    is_faint = ((high - contrast) / (high - low)).clamp(0, 1) * (contrast > MIN_CONTRAST)

    # Average over the faint cells alone, so that an edge beside them does not count.
    sums = torch.cat([moments * is_faint, is_faint[None]])[None]
    sums = binomial_filter(binomial_filter(binomial_filter(sums, 1), 1), 2)[0]
    coverage = sums[-1]
    middle, coarse_square, square = sums[:-1] / coverage.clamp(min=1e-6)
    variance = (square - middle.square()).clamp(min=MIN_CONTRAST**2)
    low, high = STRUCTURE_RANGE
    is_tissue = (((coarse_square - middle.square()) / variance - low) / (high - low)).clamp(0, 1)

    # A pale patch within ordinary tissue is left as it is.
    weight = is_faint * is_tissue * (4 * coverage - 1).clamp(0, 1)
    if is_cpu_inference(weight) and not weight.any():
        return None
    radius = (RADIUS_PER_CONTRAST * variance.sqrt()).clamp(max=1)
    cells = torch.stack([middle, weight * (1 / radius - 1)])
    middle, extra_gain = F.interpolate(cells[None], scale_factor=CELL_SIZE, mode="bilinear")[0]
    gain = 1 + extra_gain
    return LocalExposure(middle * (1 - 1 / gain), 1 / gain)
