"""Write HDF5 files, for ilastik, PyTorch-3DUNet, gunpowder, Fiji and others.

Conventions
-----------
* The voxels are the dataset ``raw``. Each program looks for sizes in its own attribute: ``element_size_um``
  (ImageJ, ilastik), ``resolution`` and ``offset`` in nanometers (CREMI, gunpowder); axes are named by
  ``axistags`` (ilastik) and by HDF5's dimension labels.
* ``offset`` is the centre of the first voxel, as in CREMI's own library. gunpowder takes it for the corner,
  and rounds both down to whole nanometers.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import h5py
import numpy as np

from emdiffuse.runtime.files.additions import Grid, refusal
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.stores.array import CHUNK
from emdiffuse.stores.placement import RECORD
from emdiffuse.writers.footprints import Footprint
from emdiffuse.writers.levels import read_shards
from emdiffuse.writers.output_image import OutputImage

DATASET = "raw"
ATTRIBUTES = {"axistags", "description", "element_size_um", "resolution", "offset", "display_range"}
ATTRIBUTES |= {"DIMENSION_LABELS", "DIMENSION_LIST", RECORD}
"""Attributes of the dataset that are written here, or by HDF5."""
FILE_ATTRIBUTES = {"program", "manifest"}
KINDS = {"t": 8, "z": 2, "y": 2, "x": 2}
"""Types of axes in ``axistags``: time, space."""


def additions(file: Any) -> list[str]:
    """Return the names of the data sets, groups and attributes (``@``) that users added to a file."""
    attributes = file[DATASET].attrs if DATASET in file else ()
    return [
        *(name for name in file if name != DATASET),
        *(f"@{key}" for key in file.attrs if key not in FILE_ATTRIBUTES),
        *(f"{DATASET}@{key}" for key in attributes if key not in ATTRIBUTES),
    ]


def require_fitting(path: Path, shape: tuple[int, ...]) -> None:
    """Refuse to replace a file of emdiffuse by an image of another shape, if users added anything."""
    with h5py.File(path) as file:
        added = additions(file)
        if added and (DATASET not in file or file[DATASET].shape != shape):
            raise refusal(path / added[0], path, overwrite=False)


def carry_over(old: Path, new: Path) -> None:
    """Copy users' additions into the replacement file; refuse if its voxel grid differs."""
    with h5py.File(old) as before, h5py.File(new, "a") as after:
        added = additions(before)
        if added and not _grid(before).same(_grid(after)):
            raise refusal(old / added[0], old, overwrite=False)
        members = set(before) - {DATASET}
        if members and (movement := _footprint(before).movement(_footprint(after))):
            raise refusal(old / added[0], old, False, movement)
        for name in members:
            link = before.get(name, getlink=True)
            if isinstance(link, h5py.HardLink):
                before.copy(name, after)
            else:
                after[name] = link
        for node, reserved in (("/", FILE_ATTRIBUTES), (DATASET, ATTRIBUTES)):
            if node in before:
                for key in set(before[node].attrs) - reserved:
                    after[node].attrs[key] = before[node].attrs[key]


def _footprint(file: Any) -> Footprint:
    return Footprint.of_facts({RECORD: json.loads(file[DATASET].attrs.get(RECORD, "null"))})


def _grid(file: Any) -> Grid:
    data = file[DATASET]
    return Grid(data.shape, data.attrs.get("resolution", (1, 1, 1)), data.attrs.get("offset", (0, 0, 0)))


def write_hdf5(path: Path, image: OutputImage, destination: Path) -> None:
    """Write an image as HDF5; see `tiff.write_tiff`."""
    voxels = image.voxels
    with h5py.File(path, "w") as file:
        file.attrs["program"] = PROGRAM
        chunks = tuple(map(min, CHUNK, voxels.shape))
        data = file.create_dataset(
            DATASET,
            voxels.shape,
            voxels.dtype,
            chunks=chunks,
            compression="gzip",
            compression_opts=1,
            shuffle=True,
        )
        for box, values in read_shards(voxels, f"writing {destination}"):
            data[box] = values
        for dimension, axis in zip(data.dims, image.axes, strict=True):
            dimension.label = axis
        axes = [{"key": a, "typeFlags": KINDS[a], "resolution": 0, "description": ""} for a in image.axes]
        data.attrs["axistags"] = json.dumps({"axes": axes})
        if image.history:
            data.attrs["description"] = image.history
        if image.record:
            data.attrs[RECORD] = image.record
        *_, pixel = image.voxel_size
        if pixel is not None:
            # 0.057 micrometers times 1000 is a little less than 57
            size = [float(f"{side or pixel:.6g}") for side in image.voxel_size]
            data.attrs["element_size_um"] = np.array(size) / 1000
            data.attrs["resolution"] = size
            data.attrs["offset"] = np.round(image.origin, 3)
        if image.display.window is not None:
            data.attrs["display_range"] = image.display.window
