"""Write HDF5 files, for ilastik, PyTorch-3DUNet, gunpowder, Fiji and others.

Conventions
-----------
* The voxels are the dataset ``raw``. Each program looks for sizes in its own attribute: ``element_size_um``
  (ImageJ, ilastik), ``resolution`` and ``offset`` in nanometers (CREMI, gunpowder); axes are named by
  ``axistags`` (ilastik) and by HDF5's dimension labels.
* ``offset`` is the centre of the first voxel, as in CREMI's own library. gunpowder takes it for the corner,
  and rounds both down to whole nanometers.
* Labels and small images are compressed. Large ones are not, so all their chunks are allocated when the
  file is created. *Bands* (ranges of rows and slices, across the whole width) are then written straight to
  the chunks' byte offsets. This bypasses the HDF5 library, which is neither parallel nor safe against a kill.
"""

import json
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from math import ceil
from pathlib import Path
from typing import Any

import h5py
import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, round_up_to_multiple
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.runtime.files.hdf5 import open_hdf5
from emdiffuse.runtime.files.hdf5_additions import RAW_DATASET, added_names
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.stores.array import CHUNK_SHAPE
from emdiffuse.stores.grids import grid_shape
from emdiffuse.stores.placement import PLACEMENT_ATTRIBUTE
from emdiffuse.writers.bands import Extent, begin_file, copy_bands, is_large
from emdiffuse.writers.levels import read_shards
from emdiffuse.writers.output_image import OutputImage

AXIS_TYPE_FLAGS = {"t": 8, "z": 2, "y": 2, "x": 2}
"""Types of axes in ``axistags``: time, space."""


def write_hdf5(path: Path, image: OutputImage, destination: Path, journal: Journal = NO_JOURNAL) -> None:
    """Write an image as HDF5; see `tiff.write_tiff`."""
    if image.has_object_ids or not is_large(image):
        _write_compressed(path, image, destination)
        return
    if path.exists() and not _is_resumable(path):
        path.unlink()
    begin_file(path, partial(_create_uncompressed, image=image), journal)
    # A band has whole rows of chunks, and their whole depth if memory allows.
    block = tuple(
        round_up_to_multiple(side, chunk) for side, chunk in zip(image.block, CHUNK_SHAPE, strict=False)
    )
    copy_bands(replace(image, block=block), _ChunkLayout(path).extents, destination, journal)


def _chunk_shape(shape: tuple[int, ...]) -> tuple[int, ...]:
    return tuple(min(chunk, side) for chunk, side in zip(CHUNK_SHAPE, shape, strict=False))


def _write_compressed(path: Path, image: OutputImage, destination: Path) -> None:
    voxels = image.voxels
    with open_hdf5(path, "w") as file:
        data = file.create_dataset(
            RAW_DATASET,
            voxels.shape,
            voxels.dtype,
            chunks=_chunk_shape(voxels.shape),
            compression="gzip",
            compression_opts=1,
            shuffle=True,
        )
        for box, values in read_shards(voxels, f"writing {destination}"):
            data[box] = values
        _write_attributes(file, image)


def _create_uncompressed(path: Path, image: OutputImage) -> None:
    """Write the metadata, and leave room for all chunks."""
    shape = image.voxels.shape
    _, rows, columns = _chunk_shape(shape)
    # A partly filled chunk takes as much space as a full one, so divide the slices evenly among the layers.
    layers = ceil(shape[0] / CHUNK_SHAPE[0])
    depth = ceil(shape[0] / layers)
    settings = h5py.h5p.create(h5py.h5p.DATASET_CREATE)
    settings.set_chunk((depth, rows, columns))
    settings.set_alloc_time(h5py.h5d.ALLOC_TIME_EARLY)
    settings.set_fill_time(h5py.h5d.FILL_TIME_NEVER)
    settings.set_obj_track_times(False)
    with open_hdf5(path, "w") as file:
        hdf5_type = h5py.h5t.py_create(image.voxels.dtype)
        h5py.h5d.create(file.id, RAW_DATASET.encode(), hdf5_type, h5py.h5s.create_simple(shape), settings)
        _write_attributes(file, image)


def _is_resumable(path: Path) -> bool:
    """Return whether a partial file is intact; stopping the library during a write can damage it."""
    try:
        with open_hdf5(path) as file:
            return not added_names(file)
    except (OSError, KeyError, RuntimeError) as error:
        if getattr(error, "errno", None):  # the disk has failed, which says nothing about the file
            raise
        return False


class _ChunkLayout:
    """The places of the uncompressed chunks in an HDF5 file."""

    def __init__(self, path: Path) -> None:
        self.path = path
        with open_hdf5(path) as file:
            data = file[RAW_DATASET]
            self.shape = data.chunks  # of one chunk
            self.dtype = data.dtype
            # The byte offset of each chunk in the file, by its index (z, y, x) in the grid of chunks.
            self.offsets = np.zeros(grid_shape(data.shape, self.shape), np.int64)
            data.id.chunk_iter(self._record_offset)

    def _record_offset(self, chunk: Any) -> None:
        z, y, x = chunk.chunk_offset
        depth, rows, columns = self.shape
        self.offsets[z // depth, y // rows, x // columns] = chunk.byte_offset

    def extents(self, box: Box, band: NDArray[Any]) -> Iterator[Extent]:
        """Divide a band that consists of whole rows of chunks; it may have only some of their slices."""
        slices, band_rows, _ = box
        chunk_depth, chunk_height, chunk_width = self.shape
        bytes_per_chunk_slice = chunk_height * chunk_width * self.dtype.itemsize
        # A layer is all chunks at the same depth. Take the band's slices in each layer that it touches.
        for layer in range(slices.start // chunk_depth, ceil(slices.stop / chunk_depth)):
            layer_start = layer * chunk_depth  # this and the next are slice numbers in the volume
            first = max(layer_start, slices.start)
            slab = band[first - slices.start : layer_start + chunk_depth - slices.start]
            skipped_bytes = (first - layer_start) * bytes_per_chunk_slice

            # Take each row of chunks; `top` is its first row of pixels, relative to the band.
            for top in range(0, slab.shape[1], chunk_height):
                chunk_row = (band_rows.start + top) // chunk_height
                offsets = self.offsets[layer, chunk_row] + skipped_bytes
                strip = slab[:, top : top + chunk_height]
                for offset, chunk in zip(offsets, self._split_into_chunks(strip), strict=True):
                    yield Extent(self.path, offset, chunk)

    def _split_into_chunks(self, strip: NDArray[Any]) -> NDArray[Any]:
        """Cut a row of chunks (z, y, x) into contiguous ones (chunk, z, y, x), padded with zeros."""
        _, rows, columns = self.shape
        depth, height, width = strip.shape
        if height < rows or width % columns:
            strip = np.pad(strip, [(0, 0), (0, rows - height), (0, -width % columns)])
        by_chunk = strip.reshape(depth, rows, -1, columns)  # (z, y, chunk, x)
        return np.ascontiguousarray(by_chunk.transpose(2, 0, 1, 3), self.dtype)


def _write_attributes(file: Any, image: OutputImage) -> None:
    """Write the attributes of a file and of its dataset."""
    file.attrs["program"] = PROGRAM
    data = file[RAW_DATASET]
    for dimension, axis in zip(data.dims, image.axes, strict=True):
        dimension.label = axis
    axes = [
        {"key": key, "typeFlags": AXIS_TYPE_FLAGS[key], "resolution": 0, "description": ""}
        for key in image.axes
    ]
    data.attrs["axistags"] = json.dumps({"axes": axes})
    if image.history:
        data.attrs["description"] = image.history
    if image.record:
        data.attrs[PLACEMENT_ATTRIBUTE] = image.record
    *_, pixel = image.voxel_size
    if pixel is not None:
        # Round to six digits, as converting units leaves errors: 0.057 micrometers times 1000 is not 57.
        # An unknown side takes the size of a pixel.
        size = [float(f"{side or pixel:.6g}") for side in image.voxel_size]
        data.attrs["element_size_um"] = np.array(size) / 1000
        data.attrs["resolution"] = size
        data.attrs["offset"] = np.round(image.origin, 3)
    if image.display.window is not None:
        data.attrs["display_range"] = image.display.window
