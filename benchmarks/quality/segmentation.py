"""Whether a restoration helps to segment neurons and mitochondria.

    python -m benchmarks segmentation DATA --epfl Lucchi++ [--volumes gala] [--noise 30 60] [--factors 3 5 8]

Fast scans and thick slices are simulated from labelled, isotropic volumes. One small segmenter (see
`support/segmenter.py`) is trained on a sound part of each specimen, and never on restored data. In another
part, it segments the raw data (thick slices after cubic interpolation), their best smoothed interpolation,
and the default result. The rival is the same segmenter, trained on the degraded data with the same labels.

The test volume is cut into crops. The first column of crops chooses each method's threshold, and the kind and
smoothing of the interpolation. Only the other crops are scored. The error is the variation of information in
bits for neurons, and 1 minus the intersection over union for mitochondria, so lower is better.

Errors are given with their standard deviation over the crops. The last two columns are the error of the
default result minus that of another method in the same crops, with its standard error.

The pretrained models were trained on all of the medulla, and on gala except for its scored columns. They
have not seen the EPFL hippocampus, which is averaged to voxels of 10 nm here.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from fractions import Fraction
from itertools import product
from pathlib import Path
from typing import Annotated, Literal, NamedTuple

import numpy as np
from scipy.ndimage import gaussian_filter
from scipy.stats import sem
from skimage.segmentation import find_boundaries
from skimage.transform import downscale_local_mean

import emdiffuse
from benchmarks.support.data import Images, to_uint8
from benchmarks.support.segmenter import Errors, VoxelClassifier, mask_errors, neuron_errors
from benchmarks.support.tables import Table
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.baselines import interpolate

PIXEL = 10
"""Side of the voxels, in nanometers."""
SLICE_NOISE = 15
"""Sigma of the noise that thick slices get."""
SCAN_SIGMAS, SLICE_SIGMAS = (0.6, 0.9, 1.2, 1.6, 2.1), (0.4, 0.8, 1.3)
"""The Gaussians that are tried on fast scans, along all axes, and within thick slices."""
METHODS = ("raw", "best smoothed", "default", "rival")
Volume = Literal["epfl", "medulla", "gala"]


class Labelled(NamedTuple):
    """A volume (z, y, x) and its labels."""

    volume: Images
    labels: Images

    def part(self, box: tuple[slice, ...]) -> Labelled:
        return Labelled(self.volume[box], self.labels[box])


@dataclass(frozen=True)
class Specimen:
    """Separate volumes for training and testing, the shape of a `crop`, and the task.

    `target` turns labels into the voxels to classify, and `errors` scores their probability.
    """

    name: str
    training: Labelled
    test: Labelled
    crop: tuple[int, int, int]
    target: Callable[[Images], Images]
    errors: Callable[[Images, Images], Errors]

    def segmenter(self, volume: Images, steps: int, seed: int) -> VoxelClassifier:
        """Train a segmenter on a version of the training volume."""
        return VoxelClassifier(volume, self.target(self.training.labels), steps, seed)

    def tuning_errors(self, segmenter: VoxelClassifier, volume: Images) -> Errors:
        """Return the error at each threshold in the first column of crops.

        It is averaged with that of nearby thresholds, as the very best is often just below a collapse.
        """
        errors = self._crop_errors(segmenter, volume, np.s_[: self.crop[2]])
        return np.asarray(gaussian_filter(errors.mean(0), 2))

    def scores(self, segmenter: VoxelClassifier, volume: Images) -> Errors:
        """Return the error in each of the other crops, at the threshold that is best in the first column."""
        threshold = self.tuning_errors(segmenter, volume).argmin()
        return self._crop_errors(segmenter, volume, np.s_[self.crop[2] :])[:, threshold]

    def _crop_errors(self, segmenter: VoxelClassifier, volume: Images, columns: slice) -> Errors:
        probability, labels = segmenter.probability(volume[..., columns]), self.test.labels[..., columns]
        sides = (
            [slice(start, start + side) for start in range(0, length, side)]
            for length, side in zip(labels.shape, self.crop, strict=True)
        )
        return np.array([self.errors(probability[box], labels[box]) for box in product(*sides)])


class Scan:
    """A noisy acquisition of a volume, in slices that are `factor` voxels thick."""

    def __init__(self, volume: Images, factor: int, noise: float, random: np.random.Generator) -> None:
        self.depth, self.factor = len(volume), factor
        padded = np.pad(volume, ((0, -len(volume) % factor), (0, 0), (0, 0)), mode="symmetric")
        slices = padded.reshape(-1, factor, *volume.shape[1:]).mean(1)
        self.slices = to_uint8(slices + random.normal(0, noise, slices.shape))

    def raw(self) -> Images:
        """Return the slices with cubic voxels."""
        return self._interpolated("cubic", 0) if self.factor > 1 else self.slices

    def smoothed(self) -> Iterator[Images]:
        """Yield the candidates for the best smoothed interpolation."""
        yield self.raw()
        if self.factor == 1:
            yield from (gaussian_filter(self.slices.astype(np.float32), sigma) for sigma in SCAN_SIGMAS)
        else:
            yield from (self._interpolated(*method) for method in product(("linear", "spline"), SLICE_SIGMAS))

    def restored(self) -> Images:
        """Return the default result for the instrument that takes such slices."""
        instrument = "sbf-sem" if self.factor > 1 else "fib-sem"
        size = (self.factor * PIXEL, PIXEL, PIXEL)
        return np.asarray(
            emdiffuse.restore(self.slices, instrument=instrument, voxel_size=size)[: self.depth]
        )

    def _interpolated(self, kind: str, sigma: float) -> Images:
        grid = SliceGrid(len(self.slices), Fraction(self.factor), thickness=Fraction(1))
        slices = gaussian_filter(self.slices.astype(np.float32), (0, sigma, sigma))
        return interpolate(slices, grid, range(self.depth), kind)


def neurons(name: str, training: Labelled, test: Labelled, crop: tuple[int, int, int]) -> Specimen:
    """Return the task of separating neurons. As is usual, the voxels on their borders are not scored."""
    training, test = (
        Labelled(volume, np.where(find_boundaries(labels), 0, labels)) for volume, labels in (training, test)
    )
    return Specimen(name, training, test, crop, lambda labels: labels == 0, neuron_errors)


def read_specimen(name: Volume, data: Path, epfl: Path | None) -> Specimen:
    def read(image: str) -> Labelled:
        paths = data / f"{image}.tif", data / "labels" / f"{Path(image).name}_labels.tif"
        return Labelled(*(np.asarray(emdiffuse.open(path)) for path in paths))

    if name == "gala":
        gala = read("more/gala_flyem_50x100x200")
        return neurons(name, gala.part(np.s_[:, :, :100]), gala.part(np.s_[:, :, 100:]), (25, 50, 50))
    if name == "medulla":
        medulla = read("medulla_training2_250")
        training, test = medulla.part(np.s_[:40, :, :]), medulla.part(np.s_[130:210, :128, :192])
        return neurons(name, training, test, (40, 64, 64))
    if epfl is None:
        raise SystemExit("error: give the folder of the EPFL volumes with --epfl, or choose other --volumes")
    training, test = (read_epfl(epfl, part) for part in ("Train", "Test"))
    test = test.part(np.s_[:, :, ::-1])  # its first columns have too few mitochondria for the tuning
    return Specimen(name, training, test, (32, 192, 128), lambda labels: labels != 0, mask_errors)


def read_epfl(folder: Path, part: str) -> Labelled:
    """Read the 64 central slices of a volume, and halve their resolution."""
    volume, masks = (emdiffuse.open(folder / f"{part}_{kind}")[50:114] for kind in ("In", "Out"))
    return Labelled(to_uint8(downscale_local_mean(volume, 2)), downscale_local_mean(masks != 0, 2) > 0.5)


def compare(
    specimen: Specimen, sound: VoxelClassifier, factor: int, noise: float, steps: int, seed: int
) -> dict[str, Errors]:
    """Return the errors of the `METHODS` in each crop. `sound` is the segmenter of sound data."""
    random = np.random.default_rng(seed)
    training, test = (Scan(part.volume, factor, noise, random) for part in (specimen.training, specimen.test))
    rival = specimen.segmenter(training.raw(), steps, seed)
    smoothed = min(test.smoothed(), key=lambda volume: specimen.tuning_errors(sound, volume).min())
    return {
        "raw": specimen.scores(sound, test.raw()),
        "best smoothed": specimen.scores(sound, smoothed),
        "default": specimen.scores(sound, test.restored()),
        "rival": specimen.scores(rival, test.raw()),
    }


def spread(errors: Errors) -> str:
    return f"{errors.mean():.2f} ± {errors.std(ddof=1):.2f}"


def difference(errors: Errors, others: Errors) -> str:
    return f"{np.mean(errors - others):+.2f} ± {sem(errors - others):.2f}"


def main(
    data: Annotated[Path, "the folder of public files, with `labels`"],
    *,
    epfl: Annotated[Path | None, "the folder with Train_In, Train_Out, Test_In and Test_Out"] = None,
    volumes: Sequence[Volume] = ("epfl", "medulla", "gala"),
    noise: Annotated[Sequence[float], "sigmas of the fast scans"] = (30, 60),
    factors: Annotated[Sequence[int], "thicknesses of the slices, in voxels"] = (3, 5, 8),
    steps: Annotated[int, "training steps of each segmenter"] = 2000,
    seed: int = 0,
) -> None:
    acquisitions = {f"fast scan, sigma = {sigma:g}": (1, sigma) for sigma in noise}
    acquisitions |= {f"thick slices, factor {factor}": (factor, SLICE_NOISE) for factor in factors}
    table = Table("volume", "acquisition", *METHODS, "default - smoothed", "default - rival")
    for specimen in (read_specimen(volume, data, epfl) for volume in volumes):
        sound = specimen.segmenter(specimen.training.volume, steps, seed)
        best = specimen.scores(sound, specimen.test.volume)
        table.row(f"{specimen.name}, {len(best)} crops", "sound", spread(best))
        for name, (factor, sigma) in acquisitions.items():
            errors = compare(specimen, sound, factor, sigma, steps, seed)
            gains = (difference(errors["default"], errors[other]) for other in ("best smoothed", "rival"))
            table.row(None, name, *(spread(errors[method]) for method in METHODS), *gains)
