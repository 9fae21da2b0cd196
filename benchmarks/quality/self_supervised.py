"""Denoisers trained on noisy images alone, compared with training on pairs and with classical methods.

    python -m benchmarks self_supervised DATA --minutes 2 --careamics CAREAMICS_ENV/bin/python

DATA holds the real pairs that `fields` reads. Each training has the same CPU time on one thread. PSNR (range
255) and SSIM are measured after a linear fit of the intensities to the clean image, because a fast and a slow
scan differ in brightness and contrast.

- `n2v`, `structn2v`: single noisy images, including the test images, with a blind spot of one pixel and with
  one that matches the measured correlation of the noise.
- `n2n`: two noisy scans. The second is simulated: the clean image plus the noise of another field.
- `pairs`: regular emdiffuse-n, trained on other fields than the test fields.
- `careamics`: its N2V and its structN2V along x, with its defaults except for the patch size. It needs an
  environment of its own (`pip install careamics`).
- `classical`: the best Gaussian and the best non-local means for each image (an oracle), and BM3D with the
  true standard deviation of the noise.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Annotated, Any, Literal

import numpy as np
import tifffile
import torch
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter
from skimage.restoration import denoise_nl_means

from benchmarks.support.careamics import by_careamics
from benchmarks.support.data import temporary_folder, to_uint8
from benchmarks.support.tables import Table
from benchmarks.support.timing import cpu_seconds, timed
from emdiffuse.acquisition.acquire import acquire
from emdiffuse.acquisition.image_pairs import acquire_pairs
from emdiffuse.config import Model
from emdiffuse.enhance.one_file import Enhancement, enhance
from emdiffuse.evaluation.metrics import psnr, ssim
from emdiffuse.patches.cut import cut_patches
from emdiffuse.training import run as bookkeeping
from emdiffuse.training.train import train

Images = NDArray[Any]
SIZE = 64
SIGMAS = np.arange(0.4, 3.1, 0.2)


def fields(folder: Path) -> Iterator[tuple[str, Images, Images, int]]:
    """Yield name, noisy and clean images (N, H, W), and the number that "pairs" learns from."""
    brain = [tifffile.imread(folder / f"brain22_level07_{kind}.tif") for kind in ("input", "gt")]
    noisy, clean = (np.stack([image[:384], image[384:]]) for image in brain)
    yield "brain", noisy, clean, 1
    for kind, learned in (("dwell", 9), ("line", 4)):
        images = [
            tifffile.imread(folder / f"more/kriss_sem_{kind}_{role}.tif") for role in ("noisy", "clean")
        ]
        yield kind, images[0], images[1], learned


def main(
    data: Path,
    *,
    minutes: Annotated[float, "CPU time of each training"] = 2,
    careamics: Annotated[str | None, "Python of an environment with CAREamics"] = None,
    only: Sequence[Literal["brain", "dwell", "line"]] = ("brain", "dwell", "line"),
    methods: Sequence[str] = ("classical", "n2v", "structn2v", "n2n", "pairs"),
) -> None:
    torch.set_num_threads(1)
    table = Table("pairs", "method", "PSNR (dB)", "SSIM", "CPU (s)")
    for name, noisy, clean, learned in fields(data):
        if name not in only:
            continue
        with temporary_folder() as folder:
            results = list(classical(noisy, clean)) if "classical" in methods else []
            results += trained(methods, minutes, folder, noisy, clean[:learned], second_scan(noisy, clean))
        for kind in ("n2v", "structn2v") if careamics else ():
            restored = by_careamics(str(careamics), kind, 60 * minutes, noisy=noisy, test=noisy)
            results.append((f"careamics {kind}", restored, 60 * minutes))
        for method, result, seconds in results:
            scores = [quality(a, b) for a, b in zip(result[learned:], clean[learned:], strict=True)]
            mean_psnr, mean_ssim = np.mean(scores, axis=0)
            table.row(name, method, mean_psnr, f"{mean_ssim:.3f}", round(seconds))


def second_scan(noisy: Images, clean: Images) -> Images:
    """Simulate a second scan of each field: its clean image plus the noise of the previous field."""
    return to_uint8(clean + np.roll(noisy.astype(float) - clean, 1, axis=0))


def quality(image: Images, clean: Images) -> tuple[float, float]:
    """Return PSNR and SSIM after a linear fit."""

    slope, offset = np.polyfit(image.ravel().astype(float), clean.ravel().astype(float), 1)
    fitted = (slope * image + offset).astype(np.float32)
    return psnr(fitted, clean.astype(np.float32), 255), ssim(fitted, clean.astype(np.float32), 255)


def trained(
    methods: Sequence[str], minutes: float, folder: Path, noisy: Images, clean: Images, second: Images
) -> Iterator[tuple[str, Images, float]]:
    """Yield the name, the restored images and the CPU time of each training; `clean` has the first fields."""
    recipes = {
        "n2v": ({"blind_spot": [0, 0]}, None),
        "structn2v": ({}, None),
        "n2n": ({}, (noisy, second, ["first", "second"])),
        "pairs": ({}, (noisy[: len(clean)], clean, None)),
    }
    for method, (training, pairs) in recipes.items():
        if method in methods:
            yield method, *train_and_restore(folder / method, noisy, pairs, {**training, "minutes": minutes})


def classical(noisy: Images, clean: Images) -> Iterator[tuple[str, Images, float]]:
    """Yield the input, the best Gaussian, the best non-local means, and BM3D."""

    yield "input", noisy, 0.0
    floats = noisy.astype(np.float32)

    def best(candidates: list[Images], truth: Images) -> Images:
        return max(candidates, key=lambda image: quality(image, truth)[0])

    with timed() as elapsed:
        smooth = [
            best([gaussian_filter(a, s) for s in SIGMAS], b) for a, b in zip(floats, clean, strict=True)
        ]
    yield "best Gaussian", np.stack(smooth), elapsed.cpu
    deviations = [float((a - b).std()) for a, b in zip(floats, clean, strict=True)]
    with timed() as elapsed:
        means = [
            best([denoise_nl_means(a, 5, 6, h=k * d, fast_mode=True) for k in (0.6, 0.9, 1.2)], b)
            for a, b, d in zip(floats, clean, deviations, strict=True)
        ]
    yield "best non-local means", np.stack(means), elapsed.cpu
    try:
        import bm3d
    except ImportError:
        print("BM3D is not installed here", flush=True)
        return
    with timed() as elapsed:
        candidates = [bm3d.bm3d(a, d) for a, d in zip(floats, deviations, strict=True)]
    yield "BM3D", np.stack(candidates), elapsed.cpu


def train_and_restore(
    folder: Path,
    noisy: Images,
    pairs: tuple[Images, Images, Any] | None,
    training: dict[str, Any],
) -> tuple[Images, float]:
    """Train with the pipeline for a CPU time, and restore the noisy images with the result."""

    folder.mkdir(parents=True)
    tifffile.imwrite(folder / "noisy.tif", noisy, photometric="minisblack")
    size = (4.0, 4.0, 4.0)
    store = folder / "a.ome.zarr"
    if pairs is None:
        acquire(str(folder / "noisy.tif"), size, store, "a", images=True)
    else:
        first, second, scans = pairs
        for role, images in zip(scans or ("noisy", "clean"), (first, second), strict=True):
            (folder / "pairs" / role).mkdir(parents=True)
            for number, image in enumerate(images):
                tifffile.imwrite(folder / f"pairs/{role}/{number:02d}.tif", image)
        acquire_pairs(str(folder / "pairs"), size, store, "a", scans=scans)
    model = Model.model_validate(
        {
            "task": "emdiffuse-n",
            "datasets": ["a"],
            "patches": {"size": SIZE, "overlap": 0.5},
            "network": {"channels": 32, "blocks": 1},
            "training": {
                "steps": 1000000,
                "validate_every": 250,
                "ema": 0.995,
                "precision": "float32",
                **training,
            },
        }
    )
    cut_patches([store], model, folder / "p.zarr")
    # minutes are CPU time here, as the machine may be shared
    bookkeeping.time = SimpleNamespace(monotonic=time.process_time)  # type: ignore[assignment]
    seconds = cpu_seconds(lambda: train(folder / "p.zarr", model, "a", folder / "e", "cpu"))
    enhance(folder / "noisy.tif", folder / "made.tif", Enhancement(folder / "e/best", device="cpu"))
    return tifffile.imread(folder / "made.tif").reshape(noisy.shape), seconds
