"""Isotropic volumes from thick slices with the defects of real ones: the gain over smoothed interpolation.

    python -m benchmarks thick_slices raw/held_out [--models vemdiffuse experiments/vemdiffuse/best]

Held-out isotropic volumes are averaged to slices six voxels thick, and then disturbed by
`emdiffuse.models.microscope`. Noise and flicker are relative to the standard deviation of the volume. The
baseline is the best of linear, cubic and spline interpolation after the best in-plane Gaussian, both chosen
against the ground truth. "Denoised" is the same oracle applied to slices that `emdiffuse-n` has denoised.
Models run with their default settings. Gains are in dB of PSNR over the whole volume.
"""

from __future__ import annotations

from collections.abc import Sequence
from fractions import Fraction
from pathlib import Path
from typing import Annotated

import numpy as np
import tifffile

import emdiffuse
from benchmarks.support.data import Images, best_interpolation, thick_slices
from benchmarks.support.tables import Table
from emdiffuse.config.datasets import Disturbances
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.metrics import psnr

VOLUMES = ("medulla_far", "hemibrain", "gala", "celegans", "cortex_30nm")
CONDITIONS = {
    "clean": Disturbances(),
    "noise 0.15": Disturbances(noise=0.15),
    "noise 0.3": Disturbances(noise=0.3),
    "noise 0.15, flicker 0.15": Disturbances(noise=0.15, flicker=0.15),
    "the same, and warp 0.6": Disturbances(noise=0.15, flicker=0.15, warp=0.6),
    "correlated noise 0.6": Disturbances(noise=0.6, correlation=0.4),
}
LARGEST = np.s_[:96, :160, :160]


def main(
    held_out: Path,
    *,
    models: Annotated[Sequence[str], "shipped models or folders"] = ("vemdiffuse",),
    volumes: Sequence[str] = VOLUMES,
    factor: int = 6,
) -> None:
    table = Table("slices", "method", *volumes, "mean")
    truths = [tifffile.imread(held_out / f"{name}.tif")[LARGEST] for name in volumes]
    for condition, disturbances in CONDITIONS.items():
        scores = np.array([measure(truth, factor, disturbances, models) for truth in truths]).T
        table.row(condition, "baseline (PSNR)", *scores[0], scores[0].mean())
        for method, gains in zip(("denoised", *models), scores[1:] - scores[0], strict=True):
            table.row(condition, method, *(f"{gain:+.2f}" for gain in (*gains, gains.mean())))


def measure(truth: Images, factor: int, disturbances: Disturbances, models: Sequence[str]) -> list[float]:
    """Return the PSNR of the baseline, of the baseline after denoising, and of each model."""
    slices = thick_slices(truth, factor, disturbances)
    grid = SliceGrid(len(slices), Fraction(factor), thickness=Fraction(1))
    truth = truth[: grid.length]
    denoised = np.asarray(emdiffuse.restore(slices, "emdiffuse-n"))
    baselines = [best_interpolation(each, grid, truth) for each in (slices, denoised)]
    restored = [np.asarray(emdiffuse.restore(slices, model, factor=factor, thickness=1)) for model in models]
    return [psnr(volume, truth, 255) for volume in baselines + restored]
