"""Hits and false alarms of the search for folds, tears, debris and lost sections, in real stacks.

    python -m benchmarks damage STACK.tif:SPACING[:STEP] ... --fold FOLD.tif

SPACING is the distance between the slices in pixels, and STEP takes every STEP-th slice of an isotropic
volume. `FOLD.tif` has three pages: an intact section, its folded neighbour, and the mask of the fold.
Stacks keep their own contrast. Every second defect lies among sections that are shifted and rotated. It is a
hit if its slice alone gets an open finding. A jump at lost sections is a hit if at most 20 pixels of it
remain, or if a finding names the gap. Intact stacks are aligned too.
"""

import logging
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import cv2
import numpy as np
import tifffile
from numpy.typing import NDArray

from benchmarks.support.data import to_uint8
from benchmarks.support.tables import Table
from emdiffuse.acquisition.defects.screening import screen_stack
from emdiffuse.imaging.warping import apply_homography, identity_map, warp
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.align_stack import aligned
from emdiffuse.stores.findings import affected_slices
from emdiffuse.stores.transforms import rigid_matrix

Pixels = NDArray[Any]
Random = np.random.Generator
Defect = Callable[[Pixels, Random], Pixels]
DEPTH, AROUND, MAX_REMAINING = 12, 2, 20
"""Most slices of a stack, slices on each side of a defect, and pixels that may remain of a jump."""


def beside_line(image: Pixels, random: Random) -> tuple[Pixels, Pixels]:
    """Return the signed distance of each pixel from a line through the middle third, and its normal."""
    angle = random.uniform(0, 2 * np.pi)
    normal = np.array([np.sin(angle), np.cos(angle)], np.float32)[:, None, None]
    point = random.uniform(1 / 3, 2 / 3, 2) * image.shape
    return np.sum((identity_map(image.shape) - point[:, None, None]) * normal, 0), normal


def drawn_aside(image: Pixels, distance: Pixels, move: Pixels) -> Pixels:
    """Return an image in which the two sides of a line have each moved by half of `move` towards it."""
    y, x = (identity_map(image.shape) + np.sign(distance) * move / 2).astype(np.float32)
    return np.asarray(cv2.remap(image, x, y, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REFLECT))


def fold(image: Pixels, random: Random, width: float = 10) -> Pixels:
    distance, normal = beside_line(image, random)
    moved = drawn_aside(image, distance, random.uniform(30, 80) * normal)
    return np.where(np.abs(distance) < width, moved / 4, moved)


def tear(image: Pixels, random: Random) -> Pixels:
    distance, normal = beside_line(image, random)
    width = random.uniform(20, 50)
    support = random.normal(np.percentile(image, 98), 4, image.shape)
    return np.where(np.abs(distance) < width / 2, support, drawn_aside(image, distance, -width * normal))


def debris(image: Pixels, random: Random) -> Pixels:
    radius = random.uniform(20, min(60, min(image.shape) / 3))
    centre = random.uniform(radius, np.subtract(image.shape, radius))
    distance = np.hypot(*(identity_map(image.shape) - centre[:, None, None]))
    return np.where(distance < radius, random.normal(image / 10, 3), image)


def real_fold(pages: Pixels, image: Pixels, random: Random) -> Pixels:
    """Lay the pixels of a real fold on tissue that stays in place."""
    top, left = (500 - side // 2 + random.integers(-30, 30) for side in image.shape)
    _, folded, mask = pages[:, top : top + image.shape[0], left : left + image.shape[1]]
    return np.where(mask, folded, image)


def unaligned(stack: Pixels, random: Random) -> Pixels:
    """Shift each slice by about 4 pixels, and rotate it by about a degree."""
    size = stack.shape[1:]
    matrices = [rigid_matrix(size, random.normal(0, 4, 2), random.normal(0, 1)) for _ in stack]
    images = [
        warp(image, apply_homography(m, identity_map(size))) for image, m in zip(stack, matrices, strict=True)
    ]
    return np.stack(images)[:, 8:-8, 8:-8]


def intact_stacks(stack: Pixels, random: Random) -> Iterator[tuple[str, Pixels]]:
    z, y, x = np.indices(stack.shape) / np.reshape(stack.shape, (3, 1, 1, 1))
    resin = random.normal(np.percentile(stack, 85), 5, stack.shape)
    is_tile = (np.arange(len(stack)) % 3 == 1)[:, None, None] & (y > 0.4) & (x > 0.5)
    yield "as it is", stack
    yield "unaligned", unaligned(stack, random)
    yield "noise of sigma = 25", random.normal(stack, 25)
    yield "beside resin", np.where(x + 0.3 * y > 0.6 + 0.3 * z, resin, stack)
    yield "brighter tiles", stack + 30 * is_tile


def damaged_stacks(stack: Pixels, defect: Defect, trials: int, random: Random) -> Iterator[Pixels]:
    for trial in range(trials):
        first = random.integers(len(stack) - 2 * AROUND)
        part = stack[first : first + 2 * AROUND + 1].copy()
        part[AROUND] = defect(part[AROUND], random)
        yield unaligned(part, random) if trial % 2 else part


def open_slices(stack: Pixels) -> set[int]:
    return affected_slices(
        each for each in screen_stack(ArraySource(to_uint8(stack))).findings if each.is_open
    )


def is_called_sound(stack: Pixels, spacing: float) -> bool:
    """Return whether neither the screening nor the alignment of a stack leaves an open finding."""
    source = screen_stack(ArraySource(to_uint8(stack)))
    quality = aligned(source, spacing)[1].quality or {}
    return quality["aligned"] and not (quality["unrelated"] or any(each.is_open for each in source.findings))


def across_gap(stack: Pixels, spacing: float, lost: int, random: Random) -> tuple[float, bool]:
    """Return what remains of a jump at some lost sections, and whether a finding names the gap."""
    first = random.integers(len(stack) - lost - 7)
    part = stack[first : first + lost + 8]
    size = np.array(part.shape[1:])
    jump = np.rint(np.minimum(size / 6, (45, 30))).astype(int)
    corners = random.integers(0, 5, (len(part), 2))
    corners[4:] += jump
    height, width = size - jump - 4
    images = [image[y : y + height, x : x + width] for image, (y, x) in zip(part, corners, strict=True)]
    source = ArraySource(to_uint8(np.stack(images)))
    source.missing = tuple(range(4, 4 + lost))
    _, alignment = aligned(source, spacing)
    centre = slice(height // 2, height // 2 + 1), slice(width // 2, width // 2 + 1)
    before, after = (alignment.transforms.origins(z, *centre)[:, 0, 0] + corners[z] for z in (3, 4 + lost))
    return float(np.hypot(*(after - before))), 3 in alignment.unrelated


def load(text: str) -> tuple[Pixels, float]:
    """Return the slices and the spacing that FILE:SPACING[:STEP] stands for."""
    file, spacing, *step = text.split(":")
    return tifffile.imread(file)[:: int(step[0]) if step else 1][:DEPTH].astype(np.float32), float(spacing)


def defects_with(pages: Pixels) -> dict[str, Defect]:
    return {
        "a real fold, laid on the tissue": partial(real_fold, pages),
        "a fold that swallows 30 to 80 pixels": fold,
        "the same with a band of only 6 pixels": partial(fold, width=3),
        "the same without a dark band": partial(fold, width=0),
        "a tear of 20 to 50 pixels": tear,
        "black debris of 40 to 120 pixels": debris,
    }


def trials_in(
    stack: Pixels, spacing: float, defects: dict[str, Defect], trials: int, random: Random
) -> Iterator[tuple[str, list[bool]]]:
    """Yield each case, and which of its trials came out right."""
    for kind, defect in defects.items():
        yield kind, [open_slices(each) == {AROUND} for each in damaged_stacks(stack, defect, trials, random)]
    jumps = [across_gap(stack, spacing, lost, random) for lost in (1, 2, 3)]
    yield (
        "a jump at lost sections: removed or named",
        [left <= MAX_REMAINING or named for left, named in jumps],
    )
    yield "the same: removed", [left <= MAX_REMAINING for left, _ in jumps]
    for kind, intact in intact_stacks(stack, random):
        yield f"intact, {kind}: no open finding", [is_called_sound(intact, spacing)]


def main(
    stacks: Annotated[Sequence[str], "real stacks, as FILE:SPACING[:STEP]"],
    *,
    fold: Annotated[Path, "an intact section, a folded one and its mask"],
    trials: int = 4,
    seed: int = 0,
) -> None:
    logging.getLogger("emdiffuse").setLevel(logging.ERROR)
    random = np.random.default_rng(seed)
    pages = tifffile.imread(fold)
    print(f"The really folded section is {'found' if open_slices(pages[[0, 1, 0]]) == {1} else 'missed'}.\n")
    rows: dict[str, list[str]] = defaultdict(list)
    for text in stacks:
        for case, outcomes in trials_in(*load(text), defects_with(pages), trials, random):
            rows[case].append(f"{sum(outcomes)} of {len(outcomes)}")
    table = Table("right", *(Path(text).stem for text in stacks))
    for case, cells in rows.items():
        table.row(case, *cells)
