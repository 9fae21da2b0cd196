"""Find the files of a store that are missing, such as after a purge of a scratch file system.

A store needs no list of files in its `manifest`: its metadata name the images and levels, and the shape of
each level gives its shards. Only the index at the end of each shard is read, and user additions are ignored.

A store is a Zarr 3 folder, and a *shard* is a file that holds several chunks of an array.
"""

import json
from collections.abc import Iterator
from itertools import product
from math import ceil, prod
from pathlib import Path
from typing import Any

from emdiffuse.runtime.files.additions import METADATA_BACKUP
from emdiffuse.runtime.files.truncation import is_shard_truncated

ZARR_METADATA = "zarr.json"
PATCH_ARRAYS = ("condition", "target", "origin")
BLOCK_ARRAYS = ("blocks/values", "blocks/origin", "blocks/layout", "blocks/cells")


def first_lost_file(node: Path) -> Path | None:
    """Return a shard or a file of metadata that a group or an array lacks; None if it is complete."""
    return next(lost_files(node), None)


def lost_files(node: Path) -> Iterator[Path]:
    """Yield the shards and the files of metadata of a group or an array that are gone or cut short."""
    file = node / ZARR_METADATA
    try:
        # A store that is being updated has only the copy of its metadata.
        metadata = json.loads((file if file.exists() else node / METADATA_BACKUP).read_bytes())
    except FileNotFoundError, ValueError:
        yield file
        return
    if metadata["node_type"] == "array":
        yield from _lost_shards(node, metadata)
    for member in sorted(member_paths(metadata)):
        # The member, and every group between it and this node, must have its metadata.
        files = (node / part / ZARR_METADATA for part in (Path(member), *Path(member).parents[:-1]))
        yield from (file for file in files if not file.exists())
        yield from lost_files(node / member)


def _lost_shards(array: Path, metadata: dict[str, Any]) -> Iterator[Path]:
    shard_shape = metadata["chunk_grid"]["configuration"]["chunk_shape"]
    sharding = metadata["codecs"][0].get("configuration", {})
    is_indexed = sharding.get("index_location") == "end"
    chunks_per_shard = prod(shard_shape) // prod(sharding["chunk_shape"]) if is_indexed else 0
    shard_counts = (ceil(length / side) for length, side in zip(metadata["shape"], shard_shape, strict=True))
    for index in product(*(range(count) for count in shard_counts)):
        shard = array.joinpath("c", *map(str, index))
        try:
            is_lost = is_shard_truncated(shard, chunks_per_shard)
        except FileNotFoundError, NotADirectoryError:
            is_lost = True
        if is_lost:
            yield shard


def member_paths(metadata: dict[str, Any]) -> set[str]:
    """Return the paths of the members named in a group's metadata."""
    attributes = metadata.get("attributes", {})
    images = attributes.get("ome", {}).get("multiscales", [])
    paths = {level["path"] for image in images for level in image["datasets"]}
    store_metadata = attributes.get("emdiffuse", {})
    # A store of image pairs has a group for each field of view, with a mask if registration moved it.
    for field in store_metadata.get("fields", []):
        moved = (field.get("quality") or {}).get("changed")
        paths |= {f"{field['group']}/{role}" for role in ("moving", "fixed", *(["mask"] if moved else []))}
    if store_metadata.get("empty"):
        paths.add("empty")
    if store_metadata.get("stage") == "patches":
        paths.update(PATCH_ARRAYS, BLOCK_ARRAYS if store_metadata.get("blocks") else ())
    return paths
