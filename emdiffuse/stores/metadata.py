"""The metadata of the arrays and groups of a store."""

import json
from pathlib import Path
from typing import Any

from emdiffuse.runtime.errors import AccessError, StoreError
from emdiffuse.runtime.files.disks import read_regular_file


def is_finished(store: Path) -> bool:
    """Return whether a store has its metadata, which are written last."""
    return (store / "zarr.json").is_file()


def read_attributes(path: Path, node_type: str) -> dict[str, Any]:
    """Return the attributes of a node; see `read_metadata`."""
    return read_metadata(path, node_type).get("attributes", {})


def read_metadata(path: Path, node_type: str) -> dict[str, Any]:
    """Return the ``zarr.json`` of a node, which must be of the given `node_type`: "array" or "group"."""
    try:
        metadata: dict[str, Any] = json.loads(read_regular_file(path / "zarr.json"))
    except FileNotFoundError, NotADirectoryError:
        raise StoreError(
            f"{path}: there is no finished Zarr {node_type}; run the stage that creates it"
        ) from None
    except (ValueError, RecursionError) as error:
        if isinstance(error, AccessError):
            raise
        raise StoreError(
            f"{path}/zarr.json: not readable as JSON; move the store elsewhere, and make it again"
        ) from None
    if not isinstance(metadata, dict) or metadata.get("node_type") != node_type:
        raise StoreError(f"{path}: not a Zarr {node_type}")
    attributes = metadata.get("attributes", {})
    sections = (attributes.get(key, {}) for key in ("ome", "emdiffuse"))
    if not isinstance(attributes, dict) or not all(isinstance(section, dict) for section in sections):
        raise StoreError(f"{path}/zarr.json: its attributes are not mappings; recreate the store")
    return metadata
