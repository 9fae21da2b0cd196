"""Whether diffusion samples of real scans look more like the slow scan than the mean or the input does.

    python -m benchmarks scan_texture raw/held_out [--model emdiffuse-n] [--stlpips]

The pairs are the held-out ones of `denoising.py`; each row is the mean over the images of a specimen. The
Gaussians have the width with the best PSNR, or the best FSIM, for each image. *Grain* is the amplitude of the
frequencies above a quarter of the sampling frequency, divided by that of the reference. The reference of the
cortex is a second scan with the same noise, so that only its PSNR, which allows for that, judges denoising.
For `--stlpips`, see `sharpness.py`.
"""

from __future__ import annotations

from itertools import groupby
from pathlib import Path
from typing import Annotated, Any

import numpy as np
from scipy.ndimage import gaussian_filter

import emdiffuse
from benchmarks.quality.denoising import MARGIN, SIGMAS, Case, Image, real_pairs
from benchmarks.quality.sharpness import load_stlpips
from benchmarks.support.tables import Table
from emdiffuse.evaluation.metrics import fsim, high_frequency_power_ratio

ESTIMATES: dict[str, dict[str, Any]] = {
    "mean": {},
    "strength 0.7": {"strength": 0.7},
    "sharpen 0.3": {"sharpen": 0.3},
    "one sample": {"texture": 1.0},
}


def main(
    held_out: Path,
    *,
    model: str = "emdiffuse-n",
    stlpips: Annotated[bool, "also measure ST-LPIPS; lower is better"] = False,
) -> None:
    distance = load_stlpips() if stlpips else None

    def scores(case: Case, image: Image) -> list[float]:
        result, truth = inner(image), inner(case.truth)
        perceptual = [fsim(result, truth, 255), *([distance(result[None], truth[None])] if distance else [])]
        return [*case.scores(image), high_frequency_power_ratio(result, truth) ** 0.5, *perceptual]

    table = Table("specimen", "result", "PSNR", "SSIM", "grain", "FSIM", *["ST-LPIPS"] * stlpips)
    for specimen, cases in groupby(real_pairs(held_out), lambda case: case.name.split()[0].rstrip(",")):
        rows: dict[str, list[list[float]]] = {}
        for case in cases:
            for name, image in results(case, model).items():
                rows.setdefault(name, []).append(scores(case, image))
        for name, values in rows.items():
            psnr, *others = np.mean(values, axis=0)
            table.row(specimen, name, psnr, *(f"{value:.3f}" for value in others))


def results(case: Case, model: str) -> dict[str, Image]:
    """Return the scan, its best Gaussians, and the estimates of the model."""
    smoothed = [gaussian_filter(case.scan, sigma) for sigma in SIGMAS]
    scan = case.scan.astype(np.uint8)
    return {
        "input": case.scan,
        "Gaussian, best PSNR": max(smoothed, key=lambda image: case.scores(image)[0]),
        "Gaussian, best FSIM": max(smoothed, key=lambda image: fsim(inner(image), inner(case.truth), 255)),
        **{name: np.asarray(emdiffuse.restore(scan, model, **keys)) for name, keys in ESTIMATES.items()},
    }


def inner(image: Image) -> Image:
    """Return the part of an image that is scored."""
    return np.clip(image, 0, 255).astype(np.float32)[MARGIN:-MARGIN, MARGIN:-MARGIN]
