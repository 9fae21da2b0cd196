"""How often lettering, particles and the defects of a camera are detected in real images.

    python -m benchmarks image_defects IMAGES.tif ...

A data bar, a label and gold particles are drawn on a crop of every file. Its frames drift or stand still, and
have hot pixels, a fixed pattern or no defect. `false_alarms` asks the detectors about intact images.
"""

import logging
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import tifffile
from numpy.typing import NDArray
from PIL import Image, ImageDraw, ImageFont
from scipy.ndimage import gaussian_filter

from benchmarks.support.data import to_uint8
from benchmarks.support.tables import Table
from emdiffuse.acquisition.frames.averaging import average_frames
from emdiffuse.acquisition.intensities.statistics import StackStatistics
from emdiffuse.core.boxes import central_box
from emdiffuse.imaging.annotations import find_annotations
from emdiffuse.readers.data_bar import detect_data_bar
from emdiffuse.stores.intensity import particle_mask

Pixels = NDArray[Any]
Trial = tuple[str, Pixels, str | None]
"""The name of a variation, its pixels, and the detector that should fire."""
SIDE = 384
FRAME_SIDE = 128
COLUMNS = (("alarms", "ordinary"), ("hits", "defects"))
RANDOM = np.random.default_rng(0)


def noisy(values: Pixels, sigma: float) -> Pixels:
    return np.asarray(values + RANDOM.normal(0, sigma, values.shape))


def clipped(values: Pixels, low: float, high: float) -> Pixels:
    black, white = np.percentile(values, (low, high))
    return to_uint8((values - black) / (white - black) * 255)


def drawn(image: Pixels, bar: bool) -> Pixels:
    picture = Image.fromarray(to_uint8(image))
    draw = ImageDraw.Draw(picture)
    if bar:
        draw.rectangle((0, picture.height - 28, *picture.size), 0)
    draw.text(
        (10, picture.height - 24), "5.00 kV  200 nm", 255, ImageFont.load_default(16), stroke_width=not bar
    )
    return np.array(picture)


def image_trials(image: Pixels) -> Iterator[Trial]:
    y, x = np.indices(image.shape)
    yield "data bar", drawn(image, bar=True), "data bar"
    yield "label", drawn(image, bar=False), "annotations"
    yield "gold", np.where(np.hypot(y % 64 - 32, x % 64 - 32) < 4, 4000, image).astype(np.uint16), "particles"


def frame_trials(image: Pixels) -> Iterator[Trial]:
    frames = np.stack([image[2 * k :, k:][:FRAME_SIDE, :FRAME_SIDE] for k in range(4)])
    yield "drifting frames", noisy(frames, 15), None
    yield "still frames", noisy(frames[[0, 0, 0, 0]], 4), None
    yield "hot pixels", noisy(frames + 4000 * (RANDOM.random(frames.shape[1:]) < 0.001), 15), "bad pixels"
    yield "gain", noisy(frames + noisy(0 * frames[0], 30), 15), "fixed pattern"
    yield "coarse gain", noisy(frames + gaussian_filter(noisy(0 * frames[0], 200), 2), 15), "fixed pattern"


def statistics_of(images: Pixels) -> StackStatistics:
    statistics = StackStatistics(images.dtype)
    for image in images:
        statistics.add_image(image)
    return statistics


def examine_image(image: Pixels) -> dict[str, bool]:
    scaling = statistics_of(image[None]).intensity("image", images=True).at(0)
    return {
        "annotations": find_annotations(image) is not None,
        "data bar": bool(detect_data_bar(image)),
        "particles": bool(particle_mask(image, scaling).any()),
    }


def examine_frames(frames: Pixels) -> dict[str, bool]:
    average = average_frames(frames.astype(np.float32).__getitem__, range(len(frames)))
    return {
        "rejected frames": average is None or bool(average.rejected),
        "bad pixels": bool(average and average.bad_pixels),
        "fixed pattern": bool(average and average.has_fixed_pattern),
    }


def load(path: Path | str, side: int, pages: slice) -> Pixels:
    """Return the centre of some pages (z, y, x) of a TIFF, in the range of 8 bits."""
    with tifffile.TiffFile(path) as file:
        shape = file.series[0].shape
        stack = file.asarray().reshape(-1, *shape[-2:])[pages]
    stack = stack[:, *central_box(shape[-2:], side)]
    return np.asarray(stack if stack.dtype == np.uint8 else clipped(stack, 0.01, 99.99), np.float64)


def main(images: Sequence[Path]) -> None:
    logging.getLogger("emdiffuse").setLevel(logging.ERROR)
    counts: Counter[tuple[str, str]] = Counter()
    alarms: list[str] = []

    def run(path: Path | str, trials: Iterator[Trial], examine: Callable[[Pixels], dict[str, bool]]) -> None:
        for name, pixels, expected in trials:
            fired = examine(pixels)
            if expected:
                counts.update({(expected, "defects"): 1, (expected, "hits"): int(fired[expected])})
                continue
            counts.update((detector, "ordinary") for detector in fired)
            counts.update((detector, "alarms") for detector in fired if fired[detector])
            alarms.extend(f"{detector}: {Path(path).stem}, {name}" for detector in fired if fired[detector])

    for path in images:
        image = load(path, SIDE, slice(1))[0]
        run(path, image_trials(image), examine_image)
        if min(image.shape) >= FRAME_SIDE + 6:
            run(path, frame_trials(image), examine_frames)
    table = Table("detector", "false alarms", "hits")
    for detector in dict.fromkeys(detector for detector, _ in counts):
        cells = [(counts[detector, part], counts[detector, whole]) for part, whole in COLUMNS]
        table.row(detector, *(f"{part} of {whole}" if whole else None for part, whole in cells))
    print("", *sorted(alarms), sep="\n")
