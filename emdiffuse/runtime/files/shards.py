"""The files that the metadata of a store call for, which a purge of a scratch file system may take.

The metadata stand in for a list in the `manifest`: they name the images and levels, and the shape of each
level gives its shards. Each row of shards is listed once, and what users added is ignored.
"""

from __future__ import annotations

import json
import os
from itertools import product
from math import ceil
from pathlib import Path
from typing import Any

from emdiffuse.runtime.files.additions import KEPT

METADATA = "zarr.json"
PATCH_ARRAYS = ("condition", "target", "origin")


def first_missing(node: Path) -> Path | None:
    """Return a shard or a file of metadata that a group or an array lacks; None if it is complete."""
    file = node / METADATA
    try:
        # Snakemake removes the metadata of a store before its job, but not their copy.
        metadata = json.loads((file if file.exists() else node / KEPT).read_bytes())
    except (FileNotFoundError, ValueError):
        return file
    if metadata["node_type"] == "array":
        return _missing_shard(node, metadata)
    for member in sorted(members_of(metadata)):
        for part in (Path(member), *Path(member).parents[:-1]):
            if not (node / part / METADATA).exists():
                return node / part / METADATA
        if lost := first_missing(node / member):
            return lost
    return None


def _missing_shard(array: Path, metadata: dict[str, Any]) -> Path | None:
    sides = zip(metadata["shape"], metadata["chunk_grid"]["configuration"]["chunk_shape"], strict=True)
    *rows, names = ([str(n) for n in range(ceil(length / side))] for length, side in sides)
    for row in product(*rows):
        folder = array.joinpath("c", *row)
        present = os.listdir(folder) if folder.is_dir() else ()  # noqa: PTH208 (paths would be slower)
        if lost := set(names).difference(present):
            return folder / min(lost)
    return None


def members_of(metadata: dict[str, Any]) -> set[str]:
    """Return the paths of the members named in a group's metadata."""
    attributes = metadata.get("attributes", {})
    images = attributes.get("ome", {}).get("multiscales", [])
    paths = {level["path"] for image in images for level in image["datasets"]}
    facts = attributes.get("emdiffuse", {})
    for field in facts.get("fields", []):
        moved = (field.get("quality") or {}).get("changed")
        paths |= {f"{field['group']}/{role}" for role in ("moving", "fixed", *(["mask"] if moved else []))}
    if facts.get("empty"):
        paths.add("empty")
    return paths | (set(PATCH_ARRAYS) if facts.get("stage") == "patches" else set())
