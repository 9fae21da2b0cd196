"""PSNR at very small and very large anisotropy factors, beside the best smoothed interpolation.

    python -m benchmarks voxel_sizes VOLUME.tif ... [--factors 1.25 1.5 12.5 16] [--noise 0 0.15 0.3]

The volumes are isotropic TIFFs (z, y, x). Input and truth both consist of measured slices: for a factor of
q/p, the volume is binned p x p in the plane, the truth takes every p-th slice, and the input every q-th.
Thick slices are the means of so many. Slices that were interpolated from the truth would contain its noise,
and reward interpolation.

The noise is relative to the standard deviation of a volume. The interpolation and its smoothing are
oracle-tuned, and only generated slices are scored. Cells are gains over that interpolation, in dB.
"""

from collections.abc import Sequence
from fractions import Fraction
from itertools import product
from pathlib import Path

import numpy as np
import tifffile

import emdiffuse
from benchmarks.support.data import Images, smoothed_interpolations, to_uint8
from benchmarks.support.tables import Table
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.baselines import interpolate
from emdiffuse.imaging.resampling import block_means

SIDE, SLICES = 112, 9
SIGMAS = (0, 0.6, 1, 1.5, 2.2, 3)


def main(
    volumes: Sequence[Path],
    *,
    factors: Sequence[float] = (1.25, 1.5, 12.5, 16),
    thicknesses: Sequence[int] = (0, 1),
    noise: Sequence[float] = (0, 0.15, 0.3),
    models: Sequence[str] = ("vemdiffuse",),
) -> None:
    table = Table("volume", "factor", "slices", "noise", "interpolation (PSNR)", "plain cubic", *models)
    for path, factor, thickness, sigma in product(volumes, factors, thicknesses, noise):
        exact = Fraction(factor).limit_denominator(10)
        clean, truth = acquire(tifffile.imread(path), exact, bool(thickness))
        grid = SliceGrid(len(clean), exact, thickness=Fraction(thickness))
        slices = to_uint8(clean + np.random.default_rng(0).normal(0, sigma * truth.std(), clean.shape))
        baseline = max(score(each, truth, grid) for each in smoothed_interpolations(slices, grid, SIGMAS))
        cubic = interpolate(slices.astype(np.float32), grid, range(grid.length), "cubic")
        gains = [f"{score(cubic, truth, grid) - baseline:+.2f}"]
        for model in models:
            restored = emdiffuse.restore(slices, model, factor=factor, thickness=thickness, align=False)[:]
            gains.append(f"{score(restored, truth, grid) - baseline:+.2f}")
        kind = "thick" if thickness else "thin"
        table.row(path.stem, f"{factor:g}", kind, f"{sigma:g}", baseline, *gains)


def acquire(volume: Images, factor: Fraction, thick: bool) -> tuple[Images, Images]:
    """Return the slices that a microscope would take at an anisotropy factor, and the isotropic truth."""
    spacing, binning = factor.numerator, factor.denominator
    count = min(SLICES, len(volume) // spacing)
    part = volume[: count * spacing, : SIDE * binning, : SIDE * binning].astype(np.float32)
    binned = np.stack([block_means(image, binning) for image in part])
    return every(binned, spacing, thick), every(binned, binning, thick)


def every(volume: Images, step: int, thick: bool) -> Images:
    """Return one slice in `step`, or if they are `thick` the means of so many."""
    if not thick:
        return volume[::step]
    count = len(volume) // step
    return np.asarray(volume[: count * step].reshape(count, step, *volume.shape[1:]).mean(1))


def score(volume: Images, truth: Images, grid: SliceGrid) -> float:
    """Return the PSNR of the generated slices."""
    generated = [z for z in range(grid.length) if grid.real(z) is None]
    return float(10 * np.log10(255**2 / np.mean((volume[generated] - truth[generated]) ** 2)))
