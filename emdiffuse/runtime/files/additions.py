"""Preserve what users add to a result, such as labels in a restored volume, when the result is replaced.

A result is a folder, and its *nodes* are its Zarr groups and arrays. `written` holds the relative paths of
the nodes and files that emdiffuse has recorded as its own (`Manifest.written`). Every other group, array,
file or attribute is an *addition*, whatever its name. "Precomputed" is the volume format of Neuroglancer.

Additions refer to voxels, so they are kept only if the new images have the same shape, voxel size and
position, or if a restored volume only gains slices at its end, and if these voxels show the same tissue
(`writers.footprints`). Otherwise `replacing` refuses to replace the result.
"""

import contextlib
import json
import os
import re
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from emdiffuse.runtime.files.links import link_tree
from emdiffuse.runtime.files.permissions import writable
from emdiffuse.runtime.files.records import json_or_empty

MANIFEST = ".emdiffuse"
"""File that marks a folder as written by emdiffuse, and lists its contents."""
SLICE_PATTERN = "slice_*.tif"
OWN_ATTRIBUTES = {"group": {"ome", "emdiffuse"}, "array": {"hash", "digests"}}
"""Attributes that emdiffuse writes in Zarr 3, by the type of the node."""
OWN_ZARR_2_ATTRIBUTES = {"multiscales", "omero"}
_STORE_FILE = re.compile(
    r"\.emdiffuse|\.added\.json|zarr\.json|\.zarr\.json\..*|slab\.scratch|\.zgroup|\.zattrs|\.zarray"
    r"|\..+\.partial-[0-9a-f]+|[0-9a-f]{32}\.(json\.gz|npz)|\.findings\.npz"
)
"""Names of the metadata, caches and temporary files that emdiffuse writes in a store."""
_CHUNK_NAME = re.compile(r"\d+|\d+-\d+_\d+-\d+_\d+-\d+")
"""Names of chunks in Zarr 2 and in precomputed."""
_CHUNK_FOLDER = re.compile(r"c|\d+")
"""Names of the folders of chunks within an array."""
_SYSTEM_FILE = re.compile(r"\.DS_Store|\._.*|Thumbs\.db|desktop\.ini|\.nfs[0-9a-f]+|\.snakemake_timestamp")
_NODE_FILES = {"zarr.json", ".zgroup", ".zarray", "info"}
"""Files that make a folder a node, that is a Zarr group, a Zarr array or a precomputed volume."""
ADDED_ATTRIBUTES_FILE = ".added.json"
"""File that holds a group's user attributes while the group is being rewritten."""
METADATA_BACKUP = ".zarr.json.kept"
"""Backup of a group's metadata, which survives when they are deleted; see `stores.provenance`."""
_ATTRIBUTE_FILES = (METADATA_BACKUP, "zarr.json", ".zattrs")


class ImageGrid(NamedTuple):
    """Shape, voxel size and position of an image, (z, y, x); the latter two are empty if unknown."""

    shape: tuple[int, ...]
    size: tuple[float, ...] = ()
    position: tuple[float, ...] = ()

    def has_same_voxels(self, other: ImageGrid | None) -> bool:
        """Return whether another grid has the same voxels, as far as both are known, and up to rounding."""
        if other is None or self.shape != other.shape:
            return False
        pairs = [*zip(self.size, other.size, strict=False), *zip(self.position, other.position, strict=False)]
        # Allow a difference of a thousandth of the shortest side of a voxel.
        return all(abs(a - b) <= 1e-3 * min(self.size) for a, b in pairs)

    def continues(self, earlier: ImageGrid) -> bool:
        """Return whether this grid has the voxels of an earlier one, and perhaps more slices after them."""
        if len(self.shape) != len(earlier.shape) or self.shape[0] < earlier.shape[0]:
            return False
        first_slices = self._replace(shape=(earlier.shape[0], *self.shape[1:]))
        return first_slices.has_same_voxels(earlier)


NO_GRID = ImageGrid(())
"""Grid of results without images."""


def is_node(folder: Path) -> bool:
    """Return whether a folder is a Zarr group, a Zarr array or a precomputed volume."""
    return any((folder / name).exists() for name in _NODE_FILES)


def list_nodes(folder: Path) -> list[str]:
    """Return the relative paths of the groups, arrays and TIFF slices in a folder."""
    paths = [path.name for path in folder.glob(SLICE_PATTERN)]
    for parent, folders, names in os.walk(folder):
        if "c" in folders or ".zarray" in names:
            folders.clear()  # this is an array; do not walk through its chunks
        if parent != str(folder) and not _NODE_FILES.isdisjoint(names):
            paths.append(Path(parent).relative_to(folder).as_posix())
    return sorted(paths)  # so that equal stores have equal manifests


def find_additions(folder: Path, written: Collection[str]) -> Iterator[Path]:
    """Yield the top-level path of each group, array, file or link that a user added to a result."""
    for directory, folders, names in os.walk(folder):
        parent = Path(directory)
        relative = parent.relative_to(folder)
        holds_chunks = _holds_chunks(relative, written)
        is_chunk_folder = holds_chunks and "c" in relative.parts  # where Zarr 3 keeps the chunks of an array
        if not is_chunk_folder:
            added = [name for name in folders if _is_added_folder(folder, relative / name, written)]
            folders[:] = [name for name in folders if name not in added]  # they are not entered
            yield from (parent / name for name in added)
        for name in names:
            is_chunk = holds_chunks and _is_named_like_a_chunk(name, is_chunk_folder)
            is_ours = is_chunk or (relative / name).as_posix() in written or _STORE_FILE.fullmatch(name)
            if not (is_ours or _SYSTEM_FILE.fullmatch(name)):
                yield parent / name


def _is_added_folder(result: Path, relative: Path, written: Collection[str]) -> bool:
    """Return whether a folder in a result is a link, or a group or array that emdiffuse did not write."""
    path = result / relative
    return path.is_symlink() or (is_node(path) and relative.as_posix() not in written)


def _is_named_like_a_chunk(name: str, in_chunk_folder: bool) -> bool:
    if in_chunk_folder:
        return name[:1].isdigit()
    return _CHUNK_NAME.fullmatch(name) is not None


def _holds_chunks(relative: Path, written: Collection[str]) -> bool:
    """Return whether numbered files in a folder are our chunks, and not a user's meshes or N5 blocks."""
    # Walk up from the folder to one of our arrays, and stop before the root of the result.
    for path in (relative, *relative.parents)[:-1]:
        if path.as_posix() in written:
            is_image = f"{path.as_posix()}/0" in written
            return not is_image or "c" in relative.relative_to(path).parts[:1]
        if not _CHUNK_FOLDER.fullmatch(path.name):
            break
    return False


def read_attributes(node: Path) -> dict[str, Any]:
    """Return the attributes of a group or an array, also while it is being rewritten."""
    attributes: dict[str, Any] = {}
    for name in (ADDED_ATTRIBUTES_FILE, *_ATTRIBUTE_FILES):
        content = json_or_empty(node / name)
        values = content if name == ".zattrs" else content.get("attributes")
        if isinstance(values, dict):
            attributes.update(values)
    return attributes


def added_attributes(node: Path) -> dict[str, Any]:
    """Return the attributes of a group or array that emdiffuse did not write."""
    node_type = json_or_empty(node / "zarr.json").get("node_type", "group")
    own = OWN_ZARR_2_ATTRIBUTES if (node / ".zattrs").exists() else OWN_ATTRIBUTES.get(node_type, set())
    return {key: value for key, value in read_attributes(node).items() if key not in own}


def _multiscale(image: Path) -> Any:
    attributes = read_attributes(image)
    return attributes.get("ome", attributes)["multiscales"][0]


def image_metadata(folder: Path) -> dict[str, Any]:
    """Return the part of an OME-Zarr or a precomputed volume that holds its description and placement."""
    with contextlib.suppress(LookupError, TypeError, ValueError):
        return dict(_multiscale(folder)["metadata"])
    return json_or_empty(folder / "info")


def read_grid(folder: Path) -> ImageGrid | None:
    """Return the grid of the images in a result; None if it has none, or is of another kind."""
    # OME-Zarr: use the finest level of the image, which is the folder itself or its group "restored".
    for image in (folder, folder / "restored"):
        with contextlib.suppress(LookupError, TypeError, ValueError):
            level = _multiscale(image)["datasets"][0]
            array = image / level["path"]
            transforms = {
                entry["type"]: tuple(entry[entry["type"]]) for entry in level["coordinateTransformations"]
            }
            shape = (json_or_empty(array / "zarr.json") or json_or_empty(array / ".zarray"))["shape"]
            return ImageGrid(tuple(shape), transforms["scale"], transforms["translation"])

    # Precomputed: its axes are (x, y, z), so they are reversed.
    with contextlib.suppress(LookupError, TypeError):
        scale = json_or_empty(folder / "info")["scales"][0]
        size = tuple(scale["resolution"])
        position = tuple(offset * side for offset, side in zip(scale["voxel_offset"], size, strict=True))
        return ImageGrid(tuple(scale["size"][::-1]), size[::-1], position[::-1])
    return None


def first_incompatible_addition(old: Path, new: Path, written: Collection[str]) -> Path | None:
    """Return the first addition to the result `old` that fits no image of its replacement `new`, if any."""
    added = list(find_additions(old, written))
    grid = read_grid(old)
    same_grid = grid is not None and grid.has_same_voxels(read_grid(new))
    for path in (*added, *attribute_additions(old, added)):
        image = next(parent for parent in path.parents if parent == old or is_node(parent))
        is_taken = path in added and os.path.lexists(new / path.relative_to(old))
        if is_taken or not (same_grid and (new / image.relative_to(old)).is_dir()):
            return path
    return None


def copy_additions(old: Path, new: Path, written: Collection[str]) -> None:
    """Hard-link the additions of the result `old` into its finished replacement `new`."""
    added = list(find_additions(old, written))
    for path in added:
        target = new / path.relative_to(old)
        target.parent.mkdir(parents=True, exist_ok=True)
        link_tree(path, target)
    for node, values in _attributes_by_node(old, added).items():
        _add_attributes(new / node, values)


def attribute_additions(folder: Path, added: Collection[Path] = ()) -> list[Path]:
    """Return the first added attribute of each node outside the `added` ones, as a path NODE/ATTRIBUTE."""
    return [folder / node / next(iter(values)) for node, values in _attributes_by_node(folder, added).items()]


def _attributes_by_node(folder: Path, added: Collection[Path]) -> dict[str, Any]:
    """Return the attributes that users added to our own groups and arrays."""
    return {
        node: values
        for node in ("", *list_nodes(folder))
        if (values := added_attributes(folder / node)) and not _is_below(folder / node, added)
    }


def _is_below(path: Path, folders: Collection[Path]) -> bool:
    return any(path.is_relative_to(folder) for folder in folders)


def remove_own_files(folder: Path, written: Collection[str], kept: Collection[Path] = ()) -> None:
    """Delete what emdiffuse wrote in a folder, except for the manifest and the `kept` paths.

    Additions stay. Attributes that users added are saved in `ADDED_ATTRIBUTES_FILE`, since their metadata
    files are deleted.
    """
    added = list(find_additions(folder, written))
    protected = {*added, *kept}
    attributes = {node: added_attributes(folder / node) for node in ("", *list_nodes(folder))}

    def remove(path: Path) -> int:
        """Delete our files at or below a path, and return their number."""
        if path in protected or path.name == MANIFEST:
            return 0
        if path.is_symlink() or not path.is_dir():
            path.unlink(missing_ok=True)
            return 1
        removed_count = sum(remove(child) for child in list(path.iterdir()))
        with contextlib.suppress(OSError):  # it holds additions
            path.rmdir()
        return removed_count

    # Repeat until nothing is left: a worker of an earlier run may add a file before it notices the deletion.
    while sum(remove(child) for child in list(folder.iterdir())):
        pass
    for node, values in attributes.items():
        if values and (folder / node).is_dir() and not _is_below(folder / node, added):
            (folder / node / ADDED_ATTRIBUTES_FILE).write_text(
                json.dumps({"attributes": values}), encoding="utf-8"
            )


def _add_attributes(node: Path, values: dict[str, Any]) -> None:
    for name in _ATTRIBUTE_FILES:
        file = node / name
        content = json_or_empty(file)
        if not content:
            continue
        if name == ".zattrs":
            content |= values
        else:
            content["attributes"] = content.get("attributes", {}) | values
        with writable(file):
            file.write_text(json.dumps(content, indent=2), encoding="utf-8")
