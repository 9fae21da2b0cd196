"""PSNR of a restoration after `--align`, compared with a stack that never moved.

    python -m benchmarks aligned_restoration VOLUME.tif ... [--model vemdiffuse] [--tiles 3]

The volumes are isotropic TIFFs (z, y, x), whose fields lie side by side as in `stack_alignment`. Every 6th
slice is kept, once as it is and once displaced by up to 7 pixels; the model fills the gaps. The result is
compared with the truth inside the fields: as it is, and with every slice shifted onto the truth, because slow
drift is indistinguishable from oblique tissue.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import cv2
import numpy as np
import tifffile
from numpy.typing import NDArray

import emdiffuse
from benchmarks.registration.stack_alignment import MARGIN, Fields, fields_of, side_by_side
from benchmarks.support.tables import Table
from emdiffuse.imaging.warping import identity_map, warp

SPACING, DEPTH, SIDE = 6, 9, 220
Slices = NDArray[np.uint8]


def shown(fields: list[Slices], z: int, shift: NDArray[np.int64]) -> Slices:
    """Return a slice of the fields side by side, displaced by a shift (y, x)."""
    whole = round(len(fields) ** 0.5) * SIDE
    at: Fields = identity_map((whole, whole)).astype(float) + shift[:, None, None]
    return np.asarray(np.rint(side_by_side([field[z] for field in fields], at, SIDE)), np.uint8)


def onto(truth: NDArray[np.float32], restored: NDArray[np.float32]) -> NDArray[np.float32]:
    """Return a restored slice shifted onto the true one."""
    criteria = (cv2.TERM_CRITERIA_COUNT | cv2.TERM_CRITERIA_EPS, 50, 1e-5)
    start = np.eye(2, 3, dtype=np.float32)
    _, transform = cv2.findTransformECC(truth, restored, start, cv2.MOTION_TRANSLATION, criteria, None, 5)  # type: ignore[call-overload]
    return warp(restored, identity_map(truth.shape) + transform[::-1, 2, None, None])


def main(
    volumes: Sequence[Path],
    *,
    model: str = "vemdiffuse",
    tiles: Annotated[int, "fields along each side of a slice"] = 3,
) -> None:
    fields = fields_of([tifffile.imread(path) for path in volumes], 1, tiles, SPACING * (DEPTH - 1) + 1)
    still = np.zeros((DEPTH, 2), np.int64)
    moves = np.random.default_rng(3).integers(-7, 8, still.shape)
    gaps = [z for z in range(SPACING * (DEPTH - 1)) if z % SPACING]
    truth = [shown(fields, z, still[0]).astype(np.float32) for z in gaps]
    inside = np.zeros((SIDE, SIDE), bool)
    inside[MARGIN:-MARGIN, MARGIN:-MARGIN] = True
    inside = np.tile(inside, (tiles, tiles))
    table = Table("stack", "PSNR", "shifted onto the truth")
    for name, shifts in (("still", still), ("aligned", moves)):
        stack = np.stack([shown(fields, SPACING * z, shift) for z, shift in enumerate(shifts)])
        size = (10.0 * SPACING, 10.0, 10.0)
        restored = emdiffuse.restore(stack, model, voxel_size=size, align=name == "aligned")
        slices = [np.asarray(restored[z], np.float32) for z in gaps]
        errors = [
            np.mean(
                [
                    np.mean((plane - true_plane)[inside] ** 2)
                    for plane, true_plane in zip(shifted, truth, strict=True)
                ]
            )
            for shifted in (slices, [onto(*pair) for pair in zip(truth, slices, strict=True)])
        ]
        table.row(name, *(10 * np.log10(255**2 / error) for error in errors))
