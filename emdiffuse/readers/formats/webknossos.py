"""webknossos datasets, whose layers are Zarr, N5, precomputed, or the older WKW.

Conventions
-----------
* ``datasource-properties.json`` describes the *layers* of a dataset, each of which is an image. The
  resolution levels of a layer are called *magnifications* (``mag``), and named by their downsampling factors.
* The folder of a layer, or of one magnification, is read with the metadata of its dataset, even if the user
  opens it as plain Zarr or N5.
* ``axisOrder`` and ``additionalAxes`` number the axes as the format lists them: N5 begins with the fastest.
  WKW has a fixed order. The voxel size is the dataset's ``scale`` times the magnification.
* An array begins at the dataset's origin; the layer is the part inside its bounding box.
* A magnification without a path is in a folder with a short or a long name, such as ``2`` or ``2-2-2``.

WKW
---
* See github.com/scalableminds/webknossos-wrap for the format: a folder with ``header.wkw``, and a
  file ``z{z}/y{y}/x{x}.wkw`` for each cube with data. A cube has 2^n blocks along each axis, in Morton order;
  a block has its voxels in Fortran order, channel fastest, uncompressed or compressed with LZ4.
* A cube without a file was never written, and counts as a missing chunk.
"""

import os
import posixpath
import struct
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from math import prod
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import intersect, relative_to, shape_of
from emdiffuse.readers.axes import axis_letters
from emdiffuse.readers.chunked import KeyedArray
from emdiffuse.readers.contents import Axis, FileImage, Index, Level, Location, Metadata, chunk_boxes
from emdiffuse.readers.flat import read_head
from emdiffuse.readers.formats import n5, precomputed, zarr
from emdiffuse.readers.reasons import ReadFailure, read_errors
from emdiffuse.readers.stores import UnavailableError, read_json, read_optional_json
from emdiffuse.runtime.system import as_posix

PROPERTIES_FILE = "datasource-properties.json"

WKW_HEADER = struct.Struct("<3sBBBBBQ")
WKW_DTYPES = ("u1", "u2", "u4", "u8", "f4", "f8", "i1", "i2", "i4", "i8")
# The kinds of compression, as a header numbers them.
UNCOMPRESSED = 1
LZ4 = 2
LZ4HC = 3


def images(location: Location) -> list[FileImage]:
    """Return the layers of a dataset, or the one whose folder this is."""
    layers = layers_at(location)
    if not layers:
        raise ReadFailure(f"there is no '{PROPERTIES_FILE}' that describes it; check the path")
    return layers


def layers_at(location: Location) -> list[FileImage]:
    """Return the layers of a dataset, or the one whose folder this is; none if it belongs to no dataset."""
    path = location.path.rstrip("/") if location.remote else location.file.absolute().as_posix()
    read = read_json if location.kind == "webknossos" else read_optional_json
    properties = read(path, PROPERTIES_FILE)
    if properties is not None:
        return [_layer_image(path, properties, layer) for layer in properties.get("dataLayers", [])]
    for dataset in _folders_above(path):
        try:
            properties = read_json(dataset, PROPERTIES_FILE)
        except UnavailableError:
            raise
        except ReadFailure:  # a parent folder need not be readable
            continue
        image = _layer_at(path, dataset, properties or {})
        if image is not None:
            return [image]
    return []


def _layer_at(path: str, dataset: str, properties: Metadata) -> FileImage | None:
    """Return the layer of a dataset, or the one magnification of a layer, that is stored at a path."""
    for layer in properties.get("dataLayers", []):
        image = _layer_image(dataset, properties, layer)
        mags = [_magnification_path(dataset, layer, mag) for mag in _magnifications(layer)]
        if path in mags:
            return replace(image, levels=[image.levels[mags.index(path)]])
        layer_folders = {f"{dataset}/{layer['name']}", *map(posixpath.dirname, mags)} - {dataset}
        if path in layer_folders:
            return image
    return None


def _folders_above(path: str) -> Iterator[str]:
    """Yield the two folders above a path, since it may be DATASET/LAYER or DATASET/LAYER/MAGNIFICATION."""
    for _ in range(2):
        path = posixpath.dirname(path)
        if path.endswith((":/", ":")) or path in ("", "/"):
            return
        yield path


def _layer_image(dataset: str, properties: Metadata, layer: Metadata) -> FileImage:
    levels = [partial(_open_level, dataset, properties, layer, mag) for mag in _magnifications(layer)]
    category = str(layer.get("category", "color"))
    labels = category == "segmentation"
    return FileImage(levels, str(layer["name"]), category, labels=labels, metadata=properties)


def _magnifications(layer: Metadata) -> list[Metadata]:
    """Return the magnification entries of a layer, finest first."""
    mags = layer.get("mags") or layer.get("wkwResolutions") or []
    return sorted(mags, key=lambda mag: prod(_magnification_factors(mag)))


def _magnification_factors(mag: Metadata) -> list[int]:
    """Return the magnification (x, y, z), which is stored as numbers, or as text such as 2 or 2-2-1."""
    entry = mag.get("mag", mag.get("resolution", 1))
    numbers = [int(n) for n in (str(entry).split("-") if isinstance(entry, int | str) else entry)]
    return numbers if len(numbers) == 3 else [numbers[0]] * 3


def _magnification_path(dataset: str, layer: Metadata, mag: Metadata) -> str:
    """Return the folder or URL of a magnification."""
    if path := str(mag.get("path") or ""):
        if "://" in path:
            return path.rstrip("/")
        if "://" in dataset:
            # `normpath` reduces the "://" of a URL to ":/", which is undone.
            return posixpath.normpath(posixpath.join(dataset, path)).replace(":/", "://")
        return as_posix(os.path.normpath(Path(dataset, path)))
    factors = _magnification_factors(mag)
    folder = f"{dataset}/{layer['name']}"
    long_name = "-".join(map(str, factors))
    short_name = str(factors[0]) if len(set(factors)) == 1 else long_name
    return f"{folder}/{short_name if '://' in dataset or Path(folder, short_name).is_dir() else long_name}"


def _open_level(dataset: str, properties: Metadata, layer: Metadata, mag: Metadata) -> Level:
    path = _magnification_path(dataset, layer, mag)
    kind = str(layer.get("dataFormat", "")).lower()
    factors = _magnification_factors(mag)
    bounds = _layer_bounds(layer.get("boundingBox"), factors)
    # Open the array in the format of the layer.
    if kind == "neuroglancerprecomputed":  # this format states its own position and voxel size
        return precomputed.images(Location(path, path, "precomputed"))[0].levels[0]()
    if kind in ("zarr", "zarr3"):
        _, array_metadata = zarr.read_node(path)
        metadata = array_metadata or {}
        array: Any = zarr.open_zarr_array(path, metadata)
        names = _axis_order(layer, mag, len(array.shape))
        names = names or metadata.get("dimension_names") or "cxyz"[-len(array.shape) :]
        level = Level(array, [Axis(name) for name in names], array.block)
    elif kind == "n5":
        level = n5.images(Location(path, path, "n5"))[0].levels[0]()
        if names := _axis_order(layer, mag, len(level.axes)):
            level = replace(level, axes=[Axis(name) for name in names[::-1]])
    elif kind == "wkw" and "://" not in path:
        if not bounds:
            raise ReadFailure(f"layer '{layer['name']}' has no bounding box; export it again")
        array = WkwArray(path, [bounds[axis][1] for axis in "zyx"])
        level = Level(array, [Axis(letter) for letter in "czyx"], array.block)
    else:
        raise ReadFailure(
            f"layer '{layer['name']}' is stored as {kind or 'an unknown format'}, which cannot be read; "
            "convert it to Zarr (webknossos convert-to-zarr)"
        )
    # Restrict the array to the layer's bounding box.
    shape = dict(zip(axis_letters(level.axes), level.array.shape, strict=True))
    window = {
        axis: (max(0, first), min(last, shape[axis]))
        for axis, (first, last) in bounds.items()
        if axis in shape
    }
    if any(first >= last for first, last in window.values()):
        window = {}  # ignore an empty box
    return replace(level, axes=_with_voxel_size(level.axes, properties.get("scale"), factors), window=window)


def _axis_order(layer: Metadata, mag: Metadata, rank: int) -> Sequence[str]:
    """Return the names of the axes in the order in which the format lists them; none if it is not stated."""
    numbers = dict(mag.get("axisOrder") or {})
    numbers |= {str(axis["name"]): axis["index"] for axis in layer.get("additionalAxes") or []}
    return sorted(numbers, key=numbers.__getitem__) if sorted(numbers.values()) == list(range(rank)) else ()


def _with_voxel_size(axes: Sequence[Axis], scale: Any, factors: Sequence[int]) -> Sequence[Axis]:
    """Return the axes with the voxel size of a magnification; old datasets state it in nanometers."""
    entry = scale if isinstance(scale, Mapping) else {"factor": scale}
    if not entry.get("factor"):
        return axes
    sides = zip("xyz", entry["factor"], factors, strict=True)
    unit = entry.get("unit", "nanometer")
    sizes = {  # positions count from the corner of the first voxel
        letter: {"step": step, "unit": unit, "start": step / 2, "factor": factor}
        for letter, step, factor in sides
    }
    return [
        axis._replace(**sizes.get(letter, {})) for axis, letter in zip(axes, axis_letters(axes), strict=True)
    ]


def _layer_bounds(box: Any, factors: Sequence[int]) -> dict[str, tuple[int, int]]:
    """Return start and stop of a layer's bounding box at a magnification; empty without a box."""
    if not isinstance(box, Mapping):
        return {}
    lengths = (box["width"], box["height"], box["depth"])
    # Divide by the factor; the start is rounded down, and the stop is rounded up.
    return {
        letter: (int(first) // factor, -(-(int(first) + int(length)) // factor))
        for letter, first, length, factor in zip("xyz", box["topLeft"], lengths, factors, strict=True)
    }


class WkwHeader(NamedTuple):
    """The header of ``header.wkw`` or of a cube.

    * block, cube: side of a block and of a cube, in voxels.
    * offset: position of the first block in the file, in bytes.
    """

    block: int
    cube: int
    compression: int
    dtype: np.dtype[Any]
    channels: int
    offset: int


def read_header(file: Path) -> WkwHeader:
    """Read a header."""
    with read_errors(str(file), "WKW file"):
        magic, version, log_sides, compression, type_code, voxel_bytes, offset = WKW_HEADER.unpack(
            read_head(file, WKW_HEADER.size)
        )
        is_supported = (
            version == 1 and 1 <= type_code <= len(WKW_DTYPES) and compression in (UNCOMPRESSED, LZ4, LZ4HC)
        )
        if magic != b"WKW" or not is_supported:
            raise ValueError("its header is of an unknown kind")
        dtype = np.dtype(WKW_DTYPES[type_code - 1]).newbyteorder("<")
        # The low four bits are log2 of the voxels per block side, the high four of the blocks per cube side.
        block = 1 << (log_sides & 15)
        return WkwHeader(
            block, block << (log_sides >> 4), compression, dtype, voxel_bytes // dtype.itemsize, offset
        )


class WkwArray(KeyedArray):
    """One magnification of a layer, with axes (c, z, y, x) from the dataset's origin."""

    def __init__(self, folder: str, shape: Sequence[int]) -> None:
        header = read_header(Path(folder) / "header.wkw")
        self._header = header
        self.shape = (header.channels, *shape)
        self.dtype = header.dtype
        self.block = (header.channels, *(header.block,) * 3)
        super().__init__(folder, (header.channels, *(header.cube,) * 3), self._cube_names)

    def _cube_names(self, first: Sequence[int]) -> list[str]:
        """Return the name of the cube that contains a voxel (c, z, y, x)."""
        z, y, x = (n // self._header.cube for n in first[1:])
        return [f"z{z}/y{y}/x{x}.wkw"]

    def __getitem__(self, index: Index) -> NDArray[Any]:
        side = self._header.block
        channel = index[0]
        region = tuple(part for part in index[1:] if isinstance(part, slice))
        values = np.zeros(shape_of(region), self.dtype.newbyteorder("="))
        # Copy from each block (z, y, x) that overlaps the region.
        for box in chunk_boxes(region, (side,) * 3):
            file = Path(self._path) / self._cube_names([0, *(span.start for span in box)])[0]
            if not file.is_file():
                continue  # a missing cube stays 0; it is refused earlier unless `missing_chunks` is "fill"
            with read_errors(str(file), "WKW file"):
                position_in_cube = [span.start % self._header.cube // side for span in box]  # in blocks
                block = self._read_block(file, position_in_cube)
            overlap = intersect(box, region)
            values[relative_to(overlap, region)] = block[..., channel][relative_to(overlap, box)]
        return values

    def _read_block(self, file: Path, position: Sequence[int]) -> NDArray[Any]:
        """Return a block (z, y, x, c) of a cube, given its position (z, y, x) in blocks."""
        header = read_header(file)
        index = morton_index(position)
        side = header.block
        channels = header.channels
        size = side**3 * channels * header.dtype.itemsize
        start = header.offset + index * size
        end = start + size
        with file.open("rb") as stream:
            # Compressed blocks vary in size. The header ends with the offset of the first block, and is
            # followed by the end offset of each block, 8 bytes each. So two successive offsets bound a block.
            if header.compression != UNCOMPRESSED:
                stream.seek(WKW_HEADER.size + 8 * (index - 1))
                start, end = struct.unpack("<2Q", stream.read(16))
            stream.seek(start)
            content = stream.read(end - start)
        if len(content) < end - start:
            raise EOFError("unexpected end of a cube")
        if header.compression != UNCOMPRESSED:
            import imagecodecs

            content = bytes(imagecodecs.lz4_decode(content, out=size))
        return np.frombuffer(content, header.dtype).reshape(side, side, side, channels)


def morton_index(position: Sequence[int]) -> int:
    """Return the Morton number of a block (z, y, x): bits of x, y and z interleaved, lowest first."""
    z, y, x = position
    bits = range(max(n.bit_length() for n in position))
    return sum((n >> bit & 1) << (3 * bit + axis) for bit in bits for axis, n in enumerate((x, y, z)))
