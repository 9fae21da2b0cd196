"""What aligning costs on stacks that do not need it.

    python -m benchmarks needless_alignment VOLUME.tif ... [--factors 3 6 10] [--noise 0.3]

The volumes are isotropic TIFFs (z, y, x), which are averaged to thick slices with noise, relative to their
standard deviation. Each stack is treated as serial sections, which are always examined in full. The loss in
PSNR is that against `align=False`; it is 0 without a restoration if no voxel was moved.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import product
from pathlib import Path

import numpy as np
import tifffile

import emdiffuse
from benchmarks.support.data import thick_slices
from benchmarks.support.tables import Table
from emdiffuse.config.datasets import Disturbances

SLICES = 12


def main(volumes: Sequence[Path], *, factors: Sequence[int] = (3, 6, 10), noise: float = 0.3) -> None:
    table = Table("volume", "factor", "slices", "moved", "loss")
    for path, factor in product(volumes, factors):
        truth = tifffile.imread(path)[: SLICES * factor]
        slices = thick_slices(truth, factor, Disturbances(noise=noise))
        aligned = emdiffuse.restore(slices, instrument="serial-sections", factor=factor)
        moved, loss = int((aligned.scan != slices).any((1, 2)).sum()), 0.0
        if moved:
            plain = emdiffuse.restore(slices, instrument="serial-sections", factor=factor, align=False)
            errors = [np.mean((each - truth[: len(each)].astype(float)) ** 2) for each in (aligned, plain)]
            loss = 10 * np.log10(errors[0] / errors[1])
        table.row(path.stem, factor, len(slices), moved, loss)
