"""Find the parts of a folder that emdiffuse's own metadata name.

They complete the list in a `manifest`, which earlier versions did not write, and which a purge may have
deleted. A name alone never makes a part ours.
"""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath

from emdiffuse.runtime.files.additions import is_node, read_attributes
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.runtime.files.shards import ZARR_METADATA, member_paths

RESTORED_IMAGES = ("restored", "uncertainty", "lower", "upper", "empty")
"""The images that a restored volume may have."""


def recorded_members(folder: Path) -> set[str]:
    """Return the relative paths of the groups, arrays and folders of chunks that a folder's metadata name."""
    members = {*_named_nodes(folder), *_precomputed_parts(folder)}
    node_type = json_or_empty(folder / ZARR_METADATA).get("node_type")
    if node_type is None:
        members.update(_unfinished_levels(folder))
    if node_type != "group" and not members:
        members.add("c")  # the chunks of a single array
    return members | {str(group) for member in members for group in PurePosixPath(member).parents[:-1]}


def _named_nodes(group: Path) -> Iterator[str]:
    """Yield the members that the metadata of a group name, and their own members."""
    attributes = read_attributes(group)
    with suppress(LookupError, TypeError, AttributeError):  # the metadata were edited
        # OME-Zarr 0.4 does not nest its metadata under the key "ome".
        for member in member_paths({"attributes": {"ome": attributes, **attributes}}):
            yield member
            is_array = json_or_empty(group / member / ZARR_METADATA).get("node_type") == "array"
            if not (is_array or PurePosixPath(member).name.isdigit()):  # an image, which has a finest level
                yield from (f"{member}/{inner}" for inner in {"0", *_named_nodes(group / member)})
        if attributes.get("emdiffuse", {}).get("stage") == "patches":
            yield "positions"  # which only some tasks have


def _precomputed_parts(folder: Path) -> Iterator[str]:
    with suppress(LookupError, TypeError):
        scales = json_or_empty(folder / "info")["scales"]
        yield "info"
        yield from (scale["key"] for scale in scales)


def _unfinished_levels(store: Path) -> Iterator[str]:
    """Yield the levels of a restored volume whose metadata, which are written last, do not name them yet."""
    for image in (store / name for name in RESTORED_IMAGES):
        is_finished_image = "emdiffuse" in read_attributes(image)
        for level in image.glob("[0-9]*"):
            has_hash_of_plan = "hash" in read_attributes(level)
            has_lost_metadata = (level / "c").is_dir() and not is_node(level)
            if has_hash_of_plan or has_lost_metadata or (is_finished_image and level.name == "0"):
                yield f"{image.name}/{level.name}"
