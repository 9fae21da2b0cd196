"""The membranes that a reconstruction finds, by their angle to the slices.

    python -m benchmarks membranes raw/held_out/medulla_far.tif [--factors 4 8] [--model vemdiffuse]

PSNR hides much of a gain, because most of the error is the truth's own noise. This benchmark instead finds
the strongest dark sheets of an isotropic volume, and counts those that a result shows in the same voxels.
Every result may mark 8 % of its voxels, so sharpening gains nothing by itself, and chance finds 8 %.
Flat membranes cross the slices at less than 30 degrees, and upright ones at 60 degrees or more.

The central 128 x 256 x 256 voxels of an 8-bit volume are used. Thin slices are picked from them, and thick
ones are averages. Both are restored with all the default steps. The "best interpolation" has the kind and
the smoothing with the highest PSNR.
"""

from collections.abc import Sequence
from fractions import Fraction
from pathlib import Path
from typing import Annotated

import numpy as np

import emdiffuse
from benchmarks.support.data import Images, best_interpolation, central_box, thick_slices
from benchmarks.support.membranes import KINDS, MembraneTally
from benchmarks.support.tables import Table
from emdiffuse.config.datasets import Disturbances
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.baselines import interpolate

LARGEST = (128, 256, 256)
INTERPOLATIONS = ("cubic interpolation", "best interpolation")
INSTRUMENTS = {"thin": "fib-sem", "thick": "sbf-sem"}
"""The instrument that takes each kind of slices."""


def count_membranes(truths: Sequence[Images], kind: str, factor: int, models: Sequence[str]) -> MembraneTally:
    """Count what the `INTERPOLATIONS` and the models find in thin or thick slices of some volumes."""
    tally = MembraneTally()
    is_thick = kind == "thick"
    for volume in truths:
        slices = thick_slices(volume, factor, Disturbances()) if is_thick else volume[::factor]
        grid = SliceGrid(len(slices), Fraction(factor), thickness=Fraction(is_thick))
        truth = volume[: grid.length]
        cubic = interpolate(slices, grid, range(grid.length), "cubic")
        results = dict(zip(INTERPOLATIONS, (cubic, best_interpolation(slices, grid, truth)), strict=True))
        for model in models:
            restored = emdiffuse.restore(slices, model, instrument=INSTRUMENTS[kind], factor=factor)
            results[model] = np.asarray(restored)
        tally.add(truth, results)
    return tally


def main(
    volume: Annotated[Path, "a file, or a folder of slices"],
    *,
    factors: Sequence[int] = (4, 8),
    model: Annotated[str, "a shipped model or a folder"] = "vemdiffuse",
) -> None:
    whole = emdiffuse.open(volume)
    truth = whole[central_box(whole.shape, LARGEST)]
    table = Table("slices", "factor", "method", *KINDS)
    for kind in INSTRUMENTS:
        for factor in factors:
            tally = count_membranes([truth], kind, factor, [model])
            for method in (*INTERPOLATIONS, model):
                table.row(kind, factor, method, *tally.cells(method))
