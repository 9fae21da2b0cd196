"""Write OME-Zarr: 0.5 (Zarr 3, sharded), and 0.4 (Zarr 2), which older programs need.

Conventions
-----------
* Channel name and display range are stated by ``omero_metadata``, which viewers use in both versions.
* The metadata of the group are written last: without them the store is unfinished.
"""

import json
from pathlib import Path
from typing import Any

import tensorstore as ts

from emdiffuse.imaging.voxels import Voxels
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.stores.array import create_image_array, kvstore_spec
from emdiffuse.stores.placement import PLACEMENT_ATTRIBUTE
from emdiffuse.stores.volume import convert_to_time_axis, multiscale, omero_metadata, write_group
from emdiffuse.writers.levels import Scale, write_levels
from emdiffuse.writers.output_image import OutputImage

ZARR2_CHUNK_SHAPE = (64, 128, 128)
"""Chunks of Zarr 2, which has no shards: large enough for few files, small enough for viewers."""
COMPRESSOR = {"id": "blosc", "cname": "lz4", "clevel": 5, "shuffle": 1, "blocksize": 0}


def write_zarr(folder: Path, image: OutputImage, destination: Path) -> None:
    """Write an image as OME-Zarr 0.5 into an empty folder."""

    def create(number: int, source: Voxels, scale: Scale) -> Any:
        return create_image_array(folder / str(number), source.shape, source.dtype, axes=image.axes)

    entry = _multiscale(image, write_levels(image, create, destination))
    ome = {"version": "0.5", "multiscales": [entry], **omero_metadata(image.display, image.voxels.dtype)}
    write_group(folder, {"ome": ome})


def write_old_zarr(folder: Path, image: OutputImage, destination: Path) -> None:
    """Write an image as OME-Zarr 0.4 into an empty folder."""

    def create(number: int, source: Voxels, scale: Scale) -> Any:
        spec = {
            "driver": "zarr",
            "kvstore": kvstore_spec(folder / str(number)),
            "metadata": {
                "shape": list(source.shape),
                "chunks": [min(sides) for sides in zip(ZARR2_CHUNK_SHAPE, source.shape, strict=False)],
                "dtype": source.dtype.str,
                "compressor": COMPRESSOR,
                "dimension_separator": "/",
                "fill_value": 0,
            },
            "store_data_equal_to_fill_value": True,
        }
        return ts.open(spec, create=True, open=True).result()

    entry = {"version": "0.4"} | _multiscale(image, write_levels(image, create, destination))
    write_json(folder / ".zgroup", {"zarr_format": 2})
    write_json(
        folder / ".zattrs", {"multiscales": [entry], **omero_metadata(image.display, image.voxels.dtype)}
    )


def _multiscale(image: OutputImage, scales: list[Scale]) -> dict[str, Any]:
    """Return the metadata of a multiscale image."""
    pixel = image.voxel_size[2]
    size = [side or pixel or 1.0 for side in image.voxel_size]
    paths = [str(number) for number in range(len(scales))]
    entry = multiscale(image.name, size, paths, scales, image.origin)
    if pixel is None:
        for axis in entry["axes"]:
            del axis["unit"]
    if image.display.frames:
        convert_to_time_axis(entry, image.display.interval)
    if image.history:
        entry["metadata"] = {"description": image.history}
    if image.record:
        entry.setdefault("metadata", {})[PLACEMENT_ATTRIBUTE] = json.loads(image.record)
    return entry
