"""The protocol by which other methods of isotropic reconstruction are scored on the EPFL hippocampus.

    python -m benchmarks epfl Lucchi++/Test_In [--factors 4 8 10] [--side 512] [--kept-out]

The volume is the isotropic FIB-SEM of hippocampus from EPFL (Lucchi et al.), with voxels of 5 nm, or a crop
of it. It is not shipped; give the folder of its slices, or one TIFF (z, y, x). It is scored slab by slab.

Groups of `factor` slices are averaged, and the volume is restored from these averages alone, with all the
default steps. PSNR and SSIM are those against the original voxels, for a range of 255; SSIM is the mean over
the xy planes. The "best interpolation" has the kind and the smoothing that score best against the original in
the centre of the field. The last columns give the membranes that are found (see `membranes`), in six evenly
spaced blocks of each slab.

The original is noisy, and a quarter of its noise variance survives the mean of four slices. The protocol thus
rewards a method that keeps this noise, as `consistent` does. To save a second restoration, that row applies
the option's correction to the default result.

With `--kept-out`, the middle slice of each group stays out of its average, and PSNR and SSIM are those of
these slices alone. No result then shares their noise.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from fractions import Fraction
from itertools import product
from math import ceil
from pathlib import Path
from statistics import fmean
from typing import Annotated

import numpy as np
from scipy.ndimage import gaussian_filter

import emdiffuse
from benchmarks.support.data import SIGMAS, Images, central_box, to_uint8
from benchmarks.support.membranes import KINDS, MembraneTally
from benchmarks.support.tables import Table
from emdiffuse.core.boxes import relative_to
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.enhance.arrays import LazyArray
from emdiffuse.evaluation.baselines import interpolation_weights
from emdiffuse.evaluation.metrics import psnr_of, ssim
from emdiffuse.restoration.corrections.consistency import smooth_profile

PIXEL = 5
"""Side of the volume's voxels, in nanometers."""
SLAB_DEPTH = 48
"""Largest number of slices that are scored at once."""
TUNING_SIDE = 192
"""Side of the field in which the best interpolation is chosen."""
BLOCK_SIDE, BLOCK_GRID = 128, (2, 3)
"""Side of the blocks in which membranes are counted, and their rows and columns in a wide field."""


class Reconstructions:
    """The averaged slices of a volume, and what each method makes of them.

    A *section* is one such average, and a *slab* is a run of sections.
    """

    def __init__(
        self, volume: LazyArray, factor: int, side: int | None, model: str, kept_out: bool = False
    ) -> None:
        self.volume = volume
        self.factor = factor
        self.field = np.s_[:side, :side]
        count = len(volume) // factor
        omitted = [factor // 2] if kept_out else []
        self.scored = np.s_[factor // 2 :: factor] if kept_out else np.s_[:]
        groups = (np.delete(self.truth(range(z, z + 1)), omitted, axis=0) for z in range(count))
        self.slices = np.stack([to_uint8(group.mean(0)) for group in groups])
        self.grid = SliceGrid(count, Fraction(factor), thickness=Fraction(1))
        self.best = self._best_interpolation()
        size = (factor * PIXEL, PIXEL, PIXEL)
        self.restored = emdiffuse.restore(self.slices, model, instrument="sbf-sem", voxel_size=size)

    def slabs(self) -> list[range]:
        """Return slabs of about equal depth that cover the volume."""
        count = len(self.slices)
        parts = np.array_split(range(count), ceil(count / max(SLAB_DEPTH // self.factor, 1)))
        return [range(part[0], part[-1] + 1) for part in parts]

    def truth(self, slab: range) -> Images:
        """Return the original voxels of a slab."""
        return np.asarray(self.volume[self._planes(slab), *self.field])

    def results(self, slab: range) -> dict[str, Images]:
        """Return each method's voxels of a slab."""
        planes = self._planes(slab)
        # The correction of `consistent` reaches one section further.
        padded = range(max(slab.start - 1, 0), min(slab.stop + 1, len(self.slices)))
        restored = self.restored[self._planes(padded)]
        inside = relative_to((planes,), (self._planes(padded),))
        return {
            "cubic interpolation": self._interpolated(self.slices, planes, "cubic", sigma=0),
            "best interpolation": self._interpolated(self.slices, planes, *self.best),
            "default": restored[inside],
            "consistent": self._consistent(restored, padded)[inside],
        }

    def _planes(self, slab: range) -> slice:
        return slice(slab.start * self.factor, slab.stop * self.factor)

    def _interpolated(self, slices: Images, planes: slice, kind: str, sigma: float) -> Images:
        first, weights = interpolation_weights(self.grid, range(planes.start, planes.stop), kind)
        nearby = slices[first : first + weights.shape[1]].astype(np.float32)
        smoothed = gaussian_filter(nearby, (0, sigma, sigma))
        return to_uint8(np.tensordot(weights.astype(np.float32), smoothed, axes=1))

    def _best_interpolation(self) -> tuple[str, float]:
        """Return the kind and the sigma of the interpolation with the least error."""
        centre = central_box(self.slices.shape[1:], (TUNING_SIDE, TUNING_SIDE))
        planes = slice(0, self.grid.length)
        slices, truth = self.slices[:, *centre], self.volume[planes, *centre][self.scored]
        return min(
            product(("linear", "cubic", "spline"), SIGMAS),
            key=lambda method: squared_error(self._interpolated(slices, planes, *method)[self.scored], truth),
        )

    def _consistent(self, restored: Images, slab: range) -> Images:
        """Return the voxels of a slab, corrected so that they average to its sections."""
        result = restored.astype(np.float32)
        averages = result.reshape(len(slab), self.factor, *result.shape[1:]).mean(1)
        for section, average in zip(slab, averages, strict=True):
            residual = self.slices[section] - average
            first, fractions = smooth_profile(self.grid, section)
            for z, fraction in enumerate(fractions.tolist(), first - self._planes(slab).start):
                if 0 <= z < len(result):
                    result[z] += fraction * residual
        return to_uint8(result)


def squared_error(result: Images, truth: Images) -> float:
    return float(np.square(result.astype(np.float32) - truth).mean(dtype=np.float64))


def membrane_blocks(field: Sequence[int]) -> Iterator[tuple[slice, ...]]:
    """Yield evenly spaced boxes (z, y, x) within a field (y, x); a small field gets fewer of them."""
    sides = []
    for length, most in zip(field, BLOCK_GRID, strict=True):
        count = np.clip(length // BLOCK_SIDE, 1, most)
        starts = [max((2 * n + 1) * length // (2 * count) - BLOCK_SIDE // 2, 0) for n in range(count)]
        sides.append([slice(start, start + BLOCK_SIDE) for start in starts])
    return product([slice(None)], *sides)


def scores(reconstructions: Reconstructions) -> dict[str, tuple[float, float, list[str]]]:
    """Return each method's PSNR, its SSIM, and the table's cells for its membranes."""
    errors, similarities = defaultdict(list), defaultdict(list)
    membranes = MembraneTally()
    scored = reconstructions.scored
    for slab in reconstructions.slabs():
        truth, results = reconstructions.truth(slab), reconstructions.results(slab)
        for method, result in results.items():
            for plane, true_plane in zip(result[scored], truth[scored], strict=True):
                errors[method].append(squared_error(plane, true_plane))
                similarities[method].append(ssim(plane, true_plane, 255))
        for block in membrane_blocks(truth.shape[1:]):
            membranes.add(truth[block], {method: result[block] for method, result in results.items()})
    return {
        method: (psnr_of(fmean(errors[method]), 255), fmean(similarities[method]), membranes.cells(method))
        for method in errors
    }


def main(
    volume: Path,
    *,
    factors: Sequence[int] = (4, 8, 10),
    side: Annotated[int | None, "use only so many rows and columns"] = None,
    model: Annotated[str, "a shipped model or a folder"] = "vemdiffuse",
    kept_out: Annotated[bool, "score only slices that the averages leave out"] = False,
) -> None:
    table = Table("factor", "method", "PSNR", "over cubic", "SSIM", *KINDS)
    for factor in factors:
        by_method = scores(Reconstructions(emdiffuse.open(volume), factor, side, model, kept_out))
        cubic, *_ = by_method["cubic interpolation"]
        for method, (decibels, similarity, membranes) in by_method.items():
            table.row(factor, method, decibels, f"{decibels - cubic:+.2f}", f"{similarity:.3f}", *membranes)
