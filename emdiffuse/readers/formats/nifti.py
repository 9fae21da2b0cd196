"""NIfTI volumes (``.nii``, ``.nii.gz``), through nibabel.

Conventions
-----------
* NIfTI lists axes fastest first: three of space, then time, then channels.
* The affine matrix states along which axis of space each runs, and in which direction. No axis is reversed.
* ITK, and so Fiji and nnU-Net, negate both x and y whenever they write a file, to convert from their space
  (LPS) to that of NIfTI (RAS). Such a file counts as running forwards in LPS.
* The voxel size is ``pixdim``, since the affine matrix may map into any other space.
* Values are scaled as the header says.
"""

import re
from pathlib import Path
from types import ModuleType
from typing import IO, Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.voxels import LazyVoxels, Voxels
from emdiffuse.readers.contents import Axis, FileImage, Level, Location, single_level_image
from emdiffuse.readers.flat import MappedArray, read_head, uncompressed_file
from emdiffuse.readers.reasons import warn_once
from emdiffuse.readers.sizes import unit_in_nanometers
from emdiffuse.runtime.extras import require
from emdiffuse.runtime.wording import format_sides
from emdiffuse.stores.placement import VOXEL_SIZE_TOLERANCE

FROM_ITK = np.diag([-1, -1, 1, 1])
"""What converts between RAS and LPS."""
HEADER_BYTES = {rb"\x5c\x01\0\0|\0\0\x01\x5c": 348, rb"\x1c\x02\0\0|\0\0\x02\x1c": 540}
"""Length of the headers of NIfTI-1 and NIfTI-2, which begin with that number."""


def images(location: Location) -> list[FileImage]:
    """Return the volume of a NIfTI file."""
    nibabel = require("nibabel", "formats", f"{location.file}: reading NIfTI")
    file = uncompressed_file(location)
    _require_whole_header(file)
    image = nibabel.load(location.file)
    header = image.header
    stored = image.dataobj
    spatial_axes, space = _spatial_axes(nibabel, image, location.name)
    _, time_unit = header.get_xyzt_units()
    axes = [*spatial_axes, Axis("t", header["pixdim"][4], time_unit), Axis("c"), Axis(), Axis()]
    axes = axes[: len(stored.shape)][::-1]
    shape = stored.shape[::-1]
    array: Voxels
    if colours := stored.dtype.names:  # RGB or RGBA, one byte each
        array = MappedArray(file, (*shape, len(colours)), np.dtype(np.uint8), stored.offset)
        axes.append(Axis("s"))
    else:
        array = _scaled(MappedArray(file, shape, stored.dtype, stored.offset), stored.slope, stored.inter)
    return [single_level_image(Level(array, axes), labels=header.get_intent()[0] == "label", space=space)]


def _require_whole_header(file: Path | IO[bytes]) -> None:
    head = read_head(file, max(HEADER_BYTES.values()))
    if any(re.match(start, head) and len(head) < length for start, length in HEADER_BYTES.items()):
        raise EOFError("unexpected end of the header")


def _spatial_axes(nibabel: ModuleType, image: Any, name: str) -> tuple[list[Axis], str]:
    """Return the first three axes, fastest first, and the name of the space in which they lie."""
    header = image.header
    unit, _ = header.get_xyzt_units()
    if not (header["sform_code"] or header["qform_code"]):  # nibabel would mirror x, and centre the volume
        sides = zip("xyz", header["pixdim"][1:4], strict=True)
        return [Axis(letter, step, unit) for letter, step in sides], ""
    is_from_itk = (np.diag(image.affine)[:2] < 0).all()
    affine = FROM_ITK @ image.affine if is_from_itk else image.affine
    # For each stored axis: the axis of space along which it mainly runs, and whether it runs forwards.
    directions = nibabel.io_orientation(affine).astype(int).tolist()
    axes = [
        Axis("xyz"[along], step, unit, sign * affine[along, 3], sign=sign)
        for step, (along, sign) in zip(_steps(image, unit, name), directions, strict=True)
    ]
    return axes, "LPS" if is_from_itk else "RAS"


def _steps(image: Any, unit: str, name: str) -> NDArray[np.float64]:
    """Return the sides of a voxel, fastest axis first, and warn if the file states two different sizes."""
    steps: NDArray[np.float64] = np.linalg.norm(image.affine[:3, :3], axis=0)
    stated = np.array(image.header.get_zooms()[:3], np.float64)
    mapped = steps[: len(stated)]  # a single image has only two sides
    is_placeholder = (stated == 1).all()
    if is_placeholder or np.allclose(stated, mapped, rtol=1e-6, atol=0):
        return steps
    nanometers = unit_in_nanometers(unit)
    if nanometers and not np.allclose(stated, mapped, rtol=VOXEL_SIZE_TOLERANCE, atol=0):
        warn_once(
            "%s: its voxel size (pixdim) is %s nm, but its affine matrix implies %s nm; the former is used",
            name,
            *(format_sides(nanometers * sides[::-1]) for sides in (stated, mapped)),
        )
    return np.concatenate([stated, steps[len(stated) :]])


def _scaled(array: MappedArray, slope: float, intercept: float) -> Voxels:
    if (slope, intercept) == (1, 0):
        return array
    if array.available_bytes < array.needed_bytes:
        raise EOFError("unexpected end of the pixels")
    return LazyVoxels(array.shape, np.dtype(np.float64), lambda part: array[part] * float(slope) + intercept)
