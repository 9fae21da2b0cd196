"""What models invent in noise, what they keep of lattices, and what that costs in PSNR.

    python -m benchmarks faithfulness raw [--models emdiffuse-n FOLDER] [--picture faithfulness.png]

`pretraining/prepare.py` writes the folder `raw`; only its held-out images are used.

* Invented detail: an image is replaced by Gaussian noise with the same power spectrum. The best estimate for
  such noise is linear, so whatever fine detail no linear filter explains was invented. Its RMS is given
  relative to that of the input.
* Lattices: the share of their contrast that is left. Periods are in pixels of the input, and amplitudes are
  relative to the standard deviation of the added white noise.
* PSNR, for denoisers: the Gaussian has the best width for each image (oracle-tuned). The grain that an image
  had before noise was added counts as truth.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import numpy as np
import tifffile
from matplotlib.figure import Figure
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter, zoom

import emdiffuse
from benchmarks.support.tables import Table
from emdiffuse.config.shipped import model_folder
from emdiffuse.config.tasks import TASKS
from emdiffuse.imaging.resampling import enlarge
from emdiffuse.imaging.warping import bin_image
from emdiffuse.models.description import read_description
from emdiffuse.registration.pairs.pair import match_intensity

Image = NDArray[Any]
Method = Callable[[Image], Image]

SIGMAS = (0.3, 0.35, 0.4, 0.45, 0.5, 0.6, 0.7, 0.8, 0.9, 1.0, 1.2, 1.5, 1.8, 2.2, 2.7, 3.3)
LATTICES = ((4, 1.25), (3.5, 1.25), (2.5, 1.25), (6, 1.25), (4, 0.5), (4, 0.25))
"""Periods and amplitudes."""
NOISE = 12.0
"""Standard deviation of the noise on lattices, in grey levels."""
SCAN_VARIANCE = 75.0
"""Noise variance of each of the two scans of cortex, which is subtracted from the error."""
NUCLEUS = np.s_[0, 870:1126, 870:1126]


def main(
    raw: Path,
    *,
    models: Annotated[Sequence[str], "shipped models or folders, of one task"] = ("emdiffuse-n",),
    picture: Annotated[Path | None, "where to draw nucleoplasm, noise and a lattice"] = None,
) -> None:
    task = TASKS[read_description(model_folder(models[0])).task]
    if task.volumetric:
        raise SystemExit(f"{models[0]} restores volumes; see `python -m benchmarks predecessors --help`")
    methods = [partial(restored, model=model) for model in models]
    table = Table("invented detail in noise like", *models)
    for name, noise in structureless(raw / "held_out"):
        table.row(name, *(f"{invented(noise, method(noise)):.1%}" for method in methods))
    table = Table("lattice: period, amplitude", *models)
    for period, amplitude in LATTICES:
        scan, truth = lattice(period, amplitude, task.scale)
        table.row(f"{period}, {amplitude}", *(f"{kept(method(scan), truth):.0%}" for method in methods))
    if task.scale == 1:
        table = Table("PSNR (dB)", "best Gaussian", *models)
        for name, pairs, variance in noisy_pairs(raw):
            scores = [
                [max(psnr(gaussian_filter(scan, sigma), truth, variance) for sigma in SIGMAS)]
                + [psnr(method(scan), truth, variance) for method in methods]
                for scan, truth in pairs
            ]
            table.row(name, *map(float, np.mean(scores, axis=0)))
    if picture:
        draw(picture, read(raw / "held_out/hela.tif")[NUCLEUS], dict(zip(models, methods, strict=True)))


def restored(scan: Image, model: str) -> Image:
    return np.asarray(emdiffuse.restore(scan.astype(np.float32), model), float)


def read(file: Path) -> Image:
    return tifffile.imread(file).astype(float)


def white(shape: tuple[int, ...], seed: int = 0) -> Image:
    return np.random.default_rng(seed).normal(size=shape)


def correlated(shape: tuple[int, ...]) -> Image:
    """Return noise of unit variance whose adjacent pixels are slightly correlated."""
    noise = gaussian_filter(white(shape), 0.45)
    return np.asarray(noise / noise.std())


def scrambled(image: Image, seed: int = 0) -> Image:
    """Return Gaussian noise with the mean and the power spectrum of an image or a volume."""
    phases = np.fft.fftn(white(image.shape, seed))
    amplitudes = np.abs(np.fft.fftn(image - image.mean()))
    return image.mean() + np.fft.ifftn(amplitudes * phases / np.abs(phases)).real


def structureless(held_out: Path) -> Iterator[tuple[str, Image]]:
    hela = read(held_out / "hela.tif")
    yield "HeLa nucleoplasm", scrambled(hela[NUCLEUS])
    yield "HeLa cytoplasm", scrambled(hela[1, 600:856, 900:1156])
    yield "pancreatic islet", scrambled(read(held_out / "islet.tif")[0, :256, 300:556])
    yield "mouse cortex", scrambled(read(held_out / "cortex_scans/first.tif")[:256, :256])
    yield "mouse brain, very noisy scan", scrambled(read(held_out / "fast_scan.tif"))
    yield "white noise", 128 + NOISE * white((256, 256))
    for sigma in (0.8, 1.2):
        yield (
            f"noise blurred by {sigma} pixels",
            128 + 40 * gaussian_filter(white((256, 256)), sigma, mode="wrap"),
        )


def invented(scans: Image, result: Image) -> float:
    """Return the RMS of the fine detail that no linear filter of some scans explains, over their RMS."""
    scans = enlarge(scans.reshape(-1, *scans.shape[-2:]), len(result) // scans.shape[-2])
    x, y = np.fft.fft2(scans - scans.mean()).transpose(1, 2, 0), np.fft.fft2(result - result.mean())
    cross, power = (
        gaussian_filter((x.conj()[..., None] * other).real, (4, 4, 0, 0), mode="wrap")
        for other in (y[..., None, None], x[..., None, :])
    )
    residual = np.fft.ifft2(y - (np.linalg.solve(power, cross)[..., 0] * x).sum(-1)).real
    return float((residual - gaussian_filter(residual, 2))[24:-24, 24:-24].std() / scans.std())


def lattice(period: float, amplitude: float, scale: int = 1) -> tuple[Image, Image]:
    """Return a noisy scan of a rotated square lattice, and the lattice with `scale` times the pixels."""
    y, x = np.mgrid[: 192 * scale, : 192 * scale] * 2 * np.pi / (period * scale)
    truth = amplitude * NOISE * (np.cos(0.98 * x + 0.2 * y) + np.cos(0.98 * y - 0.2 * x))
    return 128 + bin_image(truth, scale) + NOISE * white((192, 192)), truth


def kept(result: Image, truth: Image) -> float:
    return float(np.sum((result - result.mean()) * truth) / np.sum(truth**2))


def noisy_pairs(raw: Path) -> Iterator[tuple[str, list[tuple[Image, Image]], float]]:
    """Yield names, pairs of a scan and its truth, and the known noise variance of the truth."""
    held_out = raw / "held_out"
    islet, medulla = read(held_out / "islet.tif")[0], read(held_out / "medulla_far.tif")[125]
    tissues = {
        "HeLa, binned 2 x 2": [
            bin_image(image[600:1400, 600:1400], 2) for image in read(held_out / "hela.tif")
        ],
        "pancreatic islet": [islet[:, :512]],
        "ten other cells": list(read(raw / "last_look/cells.tif")),
        "medulla": [medulla],
        "mouse cortex": list(read(held_out / "cortex_atum.tif")[::6]),
    }
    for name, images in tissues.items():
        for level in (0.5, 1.0):
            pairs = [(image + level * image.std() * white(image.shape), image) for image in images]
            yield f"{name}, noise of {level} times the contrast", pairs, 0.0
    fine = {
        "mouse cortex with pixels of 30 nm": list(read(held_out / "cortex_30nm.tif")[5::20]),
        "medulla, binned 3 x 3": [bin_image(image, 3) for image in read(held_out / "medulla_far.tif")[::60]],
    }
    for name, images in (
        fine | {name: tissues[name] for name in ("ten other cells", "pancreatic islet")}
    ).items():
        for level in (0.25, 0.5):
            pairs = [(image + level * image.std() * correlated(image.shape), image) for image in images]
            yield f"{name}, correlated noise of {level} times the contrast", pairs, 0.0
    first, second = (read(held_out / f"cortex_scans/{name}.tif") for name in ("first", "second"))
    yield "mouse cortex, scanned twice", [(second, match_intensity(first, second))], SCAN_VARIANCE
    fast, slow = (read(held_out / f"brain/{role}_0.tif") for role in ("noisy", "clean"))
    yield "mouse brain, fast and slow scan", [(fast, match_intensity(slow, fast))], 0.0
    clean = medulla[:128, :128]
    for name, factor, order in (("cubic", 1.5, 3), ("cubic", 2, 3), ("linear", 2, 1), ("cubic", 3, 3)):
        scan, truth = (zoom(image, factor, order=order) for image in (clean + 20 * white(clean.shape), clean))
        yield f"noisy medulla, enlarged {factor} times ({name})", [(np.rint(scan), truth)], 0.0


def psnr(image: Image, truth: Image, variance: float) -> float:
    return float(10 * np.log10(255**2 / (np.mean((image - truth)[8:-8, 8:-8] ** 2) - variance)))


def draw(file: Path, nucleoplasm: Image, methods: dict[str, Method]) -> None:
    scans = {"HeLa nucleoplasm": nucleoplasm, "noise with its spectrum": scrambled(nucleoplasm)}
    scans |= {"lattice": lattice(4, 1.25)[0], "faint lattice": lattice(4, 0.5)[0]}
    rows: dict[str, Method] = {"input": np.asarray, **methods}
    figure = Figure(figsize=(4 * len(scans), 4 * len(rows)), layout="constrained")
    for row, (model, method) in zip(figure.subplots(len(rows), len(scans)), rows.items(), strict=True):
        for axes, (name, scan) in zip(row, scans.items(), strict=True):
            image, (low, high) = method(scan), np.percentile(scan, (1, 99))
            side = 128 * len(image) // len(scan)
            axes.imshow(image[:side, :side], cmap="gray", vmin=low, vmax=high, interpolation="nearest")
            axes.set(title=f"{name}: {model}", xticks=[], yticks=[])
    figure.savefig(file)
