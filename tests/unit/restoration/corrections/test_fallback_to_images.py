"""If the neighbours promise little, the denoiser of images takes over, unless it evidently fails."""

import numpy as np
import pytest
import torch
from scipy.ndimage import gaussian_filter

from emdiffuse.models.neighbours.wiener import WienerFilter
from emdiffuse.restoration.corrections.distant_neighbours import fuse_with_fallback

WHITE = np.random.default_rng(0).normal(size=(7, 128, 128))
SMOOTH = gaussian_filter(WHITE, (0, 6, 6))
SHARED, *OWN = torch.from_numpy(np.float32(SMOOTH[:4] / SMOOTH.std()))
NOISE = torch.from_numpy(np.float32(0.05 * WHITE[4:]))
STACK = 0.5 * SHARED + torch.stack(OWN) + NOISE


@pytest.mark.parametrize("unit", [0.1, 1])
@pytest.mark.parametrize(
    ("removed", "is_trusted"),
    [(NOISE[0], True), (0.2 * NOISE[0], False), (NOISE[0] + 0.1 * SHARED, False)],
    ids=["removes the noise", "leaves the noise", "erases shared tissue"],
)
def test_denoiser_of_images_is_used_only_if_it_removes_the_noise_and_no_tissue(removed, is_trusted, unit):
    wiener = WienerFilter(unit * STACK)
    fused = fuse_with_fallback(wiener, lambda image: image - unit * removed, lambda context: 0 * context[0])
    assert (fused.share == 0) == is_trusted
