"""PNG, JPEG and other common image formats: imagecodecs where Pillow loses depth, Pillow for all others.

Conventions
-----------
* The format is identified by the first bytes, whatever the name. The Exif orientation is honoured.
* JPEG and other lossy formats lose detail that a network would learn, so they are read with a warning.
* The pixel size is that of the text that TESCAN, JEOL or Hitachi write beside a picture; dots per inch refer
  to printing.
"""

from __future__ import annotations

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
from emdiffuse.readers.contents import Axis, Image, Index, Level, Location, image_of, times
from emdiffuse.readers.flat import head
from emdiffuse.readers.formats.tiff_transform import PixelTransform
from emdiffuse.readers.formats.vendors import sidecar_metadata
from emdiffuse.readers.reasons import Reason, read_errors, warn_once
from emdiffuse.stores.placement import RECORD

SIGNATURES = (
    b"\x89PNG", b"\xff\xd8\xff", b"BM", b"GIF8", b"RIFF", b"\0\0\0\x0cjP", b"\xff\x4f\xff\x51", b"P5", b"P2",
)  # fmt: skip
JPEG_2000 = b"\xff\x4f\xff\x51"
"""First bytes of a codestream, which states size, channels and depth."""
LOSSY = ("JPEG", "WEBP", "JPEG2000")
MODES = {"1": "uint8", "L": "uint8", "I;16": "uint16", "I;16B": "uint16", "I": "int32", "F": "float32"}
SAMPLES = {"P": 3, "RGB": 3, "RGBA": 4, "LA": 2}
"""Samples per pixel of Pillow's modes that have several; a palette counts as colour."""
ORIENTATION = 0x0112
"""The Exif tag that says how a picture is to be rotated or mirrored."""
MAX_PIXELS_PER_BYTE = 40_000
"""More pixels per byte than a blank image in Zstandard has."""
ALWAYS_DECODED = 2**26
"""Size up to which that ratio is not checked."""
_PGM = re.compile(rb"P([25])(?:\s+|#[^\n]*\n)+(\d+)(?:\s+|#[^\n]*\n)+(\d+)(?:\s+|#[^\n]*\n)+(\d+)\s")
Decode = Callable[[bytes], NDArray[Any]]


def is_picture(location: Location) -> bool:
    """Return whether a file is in one of these formats, by its first bytes."""
    content = location.content
    if content is None:
        with read_errors(location.name, "image"):
            content = head(location.file, 16)
    return content[8:12] == b"WEBP" if content.startswith(b"RIFF") else content.startswith(SIGNATURES)


def warn_of_loss(file: Path, kind: str) -> None:
    """Warn once per folder about lossy compression."""
    message = "%s: %s loses detail that cannot be restored; use the original if there is one"
    warn_once(message, file, kind, once_for=(file.parent, kind))


def images(location: Location) -> list[Image]:
    """Return the picture; real colour is refused when it is read."""
    import imagecodecs
    from PIL import Image as Pillow

    prefix = location.content or head(location.file, 2**16)
    start = prefix.find(JPEG_2000)
    if start >= 0 and prefix.startswith((JPEG_2000, b"\0\0\0\x0cjP")):
        warn_of_loss(location.file, "JPEG 2000")
        right, bottom, left, top, *_, samples, depth = struct.unpack_from(">8IHB", prefix, start + 8)
        dtype = np.dtype(f"{'i' if depth & 128 else 'u'}{1 if (depth & 127) < 8 else 2}")
        return _single_image(
            location, imagecodecs.jpeg2k_decode, (bottom - top, right - left), samples, dtype
        )
    header = _PGM.match(prefix)
    if header is not None:
        return _portable(location, header)
    Pillow.MAX_IMAGE_PIXELS = None  # a micrograph may be large
    with Pillow.open(location.file if location.content is None else io.BytesIO(location.content)) as picture:
        mode = picture.mode
        size = picture.size[::-1]
        kind = str(picture.format)
        require_plausible(size, location.file.stat().st_size)  # before `getexif`, which decodes a PNG
        stored = str(picture.tile[0][3]) if picture.tile else ""
        frames = getattr(picture, "n_frames", 1)
        orientation = picture.getexif().get(ORIENTATION, 1)
        transparent = "transparency" in picture.info  # one grey value, which imagecodecs turns into an alpha
        placement = picture.info.get(RECORD)
    if frames > 1:
        raise Reason(f"this is a movie of {frames} images; save them as TIFF")
    if kind in LOSSY:
        warn_of_loss(location.file, kind)
    if kind == "PNG" and ";16" in stored:  # Pillow cuts colours and images with an alpha to 8 bits
        samples = SAMPLES.get(stored.partition(";")[0], 1) + transparent
        return _single_image(
            location, imagecodecs.png_decode, size, samples, np.uint16, orientation, placement
        )
    if mode not in MODES and mode not in SAMPLES:
        raise Reason(f"an image of mode {mode} is not a single grayscale channel; convert it")
    indices = location.labels and mode == "P"
    decode = partial(_decode_with_pillow, indices=indices)
    samples = 1 if indices else SAMPLES.get(mode, 1)
    return _single_image(location, decode, size, samples, MODES.get(mode, "uint8"), orientation, placement)


def require_plausible(size: Sequence[int], length: int) -> None:
    """Refuse a header that states more pixels than a file of `length` bytes can hold, before decoding."""
    if prod(size) > max(ALWAYS_DECODED, MAX_PIXELS_PER_BYTE * length):
        raise Reason(
            f"its header states {times(size)} pixels, but the file has only {length} bytes; it is damaged or "
            "truncated, so copy or export it again"
        )


def _single_image(
    location: Location,
    decode: Decode,
    size: Sequence[int],
    samples: int,
    dtype: Any,
    orientation: int = 1,
    placement: Any = None,
) -> list[Image]:
    """Return an image that is decoded at each read, with axes (y, x) or (s, y, x), given its orientation."""
    require_plausible(size, location.file.stat().st_size)
    transform = PixelTransform(orientation=orientation)

    def read(part: Index) -> NDArray[Any]:
        values = decode(location.file.read_bytes() if location.content is None else location.content)
        return transform.apply(values if values.ndim == 2 else np.moveaxis(values, -1, 0))[part]

    rows, columns = size
    plane = (columns, rows) if transform.transposed else (rows, columns)
    shape = (samples, *plane) if samples > 1 else plane
    array = LazyVoxels(shape, np.dtype(dtype), read)
    height, width, bar = sidecar_metadata(location.file, columns, rows)
    if transform.transposed:
        height, width = width, height
    axes = [Axis("s"), Axis("y", height, "nm"), Axis("x", width, "nm")][-len(shape) :]
    return [image_of(Level(array, axes, shape, bar=bar or 0), placement=placement)]


def _decode_with_pillow(content: bytes, indices: bool) -> NDArray[Any]:
    """Decode a picture; one with a palette gives its colours, or else its `indices`."""
    from PIL import Image as Pillow

    with Pillow.open(io.BytesIO(content)) as picture:
        return np.asarray(picture.convert("RGB") if picture.mode == "P" and not indices else picture)


def _portable(location: Location, header: re.Match[bytes]) -> list[Image]:
    """Return a portable graymap, whose values Pillow would stretch to the range of their type."""
    width, height, max_value = (int(n) for n in header.groups()[1:])
    stored = np.dtype("u1" if max_value < 256 else ">u2")

    def decode(content: bytes) -> NDArray[Any]:
        text = header[1] == b"2"
        pixels = content[header.end() :]
        values = np.array(pixels.split(), stored) if text else np.frombuffer(pixels, stored, width * height)
        return values.reshape(height, width).astype(stored.newbyteorder("="))

    return _single_image(location, decode, (height, width), 1, stored.newbyteorder("="))
