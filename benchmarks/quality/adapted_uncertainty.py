"""Whether the one-pass map of a model holds the true error after `adapt`, on data that it did not see.

    python -m benchmarks adapted_uncertainty raw/held_out --seconds 30

A volume is turned into thin or thick slices at factor 6, with noise relative to its contrast. The model is
adapted to these alone, and measured on the new voxels. For images, it is adapted to pairs from the first 60 %
of the volume, and measured on the last third, with the noise of `training.py`.

Each cell gives the share of the true values inside the nominal 90 % interval, before and after `adapt`.
"""

from __future__ import annotations

from collections.abc import Sequence
from fractions import Fraction
from pathlib import Path
from typing import Annotated

import numpy as np
import tifffile

import emdiffuse
from benchmarks.quality.gap_uncertainty import FACTOR, recorded
from benchmarks.quality.training import Problem, Task
from benchmarks.quality.uncertainty import HALF_WIDTH
from benchmarks.support.data import Images, temporary_folder
from benchmarks.support.tables import Table
from emdiffuse.config.datasets import Disturbances
from emdiffuse.config.shipped import model_folder
from emdiffuse.enhance.adapt import adapt
from emdiffuse.enhance.settings import Enhancement

LARGEST = np.s_[:61, :192, :192]


def main(
    held_out: Path,
    *,
    volumes: Sequence[str] = ("medulla_far", "cortex_30nm"),
    noise: Annotated[Sequence[float], "of the slices, relative to the contrast"] = (0.0, 0.5),
    seconds: Annotated[float, "of training"] = 30,
) -> None:
    truths = [tifffile.imread(held_out / f"{name}.tif")[LARGEST] for name in volumes]
    table = Table("data", *volumes)
    for thick in (False, True):
        for level in noise:
            cells = (of_gaps(truth, thick, level, seconds) for truth in truths)
            table.row(f"{'thick' if thick else 'thin'} slices, noise {level:g}", *cells)
    table.row("noisy images", *(of_images(truth, "emdiffuse-n", seconds) for truth in truths))
    table.row("coarse images", *(of_images(truth, "emdiffuse-r", seconds) for truth in truths))


def of_gaps(truth: Images, thick: bool, noise: float, seconds: float) -> str:
    """Return the coverage of a volume's new voxels, before and after adapting to its slices."""
    slices = recorded(truth, thick, Disturbances(noise=noise))

    def covered(model: Path) -> float:
        restored = emdiffuse.restore(slices, model, factor=FACTOR, thickness=float(thick), uncertainty=True)
        new = [z for z in range(len(restored)) if thick or z % FACTOR]
        return float(inside(restored, truth[: len(restored)])[new].mean())

    with temporary_folder() as folder:
        tifffile.imwrite(folder / "slices.tif", slices, photometric="minisblack")
        start = model_folder("vemdiffuse")
        settings = Enhancement(start, factor=Fraction(FACTOR), thickness=float(thick))
        adapt(folder / "slices.tif", folder / "mine", settings, seconds / 60)
        return f"{covered(start):.0%} to {covered(folder / 'mine'):.0%}"


def of_images(volume: Images, task: Task, seconds: float) -> str:
    """Return the coverage of test images, before and after adapting to pairs of other ones."""
    with temporary_folder() as folder:
        problem, start = Problem(task, volume, folder), model_folder(task)

        def covered(model: Path) -> float:
            images = (emdiffuse.restore(image, model, uncertainty=True) for image in problem.test)
            return float(np.mean([*map(inside, images, problem.truth)]))

        adapt(problem.write_pairs(), folder / "mine", Enhancement(start), seconds / 60)
        return f"{covered(start):.0%} to {covered(folder / 'mine'):.0%}"


def inside(restored: emdiffuse.Restored, truth: Images) -> Images:
    """Return which true values lie inside the nominal 90 % interval."""
    return np.abs(np.asarray(restored, float) - truth) <= HALF_WIDTH * np.asarray(restored.uncertainty)
