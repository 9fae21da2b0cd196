"""False alarms and hits of every automatic correction, on ordinary and on damaged specimens.

    python -m benchmarks false_alarms IMAGES.tif ... --volumes VOLUME.tif:6 ... --sections SECTIONS.tif ...

Each detector sees a crop of every file, as it is and in variations that are no defects: clipped, inverted,
with few counts, as a sparse specimen, beside resin or a black or white ground, and small. It also sees the
defect that it is meant to find. `VOLUME.tif:6` takes every sixth slice. Real serial `--sections` are seen in
many narrow fields, where a single organelle can dominate. Every false alarm is listed below the table.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Annotated, Any

import numpy as np
import tifffile
from numpy.typing import NDArray
from PIL import Image, ImageDraw, ImageFont
from scipy.ndimage import gaussian_filter

from benchmarks.support.data import to_uint8
from benchmarks.support.tables import Table
from emdiffuse.acquisition.defects.changes import find_changes
from emdiffuse.acquisition.defects.screening import classify
from emdiffuse.acquisition.frames.averaging import average_frames
from emdiffuse.acquisition.intensities.ranges import ENDS
from emdiffuse.acquisition.intensities.statistics import Statistics
from emdiffuse.core.boxes import central_box
from emdiffuse.imaging.annotations import find_annotations
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.readers.data_bar import detect_data_bar
from emdiffuse.stores.intensity import particles
from emdiffuse.stores.record import LazyRecord, MeasuredCells

Pixels = NDArray[Any]
Trial = tuple[str, Pixels, str | None]
"""The name of a variation, its pixels, and the detector that should fire."""
SIDE, STACK_SIDE, FRAME_SIDE, DEPTH = 384, 256, 128, 10
SECTIONS, NARROW_FIELDS = 20, ((96, 256), (64, 256), (80, 192), (96, 128), (64, 96))
RANDOM = np.random.default_rng(0)


def noisy(values: Pixels, sigma: float) -> Pixels:
    return np.asarray(values + RANDOM.normal(0, sigma, values.shape))


def clipped(values: Pixels, low: float, high: float) -> Pixels:
    black, white = np.percentile(values, (low, high))
    return to_uint8((values - black) / (white - black) * 255)


def ordinary(values: Pixels) -> Iterator[Trial]:
    """Yield variations of an image or a stack (..., y, x) that no detector should fire on."""
    y, x = np.indices(values.shape[-2:]) / np.array(values.shape[-2:])[:, None, None]
    section, cell = (
        gaussian_filter(1.0 * m, 1.5) for m in (y < 0.77 + 0.22 * x, np.hypot(y - 0.4, x - 0.5) < 0.1)
    )
    variations = {
        "unchanged": values,
        "inverted": 255 - values,
        "noisy": noisy(values, 25),
        "clipped blacks": clipped(noisy(values, 8), 25, 99.5),
        "clipped whites": clipped(noisy(values, 8), 0.5, 90),
        "0.3 counts": RANDOM.poisson(0.3 * values / values.mean()),
        "3 counts": RANDOM.poisson(3 * values / values.mean()),
        "sparse": RANDOM.poisson(2 + cell * values / 2),
        "black ground": section * noisy(values, 10) + (1 - section) * noisy(0 * values - 1, 1),
        "small": values[..., :72, :72],
    }
    yield from ((name, to_uint8(varied), None) for name, varied in variations.items())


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
    yield from ordinary(image)
    y, x = np.indices(image.shape)
    edge = y < 0.8 * len(image) + 3 * np.sin(x / 40)
    for name, shape in {
        "process": np.abs(x - 0.5 * y) < 25,
        "debris": np.hypot(y - 0.9 * len(image), x - 99) < 12,
    }.items():
        cover = gaussian_filter(1.0 * (edge | shape), 1)
        scene = cover * noisy(0.8 * image, 15) + (1 - cover) * noisy(0 * image + 256, 1)
        yield f"{name} in white resin", to_uint8(scene), None
    yield "data bar", drawn(image, bar=True), "data bar"
    yield "label", drawn(image, bar=False), "annotations"
    yield "gold", np.where(np.hypot(y % 64 - 32, x % 64 - 32) < 4, 4000, image).astype(np.uint16), "particles"


def stack_trials(stack: Pixels) -> Iterator[Trial]:
    yield from ordinary(stack)
    jittered = [
        np.roll(image, RANDOM.integers(-8, 9, 2), (0, 1)) * RANDOM.uniform(0.7, 1.3) for image in stack
    ]
    yield "unaligned", to_uint8(np.array(jittered)), None
    z, _, columns = np.indices(stack.shape)
    cover = gaussian_filter(1.0 * (columns < 0.4 * stack.shape[2] * (z - 2)), (0, 1.5, 1.5))
    for name, resin in {"resin": noisy(0 * stack + 190, 4), "quiet resin": noisy(0 * stack + 190, 1)}.items():
        entering = to_uint8(cover * stack + (1 - cover) * resin)
        yield f"{name} first", entering, None
        yield f"{name} last", entering[::-1], None
    yield "mostly resin", to_uint8(np.where(z < len(stack) - 3, noisy(0 * stack + 190, 3), stack)), None
    yield (
        "padded",
        np.pad(30 * stack[:, :64, :64] + 30000, ((0, 0), (64, 64), (64, 64))).astype(np.uint16),
        None,
    )
    middle = len(stack) // 2
    image = stack[middle]
    defects = {
        "blank": (noisy(0 * image + 20, 1), "odd slices"),
        "inverted slice": (255 - image, "odd slices"),
        "out of focus": (noisy(gaussian_filter(image, 2.5), 5), "blurred slices"),
    }
    for name, (damaged, detector) in defects.items():
        yield name, to_uint8(np.concatenate([stack[:middle], damaged[None], stack[middle + 1 :]])), detector


def section_trials(sections: Pixels) -> Iterator[Trial]:
    for height, width in NARROW_FIELDS:
        spare = np.maximum(np.subtract(sections.shape[1:], (height, width)), 0)
        for top, left in np.unique([0 * spare, spare // 2, spare], axis=0):
            field = to_uint8(sections[:, top : top + height, left : left + width])
            yield f"{height} x {width} at {top}, {left}", field, None
        inverted = field.copy()
        inverted[len(field) // 2] = 255 - field[len(field) // 2]
        yield "inverted section", inverted, "narrow fields: inverted slices"


def frame_trials(image: Pixels) -> Iterator[Trial]:
    frames = np.stack([image[2 * k :, k:][:FRAME_SIDE, :FRAME_SIDE] for k in range(4)])
    yield "drifting frames", noisy(frames, 15), None
    yield "still frames", noisy(frames[[0, 0, 0, 0]], 4), None
    yield "hot pixels", noisy(frames + 4000 * (RANDOM.random(frames.shape[1:]) < 0.001), 15), "bad pixels"
    yield "gain", noisy(frames + noisy(0 * frames[0], 30), 15), "fixed pattern"
    yield "coarse gain", noisy(frames + gaussian_filter(noisy(0 * frames[0], 200), 2), 15), "fixed pattern"


def statistics_of(images: Pixels) -> Statistics:
    statistics = Statistics(images.dtype)
    for image in images:
        statistics.add_image(image)
    return statistics


def examine_image(image: Pixels) -> dict[str, bool]:
    scaling = statistics_of(image[None]).intensity("image", images=True).at(0)
    return {
        "annotations": find_annotations(image) is not None,
        "data bar": bool(detect_data_bar(image)),
        "particles": bool(particles(image, scaling).any()),
    }


def is_blurred(stack: Pixels) -> bool:
    record = LazyRecord(stack, ArraySource(stack).valid, (), MeasuredCells())
    return any(finding.kind == "blurred" for finding in find_changes(record))


def examine_stack(stack: Pixels) -> dict[str, bool]:
    odd, doubtful = classify(ArraySource(stack))[0], statistics_of(stack).doubtful()
    return {
        "odd slices": bool(
            odd.inverted or odd.unusable or any(zs for key, zs in doubtful.items() if key != ENDS)
        ),
        "unmatched slices": bool(odd.unmatched),
        "local damage": bool(odd.damaged),
        "blurred slices": is_blurred(stack),
    }


def examine_sections(stack: Pixels) -> dict[str, bool]:
    odd = classify(ArraySource(stack))[0]
    return {
        "narrow fields: inverted slices": bool(odd.inverted),
        "narrow fields: slices left out": bool(odd.unusable),
        "narrow fields: warnings": bool(odd.unmatched or odd.damaged or is_blurred(stack)),
    }


def examine_frames(frames: Pixels) -> dict[str, bool]:
    average = average_frames(frames.astype(np.float32).__getitem__, range(len(frames)))
    return {
        "rejected frames": average is None or bool(average.rejected),
        "bad pixels": bool(average and average.bad_pixels),
        "fixed pattern": bool(average and average.patterned),
    }


def load(path: Path | str, side: int, pages: slice) -> Pixels:
    """Return the centre of some pages (z, y, x) of a TIFF, in the range of 8 bits."""
    with tifffile.TiffFile(path) as file:
        shape = file.series[0].shape
        stack = file.asarray().reshape(-1, *shape[-2:])[pages]
    stack = stack[:, *central_box(shape[-2:], side)]
    return np.asarray(stack if stack.dtype == np.uint8 else clipped(stack, 0.01, 99.99), np.float64)


def main(
    images: Sequence[Path],
    *,
    volumes: Annotated[Sequence[str], "stacks, as FILE:STEP"] = (),
    sections: Annotated[Sequence[Path], "real serial sections"] = (),
) -> None:
    logging.getLogger("emdiffuse").setLevel(logging.ERROR)
    counts: Counter[tuple[str, str]] = Counter()
    alarms: list[str] = []

    def run(path: Path | str, trials: Iterator[Trial], examine: Callable[[Pixels], dict[str, bool]]) -> None:
        for name, pixels, expected in trials:
            fired = examine(pixels)
            if expected:
                counts.update({(expected, "defects"): 1, (expected, "hits"): fired[expected]})
                continue
            counts.update((detector, "ordinary") for detector in fired)
            counts.update((detector, "alarms") for detector in fired if fired[detector])
            alarms.extend(f"{detector}: {Path(path).stem}, {name}" for detector in fired if fired[detector])

    for path in images:
        image = load(path, SIDE, slice(1))[0]
        run(path, image_trials(image), examine_image)
        if min(image.shape) >= FRAME_SIDE + 6:
            run(path, frame_trials(image), examine_frames)
    for volume in volumes:
        file, step = volume.rsplit(":", 1)
        run(file, stack_trials(load(file, STACK_SIDE, slice(0, DEPTH * int(step), int(step)))), examine_stack)
    for path in sections:
        run(path, section_trials(load(path, SIDE, slice(SECTIONS))), examine_sections)
    table = Table("detector", "false alarms", "hits")
    for detector in dict.fromkeys(detector for detector, kind in counts if kind == "ordinary"):
        alarm, trials, hits, defects = (
            counts[detector, k] for k in ("alarms", "ordinary", "hits", "defects")
        )
        table.row(detector, f"{alarm} of {trials}", f"{hits} of {defects}" if defects else None)
    print("", *sorted(alarms), sep="\n")
