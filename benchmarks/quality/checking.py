"""The gain that `emdiffuse check` predicts, compared with the true gain.

Every `factor`-th slice of an isotropic volume is kept. The check sees only these; the true gain is that on
all slices in between, over smoothed interpolation for the volume, in dB, as a mean over the slices.

    python -m benchmarks checking VOLUME.tif ... --factors 2 4 6 --noise 0 20
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import numpy as np
import tifffile
from numpy.typing import NDArray

import emdiffuse
from benchmarks.support.data import best_interpolation
from benchmarks.support.tables import Table
from benchmarks.support.timing import timed
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.enhance.check import check
from emdiffuse.evaluation.checks.gaps import GapCheck
from emdiffuse.stores.intensity import cast_to


def true_gain(kept: NDArray[np.uint8], truth: NDArray[np.uint8], factor: int, model: str) -> float:
    """Return the gain of a model over smoothed interpolation on all slices between the kept ones, in dB."""
    restored = emdiffuse.restore(kept, model, factor=factor)
    grid = restored.volume.plan.grid.z
    assert isinstance(grid, SliceGrid)
    between = [z for z in range(len(restored)) if z % factor]
    results = {"smoothed": best_interpolation(kept, grid, truth), "restored": np.asarray(restored)}
    errors = {
        name: np.mean((values[between].astype(np.float64) - truth[between]) ** 2, (1, 2))
        for name, values in results.items()
    }
    levels = {name: float(10 * np.log10(values).mean()) for name, values in errors.items()}
    return levels["smoothed"] - levels["restored"]


def main(
    volumes: Sequence[Path],
    *,
    model: str = "vemdiffuse",
    factors: Sequence[int] = (2, 4, 6),
    noise: Annotated[Sequence[float], "standard deviations of added noise"] = (0,),
    side: Annotated[int, "largest side that is used, in voxels"] = 160,
) -> None:
    logging.getLogger("emdiffuse").setLevel(logging.ERROR)
    table = Table("volume", "noise", "factor", "predicted", "without noise", "true", "CPU (s)")
    for path in volumes:
        truth = tifffile.imread(path)[:side, :side, :side]
        for sigma in noise:
            scan = truth + np.random.default_rng(0).normal(0, sigma, truth.shape)
            for factor in factors:
                kept = cast_to(scan[::factor], truth.dtype)
                with timed() as elapsed:
                    prediction = check(emdiffuse.restore(kept, model, factor=factor))
                assert isinstance(prediction, GapCheck)
                low, high = prediction.interval or (prediction.gain, prediction.gain)
                gain = f"{prediction.gain:.1f} ({low:.1f} to {high:.1f})"
                clean = "" if prediction.clean_gain is None else f"{prediction.clean_gain:.1f}"
                true = true_gain(kept, truth, factor, model)
                table.row(path.stem, f"{sigma:g}", factor, gain, clean, f"{true:.1f}", round(elapsed.cpu))
