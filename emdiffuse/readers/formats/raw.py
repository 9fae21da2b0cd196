"""Headerless pixels, whose shape and type the user states with `raw`.

Without a stated byte order, pixels that make sense only in the other one are refused. Fiji writes big-endian
files.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.readers.contents import Axis, Image, Level, Location, image_of, times
from emdiffuse.readers.flat import MappedArray, bytes_of
from emdiffuse.readers.reasons import Reason

SAMPLE = 2**18
"""Number of pixels by which the byte order is checked."""
ROUGHNESS_RATIO = 4
"""Bytes are swapped if the high byte varies this many times more between neighbours than the low byte."""
INTENSITIES = 1e-12, 1e12
"""Range of plausible floating-point values."""


def images(location: Location) -> list[Image]:
    """Return the image of a headerless file."""
    raw = location.raw
    if raw is None:
        raise Reason(
            "a headerless file does not state its shape; give `raw: {shape: [z, y, x], dtype: uint8}`"
        )
    if not location.file.is_file():
        raise Reason("`raw` describes a headerless file, but this is not a file; remove it")
    stored = np.dtype(raw.dtype).newbyteorder("<" if raw.byte_order == "little" else ">")
    array = MappedArray(bytes_of(location), raw.shape, stored, raw.offset)
    if array.available != array.needed:
        raise Reason(
            f"`raw` states {times(raw.shape)} pixels of {raw.dtype} after {raw.offset} bytes, which makes "
            f"{array.needed} bytes, but the file has {array.available}; correct `raw`"
        )
    if "byte_order" not in raw.model_fields_set:
        *slices, rows, columns = raw.shape
        middle = (slice(n // 2, n // 2 + 1) for n in slices)
        if is_swapped(array[(*middle, slice(0, min(rows, max(2, SAMPLE // columns))), slice(0, columns))]):
            raise Reason(
                "its pixels are an image only in the other byte order; state `byte_order: big` in `raw`, or "
                "`little` if they are right as they are"
            )
    return [image_of(Level(array, [Axis()] * len(raw.shape)))]


def is_swapped(values: NDArray[Any]) -> bool:
    """Return whether pixels make sense only with their bytes in reverse order."""
    flat = values.ravel()
    if flat.dtype.kind == "f":
        low, high = INTENSITIES
        read, swapped = (
            np.mean((size == 0) | ((size > low) & (size < high)))
            for size in (np.abs(flat), np.abs(flat.byteswap()))
        )
        return bool(read < 0.5 and swapped == 1)
    little = flat.astype(flat.dtype.newbyteorder("<")).view(np.uint8).reshape(flat.size, -1)
    steps = np.diff(little[:, [0, -1]], axis=0)  # of bytes, where 255 is a neighbour of 0
    lowest, highest = np.minimum(steps, -steps).mean(0)
    return bool(lowest * ROUGHNESS_RATIO < highest)
