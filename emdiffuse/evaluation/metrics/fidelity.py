"""Fidelity: voxel-wise differences in intensity from the truth.

The class `Fidelity` scores a volume block by block. `per_plane` creates arrays in `self.sums` with one entry
per plane, and `block.places` gives the indices of a block's planes in them, for each axis. `ours` is the
restoration; its `planes` are the scored voxels (z, y, x), minus the middle of the intensity range.
"""

from math import inf, log10, sqrt

import numpy as np

from emdiffuse.evaluation.blocks import EvaluationBlock
from emdiffuse.evaluation.metrics.base import (
    Image,
    Measure,
    Metric,
    Piece,
    Scores,
    Setting,
    Vector,
    safe_divide,
)


def psnr_of(mean_squared_error: float, data_range: float) -> float:
    """Return the peak signal-to-noise ratio of a mean squared error, in dB; infinite for zero error."""
    return 10 * log10(data_range**2 / mean_squared_error) if mean_squared_error > 0 else inf


def psnr(image: Image, truth: Image, data_range: float) -> float:
    """Return the peak signal-to-noise ratio: 10 log10(data_range**2 / mean squared error).

    Parameters
    ----------
    image, truth : ndarray
        Equal shapes, any dimension.
    data_range : float
        Intensity range.

    Returns
    -------
    float
        In dB; infinite for identical images.
    """
    return psnr_of(_mean_squared_error(image, truth), data_range)


def nrmse(image: Image, truth: Image) -> float:
    """Return the root mean squared error divided by the root mean square of the truth.

    Returns
    -------
    float
        Without unit: 0 for identical images, infinite if only the truth is all zeros.
    """
    error = _mean_squared_error(image, truth)
    power = _mean_squared_error(truth, 0)
    if power > 0:
        return sqrt(error / power)
    return 0.0 if error == 0 else inf


def _mean_squared_error(image: Image, truth: Image | float) -> float:
    return float(np.mean((image.astype(np.float64) - truth) ** 2))


class Fidelity(Metric):
    """PSNR of planes in all orientations, and NRMSE; for images also PSNR after a linear fit."""

    measures = (
        Measure("psnr", "PSNR (dB)", "dB", digits=2, better=1),
        Measure(
            "psnr_fitted",
            "PSNR after linear fit (dB)",
            "dB, after a linear fit of the intensities to the truth",
            digits=2,
            better=1,
        ),
        Measure("nrmse", "NRMSE", "fraction of the root mean square of the truth", digits=3, better=-1),
    )

    def __init__(self, setting: Setting) -> None:
        super().__init__(setting)
        for orientation in setting.orientations:
            self.per_plane(f"error {orientation}", f"voxels {orientation}", orientation=orientation)
        self.per_plane("energy")
        if setting.images:
            self.per_plane("moments", entries=(5,))

    def add(self, ours: Piece, truth: Piece, block: EvaluationBlock) -> None:
        """Add squared errors, summed over every plane."""
        squares = np.square(ours.planes - truth.planes)
        row_sums = squares.sum(axis=2, dtype=np.float64)
        # These are the sums for each z, each y and each x, that is, over the xy, xz and yz planes.
        sums = row_sums.sum(axis=1), row_sums.sum(axis=0), squares.sum(axis=(0, 1), dtype=np.float64)
        for orientation, axis in self.setting.orientations.items():
            index = block.places[axis]
            self.sums[f"error {orientation}"][index] += sums[axis]
            self.sums[f"voxels {orientation}"][index] += squares.size / len(index)
        self.sums["energy"][block.places[0]] += truth.once(_plane_energies)

        # The linear fit needs the first and second moments of both images.
        if self.setting.images:
            for index, a, b in zip(block.places[0], ours.planes, truth.planes, strict=True):
                a, b = (plane.ravel().astype(np.float64) for plane in (a, b))
                self.sums["moments"][index] += a.sum(), b.sum(), a @ a, b @ b, a @ b

    def score(self) -> Scores:
        """Return PSNR for all orientations, and the other metrics in xy."""
        scores: Scores = {}
        for orientation in self.setting.orientations:
            mean_squared_error = safe_divide(
                self.sums[f"error {orientation}"], self.sums[f"voxels {orientation}"]
            )
            scores[orientation] = {"psnr": self._psnr(mean_squared_error)}
        scores["xy"]["nrmse"] = np.sqrt(safe_divide(self.sums["error xy"], self.sums["energy"]))
        if self.setting.images:
            scores["xy"]["psnr_fitted"] = self._psnr(self._error_after_linear_fit())
        return scores

    def _psnr(self, error: Vector) -> Vector:
        with np.errstate(divide="ignore"):
            values: Vector = 10 * np.log10(self.setting.data_range**2 / error)
        return values

    def _error_after_linear_fit(self) -> Vector:
        """Return the mean squared error of every image after the best linear fit to its truth."""
        moments = safe_divide(self.sums["moments"].T, self.sums["voxels xy"])
        mean, true_mean, square, true_square, product = moments
        variance = square - mean**2
        true_variance = true_square - true_mean**2
        covariance = product - mean * true_mean
        explained = np.nan_to_num(safe_divide(covariance**2, variance))
        return np.maximum(true_variance - explained, 0)


def _plane_energies(truth: Piece) -> Vector:
    """Return the sum of the squared original intensities in each plane."""
    values = truth.planes.astype(np.float64) + truth.setting.centre
    energy: Vector = np.square(values).sum(axis=(1, 2))
    return energy
