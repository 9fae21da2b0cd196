"""NRRD volumes (``.nrrd``, ``.nhdr``), through pynrrd.

Conventions
-----------
* NRRD lists axes fastest first: sizes (x, y, z) are an array (z, y, x); ``kinds`` marks axes that are not
  spatial, and ``space directions`` state which axis of space the others are.
* Voxel sizes come from ``space directions`` or ``spacings``, with their units. No axis is reversed.
* Uncompressed pixels are read from their file, and gzip and bzip2 are decompressed once into a scratch file;
  pynrrd reads pixels that are stored as text.
"""

import bz2
import gzip
import io
import re
from collections.abc import Callable, Mapping
from functools import cache, partial
from itertools import islice, takewhile
from math import prod
from pathlib import Path
from types import ModuleType
from typing import IO, Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.text import decode_text
from emdiffuse.imaging.voxels import LazyVoxels, Voxels
from emdiffuse.readers.contents import Axis, FileImage, Level, Location, single_level_image
from emdiffuse.readers.flat import MappedArray, scratch_copy
from emdiffuse.readers.reasons import ReadFailure
from emdiffuse.runtime.extras import require
from emdiffuse.stores.placement import Sign

AXIS_KINDS = {"space": "space", "domain": "space", "time": "time", "RGB-color": "s", "RGBA-color": "s"}
"""Our kind of axis for each of NRRD's ``kinds``; "s" means colour samples. All others are channels."""
OPENERS: dict[str, Callable[..., Any]] = {
    "gzip": gzip.open,
    "gz": gzip.open,
    "bzip2": bz2.open,
    "bz2": bz2.open,
}
"""What decompresses each of NRRD's compressed encodings."""
TEXT_ENCODINGS = ("ascii", "text", "txt")
_SEVERAL_FILES = re.compile(r"^data ?file: *(LIST\b|.*%\d*d.*( +-?\d+){3})", re.MULTILINE)


def images(location: Location) -> list[FileImage]:
    """Return the volume of an NRRD file."""
    nrrd = require("nrrd", "formats", f"{location.file}: reading NRRD")
    with location.file.open("rb") as file:
        lines = takewhile(lambda line: line.strip(), file)
        text = decode_text(b"".join(lines))  # pynrrd itself would drop the µ of µm
        header_end = file.tell()
    if _SEVERAL_FILES.search(text):
        raise ReadFailure(
            "its pixels are spread over several files, which is not supported; join them, as with "
            "`unu save -f nrrd`"
        )
    header = nrrd.read_header(re.split(r"\r?\n", text))
    stored = _stored_dtype(nrrd, header)
    shape = tuple(int(n) for n in header["sizes"])[::-1]
    axes = _axes(header, len(shape))

    # The pixels follow the header, or are in a data file.
    data_file = header.get("data file", header.get("datafile"))
    pixel_file = location.file.parent / data_file if data_file else location.file
    if not pixel_file.is_file():
        raise ReadFailure(f"its pixels are in '{data_file}', which is not beside it; copy it there")
    open_pixels = partial(_map_pixels, pixel_file, 0 if data_file else header_end, header, stored)
    encoding = header["encoding"].lower()
    array: Voxels
    if encoding in TEXT_ENCODINGS:
        array = _opened_later(lambda: nrrd.read(str(location.file), index_order="C")[0], shape, stored)
    elif encoding in OPENERS and data_file:  # the workflow opens a small header at every start
        array = _opened_later(open_pixels, shape, stored)
    elif encoding in OPENERS or encoding == "raw":
        array = open_pixels()
    else:
        raise ReadFailure(f"pixels encoded as {encoding} cannot be read; save it as raw or gzip")
    is_segmentation = any(str(key).startswith("Segment0_") for key in header)  # as written by 3D Slicer
    files = [location.file, pixel_file] if data_file else None
    return [single_level_image(Level(array, axes), labels=is_segmentation, files=files, space=_space(header))]


def _space(header: Mapping[str, Any]) -> str:
    """Return the initials of an anatomical space, such as "left-posterior-superior"; empty for any other."""
    name = str(header.get("space", "")).upper()
    initials = "".join(word[:1] for word in name.split("-")) if "-" in name else name
    return initials[:3] if re.match("[LR][AP][SI]", initials) else ""


def _stored_dtype(nrrd: ModuleType, header: Mapping[str, Any]) -> np.dtype[Any]:
    """Return the type of the pixels, by letting pynrrd read a single one."""
    byte_order = {"endian": "little"} if header["encoding"].lower() in TEXT_ENCODINGS else {}
    fields = byte_order | {key: header[key] for key in ("type", "endian") if key in header}
    one_pixel = {**fields, "dimension": 1, "sizes": np.array([1]), "encoding": "raw"}
    dtype: np.dtype[Any] = nrrd.read_data(one_pixel, io.BytesIO(bytes(8))).dtype
    return dtype


def _opened_later(
    open_pixels: Callable[[], Any], shape: tuple[int, ...], stored: np.dtype[Any]
) -> LazyVoxels:
    """Return an array that is opened when its first pixel is read."""
    pixels = cache(open_pixels)
    return LazyVoxels(shape, stored.newbyteorder("="), lambda part: pixels()[part].copy())


def _map_pixels(file: Path, start: int, header: Mapping[str, Any], stored: np.dtype[Any]) -> MappedArray:
    """Map binary pixels, whose section of a file begins at the byte `start`."""
    shape = header["sizes"].tolist()[::-1]
    pixels: Path | IO[bytes] = file
    with file.open("rb") as stream:
        stream.seek(start)
        skipped_lines = islice(stream, header.get("line skip", header.get("lineskip", 0)))
        start += sum(map(len, skipped_lines))
        if opener := OPENERS.get(header["encoding"].lower()):
            with opener(stream) as packed:
                pixels = scratch_copy(packed)
            start = 0
    skipped = header.get("byte skip", header.get("byteskip", 0))
    if skipped < 0:  # the pixels are the last bytes
        end = file.stat().st_size if isinstance(pixels, Path) else pixels.seek(0, io.SEEK_END)
        skipped = max(end - start - prod(shape) * stored.itemsize, 0)
    return MappedArray(pixels, shape, stored, start + skipped)


def _axes(header: Mapping[str, Any], rank: int) -> list[Axis]:
    """Return the axes, slowest first."""
    kinds = [str(kind).strip() for kind in header.get("kinds") or ["domain"] * rank]
    spatial = [i for i, kind in enumerate(kinds) if AXIS_KINDS.get(kind) == "space"]
    if len(kinds) != rank or len(spatial) > 3:
        return [Axis()] * rank
    directions = [_direction_vector(direction) for direction in header.get("space directions", [None] * rank)]
    # For each stored axis, the axis of space (0 for x, 1 for y, 2 for z) along which it mainly runs.
    dominant = [None if direction is None else int(np.abs(direction).argmax()) for direction in directions]
    # The directions are used only if no two spatial axes run mainly along the same axis of space.
    is_oriented = {dominant[i] for i in spatial} == set(range(len(spatial)))
    units = header.get("units") or [None] * rank
    space_units = list(header.get("space units") or [])
    spacings = header.get("spacings", [None] * rank)
    origin = header.get("space origin", [0.0] * rank)
    axes = []
    for i, kind in enumerate(kinds):
        if i not in spatial:
            axes.append(_non_spatial_axis(kind))
            continue
        direction = directions[i]
        dominant_axis = dominant[i]
        space_axis = dominant_axis if is_oriented and dominant_axis is not None else spatial.index(i)
        step = float(np.linalg.norm(direction)) if direction is not None else spacings[i]
        sign: Sign = 0
        if is_oriented and direction is not None:
            sign = -1 if direction[space_axis] < 0 else 1
        unit = space_units[space_axis] if space_axis < len(space_units) else units[i]
        axes.append(Axis("xyz"[space_axis], step, unit, (sign or 1) * origin[space_axis], sign=sign))
    return axes[::-1]  # NRRD lists the fastest axis first


def _non_spatial_axis(kind: str) -> Axis:
    """Return an axis that is not spatial; one of an unknown kind counts as channels."""
    group = AXIS_KINDS.get(kind)
    if group == "s":
        return Axis("s")
    return Axis(kind=group or "channel")


def _direction_vector(direction: Any) -> NDArray[Any] | None:
    """Return the direction of an axis; None for one that is not spatial."""
    values = np.asarray(direction, float)  # NaN for None
    return values if np.isfinite(values).all() and values.any() else None
