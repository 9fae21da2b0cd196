"""Write Neuroglancer precomputed volumes, which CloudVolume, igneous and webknossos read too.

Conventions
-----------
* Every level becomes a scale; the axes are (x, y, z), and the resolution is in nanometers.
* ``voxel_offset`` is the corner of the first voxel, rounded to whole voxels of level 0. Each level can only
  start at a whole voxel of its own, so coarser levels are averaged on that grid to stay registered with it.
* That rounding would shift raw data and their restoration by different amounts, as their voxels differ. A
  result is therefore shifted as its raw data would be, so that all layers made from the same data overlay.
* Chunks are uncompressed, 64 voxels a side; a web server may compress them in transit.
"""

import json
from collections.abc import Sequence
from math import floor
from pathlib import Path
from typing import Any

import numpy as np
import tensorstore as ts

from emdiffuse.imaging.voxels import Voxels
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.array import kvstore_spec
from emdiffuse.stores.placement import PLACEMENT_ATTRIBUTE
from emdiffuse.writers.levels import Scale, write_levels
from emdiffuse.writers.output_image import OutputImage

CHUNK_SIDE = 64
"""Side of a chunk, in voxels."""
DTYPES = ("uint8", "int8", "uint16", "int16", "uint32", "int32", "uint64", "float32")
SEGMENTATION_DTYPES = ("uint16", "uint32", "int32", "uint64")
"""Types of labels that are declared as a segmentation; 8-bit masks are commonly shown as images."""


def write_precomputed(folder: Path, image: OutputImage, destination: Path) -> None:
    """Write an image as precomputed into an empty folder."""
    z, y, x = image.voxel_size
    if y is None or x is None:
        raise DataError(f"{destination}: precomputed needs the voxel size, which the source does not state")
    size = (z or x, y, x)
    dtype = image.voxels.dtype
    if dtype.name not in DTYPES:
        raise DataError(
            f"{destination}: precomputed does not support {dtype}; convert it to {', '.join(DTYPES)}"
        )
    offset = _voxel_offset(image, size, destination)

    def create(number: int, source: Voxels, scale: Scale) -> Any:
        resolution = [side * step for side, step in zip(size, scale, strict=True)]
        level_offset = [first // factor for first, factor in zip(offset, scale, strict=True)]
        spec = {
            "driver": "neuroglancer_precomputed",
            "kvstore": kvstore_spec(folder),
            "store_data_equal_to_fill_value": True,  # readers take an omitted chunk for a lost one
            "multiscale_metadata": {
                "data_type": dtype.name,
                "num_channels": 1,
                "type": "segmentation"
                if image.has_object_ids and dtype.name in SEGMENTATION_DTYPES
                else "image",
            },
            "scale_metadata": {
                "size": list(source.shape[::-1]),
                "resolution": resolution[::-1],
                "voxel_offset": level_offset[::-1],
                "chunk_size": [CHUNK_SIDE] * 3,
                "encoding": "raw",
            },
        }
        store = ts.open(spec, create=True, open=True).result()
        # Drop the channel axis, turn (x, y, z) into (z, y, x), and let the indices start at 0.
        return store[..., 0].T.translate_to[0]

    write_levels(image, create, destination, offset)
    info = json.loads((folder / "info").read_text(encoding="utf-8"))
    extra_info = {"description": image.history, PLACEMENT_ATTRIBUTE: json.loads(image.record or "null")}
    write_json(folder / "info", info | {key: value for key, value in extra_info.items() if value})


def _voxel_offset(image: OutputImage, size: Sequence[float], destination: Path) -> list[int]:
    """Return the voxel of the format's grid that contains the centre of the first voxel."""
    origin = _origin_on_snapped_raw_grid(image, size)
    offset = [_voxel_at(centre, side) for centre, side in zip(origin, size, strict=True)]
    shift = (offset[0] + 0.5) * size[0] - image.origin[0]  # along z, in nanometers
    if abs(shift) > min(size):
        logger.warning(
            "%s: precomputed can only start at a whole slice of the raw data, so the volume moves by %.3g nm "
            "along z; overlay it only with other precomputed volumes",
            destination,
            shift,
        )
    return offset


def _origin_on_snapped_raw_grid(image: OutputImage, size: Sequence[float]) -> Sequence[float]:
    """Return the origin of an image once its raw data have been moved onto whole voxels."""
    if image.placement is None:
        return image.origin
    raw = image.placement.raw
    # Snap the origin of the raw data to the centre of a voxel, and follow it to the grid of the image.
    axes = zip(raw.origin, raw.voxel_size, strict=True)
    snapped = [(_voxel_at(centre, side) + 0.5) * side if side else centre for centre, side in axes]
    grid = image.placement.but(raw=raw.but(origin=snapped)).grids[-1]

    # An image within half a voxel of that grid, as one read from a precomputed volume is, takes its origin.
    # Along any other axis, the image is shifted by as much as the raw data were.
    is_on_grid = np.abs(np.subtract(image.origin, grid.origin)) <= 0.501 * np.array(size)
    return np.where(is_on_grid, grid.origin, np.add(image.origin, snapped) - raw.origin).tolist()


def _voxel_at(position: float, side: float) -> int:
    """Return the index of the voxel that contains a position, with a tolerance for rounding errors."""
    return floor(position / side + 1e-3)
