"""OME-Zarr 0.5 images.

* Axes are (z, y, x); voxel sizes are (z, y, x) in nanometers, stored in the OME metadata as the scale of each
  level.
* The *origin* of an image is the position (z, y, x) of the centre of its first voxel, in nanometers, in the
  coordinates of its source: a cut-out or a crop keeps its origin, so a viewer overlays it correctly. It is
  stored as the translation of each level, and is not part of any hash.
* The pixel at index i covers [i, i + 1) voxels; OME coordinates are those of pixel centres, so level n, whose
  pixels average 2**n voxels, is translated by another (2**n - 1) / 2 voxels along each reduced axis.
* The metadata of a store are in its attributes, under ``emdiffuse``.
* A group's ``zarr.json`` is written last: a store without it is unfinished, and cannot be opened.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.mirroring import Annotations
from emdiffuse.runtime.errors import LostPartsError, StoreError
from emdiffuse.runtime.files.atomic import WriteCheck, write_json
from emdiffuse.stores.array import Array, Box
from emdiffuse.stores.facts import (
    DisplayHints,
    RestoredMetadata,
    StoreMetadata,
    VolumeMetadata,
    parse_metadata,
    require_provenance,
)
from emdiffuse.stores.intensity import Intensity
from emdiffuse.stores.metadata import is_finished, read_attributes
from emdiffuse.stores.placement import Placement, VoxelGrid
from emdiffuse.stores.provenance import Provenance, write_with_backup
from emdiffuse.stores.tissue import TissueMask

if TYPE_CHECKING:  # it would load the measures, which most jobs do not need
    from emdiffuse.stores.cells import CellStatistics

DEFAULT_ORIGIN = (0.0, 0.0, 0.0)


def read_store_metadata(path: Path) -> dict[str, Any]:
    """Return the metadata of a finished group as JSON; empty for a foreign one."""
    return dict(read_attributes(path, "group").get("emdiffuse", {}))


def store_kind(path: Path) -> str:
    """Return the kind of a store: "volume", "images" or "pairs"."""
    return str(read_store_metadata(path).get("kind", "volume"))


def write_group(path: Path, attributes: dict[str, Any], check: WriteCheck = None) -> None:
    """Write a group's ``zarr.json`` atomically, as the last step of creating a store.

    If the group records its provenance, a copy is kept, so that it can be recognized later.
    """
    metadata = {"zarr_format": 3, "node_type": "group", "attributes": attributes}
    write = write_with_backup if "made" in attributes.get("emdiffuse", {}) else write_json
    write(path / "zarr.json", metadata, check)


def multiscale(
    name: str,
    voxel_size: Sequence[float],
    paths: Sequence[str],
    scales: Sequence[Sequence[int]],
    origin: Sequence[float] = DEFAULT_ORIGIN,
) -> dict[str, Any]:
    """Return the OME-Zarr 0.5 metadata of one multiscale image.

    * voxel_size, origin: those of level 0, (z, y, x) in nanometers.
    * paths: the relative path of each level.
    * scales: the downsampling factors (z, y, x) of each level.
    """
    datasets = []
    for path, scale in zip(paths, scales, strict=True):
        size = [float(side * factor) for side, factor in zip(voxel_size, scale, strict=True)]
        centre = [
            float(start + side * (factor - 1) / 2)
            for start, side, factor in zip(origin, voxel_size, scale, strict=True)
        ]
        steps = [{"type": "scale", "scale": size}, {"type": "translation", "translation": centre}]
        datasets.append({"path": path, "coordinateTransformations": steps})
    axes = [{"name": axis, "type": "space", "unit": "nanometer"} for axis in "zyx"]
    return {"name": name, "axes": axes, "datasets": datasets}


def convert_to_time_axis(image: dict[str, Any], interval: float | None) -> None:
    """Relabel the z axis of multiscale metadata as time, in place, with `interval` seconds per frame."""
    image["axes"][0] = {"name": "t", "type": "time"} | ({"unit": "second"} if interval is not None else {})
    for level in image["datasets"]:
        for step in level["coordinateTransformations"]:
            kind = step["type"]  # "scale" or "translation", which is also the key of the values
            step[kind][0] = (interval or 1.0) if kind == "scale" else 0.0


def omero_metadata(display: DisplayHints, dtype: np.dtype[Any]) -> dict[str, Any]:
    """Return the ``omero`` metadata, with the name and the display range of the channel, if known."""
    if display.window is None:
        return {}
    low, high = display.window
    limits = np.iinfo(dtype) if dtype.kind in "iu" else None
    extremes = {"min": float(limits.min), "max": float(limits.max)} if limits else {"min": low, "max": high}
    window = extremes | {"start": low, "end": high}
    channel = {"label": display.channel or "0", "color": "FFFFFF", "active": True, "window": window}
    return {"omero": {"channels": [channel], "rdefs": {"model": "greyscale"}}}


@dataclass(frozen=True)
class Volume:
    """An opened, finished OME-Zarr image.

    * array: level 0.
    * voxel_size: (z, y, x) in nanometers.
    * facts: the metadata that emdiffuse stored with it.
    * translation: position (z, y, x) of the first voxel, in nanometers.
    * annotations: marks drawn into the image, if they are to be hidden from networks.
    * tissue_mask: set if the user gave one.
    * record: local statistics such as noise and contrast, if they have been opened; see `cell_statistics`.
    """

    path: Path
    array: Array
    voxel_size: tuple[float, float, float]
    facts: VolumeMetadata
    translation: tuple[float, float, float] = DEFAULT_ORIGIN
    annotations: Annotations | None = None
    tissue_mask: TissueMask | None = None
    record: CellStatistics | None = None

    @property
    def placement(self) -> Placement:
        """Where its voxels lie in the raw data; if that is not recorded, it counts as raw itself."""
        grid = VoxelGrid(shape=self.array.shape, origin=self.translation)
        return self.facts.placement or Placement(raw=grid).with_voxel_size(self.voxel_size)

    @property
    def tissue_provenance(self) -> Provenance | None:
        """Provenance of the tissue mask, if there is one."""
        return self.tissue_mask.made if self.tissue_mask else None

    def is_tissue(self, box: Box) -> bool:
        """Return whether a box (z, y, x) lies within the tissue mask, or there is none."""
        return self.tissue_mask is None or self.tissue_mask.contains(box)

    def tissue(self, box: Box) -> NDArray[Any]:
        """Return a box (z, y, x) as networks see it, with annotations replaced by tissue."""
        values = self.array[box]
        return values if self.annotations is None else self.annotations.hide(values, box)

    @property
    def intensity(self) -> Intensity:
        """Intensity scaling of its slices."""
        if self.facts.intensity is None:
            raise StoreError(f"{self.path}: the intensity range is unknown; acquire it again")
        return self.facts.intensity

    @property
    def restoration(self) -> RestoredMetadata:
        """Metadata of its restoration; empty if it was not restored by emdiffuse."""
        return self.facts if isinstance(self.facts, RestoredMetadata) else RestoredMetadata()

    @property
    def made(self) -> Provenance:
        """Provenance of the image."""
        return require_provenance(self.facts, self.path)

    @property
    def valid(self) -> tuple[slice, slice]:
        """Rows and columns of the image, without a data bar."""
        _, height, width = self.array.shape
        top, bottom, left, right = self.facts.valid or (0, height, 0, width)
        return slice(top, bottom), slice(left, right)


def open_volume(path: Path, cache_bytes: int = 0) -> Volume:
    """Open an OME-Zarr 0.5 image of three axes (z, y, x), or the frames of a movie (t, y, x)."""
    attributes = read_attributes(path, "group")
    try:
        image = attributes["ome"]["multiscales"][0]
        axes = [str(axis["name"]) for axis in image["axes"]]
        level = image["datasets"][0]
        z, y, x = (float(side) for side in level["coordinateTransformations"][0]["scale"])
        level_path = PurePosixPath(level["path"])
        origin = _origin(image, level)
    except KeyError, IndexError, TypeError, ValueError, AttributeError:
        raise StoreError(f"{path}: this Zarr group is not an OME-Zarr 0.5 image") from None
    if axes not in (["z", "y", "x"], ["t", "y", "x"]):
        raise StoreError(f"{path}: the axes must be z, y, x, but are {', '.join(axes)}")
    if not all(0 < side < inf for side in (z, y, x)):
        raise StoreError(f"{path}: invalid voxel size ({z:g}, {y:g}, {x:g}); recreate the store")
    if level_path.is_absolute() or ".." in level_path.parts:
        raise StoreError(f"{path}: the level '{level_path}' is outside the store; recreate the store")
    if "emdiffuse" in attributes and not is_finished(path / level_path):
        raise LostPartsError(f"{path / level_path}/zarr.json: this part of {path} is missing", path)
    array = Array(path / level_path, cache_bytes)
    if len(array.shape) != 3:
        raise StoreError(f"{array.path}: expected three axes (z, y, x), not {len(array.shape)}")
    content = attributes.get("emdiffuse", {})  # a foreign image has none
    facts = parse_metadata(
        RestoredMetadata if content.get("stage") == "restored" else VolumeMetadata, content, path
    )
    return Volume(path, array, (z, y, x), facts, origin)


def _origin(image: dict[str, Any], level: dict[str, Any]) -> tuple[float, float, float]:
    """Return the origin of a level: the sum of its translations."""
    steps = [*level["coordinateTransformations"], *image.get("coordinateTransformations", [])]
    translations = [step["translation"] for step in steps if step.get("type") == "translation"]
    z, y, x = (float(sum(translation[axis] for translation in translations)) for axis in range(3))
    return (z, y, x) if all(abs(side) < inf for side in (z, y, x)) else DEFAULT_ORIGIN


def write_image_metadata(
    path: Path,
    name: str,
    voxel_size: Sequence[float],
    facts: StoreMetadata,
    origin: Sequence[float] = DEFAULT_ORIGIN,
) -> None:
    """Finish an image of one level, stored as array ``0``: write its group's metadata."""
    image = multiscale(name, voxel_size, ["0"], [(1, 1, 1)], origin)
    write_group(path, {"ome": {"version": "0.5", "multiscales": [image]}, "emdiffuse": facts.as_json()})
