"""Loss of fine structure in denoising, as `emdiffuse check` estimates it and in truth.

    python -m benchmarks removed_tissue IMAGES.tif ... --noise 8 20
    python -m benchmarks removed_tissue --scans FIRST.tif SECOND.tif

Noise is added to clean images (up to three windows of each file, smoothed a little, as they have noise of
their own), correlated along x as detectors make it, and removed by `emdiffuse-n` and by Gaussians. With two
registered scans of one field, the second one, whose noise is independent, stands in for the truth.
"""

import logging
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import numpy as np
import tifffile
from scipy.ndimage import convolve1d, gaussian_filter

import emdiffuse
from benchmarks.support.tables import Table
from emdiffuse.evaluation.checks.denoising import NoiseCheck
from emdiffuse.evaluation.checks.removed import Denoiser, measure_removal
from emdiffuse.evaluation.checks.second_scan import Image, fine_structure
from emdiffuse.restoration.planning.probes import ProbeWindow, spread_windows

SIDE = 256
SIGMAS = (0.5, 1.0, 1.5, 2.0, 3.0)


def emdiffuse_n(image: Image) -> Image:
    """Denoise an image by the shipped model."""
    return np.asarray(emdiffuse.restore(image.astype(np.float32), "emdiffuse-n"), np.float64)


def gaussian(sigma: float) -> Denoiser:
    """Return a Gaussian filter."""
    return lambda image: np.asarray(gaussian_filter(image, sigma))


def removed_from(scan: Image, restored: Image, truth: Image) -> float:
    """Return the fraction of a scan's fine structure that was removed, seen against the truth."""
    fine = fine_structure(truth)
    kept = np.mean(fine_structure(restored) * fine)
    return float(1 - kept / np.mean(fine_structure(scan) * fine))


def row(
    table: Table, name: str, method: str, truths: list[Image], scans: list[Image], denoise: Denoiser
) -> None:
    """Print the estimate for one method beside the truth."""
    whole = ProbeWindow(0, slice(0, SIDE), slice(0, SIDE))
    removals = tuple(measure_removal(whole, scan, denoise, emdiffuse_n) for scan in scans)
    parts = zip(scans, removals, truths, strict=True)
    true = np.mean([removed_from(scan, removal.restored, truth) for scan, removal, truth in parts])
    outcome = NoiseCheck(name, method, removals)
    low, high = outcome.limits
    table.row(name, method, f"{outcome.weakening:.0%} ({low:.0%} to {high:.0%})", f"{true:.0%}")


def stack_in(path: Path) -> np.ndarray:
    """Return the images of a TIFF, (z, y, x)."""
    images = tifffile.imread(path)
    return images[None] if images.ndim == 2 else images


def windows_of(images: np.ndarray) -> list[ProbeWindow]:
    """Return up to three windows of a stack (z, y, x)."""
    volume = emdiffuse.restore(images).volume.source.measured_around(0, len(images) - 1)
    return spread_windows(volume, range(len(images)), SIDE, 3)


def main(
    images: Sequence[Path] = (),
    *,
    noise: Annotated[Sequence[float], "standard deviations in grey levels"] = (8, 20),
    scans: Annotated[tuple[Path, Path] | None, "two registered scans of one field"] = None,
) -> None:
    logging.getLogger("emdiffuse").setLevel(logging.ERROR)
    table = Table("image", "method", "estimated", "true")
    if scans:
        first, second = (stack_in(path).astype(np.float64) for path in scans)
        truths, noisy = ([scan[w.z, w.y, w.x] for w in windows_of(first)] for scan in (second, first))
        row(table, scans[0].stem, "emdiffuse-n", truths, noisy, emdiffuse_n)
    for path in images:
        stack = stack_in(path)
        clean = [gaussian_filter(stack[w.z, w.y, w.x].astype(np.float64), 0.7) for w in windows_of(stack)]
        for level in noise:
            random = np.random.default_rng(0)
            grains = [convolve1d(random.normal(0, 1, image.shape), [0.35, 1, 0.35]) for image in clean]
            noisy = [
                np.clip(image + level * grain / grain.std(), 0, 255).round()
                for image, grain in zip(clean, grains, strict=True)
            ]
            name = f"{path.stem}, noise {level:g}"
            row(table, name, "emdiffuse-n", clean, noisy, emdiffuse_n)
            for sigma in SIGMAS:
                row(table, name, f"Gaussian of {sigma:g}", clean, noisy, gaussian(sigma))
