"""Whether a model may be shipped: it is compared with the shipped one that it would succeed, row by row.

    python -m benchmarks predecessors raw/held_out DATA [--model experiments/vemdiffuse/best]
    python -m benchmarks predecessors raw/held_out DATA --model emdiffuse-r

DATA is the folder of public files. Models of images restore clean images, the same with noise, and real pairs
(`diffusion`). Cells are gains in dB over the input or its cubic interpolation. Where a denoiser is given a
clean image, they are the PSNR against that image.

A volume model restores the same slices as ``enhance --instrument`` does without an alignment. Cells are
mean gains in dB over the interpolation and the in-plane Gaussian that score best against the truth. Thick
slices are means of six voxels, and their noise and flicker are relative to the contrast. Measured thin slices
are not scored, because the truth shares their noise. Coarse grain and smooth tissue have passed a Gaussian of
1 pixel; together, they have the spectrum of a real block-face stack. `faithfulness` describes the invented
detail. The last two columns give the model's gain in each volume, and the mean gain of plain cubic
interpolation.

Further tables give the membranes that are found at a factor of 8 in all the volumes together (`membranes`),
the gain of `check` on real sections that are left out, and the contrast that the structures of real sections
keep (`ultrastructure`).

The exit code is 1 if a row of images falls more than 0.5 dB below the shipped model. For a volume model,
the limits are 0.05 dB and 3 points of contrast. It may also miss 1 point of the oblique or flat membranes,
and take a tenth more time or invent a tenth more detail.
"""

from collections.abc import Iterator, Mapping, Sequence
from fractions import Fraction
from functools import partial
from pathlib import Path
from typing import Annotated, Any, NamedTuple

import numpy as np
import tifffile
from scipy.ndimage import gaussian_filter

import emdiffuse
from benchmarks.quality import diffusion, ultrastructure
from benchmarks.quality.checking import SECTIONS, instrument_of
from benchmarks.quality.faithfulness import invented, scrambled, white
from benchmarks.quality.membranes import INSTRUMENTS, INTERPOLATIONS, count_membranes
from benchmarks.support.data import HELD_OUT_VOLUMES, Images, best_interpolation, thick_slices, to_uint8
from benchmarks.support.membranes import KINDS
from benchmarks.support.tables import Table
from benchmarks.support.timing import timed
from emdiffuse.config.datasets import Disturbances
from emdiffuse.config.shipped import model_folder, shipped_model_for
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.baselines import interpolate
from emdiffuse.evaluation.checks.gaps import GapCheck
from emdiffuse.evaluation.metrics import psnr
from emdiffuse.imaging.resampling import enlarge
from emdiffuse.imaging.warping import bin_image
from emdiffuse.models.description import read_description

CLEAN: dict[str, tuple[str, Any]] = {
    "axons": ("more/axon_sem_rat7_1024.tif", np.s_[300:524, 300:524]),
    "HeLa": ("more/hela_sbfsem_a_5x2000.tif", np.s_[2, 800:1024, 800:1024]),
    "islet": ("more/mouse_islet_sem_1024.tif", np.s_[750:974, 300:524]),
    "brain": ("brain22_level07_gt.tif", np.s_[540:764, 300:524]),
    "cortex": ("more/mouse_cortex_atum_se_63x480.tif", np.s_[30, 336:, :224]),
    "medulla": ("more/medulla_validation_far_250.tif", np.s_[125, :224, :224]),
    "a cell": ("more/cem_patches_10x224.tif", np.s_[3]),
    "another cell": ("more/cem_patches_10x224.tif", np.s_[8]),
}
"""Files, and the clean images in them."""
LARGEST = np.s_[:96, :160, :160]
FACTOR = 6
CONDITIONS = {
    "clean": Disturbances(),
    "noise 0.15": Disturbances(noise=0.15),
    "noise 0.3": Disturbances(noise=0.3),
    "noise 0.15, flicker 0.15": Disturbances(noise=0.15, flicker=0.15),
    "the same, and warp 0.6": Disturbances(noise=0.15, flicker=0.15, warp=0.6),
    "correlated noise 0.6": Disturbances(noise=0.6, correlation=0.4),
}
"""The disturbances of thick slices."""
THIN = ((2, 0.0), (4, 0.0), (8, 0.0), (4, 0.3))
"""Anisotropy factors of thin slices, and their added noise relative to the contrast."""
MAX_LOSS, MAX_CONTRAST_LOSS, MAX_RATIO = 0.05, 0.03, 1.1
MEMBRANE_FACTOR = 8
MAX_MEMBRANE_LOSS = 1
"""In percentage points. Upright membranes have no limit, because interpolation finds them well."""
MAX_IMAGE_LOSS = 0.5
"""A tighter limit would reward copying an old model, with its faults."""


class Stack(NamedTuple):
    """The slices of one volume for a row of the table."""

    name: str
    slices: Images
    factor: int = FACTOR
    thick: bool = True
    truth: Images | None = None  # if it is not the volume itself


def main(
    held_out: Path,
    data: Path,
    *,
    model: Annotated[str, "a shipped model or a folder"] = "vemdiffuse",
    volumes: Sequence[str] = HELD_OUT_VOLUMES,
) -> None:
    description = read_description(model_folder(model))
    shipped = shipped_model_for(description.task)
    models = [shipped] if model == shipped else [shipped, model]
    if description.fills_gaps:
        truths = {name: tifffile.imread(held_out / f"{name}.tif")[LARGEST] for name in volumes}
        failed = compare_on_simulated_stacks(truths, models)
        failed += compare_on_membranes(list(truths.values()), models)
        failed += compare_on_left_out_sections(data, models)
        failed += compare_on_sections(data, models)
    else:
        failed = compare_on_images(data, description.scale, models)
    if failed:
        raise SystemExit(f"{model} is behind the shipped model in: {'; '.join(failed)}")


def compare_on_images(data: Path, scale: int, models: Sequence[str]) -> list[str]:
    """Print the table of an image model, and return the rows in which it is behind."""
    table = Table("images", *models)
    failed = []
    noisy = diffusion.noisy_pairs(data) if scale == 1 else diffusion.coarse_pairs(data)
    for name, pairs in (*clean_pairs(data, scale), *noisy):
        gains = np.mean([[gain_in_image(*pair, model) for model in models] for pair in pairs], 0)
        table.row(name, *(f"{gain:+.2f}" for gain in gains))
        failed += [name] * bool(gains[-1] < gains[0] - MAX_IMAGE_LOSS)
    return failed


def clean_pairs(data: Path, scale: int) -> Iterator[tuple[str, list[tuple[Images, Images]]]]:
    """Yield images without added noise, binned for super-resolution, and their truth."""
    for name, (file, box) in CLEAN.items():
        if name == "HeLa" and scale > 1:  # its grain is noise, and enlarging would gain by keeping it
            continue
        truth = tifffile.imread(data / file)[box].astype(float)
        yield f"clean, {name}", [(np.rint(bin_image(truth, scale)), truth)]


def gain_in_image(scan: Images, truth: Images, model: str) -> float:
    plain = enlarge(scan, len(truth) // len(scan))
    result = np.asarray(emdiffuse.restore(scan.astype(np.float32), model), float)
    after, before = (psnr(image[diffusion.INNER], truth[diffusion.INNER], 255) for image in (result, plain))
    return after if np.array_equal(plain, truth) else after - before


def compare_on_left_out_sections(data: Path, models: Sequence[str]) -> list[str]:
    """Print the gains on real sections that are left out, and return where the model is behind."""
    table = Table("left-out sections", *models)
    failed = []
    for name, (file, box, size) in SECTIONS.items():
        stack = tifffile.imread(data / "more" / file)[box]
        check = partial(emdiffuse.check, stack, voxel_size=size, instrument=instrument_of(name))
        results = [check(model) for model in models]
        gains = np.array([result.gains.mean() for result in results if isinstance(result, GapCheck)])
        table.row(name, *(f"{gain:+.2f}" for gain in gains))
        failed += [name] * bool(gains[-1] < gains[0] - MAX_LOSS)
    return failed


def compare_on_sections(data: Path, models: Sequence[str]) -> list[str]:
    """Print what real sections keep of their structures, and return those of which the model loses more."""
    field = ultrastructure.FIELDS["SEM sections"]
    sections = ultrastructure.aligned(data, field)
    sites = ultrastructure.find_sites(sections, field.radius)
    volumes = dict(ultrastructure.restorations(sections, field.factor, models))
    averages = (ultrastructure.section_averages(volumes[model], len(sections)) for model in models)
    shares = np.array([ultrastructure.kept(sites, sections, average) for average in averages])
    table = Table("contrast kept in real sections", *models)
    failed = []
    for name, row in zip(sites, shares.T, strict=True):
        table.row(name, *ultrastructure.percent(row.tolist()))
        failed += [name] * bool(row[-1] < row[0] - MAX_CONTRAST_LOSS)
    return failed


def compare_on_membranes(truths: Sequence[Images], models: Sequence[str]) -> list[str]:
    """Print the percentage of the membranes that are found, and return those that the model misses more."""
    methods = (*INTERPOLATIONS, *models)
    table = Table("membranes found (%)", *methods)
    failed = []
    for slices in INSTRUMENTS:
        tally = count_membranes(truths, slices, MEMBRANE_FACTOR, models)
        for kind in KINDS:
            name = f"{kind} membranes, {slices} slices"
            row = [tally.percent(method)[kind] for method in methods]
            table.row(name, *(f"{percent:.1f}" for percent in row))
            loss = tally.percent(models[0])[kind] - tally.percent(models[-1])[kind]
            failed += [name] * bool(kind != "upright" and loss > MAX_MEMBRANE_LOSS)
    return failed


def compare_on_simulated_stacks(volumes: Mapping[str, Images], models: Sequence[str]) -> list[str]:
    """Print the table of a volume model, and return the rows in which it is behind."""
    truths = list(volumes.values())
    table = Table("slices", *models, ", ".join(volumes), "plain cubic")
    seconds = np.zeros(len(models))
    failed = []
    for each in models:  # so that no time includes the loading
        restored(truths[0][:3], FACTOR, True, each)
    for stacks in zip(*map(stacks_of, truths), strict=True):
        measured = [measure(truth, stack, models) for truth, stack in zip(truths, stacks, strict=True)]
        name, (gains, times) = stacks[0].name, np.mean(measured, 0).T
        by_volume = ", ".join(f"{results[-1][0]:+.2f}" for results in measured)
        cubic = np.mean([gain_of_cubic(truth, stack) for truth, stack in zip(truths, stacks, strict=True)])
        table.row(name, *(f"{gain:+.2f}" for gain in gains), by_volume, f"{cubic:+.2f}")
        seconds += times
        failed += [name] * bool(gains[-1] < gains[0] - MAX_LOSS)
    gaussian = thick_slices(scrambled(truths[0])[: 4 * FACTOR], FACTOR, Disturbances())
    detail = [100 * invented(gaussian, restored(gaussian, FACTOR, True, each)[2 * FACTOR]) for each in models]
    for name, values in (("relative CPU time", seconds / seconds[0]), ("invented detail (%)", detail)):
        table.row(name, *values)
        failed += [name] * bool(values[-1] > MAX_RATIO * values[0])
    return failed


def stacks_of(truth: Images) -> Iterator[Stack]:
    for name, disturbances in CONDITIONS.items():
        yield Stack(f"thick, {name}", thick_slices(truth, FACTOR, disturbances))
    slabs = thick_slices(truth, FACTOR, Disturbances())
    grain = gaussian_filter(white(slabs.shape), (0, 1, 1))
    yield Stack("thick, coarse grain 0.3", to_uint8(slabs + 0.3 * truth.std() * grain / grain.std()))
    smooth = gaussian_filter(truth.astype(np.float32), 1)
    slabs = thick_slices(to_uint8(smooth), FACTOR, Disturbances()) + 0.25 * smooth.std() * grain / grain.std()
    yield Stack("thick, smooth tissue, coarse grain 0.25", to_uint8(slabs), truth=smooth)
    for factor, noise in THIN:
        slices = to_uint8(truth[::factor] + noise * truth.std() * white(truth[::factor].shape))
        yield Stack(f"thin, factor {factor}" + f", noise {noise}" * bool(noise), slices, factor, False)


def grid_of(stack: Stack) -> SliceGrid:
    return SliceGrid(len(stack.slices), Fraction(stack.factor), thickness=Fraction(stack.thick))


def gains_of(results: Sequence[Images], volume: Images, stack: Stack) -> list[float]:
    """Return the gains of results over the best smoothed interpolation of a stack from a volume."""
    grid = grid_of(stack)
    truth = (volume if stack.truth is None else stack.truth)[: grid.length]
    new = [z for z in range(grid.length) if grid.real(z) is None]
    baseline = psnr(best_interpolation(stack.slices, grid, truth)[new], truth[new], 255)
    return [psnr(result[new], truth[new], 255) - baseline for result in results]


def gain_of_cubic(volume: Images, stack: Stack) -> float:
    grid = grid_of(stack)
    cubic = interpolate(stack.slices.astype(np.float32), grid, range(grid.length), "cubic")
    return gains_of([cubic], volume, stack)[0]


def measure(volume: Images, stack: Stack, models: Sequence[str]) -> list[tuple[float, float]]:
    """Return the gain and the CPU time of each model."""
    results, seconds = [], []
    for model in models:
        with timed() as elapsed:
            results.append(restored(stack.slices, stack.factor, stack.thick, model))
        seconds.append(elapsed.cpu)
    return list(zip(gains_of(results, volume, stack), seconds, strict=True))


def restored(slices: Images, factor: int, thick: bool, model: str) -> Images:
    instrument = "sbf-sem" if thick else "fib-sem"
    return np.asarray(emdiffuse.restore(slices, model, instrument=instrument, factor=factor, align=False))
