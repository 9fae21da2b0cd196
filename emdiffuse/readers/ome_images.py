"""The images of an OME-Zarr store on disk, for viewers and other formats.

* An *image* is a group with ``multiscales`` of OME-Zarr 0.4 or 0.5; `group` is its path in the store.
"""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from emdiffuse.readers.formats.ome import parse_multiscales
from emdiffuse.readers.reasons import read_errors
from emdiffuse.readers.sizes import unit_in_nanometers
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.disks import read_regular_file


@dataclass(frozen=True)
class StoredImage:
    """An image of a store.

    * group: path of its group within the store; empty for the store itself.
    * levels: paths of the resolution levels from the group, finest first.
    * scale: size of the finest voxels along each axis.
    * translation: centre of the first voxel.
    * units: for each axis "nanometer", or "pixel" if it has no unit of length.
    * factors: downsampling factor of each level along each axis.
    * contrast: intensities shown as black and white, if the store states them.
    * facts: the Zarr attributes of its group.
    * axes: names of its axes, in lower case.
    """

    group: str
    name: str
    levels: tuple[str, ...]
    scale: tuple[float, ...]
    translation: tuple[float, ...]
    units: tuple[str, ...]
    factors: tuple[tuple[int, ...], ...]
    contrast: tuple[float, float] | None
    facts: dict[str, Any]
    axes: tuple[str, ...] = ()


def find_images(store: Path) -> list[StoredImage]:
    """List the images of a store: the store itself, and those in its groups, up to two levels deep.

    Labels that accompany an image are not listed. If the store itself only describes the images in its
    groups, as a restored volume does, it is not listed either.
    """
    patterns = [f"{depth}{name}" for depth in ("", "*/", "*/*/") for name in ("zarr.json", ".zattrs")]
    groups = sorted({path.parent for pattern in patterns for path in store.glob(pattern)})
    with read_errors(str(store), "OME-Zarr image"):
        inherited = {"emdiffuse": _group_attributes(store).get("emdiffuse")}
        images = [
            image
            for group in groups
            for image in _group_image(store, group, inherited | _group_attributes(group))
        ]
    # Drop the image at the root if its levels are those of an image in a subgroup.
    nested_levels = {f"{image.group}/{level}" for image in images if image.group for level in image.levels}
    images = [image for image in images if image.group or not nested_levels & set(image.levels)]
    if not images:
        raise StoreError(f"{store}: there is no OME-Zarr image; give the folder that ends in .ome.zarr")
    return sorted(images, key=lambda image: image.name != "restored")  # a restored image comes first


def declares_image(store: Path) -> bool:
    """Return whether the root of a store describes an image, which other programs then open."""
    return bool(parse_multiscales(_group_attributes(store)))


def _group_attributes(group: Path) -> dict[str, Any]:
    """Return the attributes of a group; those of an array do not count."""
    zarr3_file = group / "zarr.json"
    zarr2_file = group / ".zattrs"
    if zarr3_file.exists():
        node = json.loads(read_regular_file(zarr3_file))
        return dict(node.get("attributes", {})) if node.get("node_type") == "group" else {}
    return dict(json.loads(read_regular_file(zarr2_file))) if zarr2_file.exists() else {}


def _group_image(store: Path, group: Path, attributes: dict[str, Any]) -> Iterator[StoredImage]:
    """Yield the image of a group, if it has one."""
    images = parse_multiscales(attributes)
    if not images or images[0].labels:
        return
    image = images[0]
    if not image.axes[0]:
        raise ValueError("the axes have no names")
    path = group.relative_to(store).as_posix().removeprefix(".")
    intensity = (attributes.get("emdiffuse") or {}).get("intensity") or {}
    has_contrast = {"low", "high"} <= intensity.keys() and not path.endswith("uncertainty")
    # The length of each axis's unit in nanometers; an axis without one stays in pixels.
    lengths = [unit_in_nanometers(axis.unit) for axis in image.axes[0]]
    axes = [(axis, length or 1.0) for axis, length in zip(image.axes[0], lengths, strict=True)]
    yield StoredImage(
        group=path,
        name=path or store.name.removesuffix(".zarr").removesuffix(".ome"),
        levels=tuple(image.paths),
        scale=tuple(axis.step * length for axis, length in axes),
        translation=tuple(axis.start * length for axis, length in axes),
        units=tuple("nanometer" if length else "pixel" for length in lengths),
        factors=tuple(tuple(max(1, round(axis.factor)) for axis in level) for level in image.axes),
        contrast=(float(intensity["low"]), float(intensity["high"])) if has_contrast else None,
        facts=attributes,
        axes=tuple(str(axis.name).lower() for axis, _ in axes),
    )
