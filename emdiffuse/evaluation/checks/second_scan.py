"""Evaluate a denoiser against a second scan of the same field, whose noise is independent of the first.

* *Fine structure* is the high-pass filtered image. The part of it that two scans have in common is tissue. If
  some of that is missing from the restored first scan, the denoiser removed it. This holds for any noise.
* The resolution is where the Fourier ring correlation of two images falls below 1/7. It is measured for the
  two scans and for the two restored ones. Detail that a model adds to both counts as real, so the resolution
  after restoration may be too good.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from emdiffuse.evaluation.metrics.spectral import correlation_resolution, ring_sums, spectrum
from emdiffuse.imaging.warping import precise_blur

HIGH_PASS_SIGMA = 4.0
"""Standard deviation of the Gaussian that removes fine structure, in pixels."""
Image = NDArray[np.float64]


@dataclass(frozen=True)
class ScanComparison:
    """A comparison of two scans of one window, and of their restorations.

    * displacement: the distance by which the second scan is displaced, in pixels.
    * kept: the covariance of the fine structure of the second scan with that of the restored first scan.
    * shared: the covariance of the fine structure of the two scans.
    * rings: the sums over each ring of the spectrum, from which the Fourier ring correlation follows; one
      array for the two scans, and one for their restorations.
    """

    displacement: float
    kept: float
    shared: float
    rings: list[Image]


def compare_scans(first: Image, second: Image, restored: tuple[Image, Image]) -> ScanComparison:
    """Compare two scans (y, x) of one field, and their restorations."""
    from skimage.registration import phase_cross_correlation

    second_detail = fine_structure(second)
    shape = first.shape
    shift, _, _ = phase_cross_correlation(*restored, upsample_factor=10, normalization=None)
    return ScanComparison(
        displacement=np.hypot(*shift),
        kept=float(np.mean(fine_structure(restored[0]) * second_detail)),
        shared=float(np.mean(fine_structure(first) * second_detail)),
        rings=[ring_sums(spectrum(a), spectrum(b), shape) for a, b in ((first, second), restored)],
    )


def median_displacement(scans: Sequence[ScanComparison]) -> float:
    """Return the distance between two scans in pixels, the median over all windows."""
    return float(np.median([scan.displacement for scan in scans]))


def lost_structure_fraction(scans: Sequence[ScanComparison]) -> float:
    """Return the fraction of fine structure that was removed."""
    return 1 - sum(scan.kept for scan in scans) / max(sum(scan.shared for scan in scans), 1e-9)


def scan_resolutions(scans: Sequence[ScanComparison]) -> tuple[float, float]:
    """Return the resolution of the scans and of the restored ones, in pixels."""
    before, after = np.sum([scan.rings for scan in scans], axis=0)
    return correlation_resolution(before), correlation_resolution(after)


def fine_structure(image: Image) -> Image:
    """Return an image (y, x) without its coarse structure."""
    return image - precise_blur(image, HIGH_PASS_SIGMA)
