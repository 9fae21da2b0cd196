"""Synthetic stripes on real data: detection, and PSNR before and after removal.

    python -m benchmarks stripes MEDULLA.tif BRAIN.tif

Columns get offsets with a standard deviation of some grey levels, correlated over about two pixels and
varying by 30 % along them, like ion-beam curtaining. "Clean" is the filter forced on data without stripes,
which `repair: stripes` never does; detections there are listed too. PSNR is over 255 grey levels, in dB.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
import tifffile
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter1d

from benchmarks.support.data import (
    mean_score,
    to_uint8,
)
from benchmarks.support.tables import Table
from emdiffuse.acquisition.defects.stripes import destripe, detect_artefacts
from emdiffuse.evaluation.metrics import psnr
from emdiffuse.stores.facts import Artefact

Images = NDArray[Any]
"""Separate images, (N, Y, X)."""
VERTICAL = [Artefact(kind="vertical stripes", amount=1, unit="grey levels")]


def main(files: Sequence[Path], *, amounts: Sequence[float] = (4, 12, 25)) -> None:
    table = Table("data", "stripes", "detected", "before", "after", "clean, forced")
    for file in files:
        images = np.atleast_3d(tifffile.imread(file))
        images = images.transpose(2, 0, 1) if images.shape[2] == 1 else images
        images = images[np.unique(np.linspace(0, len(images) - 1, 8).astype(int))]
        forced = mean_score(psnr, mended(images), images)
        table.row(file.stem, "none", detected(images), None, None, forced)
        for amount in amounts:
            spoilt = striped(images, amount)
            before, after = mean_score(psnr, spoilt, images), mean_score(psnr, mended(spoilt), images)
            table.row(file.stem, f"{amount:g}", detected(spoilt), before, after)


def striped(images: Images, amount: float) -> Images:
    rng = np.random.default_rng(1)
    offsets = gaussian_filter1d(rng.normal(0, 1, images.shape[2]), 1.0)
    along = 1 + 0.3 * np.sin(np.arange(images.shape[1]) / 150)
    pattern = np.outer(along, offsets * (amount / offsets.std()))
    return to_uint8(images + pattern)


def mended(images: Images) -> Images:
    return np.stack([destripe(image, VERTICAL) for image in images])


def detected(images: Images) -> str:
    low, high = np.percentile(images, [0.5, 99.5])
    named = detect_artefacts([image.astype(float) for image in images], float(high - low))
    return "; ".join(artefact.description for artefact in named) or "nothing"
