"""Compare a measured slice with the result at its place, which should differ from it only by noise.

The result is averaged over the thickness of the slice. Its fine structure is compared with that of the slice
after denoising, since the noise of the slice would count as lost. On real sections of cortex, `vemdiffuse@7`
keeps 88 % of that contrast, and two thirds of the lumen of their vesicles are gone; version 4 keeps 98 %.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.evaluation.checks.left_out import Image, Restore, slices_around
from emdiffuse.imaging.warping import smoothed
from emdiffuse.restoration.planning.probes import Window
from emdiffuse.stores.volume import Volume

FINE, COARSE = 1, 3
"""Sigmas in pixels of the Gaussians whose difference is the fine structure: vesicles and double membranes."""
LEAST_KEPT = 0.91
"""Fraction of that contrast below which the loss is visible."""
LEAST_SIGNAL = 0.8
"""Fraction of the slice's fine structure that must not be noise, or no loss can be told."""
NEIGHBOURS = 3
"""Slices on each side that are restored with it."""


@dataclass(frozen=True)
class RestoredSection:
    """A window of a slice (y, x): as it was measured, denoised alone, and in the result."""

    window: Window
    measured: Image
    denoised: Image
    restored: Image

    @property
    def kept(self) -> float:
        """Fraction of the contrast of fine structure that the result keeps."""
        return _contrast(self.restored, self.denoised)

    @property
    def is_smoothed(self) -> bool:
        """Whether the result has visibly less fine structure than was measured."""
        return self.kept < LEAST_KEPT and _contrast(self.denoised, self.measured) > LEAST_SIGNAL


def restore_section(
    volume: Volume, restore: Restore, denoise: Callable[[Any], NDArray[Any]], window: Window
) -> RestoredSection:
    """Restore the slices around a window at their real spacing, and average the result over its slice."""
    slices, grid, middle = slices_around(volume, window, NEIGHBOURS)
    first, weights = grid.integrated(middle)
    restored = np.tensordot(weights, restore(slices, grid, slice(first, first + len(weights))), 1)
    measured = np.nan_to_num(slices[middle])
    images = (np.nan_to_num(image).astype(np.float32) for image in (measured, denoise(measured), restored))
    return RestoredSection(window, *images)


def _contrast(image: Image, reference: Image) -> float:
    """Return the factor by which an image has the fine structure of a reference; 1 if that has none."""
    fine, wanted = (smoothed(each, FINE) - smoothed(each, COARSE) for each in (image, reference))
    power = np.sum(wanted**2)
    return float(np.sum(fine * wanted) / power) if power else 1.0
