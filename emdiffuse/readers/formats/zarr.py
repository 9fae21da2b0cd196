"""Zarr (versions 2 and 3) and OME-Zarr, on disk, zipped or at a URL.

Conventions
-----------
* Axes are named by OME-Zarr, by ``dimension_names`` (Zarr 3), or by ``_ARRAY_DIMENSIONS`` (xarray).
* The module `attributes` reads the voxel size and the position of a plain array.
* An array within a store is named by its path: ``volume.zarr/raw``. In a group that is not an image, all
  images below it are found.
* tensorstore reads most arrays; zarr-python reads the codecs and the archives that it cannot.
"""

import zipfile
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from emdiffuse.readers.chunked import TensorstoreArray, open_chunked
from emdiffuse.readers.contents import Axis, FileImage, Level, Location, Metadata, format_shape, named_axes
from emdiffuse.readers.formats import ome
from emdiffuse.readers.formats.attributes import with_attributes
from emdiffuse.readers.groups import images_at, images_below
from emdiffuse.readers.reasons import ReadFailure
from emdiffuse.readers.stores import (
    ForbiddenError,
    UnavailableError,
    key_value_store,
    read_json,
    read_optional_json,
    rewritten_archive,
    split_archive_path,
)

CODEC_ERROR_WORDS = ("codec", "compressor", "filter", "chunk_key_encoding", "data_type", "dtype")
"""Words in tensorstore's errors about features that zarr-python may support."""


def images(location: Location) -> list[FileImage]:
    """Return the images of a group, or an array."""
    if location.inside:
        location = replace(location, path=f"{location.path}/{location.inside}", inside="")
    attributes, array = read_node(location.path)
    return _node_images(location.path, attributes, array) or _nested_images(location, attributes)


def _node_images(
    path: str, attributes: Metadata, array: Metadata | None, min_rank: int = 0
) -> list[FileImage]:
    """Return an array of at least `min_rank` axes, or the images that a group describes."""
    if array is not None:
        return [_array_image(path, attributes, array)] if len(array["shape"]) >= min_rank else []
    images = []
    declared = ome.parse_multiscales(attributes)
    # In an output of emdiffuse, all images but the restored one, such as its uncertainty, are auxiliary.
    is_result = "emdiffuse" in attributes and bool(declared) and declared[0].name == "restored"
    for image in declared:
        sides = zip(image.paths, image.axes, strict=True)
        levels = [partial(_open_level, f"{path}/{level}", axes) for level, axes in sides]
        summary = f"{len(levels)} levels"
        images.append(
            FileImage(
                levels,
                name=image.name,
                summary=summary,
                channels=image.channels,
                labels=image.labels,
                metadata=attributes,
                placement=image.placement,
                auxiliary=is_result and image is not declared[0],
            )
        )
    return images


def _nested_images(location: Location, attributes: Metadata) -> list[FileImage]:
    """Return the images in a group that is not itself an image."""
    if location.remote:
        # A URL cannot be listed, but a store from bioformats2raw names its images in the group "OME".
        if "bioformats2raw.layout" not in attributes.get("ome", attributes):
            raise ReadFailure(
                f"this is a Zarr group, not an image; name the array in it, such as {location.path}/0"
            )
        series, _ = read_node(f"{location.path}/OME", required=False)
        numbers = series.get("ome", series).get("series") or ["0"]
        return [image for number in numbers for image in images_at(location, str(number), images)]
    archive, inside = split_archive_path(location.path)
    folder = f"{inside}/" if inside else ""
    root = Path(location.path) if archive is None else zipfile.Path(archive, folder)
    if matches := images_below(location, root, _child_images):
        return matches
    if archive is None:
        raise ReadFailure("this Zarr group contains no Zarr or N5 image; check the path")
    raise ReadFailure("this ZIP archive contains no Zarr or N5 image; unpack it first")


def _child_images(child: Location) -> list[FileImage]:
    return _node_images(child.path, *read_node(child.path, required=False), min_rank=2)


def _array_image(path: str, attributes: Metadata, array: Metadata) -> FileImage:
    """Return an array, which may be a level of the image above it."""
    parent, _, name_in_group = path.rpartition("/")
    images: list[ome.OmeImage] = []
    if parent and not parent.endswith(":/"):
        try:
            images = ome.parse_multiscales(read_node(parent, required=False)[0])
        except UnavailableError:
            raise
        except ReadFailure:  # the parent of an array need not be readable
            pass
    summary = f"{format_shape(array['shape'])} {array.get('data_type') or array.get('dtype')}"
    # Use the metadata of the image that lists this array as a level, or else those of an empty stand-in.
    standalone = ome.OmeImage(name="", paths=[name_in_group], axes=[[]], channels=(), labels=False)
    image = next((image for image in images if name_in_group in image.paths), standalone)
    levels = [partial(_open_level, path, image.axes[list(image.paths).index(name_in_group)])]
    return FileImage(
        levels,
        summary=summary,
        channels=image.channels,
        labels=image.labels,
        metadata=attributes,
        placement=image.placement,
    )


def _open_level(path: str, axes: Sequence[Axis]) -> Level:
    """Open an array; its own names and attributes apply if no image describes its axes."""
    attributes, metadata = read_node(path)
    if metadata is None:
        raise ReadFailure(f"its level '{path.rpartition('/')[2]}' is not an array; copy the store again")
    array = open_zarr_array(path, metadata)
    rank = len(array.shape)
    names = metadata.get("dimension_names") or attributes.get("_ARRAY_DIMENSIONS") or []
    if len(axes) != rank:
        axes = with_attributes(named_axes(names, rank), array.shape, attributes)
    return Level(array, axes, array.block)


def open_zarr_array(path: str, metadata: Metadata) -> Any:
    """Open an array, given its metadata, with tensorstore or zarr-python."""
    driver = "zarr3" if metadata.get("zarr_format") == 3 else "zarr"
    sharded = any(codec.get("name") == "sharding_indexed" for codec in metadata.get("codecs") or [])
    key = partial(chunk_keys, metadata)
    spec = {"driver": driver, "kvstore": key_value_store(path)}

    def with_zarr_python() -> Any:
        from emdiffuse.readers.formats.zarr_python import ZarrPythonArray

        return ZarrPythonArray(path, metadata, key)

    if rewritten_archive(path):
        return with_zarr_python()
    try:
        direct = partial(TensorstoreArray, path, spec, key=key if sharded else None, sharded=sharded)
        return open_chunked(path, direct, with_zarr_python)
    except ReadFailure as error:
        if not any(word in str(error).lower() for word in CODEC_ERROR_WORDS):
            raise
        return with_zarr_python()


def chunk_keys(metadata: Metadata, first_voxel: Sequence[int]) -> list[str]:
    """Return the key of the chunk, or shard, that begins at a voxel."""
    if metadata.get("zarr_format") != 3:
        chunk_shape = metadata["chunks"]
        separator = metadata.get("dimension_separator", ".")
        prefix = []
    else:
        chunk_shape = metadata["chunk_grid"]["configuration"]["chunk_shape"]
        encoding = metadata.get("chunk_key_encoding") or {"name": "default"}
        prefix = ["c"] if encoding["name"] == "default" else []
        separator = (encoding.get("configuration") or {}).get("separator", "/" if prefix else ".")
    chunk_indices = (str(n // step) for n, step in zip(first_voxel, chunk_shape, strict=True))
    return [str(separator).join([*prefix, *chunk_indices])]


def read_node(path: str, required: bool = True) -> tuple[dict[str, Any], dict[str, Any] | None]:
    """Return the attributes of a Zarr group or array, and the array's metadata, which are None for a group.

    A folder without Zarr metadata counts as an empty group, as does a missing path unless `required`.
    """
    forbidden: ForbiddenError | None = None
    for key in ("zarr.json", ".zarray", ".zgroup"):
        try:
            node = read_json(path, key)
        except ForbiddenError as error:  # a bucket that forbids listing answers 403 for missing files
            forbidden = error
            node = None
        if node is not None:
            break
    else:
        if forbidden is not None:
            raise forbidden
        if required and not Path(path).exists():
            raise ReadFailure("there is no Zarr array or group; check the path")
        return {}, None
    if key == "zarr.json":  # Zarr 3 has the attributes in the same file, and Zarr 2 in ".zattrs"
        return dict(node.get("attributes") or {}), (node if node.get("node_type") == "array" else None)
    return read_optional_json(path, ".zattrs") or {}, (node if key == ".zarray" else None)
