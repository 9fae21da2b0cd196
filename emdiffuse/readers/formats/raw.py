"""Headerless pixels, whose shape and type the user states with `raw`.

Without a stated byte order, pixels that make sense only in the other one are refused. Fiji writes big-endian
files.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.readers.contents import Axis, FileImage, Level, Location, format_shape, single_level_image
from emdiffuse.readers.flat import MappedArray, uncompressed_file
from emdiffuse.readers.reasons import ReadFailure

SAMPLE_PIXELS = 2**18
"""Number of pixels by which the byte order is checked."""
ROUGHNESS_RATIO = 4
"""Bytes are swapped if the high byte varies this many times more between neighbours than the low byte."""
PLAUSIBLE_FLOAT_RANGE = 1e-12, 1e12
"""Range of plausible floating-point values."""


def images(location: Location) -> list[FileImage]:
    """Return the image of a headerless file."""
    raw = location.raw
    if raw is None:
        raise ReadFailure(
            "a headerless file does not state its shape; give `raw: {shape: [z, y, x], dtype: uint8}`"
        )
    if not location.file.is_file():
        raise ReadFailure("`raw` describes a headerless file, but this is not a file; remove it")
    stored = np.dtype(raw.dtype).newbyteorder("<" if raw.byte_order == "little" else ">")
    array = MappedArray(uncompressed_file(location), raw.shape, stored, raw.offset)
    if array.available_bytes != array.needed_bytes:
        raise ReadFailure(
            f"`raw` states {format_shape(raw.shape)} pixels of {raw.dtype} after {raw.offset} bytes, which "
            f"makes {array.needed_bytes} bytes, but the file has {array.available_bytes}; correct `raw`"
        )
    if "byte_order" not in raw.model_fields_set:
        # Check the byte order on the first rows of the middle slice.
        *slices, rows, columns = raw.shape
        middle = (slice(n // 2, n // 2 + 1) for n in slices)
        sampled_rows = min(rows, max(2, SAMPLE_PIXELS // columns))
        if is_byte_swapped(array[(*middle, slice(0, sampled_rows), slice(0, columns))]):
            raise ReadFailure(
                "its pixels are an image only in the other byte order; state `byte_order: big` in `raw`, or "
                "`little` if they are right as they are"
            )
    return [single_level_image(Level(array, [Axis()] * len(raw.shape)))]


def is_byte_swapped(values: NDArray[Any]) -> bool:
    """Return whether pixels make sense only with their bytes in reverse order."""
    flat = values.ravel()
    if flat.dtype.kind == "f":
        # Compare the fractions of plausible values in both byte orders.
        low, high = PLAUSIBLE_FLOAT_RANGE
        plausible_as_read, plausible_if_swapped = (
            np.mean((magnitude == 0) | ((magnitude > low) & (magnitude < high)))
            for magnitude in (np.abs(flat), np.abs(flat.byteswap()))
        )
        return bool(plausible_as_read < 0.5 and plausible_if_swapped == 1)
    # In an image, the low byte varies more between neighbours than the high byte.
    little_endian = flat.astype(flat.dtype.newbyteorder("<"))
    pixel_bytes = little_endian.view(np.uint8).reshape(flat.size, -1)  # (pixel, byte), the low byte first
    # Differences of uint8 wrap around, so the smaller of d and -d is a distance in which 255 is next to 0.
    steps = np.diff(pixel_bytes[:, [0, -1]], axis=0)
    low_byte_roughness, high_byte_roughness = np.minimum(steps, -steps).mean(axis=0)
    return bool(low_byte_roughness * ROUGHNESS_RATIO < high_byte_roughness)
