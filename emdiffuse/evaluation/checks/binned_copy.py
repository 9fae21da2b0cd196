"""Measure a model that enlarges images, without a finer image.

The *scan* is the acquired image, of which one *window* is tested in two ways.

* A binned copy of the scan is enlarged again, and compared with the scan. That alone would reward a method
  for keeping the noise, which both images contain. Synthetic noise is therefore added, and the part of it
  that passes through the method is a penalty (see `removed`). Difference plus penalty estimate the error
  against a scan with independent noise.
* The scan itself is enlarged too. Binning that result should give the scan back, except for its noise. Noise
  is removed evenly everywhere, so a region that loses much more than the others has lost tissue.
"""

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
from emdiffuse.restoration.corrections.dense_tissue import erased_tissue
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
    * shared_noise: by how much `against_scan` is too low because the method keeps the noise of the scan.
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
        # The penalty is twice the covariance of the passed noise with the noise. The true noise variance is
        # 1 to 1 / removable_fraction times the synthetic one; the last factor is twice the mean of these.
        shared_noise = passed_noise * noise * usable * (1 + 1 / removable_fraction)
        return QuarterErrors(_means_of_quarters((result - scan) ** 2), _means_of_quarters(shared_noise))

    # Score all methods on the binned copy.
    errors = {
        name: method_errors(partial(method, scale=scale)) for name, method in ENLARGEMENT_BASELINES.items()
    }
    errors["restored"] = method_errors(model)

    # Enlarge the scan itself, and find where it loses the most contrast.
    restored = np.asarray(model(scan), float)
    losses = _lost_contrast(scan, block_means(restored, scale))
    row, column = divmod(int(losses.argmax()), width)
    return EnlargedRegion(window, scan, restored, errors, float(losses.max()), (row, column))


def _means_of_quarters(image: NDArray[np.floating]) -> NDArray[np.float64]:
    """Return the mean of each quadrant of an image, without its border."""
    halves = np.array_split(image[IGNORED_BORDER:-IGNORED_BORDER, IGNORED_BORDER:-IGNORED_BORDER], 2)
    return np.array([quarter.mean() for half in halves for quarter in np.array_split(half, 2, axis=1)])


def _lost_contrast(scan: Image, restored: Image) -> Image:
    """Return the fraction of the fine contrast around each pixel that was removed, beyond the noise."""
    texture = erased_tissue(torch.from_numpy(scan).float(), torch.from_numpy(restored).float(), None).numpy()

    # High-pass filter both images. The lost fraction is their local covariance over the scan's local power.
    detail, lost = (image - gaussian_filter(image, DETAIL_SIGMA) for image in (scan, texture))
    power = gaussian_filter(detail**2, CONTRAST_SIGMA)
    # Without this floor, a tiny loss would be a large fraction in flat regions.
    floor = np.median(power) / 2 + 1e-12
    return np.asarray(
        np.clip(gaussian_filter(lost * detail, CONTRAST_SIGMA) / np.maximum(power, floor), 0, 1)
    )
