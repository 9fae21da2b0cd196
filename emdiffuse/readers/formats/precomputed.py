"""Neuroglancer precomputed volumes, on disk or at a URL.

Conventions
-----------
* The format's (x, y, z, channel) become (channel, z, y, x); scales are levels, whose resolution is in
  nanometers. ``voxel_offset`` is the corner of the first voxel, not its centre.
* A location may also be the folder of one scale, as webknossos names it.
* On disk, cloud-volume writes compressed chunks, with the suffix ``.gz``, ``.br`` or ``.zstd``. The chunks of
  a part are then decompressed and decoded in memory.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from math import prod
from pathlib import Path
from typing import Any

from emdiffuse.readers.chunked import Key, RepackedArray, StoredArray, open_chunked, slowest_first
from emdiffuse.readers.contents import Axis, Image, Level, Location, Metadata, times
from emdiffuse.readers.reasons import Reason
from emdiffuse.readers.stores import key_value_store, read_json, redirect_target
from emdiffuse.stores.placement import RECORD

DECODERS = {".gz": "gzip_decode", ".br": "brotli_decode", ".zstd": "zstd_decode"}
"""Suffixes of compressed chunks, and what imagecodecs calls the codec."""
DRIVER = "neuroglancer_precomputed"


def images(location: Location) -> list[Image]:
    """Return the image of a volume."""
    path = location.path
    scale_name = None
    info = read_json(location.path, "info")
    if info is None:
        path, _, scale_name = location.path.rpartition("/")
        info = read_json(path, "info") if path and not path.endswith("/") else None
    try:
        metadata = info or {}
        scales = metadata["scales"]
        numbers = [
            n for n, scale in enumerate(scales) if scale_name in (None, Path(str(scale.get("key"))).name)
        ]
        numbers.sort(key=lambda n: prod(map(float, scales[n]["resolution"])))
        size = scales[numbers[0]]["size"]
    except (KeyError, IndexError, TypeError, ValueError):
        raise Reason(
            "there is no precomputed volume ('info' with a scale); check the path, "
            "or prefix it with zarr:// or n5://"
        ) from None
    levels = [partial(_level, path, metadata, n, scales[n]) for n in numbers]
    summary = f"{times(size[::-1])} {metadata.get('data_type')}"
    labels = metadata.get("type") == "segmentation"
    return [Image(levels, summary=summary, labels=labels, metadata=metadata, placement=metadata.get(RECORD))]


def _level(path: str, info: Metadata, number: int, scale: Metadata) -> Level:
    corner = [int(n) for n in scale.get("voxel_offset") or (0, 0, 0)]
    finest = min((other["resolution"] for other in info["scales"]), key=prod)
    sides = zip("xyz", finest, scale["resolution"], corner, strict=True)
    axes = [
        Axis(letter, float(base), "nm", step * first + base / 2, factor=step / base)
        for letter, base, step, first in sides
    ]
    array = _open_scale(path, info, number, partial(chunk_names, scale, corner))
    return Level(array, [*axes, Axis("c")][::-1], array.block)


def _open_scale(path: str, info: Metadata, number: int, key: Key) -> Any:
    scale = info["scales"][number]
    spec = {"driver": DRIVER, "scale_index": number}
    sharded = "sharding" in scale
    folder = Path(path) / str(scale.get("key"))
    repacked = partial(RepackedArray, path, spec, slowest_first, key, {"info": info}, _unpacked)
    if "://" not in path and folder.is_dir() and any(file.suffix in DECODERS for file in folder.iterdir()):
        return repacked()

    def direct(url: str = path) -> StoredArray:
        located = spec | {"kvstore": key_value_store(url)}
        return StoredArray(url, located, slowest_first, None if sharded else key, sharded)

    return open_chunked(
        path, direct, lambda: direct(redirect_target(path, "info")) if sharded else repacked()
    )


def chunk_names(scale: Metadata, corner: Sequence[int], first: Sequence[int]) -> list[str]:
    """Return the possible names of the chunk with a first voxel (c, z, y, x)."""
    sides = zip(first[:0:-1], scale["chunk_sizes"][0], scale["size"], corner, strict=True)
    name = "_".join(f"{a + c}-{min(a + int(step), int(n)) + c}" for a, step, n, c in sides)
    return [f"{scale['key']}/{name}{packed}" for packed in ("", *DECODERS)]


def _unpacked(key: str, content: bytes) -> bytes:
    import imagecodecs

    packing = DECODERS.get(Path(key).suffix)
    return content if packing is None else bytes(getattr(imagecodecs, packing)(content))
