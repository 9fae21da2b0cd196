"""The tables of the model cards: held-out data restored by a model and by classical methods.

    python -m benchmarks shipped_models vemdiffuse raw/held_out
    python -m benchmarks shipped_models emdiffuse-n raw/held_out
    python -m benchmarks shipped_models emdiffuse-r raw/held_out
    python -m benchmarks shipped_models stacks raw/held_out

The folder is written by `pretraining/prepare.py`. `--model` measures another model of this package;
`--dimensions` crops volumes for a quick look. `--distance` compares that model with the shipped one, instead
of the classical methods:

    python -m benchmarks shipped_models vemdiffuse raw/held_out --model experiments/vemdiffuse/best --distance

To compare another method:

    python -m benchmarks shipped_models vemdiffuse raw/held_out --inputs given
    python -m benchmarks shipped_models vemdiffuse raw/held_out --results theirs

The first command writes the inputs of every method, `given/LABEL.tif`; the second measures that method's
results, `theirs/LABEL.tif`: 8-bit grey levels, in the shape of the restoration (for volumes the whole block).

- `vemdiffuse`: isotropic volumes, of which slices are *dropped* (every R-th is kept) or *averaged* (R at a
  time). Measured on the restored slices, xy planes; ends included. For a factor like 45/8 the kept slices are
  between those of the truth, interpolated from them by a cubic spline. *Smoothed* is the best interpolation
  after the best in-plane Gaussian.
- `emdiffuse-n`: real pairs of scans, tissue with noise added, and tissue as it is, beside the Gaussian,
  non-local means and BM3D (`pip install '.[bm3d]'`; omitted without it) of the best strength for each
  image; see `denoising.py`.
- `stacks`: noisy volumes, denoised by default; see `volume_denoising.py`.
- `emdiffuse-r`: slices of volumes, binned 2 x 2 and noisy; cubic interpolation, directly and after the best
  Gaussian for each image.

PSNR is over a range of 255 (8-bit data), in dB; means over planes or images.
"""

import itertools
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from fractions import Fraction
from pathlib import Path
from typing import Annotated, Any, Literal

import numpy as np
import tifffile
import yaml
from numpy.typing import NDArray
from scipy.interpolate import CubicSpline
from scipy.ndimage import gaussian_filter

from benchmarks.quality import denoising, volume_denoising
from benchmarks.support.data import (
    acquired,
    best_interpolation,
    mean_score,
    restore_store,
    temporary_folder,
    to_uint8,
)
from benchmarks.support.tables import Table
from emdiffuse.acquisition.acquire import keep_every
from emdiffuse.acquisition.degradation import degrade
from emdiffuse.config import Degrade
from emdiffuse.config.settings import parse
from emdiffuse.config.shipped import model_folder
from emdiffuse.evaluation.baselines import interpolate
from emdiffuse.evaluation.metrics import fsim, psnr, ssim
from emdiffuse.imaging.resampling import enlarge
from emdiffuse.restoration.plans.grids import slice_grid
from emdiffuse.stores.array import Array
from emdiffuse.stores.volume import open_volume

VOLUMES = ("medulla_far", "hemibrain", "gala", "celegans")
FACTORS = (*map(Fraction, (2, 3, 4, 5)), Fraction(45, 8), *map(Fraction, (6, 7, 8, 10, 12)))
COARSE = {"electrons": 80, "gaussian": 0.03}
SIGMAS = np.arange(0.3, 3.1, 0.3)
Images = NDArray[Any]
Rows = dict[str, tuple[float, ...]]


@dataclass(frozen=True)
class Options:
    """The arguments of `main` that the tables depend on."""

    held_out: Path
    model: str
    volumes: Sequence[str]
    factors: Sequence[Fraction]
    thickness: Sequence[float]
    dimensions: tuple[int, int, int]
    sampler: str
    inputs: Path | None
    results: Path | None
    baselines: bool


def main(
    task: Literal["vemdiffuse", "emdiffuse-n", "emdiffuse-r", "stacks"],
    held_out: Path,
    *,
    model: Annotated[str | None, "a name or a folder; by default the shipped model of the task"] = None,
    volumes: Sequence[str] = VOLUMES,
    factors: Sequence[Fraction] = FACTORS,
    thickness: Sequence[float] = (0.0, 1.0),
    dimensions: Annotated[tuple[int, int, int], "largest size of a volume"] = (97, 160, 160),
    sampler: Annotated[str, "keys of the sampler, as JSON"] = "{}",
    inputs: Annotated[Path | None, "folder to write the inputs to"] = None,
    results: Annotated[Path | None, "folder with the results of another method"] = None,
    distance: Annotated[bool, "compare the PSNR with that of the shipped model"] = False,
) -> None:
    options = Options(
        held_out,
        model or task,
        volumes,
        factors,
        thickness,
        dimensions,
        sampler,
        inputs,
        results,
        not distance,
    )
    measure = {"vemdiffuse": gaps, "emdiffuse-n": images, "emdiffuse-r": coarse, "stacks": stacks}[task]
    if distance:
        if task == "stacks":
            raise SystemExit("--distance is for vemdiffuse, emdiffuse-n and emdiffuse-r")
        print_distance(psnrs(measure, replace(options, model=task, results=None)), psnrs(measure, options))
        return
    table = Table("data", "method", "scores")
    with temporary_folder() as folder:
        for name, rows in measure(options, folder):
            for method, values in rows.items():
                table.row(name, method, " / ".join(text(values)))


def psnrs(
    measure: Callable[[Options, Path], Iterator[tuple[str, Rows]]], options: Options
) -> dict[str, float]:
    """Return the PSNR of the restoration of each dataset."""
    with temporary_folder() as folder:
        return {name: rows["restored"][0] for name, rows in measure(options, folder)}


def print_distance(shipped: dict[str, float], other: dict[str, float]) -> None:
    """Print the PSNR of both models and their difference, with the mean over all datasets."""
    table = Table("data", "shipped", "this model", "difference")
    rows = {name: (shipped[name], other[name]) for name in shipped}
    for name, (before, after) in (rows | {"mean": tuple(np.mean(list(rows.values()), 0))}).items():
        table.row(name, before, after, f"{after - before:+.2f}")


def text(values: tuple[float, ...]) -> list[str]:
    return [f"{value:.2f}" if value > 2 else f"{value:.3f}" for value in values]


def restored(dataset: Path, options: Options, folder: Path) -> Images:
    """Return a store's restoration, by the pipeline or another method."""

    if options.inputs:
        options.inputs.mkdir(parents=True, exist_ok=True)
        measured = open_volume(dataset).array[:, :, :]
        tifffile.imwrite(options.inputs / f"{folder.name}.tif", measured, photometric="minisblack")
    if options.results:
        output: Images = tifffile.imread(options.results / f"{folder.name}.tif")
        return output.reshape(-1, *output.shape[-2:])
    sampler = {"steps": 1, **yaml.safe_load(options.sampler)}
    plan = restore_store(dataset, model_folder(options.model), folder, sampler=sampler)
    return Array(plan.restored / "restored" / "0")[:, :, :]


def scores(images: Images, truth: Images) -> tuple[float, ...]:
    """Return PSNR, SSIM and FSIM, means over planes."""

    return tuple(mean_score(metric, images, truth) for metric in (psnr, ssim, fsim))


def gaps(options: Options, folder: Path) -> Iterator[tuple[str, Rows]]:

    for name in options.volumes:
        truth = tifffile.imread(options.held_out / f"{name}.tif")
        truth = truth[tuple(slice(0, n) for n in options.dimensions)]
        acquired(truth, folder / f"{name}.ome.zarr", (10, 10, 10))
        for thickness in options.thickness:
            for factor in options.factors:
                if len(truth) < 2 * factor + 1 or (thickness and factor.denominator > 1):
                    continue
                label = f"{name}-z{factor}-{thickness:g}".replace("/", "over")
                thin = folder / f"{label}.ome.zarr"
                if factor.denominator > 1:
                    acquired(between(truth, factor), thin, (float(10 * factor), 10, 10))
                else:
                    keep_every(folder / f"{name}.ome.zarr", int(factor), thin, "thin", thickness)
                grid, measured = slice_grid(open_volume(thin)), open_volume(thin).array[:, :, :]
                generated = [z for gap in range(grid.gaps) for z in grid.generated(gap)]
                rows = {}
                if options.baselines:
                    rows["linear"] = interpolate(measured, grid, range(grid.length), "linear")
                    rows["smoothed"] = best_interpolation(measured, grid, truth)
                rows["restored"] = restored(thin, options, folder / label)
                yield (
                    label,
                    {kind: scores(values[generated], truth[generated]) for kind, values in rows.items()},
                )


def between(truth: Images, factor: Fraction) -> Images:
    """Return every R-th slice of a volume for a non-integer R, by a cubic spline along z."""

    positions = [float(n * factor) for n in range(int((len(truth) - 1) / factor) + 1)]
    values = CubicSpline(range(len(truth)), truth.astype(np.float32))(positions)
    return to_uint8(values)


def images(options: Options, folder: Path) -> Iterator[tuple[str, Rows]]:

    count = itertools.count()

    def restore(scan: Images) -> Images:
        label = f"image{next(count)}"
        store = acquired(scan, folder / f"{label}.ome.zarr", (5, 5, 5), images=True)
        output: Images = restored(store, options, folder / label)[0]
        return output

    if options.baselines:
        yield from denoising.table(options.held_out, restore)
        return
    for case in denoising.cases(options.held_out):
        if case.scan is not case.truth:  # without noise, doing nothing would win
            yield case.name, {"restored": case.scores(restore(case.scan.astype(np.uint8)))}


def stacks(options: Options, folder: Path) -> Iterator[tuple[str, Rows]]:

    yield from volume_denoising.table(
        [options.held_out / f"{name}.tif" for name in (*options.volumes, "cortex_atum")]
    )


def coarse(options: Options, folder: Path) -> Iterator[tuple[str, Rows]]:

    for name in ("cortex_atum", *options.volumes):
        truth = tifffile.imread(options.held_out / f"{name}.tif")
        sides = [min(n, m) // 2 * 2 for n, m in zip(truth.shape[1:], options.dimensions[1:], strict=True)]
        truth = truth[:: max(len(truth) // 12, 1), : sides[0], : sides[1]]
        acquired(truth, folder / f"{name}.ome.zarr", (10, 10, 10))
        small = folder / f"{name}-coarse.ome.zarr"
        settings = parse(Degrade, {"dataset": name, "bin": 2, "noise": COARSE})
        degrade(folder / f"{name}.ome.zarr", settings, small, "coarse", images=True)
        measured = open_volume(small).array[:, :, :].astype(np.float32)
        large = enlarge(measured, 2)
        smooth = [
            enlarge(np.stack([gaussian_filter(image, sigma) for image in measured]), 2)
            for sigma in SIGMAS / 2
        ]
        rows = {
            "cubic": large,
            "best smoothed cubic": max(smooth, key=lambda images: scores(images, truth)[0]),
            "restored": restored(small, options, folder / f"{name}-restored"),
        }
        yield name, {kind: scores(images, truth) for kind, images in rows.items()}
