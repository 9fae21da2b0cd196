"""Count the membranes of a true volume that a result shows, by their angle to the slices.

A *membrane* voxel is one of the 8 % that lie on the strongest dark sheets, by the eigenvalues of the Hessian.
Every volume thus has equally many, and sharpening cannot raise a score by itself. Chance finds 8 %.
*Upright* membranes cross the slices at 60 degrees or more, and *flat* ones at less than 30 degrees.
"""

from collections.abc import Mapping

import numpy as np
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter

from benchmarks.support.data import Images

KINDS = ("flat", "oblique", "upright")
ANGLES = (30, 60)
"""The angles between the kinds, in degrees."""
SIGMA = 1.3
"""Scale of a membrane, in voxels."""
MEMBRANE_FRACTION = 0.08
SCORED = np.s_[8:-8, 8:-8:2, 8:-8:2]
"""The voxels that count: a quarter of those that the borders do not affect."""


class MembraneTally:
    """The membranes of each kind that some methods find, summed over blocks."""

    def __init__(self) -> None:
        self.present = np.zeros(len(KINDS), int)
        self.found: dict[str, NDArray[np.int_]] = {}

    def add(self, truth: Images, results: Mapping[str, Images]) -> None:
        """Count a block (z, y, x) with cubic voxels, and the result of each method for it."""
        if not truth[SCORED].size:
            return
        curvature = _hessians(truth)
        is_membrane = _is_membrane(curvature)
        kinds = _kinds(curvature[is_membrane])
        self.present += np.bincount(kinds, minlength=len(KINDS))
        for method, result in results.items():
            is_found = _is_membrane(_hessians(result))[is_membrane]
            found = np.bincount(kinds[is_found], minlength=len(KINDS))
            self.found[method] = self.found.get(method, 0) + found

    def percent(self, method: str) -> dict[str, float]:
        """Return the percentage of each kind that a method has found; NaN if there was none to find."""
        present = np.where(self.present, self.present, np.nan)
        return dict(zip(KINDS, 100 * self.found.get(method, 0) / present, strict=True))

    def cells(self, method: str) -> list[str]:
        """Return the percentages as cells of a table, in the order of `KINDS`."""
        return [f"{percent:.0f} %" for percent in self.percent(method).values()]


def _hessians(volume: Images) -> Images:
    """Return the matrix of second derivatives at each scored voxel."""
    slopes = np.gradient(gaussian_filter(volume.astype(np.float32), SIGMA))
    hessians = np.array([[change[SCORED] for change in np.gradient(slope)] for slope in slopes])
    return np.moveaxis(hessians, (0, 1), (-2, -1))


def _is_membrane(hessians: Images) -> NDArray[np.bool_]:
    """Return where the intensity rises most steeply on both sides along one direction only."""
    eigenvalues = np.linalg.eigvalsh(hessians)
    strength = eigenvalues[..., 2] - abs(eigenvalues[..., 1])
    return np.asarray(strength > np.quantile(strength, 1 - MEMBRANE_FRACTION))


def _kinds(hessians: Images) -> NDArray[np.intp]:
    """Return the index in `KINDS` of each sheet, from the z component of its normal."""
    normals = np.linalg.eigh(hessians).eigenvectors[..., 2]
    angles = np.degrees(np.arccos(abs(normals[..., 0]).clip(0, 1)))
    return np.digitize(angles, ANGLES)
