"""N5, on disk or at a URL.

Conventions
-----------
* N5 lists axes fastest first: dimensions (x, y, z) are an array (z, y, x), unless ``axes`` or COSEM's
  ``transform`` state otherwise. ``s0``, ``s1`` and so on in a group are the levels of an image.
* The voxel size of a level is stated in its own attributes, or else it is that of its group times the
  downsampling factors, which either of them may state.
* BigDataViewer states the voxel size in an XML file beside the store.
* N5 calls its chunks *blocks*. tensorstore decodes them, except for the framing of Java's LZ4 (see below).

The framing of ``LZ4BlockOutputStream``
---------------------------------------
* Every part begins with 21 bytes: "LZ4Block", a byte whose upper half is 1 for uncompressed content, the
  compressed and the original size, and a checksum of the original content. The last part is empty.
* The checksum is XXH32 (github.com/Cyan4973/xxHash, doc/xxhash_spec.md), without its highest four bits.
"""

import io
import re
import struct
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import xxhash

from emdiffuse.readers.chunked import RepackedArray, TensorstoreArray, open_chunked, reverse_axes
from emdiffuse.readers.contents import Axis, FileImage, Level, Location, Metadata, format_shape, named_axes
from emdiffuse.readers.formats.attributes import with_attributes
from emdiffuse.readers.formats.bigdataviewer import read_view_setups
from emdiffuse.readers.groups import images_below
from emdiffuse.readers.reasons import ReadFailure
from emdiffuse.readers.sizes import unit_in_nanometers
from emdiffuse.readers.stores import key_value_store, read_json, read_optional_json

COMPRESSIONS = ("raw", "gzip", "bzip2", "xz", "blosc", "zstd", "lz4")
COMPRESSION_PARAMETERS = (
    "type",
    "level",
    "useZlib",
    "blockSize",
    "preset",
    "cname",
    "clevel",
    "shuffle",
    "blocksize",
)
"""Parameters of compressions that tensorstore knows; it refuses others, although reading needs none."""

LZ4_HEADER = struct.Struct("<8sB3I")
LZ4_CHECKSUM_SEED = 0x9747B28C
"""The seed with which lz4-java computes the checksums of its blocks."""


def images(location: Location) -> list[FileImage]:
    """Return the images of a group, or an array."""
    matches = _node_images(location)
    if not matches and location.remote:
        raise ReadFailure(
            f"there is no N5 array; name the array, such as {location.path}/raw, or check the path"
        )
    matches = matches or images_below(location, location.file, partial(_node_images, min_rank=2))
    if not matches:
        raise ReadFailure("this N5 group contains no Zarr or N5 image; check the path")
    return matches


def _node_images(location: Location, min_rank: int = 0) -> list[FileImage]:
    """Return an array of at least `min_rank` axes, or the image whose levels are in a group."""
    # Collect the path, number and attributes of each level. Only an array has "dimensions".
    attributes = read_json(location.path, "attributes.json") or {}
    levels = []
    if "dimensions" in attributes:
        parent, _, name = location.path.rpartition("/")
        group_attributes = _read_attributes(parent) if name.startswith("s") else {}
        levels = [(location.path, int(name[1:]) if name[1:].isdigit() else 0, attributes)]
    else:
        group_attributes = attributes
        while True:
            path = f"{location.path}/s{len(levels)}"
            level = _read_attributes(path)
            if "dimensions" not in level:
                break
            levels.append((path, len(levels), level))
    if not levels:
        return []
    _, _, finest = levels[0]
    if len(finest["dimensions"]) < min_rank:
        return []
    summary = f"{format_shape(finest['dimensions'][::-1])} {finest.get('dataType')}"
    labels = bool(finest.get("isLabelMultiset") or group_attributes.get("isLabelMultiset"))
    labels |= (group_attributes.get("painteraData") or {}).get("type") == "label"
    openers = [partial(_open_level, *level, group_attributes) for level in levels]
    return [FileImage(openers, summary=summary, labels=labels, metadata=finest)]


def _read_attributes(path: str) -> dict[str, Any]:
    return read_optional_json(path, "attributes.json") or {}


def _open_level(path: str, number: int, attributes: Metadata, group_attributes: Metadata) -> Level:
    if attributes.get("isLabelMultiset"):
        raise ReadFailure("its voxels are lists of labels (a Paintera multiset); export them as plain labels")
    legacy_compression = {"type": attributes.get("compressionType", "raw")}
    compression = attributes.get("compression") or legacy_compression
    kind = compression.get("type")
    if kind not in COMPRESSIONS:
        raise ReadFailure(
            f"its blocks are compressed with {kind}, which cannot be read; copy the array with one of "
            f"{', '.join(COMPRESSIONS)}"
        )
    metadata = {key: attributes[key] for key in ("dimensions", "blockSize", "dataType")}
    key = partial(block_key, attributes["blockSize"])
    open_repacked = partial(RepackedArray, path, {"driver": "n5"}, reverse_axes, key)
    # tensorstore cannot read Java's LZ4, so those blocks are decompressed here and passed on as "raw".
    if kind == "lz4":
        array = open_repacked(
            {"attributes.json": {**metadata, "compression": {"type": "raw"}}}, decompress_lz4_block
        )
    else:
        metadata["compression"] = {
            name: value for name, value in compression.items() if name in COMPRESSION_PARAMETERS
        }
        spec = {"driver": "n5", "kvstore": key_value_store(path), "metadata": metadata}
        open_direct = partial(TensorstoreArray, path, spec | {"assume_metadata": True}, reverse_axes)
        array = open_chunked(path, open_direct, partial(open_repacked, {"attributes.json": metadata}))
    return Level(array, _axes(path, attributes, group_attributes, number, array.shape), array.block)


def decompress_lz4_block(_: str, block: bytes) -> bytes:
    """Return an N5 block with its header unchanged and its voxels decompressed; the key is not needed."""
    # The header has the mode and the rank (2 bytes each), and then the shape (4 bytes per axis).
    mode, rank = struct.unpack_from(">2H", block)
    header_bytes = 4 + 4 * rank
    if mode == 1:  # the number of elements follows the shape
        header_bytes += 4
    return block[:header_bytes] + decode_lz4_stream(block[header_bytes:])


def block_key(block_shape: Sequence[int], first_voxel: Sequence[int]) -> list[str]:
    """Return the key of the block that begins at a voxel.

    * block_shape: shape of a block, fastest axis first.
    * first_voxel: index of the voxel, slowest axis first.
    """
    return ["/".join(str(n // step) for n, step in zip(first_voxel[::-1], block_shape, strict=True))]


def _axes(
    path: str, attributes: Metadata, group_attributes: Metadata, number: int, shape: Sequence[int]
) -> list[Axis]:
    """Return the axes of a level, slowest first: with its own sizes, or those of its group."""
    rank = len(shape)
    level_axes = _parse_axes(attributes, shape)
    group_axes = _parse_axes(group_attributes, shape)
    names = [axis.name for axis in (level_axes if any(axis.name for axis in level_axes) else group_axes)]
    if _states_size(level_axes) or not (_states_size(group_axes) or number):
        # The level states its own voxel size. As in N5 Viewer, a `pixelResolution` is the size before
        # downsampling, so only then do the level's factors apply.
        sized_axes = level_axes
        factors = _downsampling_factors(
            attributes if "pixelResolution" in attributes else {}, group_attributes={}, number=0, rank=rank
        )
    else:
        sized_axes = group_axes
        factors = _downsampling_factors(attributes, group_attributes, number, rank)
    # A BigDataViewer dataset has paths like STORE.n5/setup0/..., and its voxel size in an XML file.
    view = re.match(r"((.+\.n5)/setup(\d+))/", path)
    if view and not _states_size(sized_axes):
        setup_folder, store, setup_number = view.groups()
        if setup := read_view_setups(Path(store)).get(int(setup_number)):
            _, sized_axes = setup
            factors = _downsampling_factors(attributes, _read_attributes(setup_folder), number, rank)
    return [
        axis._replace(name=name or axis.name, factor=factor)
        for axis, name, factor in zip(sized_axes, names, factors, strict=True)
    ]


def _states_size(axes: Sequence[Axis]) -> bool:
    return any(axis.step and unit_in_nanometers(axis.unit) for axis in axes)


def _parse_axes(attributes: Metadata, shape: Sequence[int]) -> list[Axis]:
    """Return the axes, slowest first, as the attributes of a level or of its group describe them."""
    names = attributes.get("axes")
    axes = named_axes(names[::-1] if isinstance(names, list) else [], len(shape))
    return with_attributes(axes, shape, attributes, fastest_first=True)


def _downsampling_factors(
    attributes: Metadata, group_attributes: Metadata, number: int, rank: int
) -> list[float]:
    """Return the downsampling of a level, slowest axis first."""
    scales = group_attributes.get("scales") or group_attributes.get("downsamplingFactors")
    listed = scales[number] if isinstance(scales, list) and number < len(scales) else None
    factors = attributes.get("downsamplingFactors", listed)
    if factors is None:
        factors = 1 if number == 0 else np.nan  # NaN makes the voxel size unknown
    values = np.array(factors, float, ndmin=1)[::-1].tolist()
    # A single factor applies to all axes; a short list leaves the slowest axes as they are.
    return [1.0] * (rank - len(values)) + values if len(values) > 1 else values * rank


def decode_lz4_stream(content: bytes) -> bytes:
    """Decode Java's ``LZ4BlockOutputStream``; raise an exception if it is truncated or damaged."""
    import imagecodecs

    stream = io.BytesIO(content)
    parts = []
    while header := stream.read(LZ4_HEADER.size):
        magic, token, packed_size, size, checksum = LZ4_HEADER.unpack(header)
        part = stream.read(packed_size)
        if magic != b"LZ4Block" or len(part) < packed_size:
            raise EOFError("unexpected end of a block")
        if size:
            is_raw = token >> 4 == 1  # the upper four bits name the method
            original = part if is_raw else bytes(imagecodecs.lz4_decode(part, out=size))
            # lz4-java keeps 28 bits
            if xxhash.xxh32_intdigest(original, LZ4_CHECKSUM_SEED) & 0x0FFFFFFF != checksum:
                raise ValueError("its checksum is wrong: the block is damaged")
            parts.append(original)
    return b"".join(parts)
