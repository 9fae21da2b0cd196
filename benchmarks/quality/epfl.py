"""The protocol by which other methods of isotropic reconstruction are scored on the EPFL hippocampus.

    python -m benchmarks epfl VOLUME.tif [--factors 4 8 10] [--side 512]

The volume is the isotropic FIB-SEM of hippocampus from EPFL (Lucchi et al.), with voxels of 5 nm, or a crop
of it. It is not shipped; give one TIFF (z, y, x), or a folder of its slices.

Groups of `factor` slices are averaged, and the volume is restored from these averages alone, with all the
default steps. PSNR and SSIM are those against the original voxels, for a range of 255; SSIM is the mean over
the xy planes. The "best interpolation" has the kind and the smoothing that score best against the original.

The original is noisy, and a quarter of its noise variance survives the mean of four slices. The protocol thus
rewards a method that keeps this noise, as `consistent` does.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from fractions import Fraction
from pathlib import Path
from typing import Annotated

import numpy as np

import emdiffuse
from benchmarks.support.data import Images, best_interpolation, mean_score, to_uint8
from benchmarks.support.tables import Table
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.baselines import interpolate
from emdiffuse.evaluation.metrics import psnr, ssim
from emdiffuse.readers import open_source

PIXEL = 5
"""Side of the volume's voxels, in nanometers."""


def restorations(truth: Images, factor: int, model: str) -> Iterator[tuple[str, Images]]:
    """Yield each method's volume from the averages of a truth, whose depth is a multiple of the factor."""
    slices = to_uint8(truth.reshape(-1, factor, *truth.shape[1:]).mean(1))
    grid = SliceGrid(len(slices), Fraction(factor), thickness=Fraction(1))
    yield "cubic interpolation", interpolate(slices, grid, range(grid.length), "cubic")
    yield "best interpolation", best_interpolation(slices, grid, truth)
    size = (factor * PIXEL, PIXEL, PIXEL)
    for name, options in (("default", {}), ("consistent", {"consistent": True})):
        restored = emdiffuse.restore(slices, model, instrument="sbf-sem", voxel_size=size, **options)
        yield name, np.asarray(restored)


def main(
    volume: Path,
    *,
    factors: Sequence[int] = (4, 8, 10),
    side: Annotated[int | None, "use only so many rows and columns"] = None,
    model: Annotated[str, "a shipped model or a folder"] = "vemdiffuse",
) -> None:
    source = open_source(volume)
    whole = source.read(0, source.shape[0])[:, :side, :side]
    table = Table("factor", "method", "PSNR", "over cubic", "SSIM")
    for factor in factors:
        truth = whole[: len(whole) // factor * factor]
        scores = {
            name: (psnr(to_uint8(result), truth, 255), mean_score(ssim, result, truth))
            for name, result in restorations(truth, factor, model)
        }
        cubic, _ = scores["cubic interpolation"]
        for name, (decibels, similarity) in scores.items():
            table.row(factor, name, decibels, f"{decibels - cubic:+.2f}", f"{similarity:.3f}")
