"""What sharpening and samples restore in images, beside mere noise and the published models.

    python -m benchmarks diffusion DATA [--model emdiffuse-n] [--picture diffusion.png]

DATA holds the files that `config/pretrained/README.md` lists. No model was trained on the parts used here.

* The *control* of a result is the mean plus noise that has the spectrum of their difference, and follows the
  uncertainty map. A result that does not beat its control has only added grain.
* *Power* is that at periods of 4 to 8 pixels, relative to the truth.
* The Gaussian has the best width for each image (oracle-tuned). For super-resolution, it follows cubic
  interpolation.
* The published fields have no truth, but were scanned twice. A restoration of one scan is scored by the
  correlation of its detail with the other, whose noise keeps all values well below 1.
* `faithfulness` describes the detail that is invented in noise.
"""

from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import cv2
import numpy as np
from matplotlib.figure import Figure
from scipy.ndimage import gaussian_filter

import emdiffuse
from benchmarks.quality.faithfulness import SIGMAS, Image, correlated, invented, read, scrambled, white
from benchmarks.support.tables import Table
from emdiffuse.config.shipped import model_folder
from emdiffuse.evaluation.metrics import psnr
from emdiffuse.evaluation.metrics.features import fsim
from emdiffuse.imaging.resampling import enlarge
from emdiffuse.imaging.warping import bin_image
from emdiffuse.models.description import read_description
from emdiffuse.registration.pairs.pair import match_intensity

OPTIONS: dict[str, dict[str, Any]] = {"sharpened": {"sharpen": 0.3}, "sample": {"texture": 1}}
INNER = np.s_[8:-8, 8:-8]
SCANNED_TWICE = np.s_[8:220, 8:232]
"""The part of a published field that its second scan covers."""
SHOWN = 200
"""Side of a panel of the picture, in pixels."""

Pair = tuple[Image, Image]
Panels = dict[str, Image]


def main(
    data: Path,
    *,
    model: Annotated[str, "a shipped model or a folder, for images"] = "emdiffuse-n",
    picture: Annotated[Path | None, "where to draw the published fields and two other tissues"] = None,
) -> None:
    description = read_description(model_folder(model))
    if description.fills_gaps or description.zoom:
        raise SystemExit(f"{model} neither denoises nor doubles images; name a model that does")
    scale = description.scale
    score_pairs(noisy_pairs(data) if scale == 1 else coarse_pairs(data), model)
    rows = score_published(data, model, scale)
    score_noise(data, model)
    if picture:
        for truth in read(data / "more/cem_patches_10x224.tif")[[2, 7]]:
            scan = with_noise(bin_image(truth, scale), 1 / scale**2)
            rows.append({"scan": enlarge(scan, scale), **results_of(scan, model), "truth": truth})
        draw(picture, rows)


def results_of(scan: Image, model: str) -> Panels:
    """Return the mean, and the result and the control of each option."""
    restore = partial(emdiffuse.restore, scan.astype(np.float32), model)
    with_map = restore(uncertainty=True)
    mean = np.asarray(with_map, float)
    deviation = np.asarray(with_map.uncertainty, float).clip(min=1e-3)
    results = {"mean": mean}
    for name, option in OPTIONS.items():
        results[name] = np.asarray(restore(**option), float)
        results[f"control of {name}"] = mean + deviation * scrambled(
            (results[name] - mean) / deviation, seed=1
        )
    return results


def with_noise(image: Image, level: float, noise: Callable[[tuple[int, ...]], Image] = white) -> Image:
    return image + level * image.std() * noise(image.shape)


def tissues_of(data: Path) -> dict[str, list[Image]]:
    return {
        "brain": [read(data / "brain22_level07_gt.tif")[528:, 256:]],
        "cortex": [read(data / "more/mouse_cortex_atum_nw_63x480.tif")[21, 336:]],
        "three other cells": list(read(data / "more/cem_patches_10x224.tif")[1::4]),
    }


def noisy_pairs(data: Path) -> Iterator[tuple[str, list[Pair]]]:
    tissues = tissues_of(data)
    (brain,) = tissues["brain"]
    fast = read(data / "brain22_level07_input.tif")[528:, 256:]
    yield "brain, real pair", [(fast, match_intensity(brain, fast))]
    first, _, second = read(data / "more/mouse_cortex_scanned_twice_1008x664.tif")[:, 688:, 320:]
    yield "cortex, real pair", [(second, match_intensity(first, second))]
    yield "brain, correlated noise 1", [(with_noise(brain, 1, correlated), brain)]
    for (name, images), level in zip(tissues.items(), (1.4, 1, 1), strict=True):
        yield f"{name}, noise {level}", [(with_noise(image, level), image) for image in images]


def published_pairs(data: Path) -> list[Pair]:
    published = np.load(data / "published_outputs.npz")
    pairs = zip(published["pairs_coarse"].astype(float), published["pairs_fine"].astype(float), strict=True)
    return [(scan, match_intensity(fine, enlarge(scan, 2))) for scan, fine in pairs]


def coarse_pairs(data: Path) -> Iterator[tuple[str, list[Pair]]]:
    yield "six real pairs", published_pairs(data)
    for name, images in tissues_of(data).items():
        yield f"{name}, noise 0.5", [(with_noise(bin_image(image, 2), 0.5), image) for image in images]


def score_pairs(datasets: Iterator[tuple[str, list[Pair]]], model: str) -> None:
    table = Table()
    for name, pairs in datasets:
        scores = [scores_of(scan, truth, model) for scan, truth in pairs]
        cells = {"PSNR / FSIM / power": name}
        for method in scores[0]:
            decibels, similarity, power = np.mean([each[method] for each in scores], axis=0)
            cells[method] = f"{decibels:.2f} / {similarity:.3f} / {power:.0%}"
        table.named_row(cells)


def scores_of(scan: Image, truth: Image, model: str) -> dict[str, tuple[float, float, float]]:
    plain = enlarge(scan, len(truth) // len(scan))
    truth = truth[INNER]
    gaussian = best_gaussian(plain, lambda image: psnr(image[INNER], truth, 255))
    scores = {}
    for method, result in {"Gaussian": gaussian, **results_of(scan, model)}.items():
        image = result[INNER]
        scores[method] = (
            psnr(image, truth, 255),
            fsim(image, truth, 255),
            fine_power(image) / fine_power(truth),
        )
    return scores


def best_gaussian(image: Image, score: Callable[[Image], float]) -> Image:
    return np.asarray(max((gaussian_filter(image, sigma) for sigma in SIGMAS), key=score))


def fine_power(image: Image) -> float:
    height, width = image.shape
    window = np.outer(np.hanning(height), np.hanning(width))
    power = np.abs(np.fft.fft2(window * (image - image.mean()))) ** 2
    frequency = np.hypot(np.fft.fftfreq(height)[:, None], np.fft.fftfreq(width))
    return float(power[(frequency >= 1 / 8) & (frequency < 1 / 4)].sum())


def score_published(data: Path, model: str, scale: int) -> list[Panels]:
    """Print the agreement of each method with the other scan, and return the images of each field."""
    published = np.load(data / "published_outputs.npz")
    mosaic = read(data / "brain_noisy_mosaic_1600_uint16.tif")
    rows, scores = [], []
    for field, (y, x) in enumerate(published["corners"]):
        fine = mosaic[y : y + 256, x : x + 256]
        second = published["second_scan"][field].astype(float)
        if scale == 1:
            scan, theirs = fine, published["denoised"][field]
            score = partial(agreement, other=second, matrix=np.eye(2, 3))
        else:
            scan, theirs = published["coarse"][field].astype(float), published["super_resolved"][field]
            score = partial(agreement, other=fine, matrix=registration(enlarge(scan, 2), second))
        plain = enlarge(scan, scale)
        images = {"scan": plain, **results_of(scan, model)}
        images["published sample"] = match_intensity(theirs.astype(float), images["mean"])
        rows.append(images)
        scores.append([score(image) for image in (best_gaussian(plain, score), *images.values())])
    table = Table("correlation with the other scan", "Gaussian", *rows[0])
    table.row("three published fields", *(f"{value:.3f}" for value in np.mean(scores, axis=0)))
    return rows


def detail(image: Image) -> Image:
    return np.asarray(gaussian_filter(image, 1.5) - gaussian_filter(image, 4), np.float32)


def registration(image: Image, registered: Image) -> Image:
    """Return the affine map from a registered copy of an image back to the image."""
    fixed, moving = detail(registered), detail(image)
    margin = len(fixed) // 4
    matches = cv2.matchTemplate(moving, fixed[margin:-margin, margin:-margin], cv2.TM_CCOEFF_NORMED)
    y, x = np.subtract(np.unravel_index(matches.argmax(), matches.shape), margin)
    rows, columns = SCANNED_TWICE
    shift = np.array([[1, 0, x], [0, 1, y]], np.float32)
    return cv2.findTransformECC(fixed[: rows.stop, : columns.stop], moving, shift, cv2.MOTION_AFFINE)[1]


def agreement(image: Image, other: Image, matrix: Image) -> float:
    moved = cv2.warpAffine(detail(image), matrix, other.shape, flags=cv2.INTER_CUBIC | cv2.WARP_INVERSE_MAP)
    return float(np.corrcoef(moved[SCANNED_TWICE].ravel(), detail(other)[SCANNED_TWICE].ravel())[0, 1])


def score_noise(data: Path, model: str) -> None:
    noises = {
        "a very noisy scan of brain": scrambled(read(data / "more/mouse_brain_fast_scans_3x256.tif")[0]),
        "pancreatic islet": scrambled(read(data / "more/mouse_islet_sem_1024.tif")[704:960, 300:556]),
        "white noise": 128 + 12 * white((256, 256)),
    }
    table = Table("invented detail in noise like", "mean", *OPTIONS)
    for name, noise in noises.items():
        restore = partial(emdiffuse.restore, noise.astype(np.float32), model, empty="restore")
        results = (np.asarray(restore(**option), float) for option in ({}, *OPTIONS.values()))
        table.row(name, *(f"{invented(noise, result):.1%}" for result in results))


def draw(file: Path, rows: list[Panels]) -> None:
    rows = [{name: image for name, image in row.items() if name != "control of sharpened"} for row in rows]
    figure = Figure(figsize=(3 * len(rows[0]), 3.2 * len(rows)), layout="constrained")
    for panels, images in zip(figure.subplots(len(rows), len(rows[0])), rows, strict=True):
        low, high = images["mean"].mean() + images["mean"].std() * np.array([-3.2, 2.8])
        for axes, (name, image) in zip(panels, images.items(), strict=True):
            axes.imshow(image[:SHOWN, :SHOWN], cmap="gray", vmin=low, vmax=high)
            axes.set(title=name, xticks=[], yticks=[])
    figure.savefig(file)
