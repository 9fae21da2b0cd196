"""Measure a model that enlarges images, without a finer image.

* A binned copy of the scan is enlarged again, and compared with the scan. That alone would reward a method
  for keeping the noise, which both contain. More noise is therefore added, and the part of it that a method
  lets through counts against it (see `removed`). The sum estimates the error against an independent scan.
* The scan itself is enlarged too. Binning that result should give the scan back, except for its noise. Noise
  is lost evenly, so a region that loses much more than the others has lost tissue.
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

from emdiffuse.evaluation.checks.removed import ADDED_NOISE_STRENGTH, Denoiser, sample_noise
from emdiffuse.evaluation.checks.second_scan import Image
from emdiffuse.imaging.resampling import block_means, enlarge, enlarge_by_back_projection
from emdiffuse.restoration.corrections.coarse_texture import least_removal, removed_texture
from emdiffuse.restoration.planning.probes import ProbeWindow

Enlarger = Callable[[Image], NDArray[np.floating]]

ENLARGEMENT_BASELINES = {"cubic": enlarge, "back_projection": enlarge_by_back_projection}
DETAIL_SIGMA = 1.0
"""Standard deviation in pixels of the Gaussian that removes the fine detail of a scan."""
CONTRAST_SIGMA = 8.0
"""Standard deviation in pixels of the Gaussian over which local contrast is measured."""
IGNORED_BORDER = 4
"""Pixels along the edges of a window that are not scored."""


class QuarterErrors(NamedTuple):
    """The errors of a method in each quarter of a window.

    * against_scan: its mean squared difference from the scan.
    * shared_noise: by how much this is too low because the method keeps the noise of the scan.
    """

    against_scan: NDArray[np.float64]
    shared_noise: NDArray[np.float64]


@dataclass(frozen=True)
class EnlargedRegion:
    """The result of enlarging one window of a scan.

    * scan, restored: the window (y, x), and its enlargement.
    * errors: the errors on the binned copy, of "restored" and of each baseline.
    * lost_contrast: the largest fraction of fine contrast that is lost anywhere in the window.
    * centre: the pixel (y, x) of the scan at which that loss occurs.
    """

    window: ProbeWindow
    scan: Image
    restored: Image
    errors: dict[str, QuarterErrors]
    lost_contrast: float
    centre: tuple[int, int]


def measure_enlargement(
    window: ProbeWindow, scan: Image, model: Enlarger, scale: int, reference: Denoiser
) -> EnlargedRegion:
    """Test a model that enlarges images.

    * window, scan: the position of the tested image, and its pixels (y, x)
    * scale: the factor by which the model enlarges
    * reference: a denoiser that separates the noise of the scan from its tissue
    """
    height, width = (side // scale * scale for side in scan.shape)
    scan = scan[:height, :width]
    noise, usable, removable_fraction = sample_noise(scan, reference)

    def method_errors(method: Enlarger) -> QuarterErrors:
        result = method(block_means(scan, scale))
        passed_noise = (
            method(block_means(scan + ADDED_NOISE_STRENGTH * noise, scale)) - result
        ) / ADDED_NOISE_STRENGTH
        shared_noise = passed_noise * noise * usable * (1 + 1 / removable_fraction)
        return QuarterErrors(_means_of_quarters((result - scan) ** 2), _means_of_quarters(shared_noise))

    # Score all methods on the binned copy.
    errors = {
        name: method_errors(partial(method, scale=scale)) for name, method in ENLARGEMENT_BASELINES.items()
    }
    errors["restored"] = method_errors(model)

    # Enlarge the scan itself, and find where it loses the most contrast.
    restored = np.asarray(model(scan), float)
    losses = _lost_contrast(scan, scan - block_means(restored, scale))
    row, column = divmod(int(losses.argmax()), width)
    return EnlargedRegion(window, scan, restored, errors, float(losses.max()), (row, column))


def _means_of_quarters(image: Image) -> NDArray[np.float64]:
    halves = np.array_split(image[IGNORED_BORDER:-IGNORED_BORDER, IGNORED_BORDER:-IGNORED_BORDER], 2)
    return np.array([quarter.mean() for half in halves for quarter in np.array_split(half, 2, axis=1)])


def _lost_contrast(scan: Image, removed: Image) -> Image:
    """Return the fraction of the fine contrast around each pixel that was removed, beyond the noise."""
    tensors = torch.from_numpy(scan).float(), torch.from_numpy(removed).float()
    bound = least_removal([tensors])
    if bound is None:
        return np.zeros_like(scan)
    texture = removed_texture(*tensors, bound).numpy()
    detail, lost = (image - gaussian_filter(image, DETAIL_SIGMA) for image in (scan, texture))
    power = gaussian_filter(detail**2, CONTRAST_SIGMA)
    # Without this floor, a trace of loss would count for much where there is nothing to lose.
    floor = np.median(power) / 2 + 1e-12
    return np.asarray(
        np.clip(gaussian_filter(lost * detail, CONTRAST_SIGMA) / np.maximum(power, floor), 0, 1)
    )
