"""Whether the one-pass map holds the true error, what it costs, and how far a sample lies below the mean.

    python -m benchmarks uncertainty raw [--model emdiffuse-n] [--real --picture samples.png]

The folder is written by `pretraining/prepare.py`. Tissue is binned, so that it is a clean truth, and
gets white noise; for super-resolution it is binned once more. Each row pools the images of a specimen.
*Covered* is the share of true values inside the nominal 90 % interval, without any calibration. A true
posterior sample lies 3 dB below the mean. With `--real`, a denoiser also restores the held-out real pairs.
"""

import time
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from pathlib import Path
from typing import Annotated, Any

import numpy as np
import tifffile
from matplotlib.figure import Figure

import emdiffuse
from benchmarks.quality.denoising import MARGIN, Case, Image, real_pairs
from benchmarks.support.data import to_uint8
from benchmarks.support.tables import Table
from emdiffuse.config.shipped import model_folder
from emdiffuse.evaluation.metrics import decorrelation_resolution, fsim, ring_sums, spectrum
from emdiffuse.imaging.warping import bin_image
from emdiffuse.models.description import read_description

LEVELS = (3, 8, 20)
"""Standard deviations of the added noise, in grey levels."""
HALF_WIDTH = 1.645
"""Half the width of the nominal 90 % interval, in standard deviations."""
TIMED_SIDE = 768


def inner(image: Image) -> Image:
    """Return the part of an image that is scored."""
    return np.clip(image, 0, 255).astype(np.float32)[MARGIN:-MARGIN, MARGIN:-MARGIN]


def main(
    raw: Path,
    *,
    model: str = "emdiffuse-n",
    real: Annotated[bool, "also restore the real pairs"] = False,
    picture: Annotated[Path | None, "file for the real pairs, their results and their spectra"] = None,
) -> None:
    pairs = list(real_pairs(raw / "held_out")) if real else []
    scale = read_description(model_folder(model)).scale
    cases = [*simulated(raw, scale), *pairs]
    table = Table("specimen", "error", "map", "covered", "sample below the mean")
    for name, group in groupby(cases, lambda case: case.name.split(" dwell")[0].split(" line")[0]):
        errors, maps, drawn = np.concatenate([deviations(case, model) for case in group], 1)
        error, spread, of_sample = (np.sqrt(np.mean(values**2)) for values in (errors, maps, drawn))
        covered = 100 * np.mean(abs(errors) <= HALF_WIDTH * maps)
        table.row(name, error, spread, f"{covered:.0f} %", f"{20 * np.log10(of_sample / error):.1f} dB")
    cost = cost_of_map(model, (TIMED_SIDE // scale,) * 2)
    print(f"\nWith a map, a restoration takes {cost:.2f} times as long.")
    if picture:
        draw(pairs, model, picture)


def simulated(raw: Path, scale: int) -> Iterator[Case]:
    """Yield noisy images of tissue that no shipped model was trained on."""
    random = np.random.default_rng(0)
    specimens: dict[str, Iterable[Image]] = {
        "ten cells": tifffile.imread(raw / "last_look" / "cells.tif"),
        "medulla": [
            bin_image(image, 2) for image in tifffile.imread(raw / "held_out/medulla_far.tif")[::125]
        ],
    }
    for name, images in specimens.items():
        for level in LEVELS:
            for image in images:
                truth = image[: len(image) // scale * scale, : len(image) // scale * scale]
                scan = random.normal(bin_image(truth.astype(np.float32), scale), level)
                yield Case(f"{name}, sigma {level}", scan, truth)


def deviations(case: Case, model: str) -> Image:
    """Return the error of the mean, the map, and the error of a sample, (3, pixels)."""
    mean = emdiffuse.restore(to_uint8(case.scan), model, uncertainty=True)
    sample = emdiffuse.restore(to_uint8(case.scan), model, texture=1)
    restored, spread, drawn = (inner(np.asarray(image)) for image in (mean, mean.uncertainty, sample))
    return np.stack([restored - inner(case.truth), spread, drawn - inner(case.truth)]).reshape(3, -1)


def cost_of_map(model: str, shape: Sequence[int], **options: Any) -> float:
    """Return the CPU time of a restoration with its map, divided by that without."""
    scan, seconds = to_uint8(np.random.default_rng(0).normal(128, 20, shape)), []
    for uncertainty in (False, True) * 2:
        start = time.process_time()
        restored = emdiffuse.restore(scan, model, uncertainty=uncertainty, **options)
        for output in (restored, restored.uncertainty) if uncertainty else (restored,):
            np.asarray(output)
        seconds.append(time.process_time() - start)
    return min(seconds[1::2]) / min(seconds[::2])


def draw(cases: Sequence[Case], model: str, path: Path) -> None:
    """Draw input, mean, sample and slow scan of each pair, with their FSIM, resolution and power spectra."""
    figure = Figure((16, 3.4 * len(cases)), layout="constrained")
    for case, (*panels, spectra) in zip(cases, figure.subplots(len(cases), 5, squeeze=False), strict=True):
        mean, sample = (np.asarray(emdiffuse.restore(to_uint8(case.scan), model, texture=t)) for t in (0, 1))
        images = {"input": case.scan, "mean": mean, "sample": sample, "slow scan": case.truth}
        truth = inner(case.truth)
        for panel, name, image in zip(panels, images, map(inner, images.values()), strict=True):
            sums = ring_sums(spectrum(image), spectrum(truth), truth.shape)
            title = f"{name}: FSIM {fsim(image, truth, 255):.3f}, {decorrelation_resolution(sums):.1f} pixels"
            panel.imshow(image[:160, :160], "gray", vmin=truth.min(), vmax=truth.max())
            panel.set(title=title, xticks=[], yticks=[])
            spectra.semilogy(np.linspace(0, 0.5, sums.shape[1]), sums[1] / sums[4].clip(1), label=name)
        spectra.set(title=case.name, xlabel="cycles per pixel", ylabel="power")
        spectra.legend()
    figure.savefig(path, dpi=80)
