"""PNG, JPEG and other common formats, read by Pillow, or by imagecodecs where Pillow would lose bit depth.

Conventions
-----------
* The format is identified by the first bytes, whatever the name. The Exif orientation is honoured.
* JPEG and other lossy formats lose detail that a network would learn, so they are read with a warning.
* The pixel size comes from the text file that TESCAN, JEOL or Hitachi write beside a picture. Dots per inch
  are ignored, because they refer to printing.
"""

import io
import re
import struct
from collections.abc import Callable, Sequence
from functools import partial
from math import prod
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.voxels import LazyVoxels
from emdiffuse.readers.contents import (
    Axis,
    FileImage,
    Index,
    Level,
    Location,
    format_shape,
    single_level_image,
)
from emdiffuse.readers.flat import read_head
from emdiffuse.readers.formats.tiff_transform import PixelTransform
from emdiffuse.readers.formats.vendors import sidecar_metadata
from emdiffuse.readers.reasons import ReadFailure, read_errors, warn_once
from emdiffuse.stores.placement import PLACEMENT_ATTRIBUTE

SIGNATURES = (
    b"\x89PNG", b"\xff\xd8\xff", b"BM", b"GIF8", b"RIFF", b"\0\0\0\x0cjP", b"\xff\x4f\xff\x51", b"P5", b"P2",
)  # fmt: skip
"""First bytes of PNG, JPEG, BMP, GIF, WebP, JPEG 2000 (file and codestream) and PGM (binary and text)."""
JPEG_2000_SIGNATURE = b"\xff\x4f\xff\x51"
"""First bytes of a codestream, which states size, channels and depth."""
LOSSY_FORMATS = ("JPEG", "WEBP", "JPEG2000")
DTYPE_BY_MODE = {
    "1": "uint8",
    "L": "uint8",
    "I;16": "uint16",
    "I;16B": "uint16",
    "I": "int32",
    "F": "float32",
}
SAMPLES_BY_MODE = {"P": 3, "RGB": 3, "RGBA": 4, "LA": 2}
"""Samples per pixel of Pillow's modes that have several; a palette counts as colour."""
ORIENTATION_TAG = 0x0112
"""The Exif tag that says how a picture is to be rotated or mirrored."""
MAX_PIXELS_PER_BYTE = 40_000
"""Most pixels that a header may state per byte of the file; even a blank image in Zstandard has fewer."""
MAX_UNCHECKED_PIXELS = 2**26
"""Number of pixels up to which that ratio is not checked."""
_PGM_HEADER = re.compile(rb"P([25])(?:\s+|#[^\n]*\n)+(\d+)(?:\s+|#[^\n]*\n)+(\d+)(?:\s+|#[^\n]*\n)+(\d+)\s")
"""The variant (2 for text, 5 for binary), width, height and maximum value, between spaces or comments."""
Decoder = Callable[[bytes], NDArray[Any]]


def is_picture(location: Location) -> bool:
    """Return whether a file is in one of these formats, by its first bytes."""
    content = location.content
    if content is None:
        with read_errors(location.name, "image"):
            content = read_head(location.file, 16)
    return content[8:12] == b"WEBP" if content.startswith(b"RIFF") else content.startswith(SIGNATURES)


def warn_of_lossy_format(file: Path, kind: str) -> None:
    """Warn once per folder about lossy compression."""
    message = "%s: %s loses detail that cannot be restored; use the original if there is one"
    warn_once(message, file, kind, once_for=(file.parent, kind))


def images(location: Location) -> list[FileImage]:
    """Return the picture; real colour is refused when it is read."""
    import imagecodecs
    from PIL import Image as Pillow

    prefix = location.content or read_head(location.file, 2**16)
    # JPEG 2000 and PGM are described by their own headers, and all other formats by Pillow.
    start = prefix.find(JPEG_2000_SIGNATURE)
    if start >= 0 and prefix.startswith((JPEG_2000_SIGNATURE, b"\0\0\0\x0cjP")):
        warn_of_lossy_format(location.file, "JPEG 2000")
        # The SIZ segment has the bounds of the image, four numbers about its tiles, and the samples.
        right, bottom, left, top, *_, samples, depth = struct.unpack_from(">8IHB", prefix, start + 8)
        # The highest bit of `depth` marks signed values, and the others hold the number of bits minus 1.
        is_signed = depth & 128
        bits = (depth & 127) + 1
        dtype = np.dtype(f"{'i' if is_signed else 'u'}{1 if bits <= 8 else 2}")
        return _single_image(
            location, imagecodecs.jpeg2k_decode, (bottom - top, right - left), samples, dtype
        )
    header = _PGM_HEADER.match(prefix)
    if header is not None:
        return _pgm_image(location, header)
    Pillow.MAX_IMAGE_PIXELS = None  # a micrograph may be large
    with Pillow.open(location.file if location.content is None else io.BytesIO(location.content)) as picture:
        mode = picture.mode
        size = picture.size[::-1]
        format_name = str(picture.format)
        require_plausible_shape(size, location.file.stat().st_size)  # before `getexif`, which decodes a PNG
        raw_mode = str(picture.tile[0][3]) if picture.tile else ""  # the stored layout, such as "RGB;16B"
        frame_count = getattr(picture, "n_frames", 1)
        orientation = picture.getexif().get(ORIENTATION_TAG, 1)
        # One grey value may be transparent, for which imagecodecs adds an alpha channel.
        has_transparency = "transparency" in picture.info
        placement = picture.info.get(PLACEMENT_ATTRIBUTE)
    if frame_count > 1:
        raise ReadFailure(f"this is a movie of {frame_count} images; save them as TIFF")
    if format_name in LOSSY_FORMATS:
        warn_of_lossy_format(location.file, format_name)
    # Pillow would reduce a 16-bit PNG with colours or an alpha channel to 8 bits.
    if format_name == "PNG" and ";16" in raw_mode:
        samples = SAMPLES_BY_MODE.get(raw_mode.partition(";")[0], 1)
        if has_transparency:
            samples += 1
        return _single_image(
            location, imagecodecs.png_decode, size, samples, np.uint16, orientation, placement
        )
    if mode not in DTYPE_BY_MODE and mode not in SAMPLES_BY_MODE:
        raise ReadFailure(f"an image of mode {mode} is not a single grayscale channel; convert it")
    keep_indices = location.labels and mode == "P"  # in a palette image, the indices are the labels
    decode = partial(_decode_with_pillow, keep_indices=keep_indices)
    samples = 1 if keep_indices else SAMPLES_BY_MODE.get(mode, 1)
    return _single_image(
        location, decode, size, samples, DTYPE_BY_MODE.get(mode, "uint8"), orientation, placement
    )


def require_plausible_shape(shape: Sequence[int], file_bytes: int) -> None:
    """Refuse a header that states more pixels than a file of this size can hold, before decoding."""
    if prod(shape) > max(MAX_UNCHECKED_PIXELS, MAX_PIXELS_PER_BYTE * file_bytes):
        raise ReadFailure(
            f"its header states {format_shape(shape)} pixels, but the file has only {file_bytes} bytes; "
            "it is damaged or truncated, so copy or export it again"
        )


def _single_image(
    location: Location,
    decode: Decoder,
    size: Sequence[int],
    samples: int,
    dtype: Any,
    orientation: int = 1,
    placement: Any = None,
) -> list[FileImage]:
    """Return an image with the axes (y, x) or (s, y, x), which is decoded at each read.

    * size: stored rows and columns.
    * samples: number of samples per pixel.
    * orientation: the Exif orientation.
    """
    require_plausible_shape(size, location.file.stat().st_size)
    transform = PixelTransform(orientation=orientation)

    def read(part: Index) -> NDArray[Any]:
        values = decode(location.file.read_bytes() if location.content is None else location.content)
        return transform.apply(values if values.ndim == 2 else np.moveaxis(values, -1, 0))[part]

    rows, columns = size
    plane = (columns, rows) if transform.transposed else (rows, columns)
    shape = (samples, *plane) if samples > 1 else plane
    array = LazyVoxels(shape, np.dtype(dtype), read)
    pixel_height, pixel_width, bar = sidecar_metadata(location.file, columns, rows)
    if transform.transposed:
        pixel_height, pixel_width = pixel_width, pixel_height
    axes = [Axis("s"), Axis("y", pixel_height, "nm"), Axis("x", pixel_width, "nm")][-len(shape) :]
    return [single_level_image(Level(array, axes, shape, bar=bar or 0), placement=placement)]


def _decode_with_pillow(content: bytes, keep_indices: bool) -> NDArray[Any]:
    """Decode a picture; a palette is applied unless `keep_indices` is set."""
    from PIL import Image as Pillow

    with Pillow.open(io.BytesIO(content)) as picture:
        return np.asarray(picture.convert("RGB") if picture.mode == "P" and not keep_indices else picture)


def _pgm_image(location: Location, header: re.Match[bytes]) -> list[FileImage]:
    """Return a portable graymap, whose values Pillow would stretch to the range of their type."""
    width, height, max_value = (int(n) for n in header.groups()[1:])
    stored = np.dtype("u1" if max_value < 256 else ">u2")

    def decode(content: bytes) -> NDArray[Any]:
        is_ascii = header[1] == b"2"
        pixels = content[header.end() :]
        values = (
            np.array(pixels.split(), stored) if is_ascii else np.frombuffer(pixels, stored, width * height)
        )
        return values.reshape(height, width).astype(stored.newbyteorder("="))

    return _single_image(location, decode, (height, width), samples=1, dtype=stored.newbyteorder("="))
