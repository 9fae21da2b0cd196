"""Effect of `--even`, which gives measured slices the texture of generated ones.

    python -m benchmarks even_slices raw/held_out [--factor 6]

Every R-th slice of the held-out medulla is kept, and the rest restored. *Deviation* is the RMS difference
between a slice and the mean of its two neighbours, in grey levels, for measured and for generated slices.
PSNR is over all slices, then over the real positions alone. *Membranes* is the overlap (intersection over
union) of those segmented in xz planes, which cross every slice.
"""

from __future__ import annotations

from pathlib import Path

import numpy as np
import tifffile
from numpy.typing import NDArray

import emdiffuse
from benchmarks.support.tables import Table
from emdiffuse.evaluation.metrics import psnr
from emdiffuse.evaluation.metrics.structures import intersection_and_union, segment_structures

VOXEL = 10.0
PLANES = 8
"""Every how many rows the membranes of an xz plane are compared."""


def main(held_out: Path, *, factor: int = 6, dimensions: tuple[int, int, int] = (121, 200, 200)) -> None:
    truth = tifffile.imread(held_out / "medulla_far.tif")[tuple(map(slice, dimensions))]
    truth = truth[: (len(truth) - 1) // factor * factor + 1]
    size = (factor * VOXEL, VOXEL, VOXEL)
    table = Table(
        "", "deviation, measured", "deviation, generated", "PSNR", "PSNR, measured", "membranes in xz"
    )
    for name, even in (("truth", None), ("real slices as they are", False), ("`--even`", True)):
        scanned = truth
        if even is not None:
            scanned = np.asarray(emdiffuse.restore(truth[::factor], "vemdiffuse", voxel_size=size, even=even))
        figures = [
            *deviations(scanned, factor),
            psnr(scanned, truth, 255),
            psnr(scanned[::factor], truth[::factor], 255),
        ]
        table.row(name, *figures, f"{membranes(scanned, truth):.3f}")


def deviations(volume: NDArray[np.uint8], factor: int) -> tuple[float, float]:
    """Return the RMS deviation of measured and of generated slices from the mean of their neighbours."""
    values = volume.astype(np.float64)
    rough = np.sqrt(((values[1:-1] - (values[:-2] + values[2:]) / 2) ** 2).mean((1, 2)))
    phases = np.arange(1, len(values) - 1) % factor
    middle = (phases > 1) & (phases < factor - 1) if factor > 3 else phases > 0
    return float(rough[phases == 0].mean()), float(rough[middle].mean())


def membranes(volume: NDArray[np.uint8], truth: NDArray[np.uint8]) -> float:
    """Return the overlap of the membranes segmented in xz planes."""
    both = [
        intersection_and_union(
            *(
                segment_structures(stack[:, y].astype(np.float32), VOXEL)["membranes"]
                for stack in (volume, truth)
            )
        )
        for y in range(0, truth.shape[1], PLANES)
    ]
    common, joint = np.sum(both, 0)
    return float(common / joint)
