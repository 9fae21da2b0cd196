"""Does the alignment leave intact slices alone?

    python -m benchmarks needless_alignment VOLUME.tif ... [--pixels 10 5 ...] [--spacings 1 8 ...]

The volumes are aligned TIFFs (z, y, x), by default with cubic voxels of 10 nm. Otherwise, give the pixel size
of each in nanometers, and its slice spacing in pixels.

Each seed cuts a stack from one of them: a field of 96 to 512 pixels, and 5 to 24 thin or thick
slices at an anisotropy factor of up to 10. Half of the stacks get noise, and a third are enlarged two or
three times. The instrument is a block face, serial sections, or not stated.

Each stack is aligned as it is, after one slice was displaced by 10 to 40 % of the field, and after up to a
third of its slices were displaced by 4 to 12 of the volume's pixels. A stack is *harmed* if an intact slice
changes at all, and *badly* if one moves by more than the slice spacing. The last column is the median
distance of a displaced slice from its place afterwards.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import cv2
import numpy as np
import tifffile
from numpy.typing import NDArray

from benchmarks.support.data import to_uint8
from benchmarks.support.tables import Table
from emdiffuse.config.datasets import MAXIMUM_FACTOR
from emdiffuse.config.instruments import Instrument, searches_large_rotations
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.registration.stacks.estimation import estimate_alignment

JOLT = (4, 12)
"""Range of the displacements of several slices, in pixels of the volume."""
FAR_JOLT = (0.1, 0.4)
"""Range of the displacement of a single slice, as a fraction of the field."""
DISPLACED = ("none", "one", "several")


@dataclass(frozen=True)
class Stack:
    """Slices that are `spacing` pixels apart, enlarged by a `zoom`, and displaced by `jolts` (z, 2)."""

    source: ArraySource
    spacing: float
    zoom: int
    instrument: Instrument | None
    jolts: NDArray[np.int64]


@dataclass(frozen=True)
class Outcome:
    """What an alignment did to a stack; the `errors` of its displaced slices are in pixels of the volume."""

    is_harmed: bool
    is_badly_harmed: bool
    has_warning: bool
    errors: list[float]


def draw(volume: NDArray[np.uint8], pixel: float, spacing: float, seed: int, displaced: str) -> Stack:
    """Cut a random stack from a volume whose slices are `spacing` pixels apart; see `DISPLACED`."""
    rng = np.random.default_rng(seed)
    step = int(rng.integers(1, max(min(int(10 // spacing), len(volume) // 8), 1) + 1))
    count = min(len(volume) // step, int(rng.integers(5, 25)))
    side = int(rng.integers(96, min(*volume.shape[1:], 512) + 1))
    z, y, x = rng.integers(np.subtract(volume.shape, (count * step, side, side)) + 1)
    slabs = volume[z : z + count * step, y : y + side, x : x + side].reshape(count, step, side, side)
    is_thin = rng.random() < 0.5
    slices = slabs[:, 0].astype(np.float32) if is_thin else slabs.mean(1, np.float32)
    block_face = Instrument.fib_sem if is_thin else Instrument.sbf_sem
    instrument = [block_face, block_face, Instrument.serial_sections, None][rng.integers(4)]
    zoom = min(int(rng.choice([1, 1, 1, 1, 2, 3])), int(MAXIMUM_FACTOR // (step * spacing)))
    noise = rng.choice([0, 0, 0.2, 0.5]) * slices.std()

    jolts = _jolts(count, side, displaced, rng)
    corners = jolts.max(0) - jolts
    height, width = side - np.ptp(jolts, axis=0)
    fields = [image[y:, x:][:height, :width] for image, (y, x) in zip(slices, corners, strict=True)]
    slices = np.stack(
        [cv2.resize(each, None, fx=zoom, fy=zoom, interpolation=cv2.INTER_CUBIC) for each in fields]
    )
    slices += noise * rng.standard_normal(slices.shape, np.float32)
    source = ArraySource(to_uint8(slices))
    source.voxel_size = (step * spacing * pixel, pixel / zoom, pixel / zoom)
    return Stack(source, step * spacing * zoom, zoom, instrument, zoom * jolts)


def _jolts(count: int, side: int, displaced: str, rng: np.random.Generator) -> NDArray[np.int64]:
    """Return the displacements (z, 2) of some slices, which must stay within a square of a `side`."""
    jolts = np.zeros((count, 2), np.int64)
    if displaced == "none":
        return jolts
    number = 1 if displaced == "one" else rng.integers(1, count // 3 + 1)
    sizes = [side * share / (1 + share) for share in FAR_JOLT] if displaced == "one" else JOLT
    for z in rng.choice(count, number, replace=False):
        angle = rng.uniform(0, 2 * np.pi)
        jolts[z] = np.rint(rng.uniform(*sizes) * np.array([np.sin(angle), np.cos(angle)]))
    return jolts


def outcome_of(stack: Stack) -> Outcome:
    """Align a stack as its instrument would, and compare the result with its jolts."""
    alignment = estimate_alignment(
        stack.source, stack.spacing, any_angle=searches_large_rotations(stack.instrument)
    )
    transforms = alignment.transforms
    is_jolted = np.asarray(stack.jolts.any(1))
    moves = [transforms.max_displacement(z) for z in transforms.moved if not is_jolted[z]]
    errors = [
        float(np.hypot(*transforms.displacement(z).mean((1, 2)) - stack.jolts[z])) / stack.zoom
        for z in np.flatnonzero(is_jolted).tolist()
    ]
    return Outcome(bool(moves), max(moves, default=0) > stack.spacing, bool(alignment.warnings), errors)


def main(
    volumes: Sequence[Path],
    *,
    pixels: Sequence[float] = (),
    spacings: Sequence[float] = (),
    count: int = 50,
    seed: int = 0,
) -> None:
    table = Table("volume", "displaced slices", "stacks", "harmed", "badly", "warned", "error (pixels)")
    sizes = zip(pixels or [10] * len(volumes), spacings or [1] * len(volumes), strict=True)
    for path, (pixel, spacing) in zip(volumes, sizes, strict=True):
        volume = tifffile.imread(path)
        for displaced in DISPLACED:
            outcomes = [outcome_of(draw(volume, pixel, spacing, seed + n, displaced)) for n in range(count)]
            table.row(
                path.stem,
                displaced,
                count,
                sum(each.is_harmed for each in outcomes),
                sum(each.is_badly_harmed for each in outcomes),
                sum(each.has_warning for each in outcomes),
                float(np.median([error for each in outcomes for error in each.errors] or [0])),
            )
