"""What a volume model loses and invents: particles, lattices, sudden changes, and detail in pure noise.

    python -m benchmarks gap_structures raw/held_out [--models vemdiffuse FOLDER]

All slices are six voxels apart, and the models run with their defaults. Noise is relative to the standard
deviation of the tissue. For structures, each cell gives the share of the contrast that is left. The
baseline is linear interpolation after a Gaussian of 0.8 pixels.

* Particles and patches are added to one thick slice of medulla. What they add to the result is averaged over
  the thickness of that slice.
* Steps change all slices from one on: they become brighter, or are shifted by a pixel along x. They are
  measured in the first slice after the step.
* Lattices and invented detail are defined in `faithfulness`, and measured in the middle of a gap.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Annotated

import numpy as np
from scipy.ndimage import gaussian_filter

import emdiffuse
from benchmarks.quality.faithfulness import NOISE, invented, kept, lattice, read, scrambled, white
from benchmarks.support.data import Images
from benchmarks.support.tables import Table

FACTOR, SLICES, SIDE, CHANGED = 6, 7, 192, 3
Method = Callable[[Images, float], Images]


def main(
    held_out: Path, *, models: Annotated[Sequence[str], "shipped models or folders"] = ("vemdiffuse",)
) -> None:
    medulla = read(held_out / "medulla_far.tif")[:64, :SIDE, :SIDE]
    methods: list[Method] = [smoothed, *(partial(restored, model=model) for model in models)]
    columns = [dict(measure(method, medulla)) for method in methods]
    table = Table("structure", "smoothed interpolation", *models)
    for name in columns[0]:
        table.row(name, *(f"{column[name]:.1%}" for column in columns))


def restored(slices: Images, thickness: float, model: str) -> Images:
    volume = emdiffuse.restore(slices.astype(np.float32), model, factor=FACTOR, thickness=thickness)
    return np.asarray(volume, float)


def smoothed(slices: Images, thickness: float) -> Images:
    return restored(gaussian_filter(slices, (0, 0.8, 0.8)), thickness, "linear")


def measure(method: Method, medulla: Images) -> Iterator[tuple[str, float]]:
    slabs = slabs_of(medulla[: SLICES * FACTOR])
    for level in (0.15, 0.5):
        noise = level * medulla.std() * white(slabs.shape)
        before = slabs_of(method(slabs + noise, 1))[CHANGED]
        for name, change in changes(slabs):
            added = slabs_of(method(slabs + change + noise, 1))[CHANGED] - before
            yield f"{name}, noise {level}", np.sum(added * change[CHANGED]) / np.sum(change[CHANGED] ** 2)
    truth, gaussian = lattice(4, 1.25)[1], scrambled(medulla)[: 4 * FACTOR]
    for kind, thickness, slices in (("thin", 0, gaussian[::FACTOR]), ("thick", 1, slabs_of(gaussian))):
        result = method(128 + truth + NOISE * white(slices.shape), thickness)
        yield f"noisy lattice with a period of 4 pixels, {kind}", kept(result[len(result) // 2], truth)
        result = method(slices, thickness)
        yield f"invented detail in noise, {kind}", invented(slices, result[len(result) // 2])


def slabs_of(volume: Images) -> Images:
    return np.asarray(volume.reshape(-1, FACTOR, *volume.shape[1:]).mean(1))


def changes(slabs: Images) -> Iterator[tuple[str, Images]]:
    """Yield real changes between sections, as arrays to add to the slices."""
    z, y, x = np.indices(slabs.shape)
    contrast, in_grid = slabs.std(), np.hypot(y % 48 - 24, x % 48 - 24)
    yield "particles of radius 2 in one slice", -2 * contrast * ((z == CHANGED) & (in_grid <= 2))
    yield "patch of radius 30 in one slice", -contrast * ((z == CHANGED) & (np.hypot(y - 96, x - 96) <= 30))
    yield "step in brightness", 0.3 * contrast * (z >= CHANGED)
    yield "step of one pixel", (np.roll(slabs, 1, 2) - slabs) * (z >= CHANGED)
