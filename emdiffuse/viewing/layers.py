"""Describe a source as viewer layers, each with all resolution levels and read lazily.

A layer is a dictionary of arguments for napari's ``add_image``. Voxels go through our own readers, so a
missing chunk is an error rather than a black region.

* A *source* is any input that emdiffuse can read, and a `Scan` is one that is opened as a lazy array.
* A *result* is a source that emdiffuse has restored; its *raw data* are the measurements behind it.
* `Enhancement` holds the settings for reading and restoring; ``Enhancement(None)`` is the default.
"""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.reading import Reading
from emdiffuse.config.sources import parse_source
from emdiffuse.core.boxes import explicit_box
from emdiffuse.enhance.arrays import dask_chunk_shape
from emdiffuse.enhance.lazy import Scan
from emdiffuse.enhance.results import is_result
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.readers.formats.zarr import open_zarr_array, read_node
from emdiffuse.readers.ome_images import StoredImage, find_images
from emdiffuse.readers.reasons import read_errors
from emdiffuse.runtime.errors import DataError, StoreError
from emdiffuse.runtime.mentions import announce
from emdiffuse.viewing.raw import raw_in_store, raw_on_grid, registered_input

PYRAMID_FORMATS = ("image", "zarr", "n5", "precomputed", "webknossos")
"""Formats that may have coarser levels."""
SOURCE_METADATA_KEY = "emdiffuse source"
"""Key in the metadata of a napari layer: the path and the settings with which it was opened."""


class StoredLevel:
    """A resolution level of an OME-Zarr image on disk, with all its axes."""

    def __init__(self, path: Path) -> None:
        self.path = str(path)
        with read_errors(self.path, "Zarr array"):
            metadata = read_node(self.path)[1]
            if metadata is None:
                raise StoreError(f"{path}: this level is missing; copy the store again")
            self._array = open_zarr_array(self.path, metadata)
        self.shape = tuple(self._array.shape)
        self.dtype = np.dtype(self._array.dtype)
        self.ndim = len(self.shape)
        self.chunks = dask_chunk_shape(self.shape, self._array.block, self.dtype.itemsize)

    def __getitem__(self, key: tuple[slice, ...]) -> NDArray[Any]:
        with read_errors(self.path, "Zarr array"):
            return np.asarray(self._array[explicit_box(key, self.shape)])

    @property
    def dask(self) -> Any:
        """The same array for dask."""
        import dask.array

        empty = np.empty((0,) * self.ndim, self.dtype)
        return dask.array.from_array(self, self.chunks, asarray=False, fancy=False, meta=empty)


def source_layers(source: Path | str | Scan, settings: Enhancement | None = None) -> list[dict[str, Any]]:
    """Return the layers of a source, without reading voxels: the images of an OME-Zarr store, or one scan."""
    if isinstance(source, Scan):
        return [_scan_layer([source])]
    # An OME-Zarr store is shown as it is stored, unless the user selects a part or gives a voxel size.
    is_customised = settings is not None and (
        settings.reading != Reading() or settings.voxel_size is not None
    )
    if not is_customised and parse_source(str(source)).kind == "zarr" and Path(source).is_dir():
        try:
            images = find_images(Path(source))
        except StoreError:  # an array without OME-Zarr's metadata
            images = []
        if images:
            return [
                _image_layer(Path(source), image) | {"visible": index == 0}
                for index, image in enumerate(images)
            ]
    return [_scan_layer(list(_open_levels(source, settings or Enhancement(None))))]


def layers_with_raw(source: Path | str | Scan, settings: Enhancement | None = None) -> list[dict[str, Any]]:
    """Return the layers of a source; an uncropped result gets its raw data as a hidden second layer."""
    layers = source_layers(source, settings)
    first, *others = layers
    is_whole = settings is None or settings.reading == Reading()
    if isinstance(source, Scan) or not (is_whole and is_result(Path(source))):
        return layers
    raw_layer: dict[str, Any] = first | {"name": "raw", "visible": False, "metadata": {}}

    # The raw data come from the original files, or from the project's OME-Zarr copy of them. The copy is
    # quicker to read in side views, so it is preferred unless an alignment has interpolated its slices.
    store = registered_input(Path(source))
    raw_source = raw_on_grid(Path(source)) if store is None or store.facts.slices_moved else None
    if store and not raw_source:
        raw_source = raw_in_store(store)
        store_layer = source_layers(store.path)[0]
        raw_layer |= {key: store_layer[key] for key in ("scale", "translate")}
    if not raw_source:
        announce("%s: its raw data were not found, so it is shown alone", source)
        return layers
    raw_source.flat = len(raw_layer["scale"]) == 2  # a single image has no z axis
    raw_layer["data"] = [Scan(raw_source.name, Enhancement(None), raw_source)]
    announce("%s: the second layer has the raw data; switch it on to compare", source)
    return [first, raw_layer, *others]


def _open_levels(source: Path | str, settings: Enhancement) -> Iterator[Scan]:
    """Yield the resolution levels of a source, the chosen or finest one first."""
    scan = Scan(str(source), settings)
    yield scan
    if parse_source(str(source)).kind not in PYRAMID_FORMATS or len(scan.source.files) > 1:
        return
    reading = settings.reading
    while reading.crop is None:  # a crop refers to a single level
        reading = reading.but(level=reading.level + 1)
        try:
            yield Scan(str(source), replace(settings, reading=reading))
        except DataError:  # there is no coarser level
            return


def _scan_layer(levels: list[Scan]) -> dict[str, Any]:
    """Return the layer of a scan and its coarser levels."""
    scan = levels[0]
    return {
        "data": levels,
        "name": Path(scan.source.name).stem,
        **scan_geometry(scan),
        "contrast_limits": scan.source.display_range,
        "visible": True,
    }


def scan_geometry(scan: Scan) -> dict[str, tuple[Any, ...]]:
    """Return the scale, position and units of a scan; if its voxel size is unknown, pixels are the unit."""
    size = scan.voxel_size or (float(scan.settings.factor or 1), 1.0, 1.0)[-scan.ndim :]
    size_zyx = (0.0, *size)[-3:]  # a single image gets a slice spacing of 0
    return {
        "scale": size,
        "translate": scan.source.translation_at(size_zyx)[-scan.ndim :],
        "units": ("nanometer" if scan.voxel_size else "pixel",) * scan.ndim,
    }


def _image_layer(store: Path, image: StoredImage) -> dict[str, Any]:
    """Return the layer of an image of an OME-Zarr store."""
    return {
        "data": [StoredLevel(store / image.group / level) for level in image.levels],
        "name": image.name,
        "scale": image.scale,
        "translate": image.translation,
        "units": image.units,
        "contrast_limits": image.contrast,
    }


def napari_layers(
    source: Path | str | Scan, settings: Enhancement | None = None, with_raw: bool = False
) -> list[dict[str, Any]]:
    """Return the layers as dask arrays: napari crops to the view before it selects a slice."""
    layers = layers_with_raw(source, settings) if with_raw else source_layers(source, settings)
    # Record how the source was opened, so that the plugin can open it again to restore it.
    origin = (source.given, source.settings) if isinstance(source, Scan) else (str(source), settings)
    for layer in layers:
        levels = [level.dask for level in layer["data"]]
        layer |= {"data": levels, "multiscale": True}
        layer.setdefault("metadata", {SOURCE_METADATA_KEY: origin})
    return layers
