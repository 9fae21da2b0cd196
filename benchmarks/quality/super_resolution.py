"""Super-resolution beside filters that enlarge and sharpen, on images that no model was trained on.

    python -m benchmarks super_resolution DATA [--models emdiffuse-r FOLDER] [--picture cristae.png]

DATA is the folder of public files. Cells are gains in dB over cubic interpolation.

* Clean images are binned 2 x 2, so their own grain counts as truth. Added noise has 30 % of the contrast.
* The *worst region* is the place with the least fine contrast in all images. That is measured as the local
  covariance with the truth, relative to that of cubic interpolation.
* The section of cortex is judged by its second scan, so keeping the noise of the first one gains nothing.
* The *linear filter* is the best one for clean, binned cortex and HeLa cells, with 7 x 7 weights for each of
  the four output pixels.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Annotated

import numpy as np
from matplotlib.figure import Figure
from numpy.lib.stride_tricks import sliding_window_view
from scipy.ndimage import gaussian_filter

from benchmarks.quality.diffusion import INNER, Pair, published_pairs, with_noise
from benchmarks.quality.faithfulness import Image, correlated, read, restored, white
from benchmarks.support.tables import Table
from emdiffuse.evaluation.metrics import psnr
from emdiffuse.imaging.resampling import block_means, enlarge, enlarge_by_back_projection

Method = Callable[[Image], Image]

NOISE = 0.3
"""Standard deviation of the added noise, relative to the contrast."""
REACH = 3
"""Input pixels on each side that the linear filter uses."""
MITOCHONDRION = np.s_[16:112, 16:112]
"""The part of one of the ten cells that is drawn."""


def main(
    data: Path,
    *,
    models: Annotated[Sequence[str], "shipped models or folders"] = ("emdiffuse-r",),
    picture: Annotated[Path | None, "where to draw a mitochondrion"] = None,
) -> None:
    methods: dict[str, Method] = {
        "back-projection": partial(enlarge_by_back_projection, scale=2),
        "linear filter": fitted_filter(data),
        **{model: partial(restored, model=model) for model in models},
    }
    table = Table("images", *methods)
    for name, pairs, shows_worst_region in datasets(data):
        results = [[(method(scan), scan, truth) for scan, truth in pairs] for method in methods.values()]
        table.row(name, *(f"{np.mean([gain(*each) for each in column]):+.2f}" for column in results))
        if shows_worst_region:
            worst = (min(worst_contrast(*each) for each in column) for column in results)
            table.row("contrast of its worst region", *(f"{contrast:.0%}" for contrast in worst))
    if picture:
        draw(picture, data, {model: methods[model] for model in models})


def datasets(data: Path) -> Iterator[tuple[str, list[Pair], bool]]:
    """Yield names, pairs of a scan and its truth, and whether their worst region is measured."""
    sections = [binned_pair(image) for image in read(data / "more/vnc_sections_13x512.tif")[::3]]
    yield "five clean, binned TEM sections", sections, True
    for name, noise in (("white", white), ("correlated", correlated)):
        yield (
            f"with {name} noise",
            [(with_noise(scan, NOISE, noise), truth) for scan, truth in sections],
            True,
        )
    yield "ten clean, binned cells", list(map(binned_pair, read(data / "more/cem_patches_10x224.tif"))), False

    first, _, second = read(data / "more/mouse_cortex_scanned_twice_1008x664.tif")[:, :640, :640]
    second += gaussian_filter(first - second, 16)
    scan, _ = binned_pair(first)
    yield "cortex, by its second scan", [(scan, second)], True
    yield "the six real pairs", published_pairs(data), False


def binned_pair(image: Image) -> Pair:
    return np.rint(block_means(image, 2)), image


def gain(result: Image, scan: Image, truth: Image) -> float:
    return psnr(result[INNER], truth[INNER], 255) - psnr(enlarge(scan, 2)[INNER], truth[INNER], 255)


def worst_contrast(result: Image, scan: Image, truth: Image) -> float:
    def contrast(image: Image) -> Image:
        product = (image - gaussian_filter(image, 2)) * (truth - gaussian_filter(truth, 2))
        return np.asarray(gaussian_filter(product, 12)[16:-16, 16:-16])

    return float(np.min(contrast(result) / contrast(enlarge(scan, 2))))


def fitted_filter(data: Path) -> Method:
    """Return the linear enlargement with the least squared error on some of the training images."""
    cortex = read(data / "more/mouse_cortex_atum_nw_63x480.tif")[::16, :320]
    hela = block_means(read(data / "more/hela_sbfsem_a_5x2000.tif")[0], 4)
    truths = [image - image.mean() for image in (*cortex, hela)]
    inputs = np.concatenate([surroundings(block_means(truth, 2)) for truth in truths])
    blocks = np.concatenate([sliding_window_view(truth, (2, 2))[::2, ::2].reshape(-1, 4) for truth in truths])
    weights, *_ = np.linalg.lstsq(inputs, blocks)

    def enlarged(scan: Image) -> Image:
        height, width = scan.shape
        values = surroundings(scan - scan.mean()) @ weights + scan.mean()
        return np.asarray(values.reshape(height, width, 2, 2).swapaxes(1, 2).reshape(2 * height, 2 * width))

    return enlarged


def surroundings(image: Image) -> Image:
    """Return a row for each pixel, with the pixels around it."""
    side = 2 * REACH + 1
    return sliding_window_view(np.pad(image, REACH, "reflect"), (side, side)).reshape(-1, side**2)


def draw(file: Path, data: Path, methods: dict[str, Method]) -> None:
    scan, truth = binned_pair(read(data / "more/cem_patches_10x224.tif")[7])
    images = {"truth": truth, "cubic interpolation": enlarge(scan, 2)}
    images |= {name: method(scan) for name, method in methods.items()}
    low, high = np.percentile(truth[MITOCHONDRION], (0.5, 99.5))
    figure = Figure(figsize=(3.5 * len(images), 3.8), layout="constrained")
    for axes, (title, image) in zip(figure.subplots(1, len(images)), images.items(), strict=True):
        axes.imshow(image[MITOCHONDRION], cmap="gray", vmin=low, vmax=high, interpolation="nearest")
        axes.set(title=title, xticks=[], yticks=[])
    figure.savefig(file)
