"""Measure a model that enlarges images, without a finer image.

* A binned copy of the scan is enlarged again, and compared with the scan. That alone would reward a method
  for keeping the noise, which both share. More noise is therefore added, and what a method passes on of it
  counts against it (see `removed`). The sum estimates the error against a second, independent scan.
* The scan itself is enlarged too. Binning that result should give the scan back, except for its noise. Noise
  is lost evenly, so a place that loses much more than the others has lost tissue.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter

from emdiffuse.evaluation.checks.removed import ADDED, Denoiser, sample_noise
from emdiffuse.evaluation.checks.second_scan import Image
from emdiffuse.imaging.resampling import back_projected, block_means, enlarge
from emdiffuse.restoration.corrections.coarse_texture import least_removal, removed_texture
from emdiffuse.restoration.planning.probes import Window

Enlarger = Callable[[Image], NDArray[np.floating]]

BASELINES = {"cubic": enlarge, "back_projection": back_projected}
FINE = 1.0
"""Standard deviation in pixels of the Gaussian that removes the fine detail of a scan."""
NEIGHBOURHOOD = 8.0
"""Standard deviation in pixels of the Gaussian over which the contrast of a place is measured."""
EDGE = 4
"""Pixels along the edges of a window that are not scored."""


class Errors(NamedTuple):
    """The errors of a method in each quarter of a window.

    * against_scan: its mean squared difference from the scan.
    * shared_noise: by how much this is too low because the method keeps the noise of the scan.
    """

    against_scan: NDArray[np.float64]
    shared_noise: NDArray[np.float64]


@dataclass(frozen=True)
class EnlargedRegion:
    """What a model makes of a window.

    * scan, restored: the window (y, x), and its enlargement.
    * errors: those of "restored" and of the `BASELINES` on the binned copy.
    * lost_contrast, centre: the largest fraction of fine contrast that is lost, and where in the scan.
    """

    window: Window
    scan: Image
    restored: Image
    errors: dict[str, Errors]
    lost_contrast: float
    centre: tuple[int, int]


def measure_enlargement(
    window: Window, scan: Image, model: Enlarger, scale: int, reference: Denoiser
) -> EnlargedRegion:
    """Test a model on an image (y, x); the `reference` denoiser tells its noise from its tissue."""
    height, width = (side // scale * scale for side in scan.shape)
    scan = scan[:height, :width]
    noise, usable, removable = sample_noise(scan, reference)

    def errors_of(method: Enlarger) -> Errors:
        result = method(block_means(scan, scale))
        passed = (method(block_means(scan + ADDED * noise, scale)) - result) / ADDED
        shared = passed * noise * usable * (1 + 1 / removable)
        return Errors(_means_of_quarters((result - scan) ** 2), _means_of_quarters(shared))

    errors = {name: errors_of(partial(method, scale=scale)) for name, method in BASELINES.items()}
    errors["restored"] = errors_of(model)
    restored = np.asarray(model(scan), float)
    losses = _lost_contrast(scan, scan - block_means(restored, scale))
    row, column = divmod(int(losses.argmax()), width)
    return EnlargedRegion(window, scan, restored, errors, float(losses.max()), (row, column))


def _means_of_quarters(image: Image) -> NDArray[np.float64]:
    halves = np.array_split(image[EDGE:-EDGE, EDGE:-EDGE], 2)
    return np.array([quarter.mean() for half in halves for quarter in np.array_split(half, 2, axis=1)])


def _lost_contrast(scan: Image, removed: Image) -> Image:
    """Return the fraction of the fine contrast around each pixel that was removed, beyond the noise."""
    tensors = torch.from_numpy(scan).float(), torch.from_numpy(removed).float()
    bound = least_removal([tensors])
    if bound is None:
        return np.zeros_like(scan)
    texture = removed_texture(*tensors, bound).numpy()
    detail, lost = (image - gaussian_filter(image, FINE) for image in (scan, texture))
    power = gaussian_filter(detail**2, NEIGHBOURHOOD)
    # Without this floor, a trace of loss would count for much where there is nothing to lose.
    floor = np.median(power) / 2 + 1e-12
    return np.asarray(np.clip(gaussian_filter(lost * detail, NEIGHBOURHOOD) / np.maximum(power, floor), 0, 1))
