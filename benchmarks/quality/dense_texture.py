"""How much of dense, fine texture survives denoising.

    python -m benchmarks dense_texture DATA [--models emdiffuse-n experiments/emdiffuse-n/best]

DATA is the folder of public files that `config/pretrained/README.md` lists. A field of simulated granules or
filaments replaces a part of real tissue, and noise is added to both. "Kept" is the share of the field's
contrast in the result, and the PSNR is that of the field; the Gaussian filter is oracle-tuned. In a stack,
the texture differs from slice to slice, so the neighbours do not help to recognise it.

The second table gives the mean PSNR of whole images without such a field.
"""

import logging
from collections.abc import Callable, Iterator, Sequence
from itertools import product
from pathlib import Path
from typing import Annotated, Any

import numpy as np
import tifffile
from scipy.ndimage import gaussian_filter
from skimage.transform import downscale_local_mean

import emdiffuse
from benchmarks.support.data import SIGMAS, Images
from benchmarks.support.tables import Table
from emdiffuse.evaluation.metrics import psnr

SIDE, NOISE = 256, 12
"""Side of an image, and sigma of its noise."""
FIELD, INNER = np.s_[..., 64:192, 64:192], np.s_[..., 80:176, 80:176]
CONTRASTS = (12, 18, 30)
SLICES, MIDDLE = 5, 2
Restoration = Callable[[Images, str], Images]
"""Returns the middle slice of a stack, as a denoiser leaves it."""


def smoothed_noise(random: np.random.Generator, shape: tuple[int, ...], sigma: float) -> Images:
    """Return noise of unit variance that is correlated within each image."""
    field = gaussian_filter(random.standard_normal(shape), sigma, axes=(-2, -1))
    return np.asarray(field / field.std())


def granules(random: np.random.Generator, shape: tuple[int, ...]) -> Images:
    return smoothed_noise(random, shape, 0.8)


def filaments(random: np.random.Generator, shape: tuple[int, ...]) -> Images:
    """Return roughly parallel lines of unit variance, about five pixels apart."""
    y, x = np.meshgrid(*map(np.fft.fftfreq, shape[-2:]), indexing="ij")
    radial = (5 * np.hypot(y, x) - 1) / 0.6
    angular = np.sin(np.arctan2(y, x) - 1) / 0.6
    spectrum = np.fft.fft2(random.standard_normal(shape)) * np.exp(-(radial**2 + angular**2) / 2)
    field = np.fft.ifft2(spectrum).real
    return np.asarray(field / field.std())


def as_image(stack: Images, denoiser: str) -> Images:
    return np.asarray(emdiffuse.restore(stack[MIDDLE], denoiser))


def as_stack(stack: Images, denoiser: str) -> Images:
    return np.asarray(emdiffuse.restore(stack, denoiser, neighbours=True)[MIDDLE])


def with_gaps(stack: Images, denoiser: str) -> Images:
    options: dict[str, Any] = {"instrument": "fib-sem", "align": False, "denoise_first": True}
    return np.asarray(emdiffuse.restore(stack, denoiser=denoiser, factor=4, **options)[4 * MIDDLE])


def read(data: Path, name: str, pages: int | slice = slice(None)) -> Images:
    return tifffile.imread(data / "more" / f"{name}.tif")[pages].astype(np.float32)


def measure_fields(data: Path, models: Sequence[str]) -> None:
    hela = downscale_local_mean(read(data, "hela_sbfsem_a_5x2000", slice(2, 3)), (1, 2, 2))[:, 300:, 300:]
    medulla = read(data, "medulla_validation_far_250", slice(100, 100 + SLICES))
    medulla = np.pad(medulla, ((0, 0), (0, SIDE), (0, SIDE)), "reflect")
    table = Table(
        *("input", "texture", "contrast"),
        *(f"kept by {model}" for model in models),
        *("PSNR of scan", "best Gaussian", *models),
    )
    inputs: list[tuple[str, Images, float, Restoration]] = [
        ("image", hela, 0, as_image),
        ("image, correlated noise", hela, 0.45, as_image),
        ("stack", medulla, 0, as_stack),
        ("stack with gaps", medulla, 0, with_gaps),
    ]
    for (name, tissue, width, restore), draw, contrast in product(inputs, (granules, filaments), CONTRASTS):
        random = np.random.default_rng(0)
        truth = np.broadcast_to(tissue[:, :SIDE, :SIDE], (SLICES, SIDE, SIDE)).copy()
        truth[FIELD] = truth.mean() + contrast * draw(random, truth[FIELD].shape)
        scan = (truth + NOISE * smoothed_noise(random, truth.shape, width)).astype(np.float32)
        results = [restore(scan, model) for model in models]
        table.row(name, draw.__name__, contrast, *field_scores(truth[MIDDLE], scan[MIDDLE], results))


def field_scores(truth: Images, scan: Images, results: list[Images]) -> list[object]:
    """Return the contrast that results keep, and the PSNR of the scan, a Gaussian and the results."""
    texture = truth[INNER] - truth[INNER].mean()
    kept = [np.sum(result[INNER] * texture) / np.sum(texture**2) for result in results]

    def score(image: Images) -> float:
        return float(psnr(image[INNER], truth[INNER], 255))

    gaussian = max(score(gaussian_filter(scan, sigma)) for sigma in SIGMAS)
    return [*(f"{100 * share:.0f} %" for share in kept), score(scan), gaussian, *map(score, results)]


def ordinary_images(data: Path) -> Iterator[tuple[str, list[tuple[Images, Images]]]]:
    """Yield sets of scans, each with its truth."""
    random = np.random.default_rng(0)
    clean = [
        *read(data, "cem_patches_10x224"),
        *read(data, "mouse_liver_2x256"),
        read(data, "mouse_islet_sem_1024")[-SIDE:, -SIDE:],
        read(data, "axon_sem_rat7_1024")[:SIDE, :SIDE],
        read(data, "medulla_validation_far_250", 50),
    ]
    for name, width in (("white noise", 0), ("correlated noise", 0.5)):
        noises = [NOISE * smoothed_noise(random, image.shape, width) for image in clean]
        yield name, [(image + noise, image) for image, noise in zip(clean, noises, strict=True)]
    yield "shot noise", [(2.0 * random.poisson(image / 2), image) for image in clean]
    roles = [read(data, f"kriss_sem_dwell_{role}", slice(9, 13)) for role in ("noisy", "clean")]
    yield "real scans of metal spheres", list(zip(*roles, strict=True))


def measure_ordinary_images(data: Path, models: Sequence[str]) -> None:
    table = Table("images", "number", "PSNR of scan", *models)
    for name, pairs in ordinary_images(data):
        scores = []
        for scan, truth in pairs:
            results = [np.asarray(emdiffuse.restore(scan.astype(np.float32), model)) for model in models]
            scores.append([psnr(image, truth, 255) for image in (scan, *results)])
        table.row(name, len(pairs), *np.mean(scores, axis=0))


def main(
    data: Annotated[Path, "the folder of public files"],
    *,
    models: Annotated[Sequence[str], "shipped models or folders"] = ("emdiffuse-n",),
) -> None:
    logging.disable(logging.WARNING)
    measure_fields(data, models)
    measure_ordinary_images(data, models)
