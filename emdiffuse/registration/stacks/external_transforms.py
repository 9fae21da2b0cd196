"""Read transforms from our own files, from TrakEM2 projects and from SOFIMA coordinate maps.

* A TrakEM2 project must have one patch per layer and only affine transforms. Its matrices map the slice to
  the aligned stack, with the origin at the upper left corner of a pixel.
* A SOFIMA map is an ``.npy`` array (2, z, rows, columns) of displacements (x, y) in pixels on a regular grid.
"""

from __future__ import annotations

import json
import re
from pathlib import Path

import numpy as np

from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.transforms import Transforms, from_entries, on_common_grid

MAX_BYTES = 2**28
"""Size limit for the file of another program."""
_LAYER = re.compile(r"<t2_layer\b(.*?)</t2_layer>", re.S)
_PATCH = re.compile(r"<t2_patch\b([^>]*)>", re.S)
_MATRIX = re.compile(r'transform="matrix\(([^)"]*)\)"')


def read_transforms(path: Path, shape: tuple[int, int, int]) -> Transforms:
    """Read transforms of emdiffuse, TrakEM2 (``.xml``) or SOFIMA (``.npy``) for a stack of a shape."""
    if not path.is_file():
        raise DataError(f"{path}: there is no such file of transforms")
    if path.suffix.lower() not in (".xml", ".npy"):
        try:
            content = json.loads(path.read_text(encoding="utf-8"))
        except (ValueError, RecursionError):
            raise DataError(f"{path}: not readable as JSON; write the transforms again") from None
        return from_entries(path, content, shape)
    if path.stat().st_size > MAX_BYTES:
        raise DataError(f"{path}: too large for a file of transforms")
    return _trakem2(path, shape) if path.suffix.lower() == ".xml" else _sofima(path, shape)


def _trakem2(path: Path, shape: tuple[int, int, int]) -> Transforms:
    text = path.read_text(encoding="utf-8", errors="replace")
    if "ict_transform" in text:
        raise DataError(f"{path}: has nonlinear transforms; export the aligned images from TrakEM2 instead")
    layers = [_PATCH.findall(layer) for layer in _LAYER.findall(text)]
    if len(layers) != shape[0] or any(len(patches) != 1 for patches in layers):
        raise DataError(f"{path}: expected {shape[0]} layers with one image each; assemble mosaics first")
    result = Transforms.still(shape[0], (shape[1], shape[2]))
    corner = np.array([[1, 0, 0.5], [0, 1, 0.5], [0, 0, 1]])  # from pixel centres to their corners
    for z, (patch,) in enumerate(layers):
        numbers = _MATRIX.search(patch)
        try:
            a, b, c, d, e, f = (float(number) for number in numbers[1].split(",")) if numbers else [0.0]
            forward = np.array([[a, c, e], [b, d, f], [0, 0, 1]])
            result.matrices[z] = np.linalg.inv(corner) @ np.linalg.inv(forward) @ corner
        except (ValueError, np.linalg.LinAlgError):
            raise DataError(f"{path}: the image of layer {z} has no valid matrix") from None
    return result


def _sofima(path: Path, shape: tuple[int, int, int]) -> Transforms:
    try:
        values = np.load(path, allow_pickle=False)
    except (ValueError, EOFError):
        raise DataError(f"{path}: not an array that numpy can read") from None
    if values.ndim != 4 or values.shape[:2] != (2, shape[0]) or min(values.shape[2:]) < 2:
        raise DataError(
            f"{path}: expected a coordinate map (2, {shape[0]}, rows, columns), not {values.shape}"
        )
    if not np.isfinite(values).all():
        raise DataError(f"{path}: has grid points without a position (NaN); fill them with SOFIMA first")
    bends = values[::-1].transpose(1, 0, 2, 3).astype(np.float32)
    still = Transforms.still(shape[0], (shape[1], shape[2]))
    return Transforms(still.size, still.matrices, on_common_grid(list(bends)), still.order)
