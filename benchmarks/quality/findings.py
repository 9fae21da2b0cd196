"""How often a blur or more noise is found in real stacks.

    python -m benchmarks findings STACK.tif ...

The defects are added to the first 20 slices of each stack, which is then converted. Each counts as found if
there is exactly one finding of blur or noise, and that is about the right slices.
"""

import logging
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import cv2
import numpy as np
import tifffile
from numpy.typing import NDArray

from benchmarks.support.data import acquired, temporary_folder
from benchmarks.support.tables import Table
from emdiffuse.stores.volume import open_volume

DEFECTS = {
    "one slice, blur 2": (range(9, 10), 2.0, 5),
    "one slice, blur 4": (range(9, 10), 4.0, 5),
    "second half, blur 3": (range(10, 20), 3.0, 5),
    "one slice, noise 40": (range(9, 10), 0.1, 40),
}
"""The slices, the sigma of their blur in pixels, and that of the noise which is added after it."""


def is_found(stack: NDArray[Any], slices: range, blur: float, noise: float) -> bool:
    """Add a defect to a stack, and return whether it is found."""
    stack = stack[:20, :256, :256].astype(np.float32)
    for z in slices:
        stack[z] = np.random.default_rng(z).normal(cv2.GaussianBlur(stack[z], (0, 0), blur), noise)
    with temporary_folder() as folder:
        store = acquired(stack, folder / "stack.ome.zarr", (10, 10, 10), workers=1)
        findings = open_volume(store).facts.findings or ()
    return [finding.slices for finding in findings if finding.kind in ("blurred", "noisy")] == [slices]


def main(stacks: Sequence[Path]) -> None:
    logging.getLogger("emdiffuse").setLevel(logging.ERROR)
    table = Table("stack", *DEFECTS)
    for path in stacks:
        stack = tifffile.imread(path)
        found = ["found" if is_found(stack, *defect) else "missed" for defect in DEFECTS.values()]
        table.row(path.stem, *found)
