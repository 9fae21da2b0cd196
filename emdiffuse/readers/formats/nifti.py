"""NIfTI volumes (``.nii``, ``.nii.gz``), through nibabel.

Conventions
-----------
* NIfTI lists axes fastest first: three of space, then time, then channels.
* The affine matrix states along which axis of space each runs. One that is stored against its direction is
  reversed, as in NRRD. But ITK, and so Fiji and nnU-Net, negate both x and y whenever they write a file, so
  that pair of signs is only undone.
* Values are scaled as the header says.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.voxels import LazyVoxels, Voxels
from emdiffuse.readers.contents import Axis, FileImage, Level, Location, single_level_image
from emdiffuse.readers.flat import MappedArray, uncompressed_file
from emdiffuse.runtime.extras import require

FROM_ITK = np.diag([-1, -1, 1, 1])
"""What converts between ITK's directions of space (LPS) and those of NIfTI (RAS)."""
BACKWARDS = slice(None, None, -1)


def images(location: Location) -> list[FileImage]:
    """Return the volume of a NIfTI file."""
    nibabel = require("nibabel", "formats", f"{location.file}: reading NIfTI")
    image = nibabel.load(location.file)
    header = image.header
    stored = image.dataobj
    affine = _affine(image)
    unit, time_unit = header.get_xyzt_units()
    axes = []
    view = []
    # For each stored axis: the axis of space along which it mainly runs, and whether it runs forwards.
    directions = nibabel.io_orientation(affine).astype(int)
    for column, (length, (along, sign)) in enumerate(zip(stored.shape, directions, strict=False)):
        first = affine[along, 3]
        last = first + affine[along, column] * (length - 1)
        axes.append(Axis("xyz"[along], np.linalg.norm(affine[:3, column]), unit, min(first, last)))
        view.append(BACKWARDS if sign < 0 else slice(None))
    further_axes = [Axis("t", header["pixdim"][4], time_unit), Axis("c"), Axis(), Axis()]
    axes += further_axes[: len(stored.shape) - len(axes)]
    mapped = MappedArray(
        uncompressed_file(location),
        stored.shape[::-1],
        stored.dtype,
        stored.offset,
        view=(..., *view[::-1]) if BACKWARDS in view else (),
    )
    array = _scaled(mapped, stored.slope, stored.inter)
    return [single_level_image(Level(array, axes[::-1]), labels=header.get_intent()[0] == "label")]


def _affine(image: Any) -> NDArray[Any]:
    """Return the matrix that maps the indices of a voxel to its position (x, y, z)."""
    header = image.header
    if not (header["sform_code"] or header["qform_code"]):  # nibabel would mirror x, and centre the volume
        return np.diag([*header["pixdim"][1:4], 1.0])
    affine: NDArray[Any] = image.affine
    return FROM_ITK @ affine if (np.diag(affine)[:2] < 0).all() else affine


def _scaled(array: MappedArray, slope: float, intercept: float) -> Voxels:
    if (slope, intercept) == (1, 0):
        return array
    if array.available_bytes < array.needed_bytes:
        raise EOFError("unexpected end of the pixels")
    return LazyVoxels(array.shape, np.dtype(np.float64), lambda part: array[part] * float(slope) + intercept)
