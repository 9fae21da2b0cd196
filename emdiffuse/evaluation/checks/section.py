"""Compare a measured slice with the result at its position, which should differ from it only by noise.

The restored volume has thinner slices, so it is averaged over the thickness of the measured one. The contrast
of its fine structure, a difference of Gaussians, is then compared with that of the measured slice. That slice
is denoised first, since its noise would otherwise count as lost structure.

For scale: on real sections of cortex, the model `vemdiffuse@7` keeps 88 % of this contrast, and two thirds of
the lumen of the vesicles are gone; `vemdiffuse@4` keeps 98 %.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.evaluation.checks.left_out import Image, StackRestorer, read_surrounding_slices
from emdiffuse.imaging.warping import gaussian_blur
from emdiffuse.restoration.planning.probes import ProbeWindow
from emdiffuse.stores.volume import Volume

FINE_SIGMA = 1
"""Sigma in pixels of the narrow Gaussian; a difference of Gaussians shows vesicles and double membranes."""
COARSE_SIGMA = 3
"""Sigma in pixels of the wide Gaussian."""
MIN_KEPT_CONTRAST = 0.91
"""The loss is visible if less than this fraction of the contrast of that fine structure is kept."""
MIN_SIGNAL_FRACTION = 0.8
"""Fraction of the slice's fine structure that must be signal for a loss to be detectable."""
NEIGHBOURS_PER_SIDE = 3
"""Number of slices on each side that are restored with the measured slice."""


@dataclass(frozen=True)
class RestoredSection:
    """A window of a slice (y, x): as it was measured, denoised alone, and in the result."""

    window: ProbeWindow
    measured: Image
    denoised: Image
    restored: Image

    @property
    def kept(self) -> float:
        """Fraction of the contrast of fine structure that the result keeps."""
        return _relative_contrast(self.restored, self.denoised)

    @property
    def is_smoothed(self) -> bool:
        """Whether the result has visibly less fine structure than was measured."""
        return (
            self.kept < MIN_KEPT_CONTRAST
            and _relative_contrast(self.denoised, self.measured) > MIN_SIGNAL_FRACTION
        )


def restore_section(
    volume: Volume, restore: StackRestorer, denoise: Callable[[Any], NDArray[Any]], window: ProbeWindow
) -> RestoredSection:
    """Restore the slices around a window at their real spacing, and average the result over its slice."""
    slices, grid, middle = read_surrounding_slices(volume, window, NEIGHBOURS_PER_SIDE)
    first, weights = grid.integration_weights(middle)
    restored = np.tensordot(weights, restore(slices, grid, slice(first, first + len(weights))), 1)
    measured = np.nan_to_num(slices[middle])
    images = (np.nan_to_num(image).astype(np.float32) for image in (measured, denoise(measured), restored))
    return RestoredSection(window, *images)


def _relative_contrast(image: Image, reference: Image) -> float:
    """Return the contrast of an image's fine structure relative to a reference, or 1 if that has none."""
    # This is the slope of a regression of the image's band-pass detail on that of the reference.
    detail, reference_detail = (
        gaussian_blur(plane, FINE_SIGMA) - gaussian_blur(plane, COARSE_SIGMA) for plane in (image, reference)
    )
    power = np.sum(reference_detail**2)
    return float(np.sum(detail * reference_detail) / power) if power else 1.0
