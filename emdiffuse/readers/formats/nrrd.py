"""NRRD volumes (``.nrrd``, ``.nhdr``), through pynrrd.

Conventions
-----------
* NRRD lists axes fastest first: sizes (x, y, z) are an array (z, y, x); ``kinds`` marks axes that are not
  spatial, and ``space directions`` state which axis of space the others are.
* Voxel sizes come from ``space directions`` or ``spacings``, with their units. An axis that is stored against
  its direction in space is reversed, since our volumes begin at their lowest position.
* Uncompressed pixels are read from their file, and gzip and bzip2 are decompressed once into a scratch file;
  pynrrd reads everything else (text, several files) when the first pixel is read.
"""

from __future__ import annotations

import bz2
import zlib
from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.voxels import LazyVoxels, Voxels
from emdiffuse.readers.contents import Axis, FileImage, Level, Location, single_level_image
from emdiffuse.readers.flat import MappedArray, decompress_stream, scratch_file
from emdiffuse.readers.reasons import ReadFailure
from emdiffuse.runtime.extras import require

BACKWARDS = slice(None, None, -1)
AXIS_KINDS = {"space": "space", "domain": "space", "time": "time", "RGB-color": "s", "RGBA-color": "s"}
"""Our kind of axis for each of NRRD's ``kinds``; "s" means colour samples. All others are channels."""


def images(location: Location) -> list[FileImage]:
    """Return the volume of an NRRD file."""
    nrrd = require("nrrd", "formats", f"{location.file}: reading NRRD")
    with location.file.open("rb") as file:
        header = nrrd.read_header(file)
        header_end = file.tell()
        # Find the type and shape of the pixels, and where they are: after the header, or in a data file.
        stored = np.dtype(nrrd.reader._determine_datatype(header))
        encoding = str(header.get("encoding", "raw")).lower()
        shape = [int(n) for n in header["sizes"]][::-1]
        byte_skip = int(header.get("byte skip", header.get("byteskip", 0)))
        data_file = str(header.get("data file", header.get("datafile", "")))
        pixel_file = location.file.parent / data_file if data_file else location.file
        line_skip = int(header.get("line skip", header.get("lineskip", 0)))
        needs_pynrrd = byte_skip < 0 or line_skip or len(data_file.split()) > 1
        axes, view = _axes(header, shape[::-1])
        # Map the pixels directly, or after decompressing them, or else let pynrrd read them all.
        array: Voxels
        if not pixel_file.is_file() and not needs_pynrrd:
            raise ReadFailure(f"its pixels are in '{data_file}', which is not beside it; copy it there")
        if encoding == "raw" and not needs_pynrrd:
            array = MappedArray(
                pixel_file, shape, stored, byte_skip + (0 if data_file else header_end), view=view
            )
        elif encoding in ("gzip", "gz", "bzip2", "bz2") and not needs_pynrrd and not data_file:
            # 47 is 32 + 15: accept a gzip or a zlib header, and the largest window.
            decompressor = zlib.decompressobj(wbits=47) if encoding.startswith("g") else bz2.BZ2Decompressor()
            array = MappedArray(
                scratch_file(decompress_stream(file, decompressor)), shape, stored, byte_skip, view=view
            )
        else:
            read_all = cache(lambda: nrrd.read(str(location.file), index_order="C")[0][view])
            array = LazyVoxels(tuple(shape), stored.newbyteorder("="), lambda part: read_all()[part].copy())
    is_segmentation = any(str(key).startswith("Segment0_") for key in header)  # as written by 3D Slicer
    files = [location.file, pixel_file] if data_file else None
    return [single_level_image(Level(array, axes), labels=is_segmentation, files=files)]


def _axes(header: Mapping[str, Any], lengths: Sequence[int]) -> tuple[list[Axis], tuple[slice, ...]]:
    """Return the axes, slowest first, and the index that reverses those that are stored backwards.

    `lengths` is the shape of the array, fastest axis first. The index is empty if no axis is reversed.
    """
    rank = len(lengths)
    kinds = [str(kind).strip() for kind in header.get("kinds") or ["domain"] * rank]
    spatial = [i for i, kind in enumerate(kinds) if AXIS_KINDS.get(kind) == "space"]
    if len(kinds) != rank or len(spatial) > 3:
        return [Axis()] * rank, ()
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
    view = [slice(None)] * rank
    for i, kind in enumerate(kinds):
        if i not in spatial:
            axes.append(_non_spatial_axis(kind))
            continue
        direction = directions[i]
        dominant_axis = dominant[i]
        space_axis = dominant_axis if is_oriented and dominant_axis is not None else spatial.index(i)
        step = float(np.linalg.norm(direction)) if direction is not None else spacings[i]
        start = origin[space_axis]
        if is_oriented and direction is not None and direction[space_axis] < 0:  # it is stored backwards
            start = start + direction[space_axis] * (lengths[i] - 1)
            view[i] = BACKWARDS
        unit = space_units[space_axis] if space_axis < len(space_units) else units[i]
        axes.append(Axis("xyz"[space_axis], step, unit, start))
    if BACKWARDS not in view:
        return axes[::-1], ()
    return axes[::-1], tuple(view[::-1])  # NRRD lists the fastest axis first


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
