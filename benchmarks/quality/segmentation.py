"""Whether restoration improves the segmentation of neurons.

    python -m benchmarks segmentation DATA

DATA holds, in any subfolders, the volumes medulla_training2_250.tif and gala_flyem_50x100x200.tif, and
FlyEM's neuron labels for each as NAME_labels.tif. They come from github.com/janelia-flyem/neuroproof_examples
(Creative Commons Attribution) and github.com/janelia-flyem/gala (BSD-3). The third volume is the simulated
specimen.

A small 3-D U-Net is trained to predict boundaries on one part of each true isotropic volume. The other part
is degraded, restored and cut into crops, which are segmented by watershed and mean-boundary agglomeration.
The score is the variation of information against the labels, in bits; lower is better. The merging threshold,
and the variant of a classical method, are chosen for each crop on the other crops.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from fractions import Fraction
from itertools import product
from pathlib import Path
from typing import Annotated, NamedTuple

import numpy as np
import tifffile
from numpy.typing import NDArray
from scipy import ndimage, stats

import emdiffuse
from benchmarks.quality.thick_slices import CONDITIONS
from benchmarks.support.data import smoothed_interpolations, thick_slices, to_uint8
from benchmarks.support.neurons import Volume, segmentation_errors, train_boundaries
from benchmarks.support.tables import Table
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.imaging.specimen import simulate_specimen


class Split(NamedTuple):
    """The part of a volume for training, the part for testing, and the shape of the crops of the latter."""

    file: str | None
    training: tuple[slice, ...]
    test: tuple[slice, ...]
    crop: tuple[int, int, int]


VOLUMES = {
    "medulla": Split("medulla_training2_250", np.s_[:, :, :160], np.s_[:129, :240, 170:], (64, 80, 80)),
    "gala": Split("gala_flyem_50x100x200", np.s_[:, :, :100], np.s_[:49, :, 100:], (49, 50, 50)),
    "simulated": Split(None, np.s_[:, :, :80], np.s_[:, :, 80:], (49, 80, 80)),
}
THRESHOLDS = np.arange(0.1, 0.95, 0.05).tolist()
NOISE = 30
SIGMAS = (0, 0.7, 1.2)


def main(
    data: Path,
    *,
    volumes: Sequence[str] = tuple(VOLUMES),
    steps: Annotated[int, "training steps of the U-Net"] = 500,
) -> None:
    table = Table(
        "volume", "input", "method", "mean ± SD over crops", "difference (95 % interval)", "better in"
    )
    for name in volumes:
        split = VOLUMES[name]
        volume, labels = _labelled(data, split.file)
        network = train_boundaries(volume[split.training], labels[split.training], steps)
        volume, labels = volume[split.test], labels[split.test]
        starts = product(
            *(range(0, n - side + 1, side) for n, side in zip(volume.shape, split.crop, strict=True))
        )
        crops = [tuple(slice(a, a + n) for a, n in zip(start, split.crop, strict=True)) for start in starts]
        for condition, methods in _conditions(volume):
            baseline = None
            for method, variants in methods.items():
                predictions = map(network.predict, variants)
                errors = [
                    [segmentation_errors(p[crop], labels[crop], THRESHOLDS) for crop in crops]
                    for p in predictions
                ]
                scores = cross_validated(np.concatenate(errors, axis=1))
                comparison = () if baseline is None else _compare(scores, baseline)
                table.row(
                    name, condition, method, f"{scores.mean():.2f} ± {scores.std(ddof=1):.2f}", *comparison
                )
                baseline = scores if baseline is None else baseline


def _labelled(data: Path, file: str | None) -> tuple[Volume, Volume]:
    """Return a volume and its labels; without a file, the simulated specimen with the noise of FIB-SEM."""
    if file:
        return _read(data, f"{file}.tif"), _read(data, f"{file}_labels.tif")
    specimen = simulate_specimen((49, 240, 240))
    return to_uint8(
        specimen.image + np.random.default_rng(1).normal(0, 4, specimen.image.shape)
    ), specimen.cells


def _read(data: Path, name: str) -> Volume:
    """Read a file below `data`, or below its parent if `data` is the folder of the labels."""
    for folder in (data, data.absolute().parent):
        if file := next(folder.rglob(name), None):
            return tifffile.imread(file)
    raise SystemExit(f"{data}: there is no {name} in this folder; see --help")


def _conditions(volume: Volume) -> Iterator[tuple[str, dict[str, list[Volume]]]]:
    """Yield each degradation with the variants of its methods, the classical baseline first."""
    yield "isotropic", {"as measured": [volume]}
    for factor in (4, 8):
        slices = volume[::factor]
        grid = SliceGrid(len(slices), Fraction(factor))
        restored = np.asarray(emdiffuse.restore(slices, "vemdiffuse", factor=factor))
        interpolated = list(smoothed_interpolations(slices, grid, SIGMAS))
        yield f"every {factor}th slice", {"interpolation": interpolated, "vemdiffuse": [restored]}
    disturbed = CONDITIONS["the same, and warp 0.6"].but(noise=0.3)
    slices = thick_slices(np.pad(volume, [(0, -len(volume) % 6), (0, 0), (0, 0)], "reflect"), 6, disturbed)
    grid = SliceGrid(len(slices), Fraction(6), thickness=Fraction(1))
    restored = np.asarray(emdiffuse.restore(slices, "vemdiffuse", factor=6, thickness=1))
    interpolated = list(smoothed_interpolations(slices, grid, SIGMAS))
    yield "thick, disturbed", {"interpolation": interpolated, "vemdiffuse": [restored]}
    noisy = to_uint8(volume + np.random.default_rng(0).normal(0, NOISE, volume.shape))
    smoothed = [ndimage.gaussian_filter(noisy.astype(np.float32), sigma) for sigma in (0.5, 0.7, 1.0)]
    denoised = np.asarray(emdiffuse.restore(noisy))
    yield (
        f"noise, sigma {NOISE}",
        {"3-D Gaussian": smoothed, "as measured": [noisy], "emdiffuse-n": [denoised]},
    )


def cross_validated(errors: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return each crop's error (crops, settings) at the setting that is best on all other crops."""
    choices = (errors.sum(0) - errors).argmin(1)
    return errors[np.arange(len(errors)), choices]


def _compare(scores: NDArray[np.float64], baseline: NDArray[np.float64]) -> tuple[str, str]:
    """Return the paired difference from the baseline with Student's interval, and the crops that improve."""
    differences = scores - baseline
    margin = stats.t.ppf(0.975, len(scores) - 1) * stats.sem(differences)
    return f"{differences.mean():+.2f} ± {margin:.2f}", f"{(differences < 0).sum()} of {len(scores)}"
