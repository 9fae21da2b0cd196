"""Neuroglancer precomputed volumes, on disk or at a URL.

Conventions
-----------
* The format's (x, y, z, channel) become (channel, z, y, x); scales are levels, whose resolution is in
  nanometers. ``voxel_offset`` is the corner of the first voxel, not its centre.
* A *scale* is an entry of the file ``info``. Its field ``key`` names the folder that holds its chunks.
* A location may also be the folder of one scale, as webknossos names it.
* On disk, cloud-volume writes compressed chunks, with the suffix ``.gz``, ``.br`` or ``.zstd``. The chunks of
  each requested region are then decompressed here, and decoded by tensorstore in memory.
"""

from collections.abc import Sequence
from functools import partial
from math import prod
from pathlib import Path
from typing import Any

from emdiffuse.readers.chunked import ChunkKeys, RepackedArray, TensorstoreArray, open_chunked, reverse_axes
from emdiffuse.readers.contents import Axis, FileImage, Level, Location, Metadata, format_shape
from emdiffuse.readers.reasons import ReadFailure
from emdiffuse.readers.stores import key_value_store, read_json, redirect_target
from emdiffuse.stores.placement import PLACEMENT_ATTRIBUTE

DECODERS = {".gz": "gzip_decode", ".br": "brotli_decode", ".zstd": "zstd_decode"}
"""Suffixes of compressed chunks, and what imagecodecs calls the codec."""
DRIVER = "neuroglancer_precomputed"


def images(location: Location) -> list[FileImage]:
    """Return the image of a volume."""
    path = location.path
    scale_name = None
    info = read_json(location.path, "info")
    if info is None:
        # The location may be the folder of one scale, whose `info` is in the parent folder.
        path, _, scale_name = location.path.rpartition("/")
        info = read_json(path, "info") if path and not path.endswith("/") else None
    try:
        metadata = info or {}
        scales = metadata["scales"]
        # The indices of all scales, or of the one that is named, from fine to coarse.
        numbers = [
            n for n, scale in enumerate(scales) if scale_name in (None, Path(str(scale.get("key"))).name)
        ]
        numbers.sort(key=lambda n: prod(map(float, scales[n]["resolution"])))
        size = scales[numbers[0]]["size"]
    except KeyError, IndexError, TypeError, ValueError:
        raise ReadFailure(
            "there is no precomputed volume ('info' with a scale); check the path, "
            "or prefix it with zarr:// or n5://"
        ) from None
    levels = [partial(_open_level, path, metadata, n, scales[n]) for n in numbers]
    summary = f"{format_shape(size[::-1])} {metadata.get('data_type')}"
    labels = metadata.get("type") == "segmentation"
    return [
        FileImage(
            levels,
            summary=summary,
            labels=labels,
            metadata=metadata,
            placement=metadata.get(PLACEMENT_ATTRIBUTE),
        )
    ]


def _open_level(path: str, info: Metadata, number: int, scale: Metadata) -> Level:
    corner = [int(n) for n in scale.get("voxel_offset") or (0, 0, 0)]
    finest = min((other["resolution"] for other in info["scales"]), key=prod)
    sides = zip("xyz", finest, scale["resolution"], corner, strict=True)
    # An `Axis` begins at the centre of a finest voxel, half a step from the corner.
    axes = [
        Axis(letter, float(finest_step), "nm", step * offset + finest_step / 2, factor=step / finest_step)
        for letter, finest_step, step, offset in sides
    ]
    array = _open_scale(path, info, number, names_of_chunk=partial(chunk_names, scale, corner))
    axes_czyx = [Axis("c"), *reversed(axes)]
    return Level(array, axes_czyx, array.block)


def _open_scale(path: str, info: Metadata, number: int, names_of_chunk: ChunkKeys) -> Any:
    """Open the array of the scale with the given index.

    Normally tensorstore reads the files directly. If they are compressed on disk, or if a server redirects,
    the array is *repacked*: we fetch and decompress the chunks, and tensorstore only decodes them.
    """
    scale = info["scales"][number]
    spec = {"driver": DRIVER, "scale_index": number}
    sharded = "sharding" in scale  # many chunks share a file, so a chunk has no file name
    folder = Path(path) / str(scale.get("key"))
    is_local = "://" not in path and Path(path).is_dir()
    suffixes = {file.suffix for file in folder.glob("*")} if is_local else set()

    def open_repacked() -> RepackedArray:
        return RepackedArray(
            path,
            spec,
            view=reverse_axes,
            key=names_of_chunk,
            metadata={"info": info},
            unpack=_decompress_chunk,
        )

    def open_direct(url: str = path) -> TensorstoreArray:
        spec_with_store = spec | {"kvstore": key_value_store(url)}
        is_empty = is_local and not suffixes  # then every chunk is missing, whatever its shard is called
        known_names = None if sharded and not is_empty else names_of_chunk
        return TensorstoreArray(url, spec_with_store, reverse_axes, known_names, sharded)

    def open_after_redirect() -> TensorstoreArray:
        # Only tensorstore can read shards, so it is given the URL to which the server redirects.
        return open_direct(redirect_target(path, "info")) if sharded else open_repacked()

    if not suffixes.isdisjoint(DECODERS):
        return open_repacked()
    return open_chunked(path, direct=open_direct, fallback=open_after_redirect)


def chunk_names(scale: Metadata, corner: Sequence[int], first_voxel: Sequence[int]) -> list[str]:
    """Return the possible file names of a chunk, one for each compression.

    * corner: the ``voxel_offset`` (x, y, z) of the scale.
    * first_voxel: index (c, z, y, x) of the chunk's first voxel.
    """
    # A name lists the ranges of x, y and z, such as 0-64_64-128_0-64.
    first_xyz = first_voxel[1:][::-1]
    sides = zip(first_xyz, scale["chunk_sizes"][0], scale["size"], corner, strict=True)
    name = "_".join(
        f"{start + offset}-{min(start + int(step), int(length)) + offset}"
        for start, step, length, offset in sides
    )
    return [f"{scale['key']}/{name}{suffix}" for suffix in ("", *DECODERS)]


def _decompress_chunk(file_name: str, content: bytes) -> bytes:
    import imagecodecs

    decoder_name = DECODERS.get(Path(file_name).suffix)
    return content if decoder_name is None else bytes(getattr(imagecodecs, decoder_name)(content))
