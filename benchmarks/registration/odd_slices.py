"""Detection of odd slices in real volumes.

    python -m benchmarks odd_slices MEDULLA.tif:1,4,6 HEMIBRAIN.tif:1,4

After the colon are the steps between the slices that are kept. Each trial takes up to 12 slices of a random
field, adds Gaussian noise, and puts in one defect. Outcomes: correct (exactly the affected slices, with the
right cause), warned (named without a cause), missed, false (a warning names an intact slice), and harmful
(an intact slice is inverted or left out).
"""

from collections import Counter, defaultdict
from collections.abc import Sequence
from itertools import product
from typing import Annotated, Any

import cv2
import numpy as np
import tifffile
from numpy.typing import NDArray

from benchmarks.support.tables import Table
from emdiffuse.acquisition.defects.screening import classify_slices
from emdiffuse.readers.arrays import ArraySource

DEFECTS = (
    "inverted, to the end",
    "inverted, one",
    "repeated",
    "magnified, centred",
    "magnified, off centre",
    "partly empty",
    "blank",
)
OUTCOMES = ("correct", "warned", "missed", "false", "harmful")
CONDITIONS = ((240, 5), (240, 30), (96, 5))
"""Maximum side of the field in pixels, and added noise in grey levels."""


def damage(stack: NDArray[Any], defect: str, noise: float, rng: np.random.Generator) -> tuple[int, ...]:
    """Put a defect and noise into a float stack (z, y, x), and return the affected slices."""
    depth, side, _ = stack.shape
    z = int(rng.integers(depth // 2 + 1, depth - 1))
    zs: tuple[int, ...] = (z,)
    if defect.startswith("inverted"):
        zs = tuple(range(z, depth)) if "end" in defect else zs
        stack[list(zs)] = 255 - stack[list(zs)]
    elif defect == "repeated":
        stack[z:] = stack[z - 1 : -1].copy()
    elif defect.startswith("magnified"):
        zs = tuple(range(z - rng.integers(3), z + 1))
        size = round(side / rng.choice([1.25, 1.5, 2]))
        first = (side - size) // 2 if "centred" in defect else 0
        for z in zs:
            stack[z] = cv2.resize(stack[z, first : first + size, first : first + size], (side, side))
    elif defect == "blank":
        stack[z] = 20
    stack += rng.normal(0, noise, stack.shape)
    if defect == "partly empty":
        stack[z, round(side * rng.uniform(0.3, 0.7)) :] = 0
    return zs


def trial(volume: NDArray[Any], defect: str, side: int, noise: float, rng: np.random.Generator) -> str:
    """Return the outcome for one random field."""
    side = min(side, *volume.shape[1:])
    room = np.subtract(volume.shape, (12, side, side))
    last_corner = np.maximum(room, 0)
    z, y, x = rng.integers(last_corner + 1)
    stack = volume[z : z + 12, y : y + side, x : x + side].astype(np.float32)
    affected = damage(stack, defect, noise, rng)
    odd, _ = classify_slices(ArraySource(stack))
    named = {"inverted": odd.inverted, **odd.unusable}
    if set().union(*named.values()) - set(affected):
        return "harmful"
    if set(odd.unmatched) - set(affected):
        return "false"
    if named.get(defect.split(",")[0], ()) == affected:
        return "correct"
    return "warned" if odd.unmatched else "missed"


def main(volumes: Annotated[Sequence[str], "FILE:STEPS"], *, trials: int = 3, seed: int = 0) -> None:
    rng = np.random.default_rng(seed)
    counts: dict[Any, Counter[str]] = defaultdict(Counter)
    for file, _, steps in (text.rpartition(":") for text in volumes):
        volume = tifffile.imread(file)
        for step, defect, condition in product(steps.split(","), DEFECTS, CONDITIONS * trials):
            side, noise = condition
            counts[defect, condition][trial(volume[:: int(step)], defect, side, noise, rng)] += 1
    table = Table(" / ".join(OUTCOMES), *(f"{side} px, noise {noise}" for side, noise in CONDITIONS))
    for defect in DEFECTS:
        cells = (counts[defect, condition] for condition in CONDITIONS)
        table.row(defect, *(" / ".join(str(cell[outcome]) for outcome in OUTCOMES) for cell in cells))
