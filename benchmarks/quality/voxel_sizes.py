"""PSNR at very small and very large anisotropy factors, beside the best smoothed interpolation.

    python -m benchmarks voxel_sizes VOLUME.tif ... [--factors 1.6 12.5 16] [--noise 0 0.15 0.3]

The volumes are isotropic TIFFs (z, y, x). Thick slices average them over the whole spacing, and thin ones
sample them by cubic splines. The noise is relative to the standard deviation of a volume. The interpolation
and its smoothing are oracle-tuned, and only generated slices are scored.
"""

from __future__ import annotations

from collections.abc import Sequence
from fractions import Fraction
from itertools import product
from pathlib import Path

import numpy as np
import tifffile
from scipy.interpolate import CubicSpline

import emdiffuse
from benchmarks.support.data import Images, smoothed_interpolations, to_uint8
from benchmarks.support.tables import Table
from emdiffuse.core.slice_grid import SliceGrid

SIDE, SLICES = 112, 9
SIGMAS = (0, 0.6, 1, 1.5, 2.2, 3)


def main(
    volumes: Sequence[Path],
    *,
    factors: Sequence[float] = (1.6, 12.5, 16),
    thicknesses: Sequence[int] = (0, 1),
    noise: Sequence[float] = (0, 0.15, 0.3),
    model: str = "vemdiffuse",
) -> None:
    table = Table("volume", "factor", "slices", "noise", "interpolation", model, "gain")
    for path, factor, thickness, sigma in product(volumes, factors, thicknesses, noise):
        truth = tifffile.imread(path)[:, :SIDE, :SIDE].astype(np.float32)
        count = min(SLICES, int(len(truth) / factor))
        grid = SliceGrid(count, Fraction(str(factor)), thickness=Fraction(thickness))
        clean = slices_of(truth, grid)
        slices = to_uint8(clean + np.random.default_rng(0).normal(0, sigma * truth.std(), clean.shape))
        restored = emdiffuse.restore(slices, model, factor=factor, thickness=thickness)[:]
        baseline = max(score(each, truth, grid) for each in smoothed_interpolations(slices, grid, SIGMAS))
        result = score(restored, truth, grid)
        kind = "thick" if thickness else "thin"
        table.row(path.stem, f"{factor:g}", kind, f"{sigma:g}", baseline, result, result - baseline)


def slices_of(truth: Images, grid: SliceGrid) -> Images:
    """Return the slices that a microscope would take of a volume, which varies smoothly within its voxels.

    Weighted means of whole voxels would blur the slices that straddle two, and reward undoing that blur.
    """
    if not grid.thick:
        depths = [float(grid.centre(real)) for real in range(grid.slices)]
        return np.asarray(CubicSpline(np.arange(len(truth)), truth)(depths))
    sums = np.cumsum([np.zeros_like(truth[0]), *truth], axis=0, dtype=float)
    integral, window = CubicSpline(np.arange(len(sums)), sums), float(grid.window)
    starts = np.array([float(grid.start(real)) for real in range(grid.slices)])
    return np.asarray((integral(starts + window) - integral(starts)) / window)


def score(volume: Images, truth: Images, grid: SliceGrid) -> float:
    """Return the PSNR of the generated slices."""
    generated = [z for z in range(grid.length) if grid.real(z) is None]
    return float(10 * np.log10(255**2 / np.mean((volume[generated] - truth[generated]) ** 2)))
