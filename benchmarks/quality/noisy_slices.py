"""Effect of noise in thin measured slices on the generated ones.

    python -m benchmarks noisy_slices raw/held_out [--levels 0 10 20 30]

Every R-th slice of the held-out volumes is kept, and gets white noise of these standard deviations, in grey
levels. The table gives the PSNR of the generated slices against the truth without added noise. The baselines
are the best interpolation after the best in-plane Gaussian, and the same after `emdiffuse-n`.
"""

from __future__ import annotations

from collections.abc import Sequence
from fractions import Fraction
from pathlib import Path
from typing import Annotated

import numpy as np
import tifffile

import emdiffuse
from benchmarks.support.data import best_interpolation, to_uint8
from benchmarks.support.tables import Table
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.metrics import psnr

FACTORS = {"medulla_far": 6, "hemibrain": 4, "celegans": 4}
LENGTH, SIDE = 49, 160
"""Largest number of slices, and largest side of a slice, in pixels."""


def main(
    held_out: Path,
    *,
    levels: Sequence[float] = (0, 10, 20, 30),
    models: Annotated[Sequence[str], "shipped models or folders"] = ("vemdiffuse",),
) -> None:
    table = Table("volume", "noise", "smoothed", "denoised", *models)
    for name, factor in FACTORS.items():
        truth = tifffile.imread(held_out / f"{name}.tif")[:LENGTH, :SIDE, :SIDE]
        grid = SliceGrid(len(truth[::factor]), Fraction(factor))
        generated = np.flatnonzero(np.arange(grid.length) % factor)
        for level in levels:
            white = np.random.default_rng(0).standard_normal(truth[::factor].shape)
            slices = to_uint8(truth[::factor] + level * white)
            denoised = np.asarray(emdiffuse.restore(slices, "emdiffuse-n"))
            volumes = [best_interpolation(each, grid, truth) for each in (slices, denoised)]
            volumes += [np.asarray(emdiffuse.restore(slices, model, factor=factor)) for model in models]
            table.row(name, f"{level:g}", *(psnr(each[generated], truth[generated], 255) for each in volumes))
