"""HDF5: arrays of any program, and the dialects of Imaris, BigDataViewer, and EMD of Velox and Berkeley.

Conventions
-----------
* An array is ``file.h5:/path``. Axes are those of ``axistags`` (ilastik, vigra) or of HDF5's dimension
  labels.
* The module `attributes` reads the voxel size and the position.
* BigDataViewer stores unsigned pixels as signed ones. Imaris pads its chunks beyond the stated size.
* HDF5 reads a chunk that was never written as its fill value. Here it counts as missing, as in any other
  store.
* Additional compressions (Blosc, LZ4, Zstandard, ...) need hdf5plugin.
"""

import contextlib
import json
import re
from collections.abc import Iterator, Sequence
from functools import partial
from math import prod
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.readers.contents import (
    Axis,
    Channel,
    FileImage,
    Index,
    Level,
    Location,
    PlanewiseArray,
    chunk_boxes,
    describe_array,
    named_axes,
)
from emdiffuse.readers.formats import emd
from emdiffuse.readers.formats.attributes import with_attributes
from emdiffuse.readers.formats.bigdataviewer import read_view_setups
from emdiffuse.readers.reasons import ReadFailure
from emdiffuse.runtime.extras import install_advice, require
from emdiffuse.runtime.files.hdf5 import open_hdf5
from emdiffuse.stores.grids import grid_shape, whole_box
from emdiffuse.stores.placement import PLACEMENT_ATTRIBUTE

MAX_LISTED_ARRAYS = 5
"""Maximum number of arrays that a message names."""
BIGDATAVIEWER_PATH = re.compile(r"t\d{5,}/s(\d{2,})/\d+/cells")
"""Arrays of BigDataViewer: time point, setup and level."""


class Hdf5Array:
    """A dataset of a file that is kept open; h5py allows one reading thread at a time."""

    def __init__(self, dataset: Any) -> None:
        _refuse_external_storage(dataset)
        self.shape = dataset.shape
        self._dataset = dataset
        is_unsigned = BIGDATAVIEWER_PATH.search(dataset.name) is not None and dataset.dtype == np.int16
        self.dtype = np.dtype(np.uint16) if is_unsigned else dataset.dtype
        self.chunks: Sequence[int] = dataset.chunks or dataset.shape
        self.fill = False

    def absent(self, region: Index) -> Iterator[tuple[slice, ...]]:
        """Yield the chunks that were never written; an interrupted recording lacks its last ones."""
        node = self._dataset
        if node.is_virtual:
            return
        if node.chunks is None:  # allocated as a whole once something is written
            if node.id.get_offset() is None and not node.id.get_storage_size():
                yield whole_box(node.shape)
            return
        count = node.id.get_num_chunks()
        if count >= prod(grid_shape(node.shape, node.chunks)):
            return
        written = {node.id.get_chunk_info(i).chunk_offset for i in range(count)}
        boxes = chunk_boxes(region, node.chunks)
        yield from (box for box in boxes if tuple(side.start for side in box) not in written)

    def __getitem__(self, index: Index) -> NDArray[Any]:
        try:
            values: NDArray[Any] = self._dataset[index]
        except OSError as error:
            if "plugin" not in str(error).lower() and "filter" not in str(error).lower():
                raise
            raise ReadFailure(
                "its pixels are compressed with a filter that is not installed; install hdf5plugin "
                f"({install_advice('formats')}), or repack the file with gzip (h5repack)"
            ) from None
        return values.view(self.dtype)

    def close(self) -> None:
        """Close the file."""
        self._dataset.file.close()


def _refuse_external_storage(dataset: Any) -> None:
    """Refuse pixels stored in other files, since these could be any file that the user can read."""
    others = [file for file, *_ in dataset.external or ()]
    if dataset.is_virtual:
        others += [source.file_name for source in dataset.virtual_sources() if source.file_name != "."]
    if others:
        raise ReadFailure(
            f"its pixels are stored in another file ({others[0]}), which is not followed; give that "
            "file, or copy all into one (h5repack)"
        )


def images(location: Location) -> list[FileImage]:
    """Return the images of a file, or the array at a path."""
    h5py = require("h5py", "formats", f"{location.file}: reading HDF5")
    with contextlib.suppress(ImportError):  # ordinary files do not need it; others are reported when read
        import hdf5plugin  # noqa: F401  (its filters register themselves)
    file = open_hdf5(location.file)
    # Imaris and BigDataViewer are recognised by their groups. In any other file, each array is an image.
    if not location.inside and "DataSetInfo" in file and "DataSet" in file:
        return [_imaris_image(file)]
    if not location.inside and "t00000" in file and "s00" in file:
        return _bigdataviewer_images(location, file)
    numeric = _numeric_arrays(location, file, h5py.Dataset)
    names = emd.display_names(file)
    has_volumes = any(node.ndim >= 3 for node in numeric.values())
    images = []
    is_from_emdiffuse = "program" in file.attrs
    for path, node in numeric.items():
        name = names.get(node.name) or emd.detector_name(node)
        # Auxiliary arrays are read only if the user chooses them.
        auxiliary = (has_volumes and node.ndim == 2) or "labels" in path.split("/")
        level = partial(_open_level, node)
        address = f"{location.path}:/{path}"
        channels = [Channel(name)] if name else []
        placement = node.attrs.get(PLACEMENT_ATTRIBUTE) if is_from_emdiffuse else None
        images.append(
            FileImage(
                [level],
                name=name or path,
                summary=describe_array(node),
                address=address,
                channels=channels,
                auxiliary=auxiliary,
                placement=placement,
            )
        )
    return images


def _numeric_arrays(location: Location, file: Any, array_type: type) -> dict[str, Any]:
    """Return the arrays of a file that could be images, by their paths; there is at least one."""
    nodes: dict[str, Any] = {}
    file.visititems(nodes.__setitem__)  # collects all groups and arrays by their paths
    arrays: dict[str, Any] = {name: node for name, node in nodes.items() if isinstance(node, array_type)}
    requested = file.get(location.inside) if location.inside else None
    velox_images = {name: node for name, node in arrays.items() if emd.VELOX_IMAGE_PATH.fullmatch(node.name)}
    if isinstance(requested, array_type):
        arrays = {location.inside: requested}
    elif velox_images or emd.has_velox_spectra(file):
        arrays = velox_images  # the other arrays of a Velox file are spectra and metadata
    # NumPy's letters for booleans, integers and floats; complex numbers count only if a path is given.
    kinds = "biufc" if location.inside else "biuf"
    numeric = {name: node for name, node in arrays.items() if node.ndim >= 2 and node.dtype.kind in kinds}
    is_wrong_path = bool(location.inside) and requested is None
    if not numeric or is_wrong_path:
        raise ReadFailure(_explain_no_image(location, numeric, arrays))
    return numeric


def _explain_no_image(location: Location, images: dict[str, Any], arrays: dict[str, Any]) -> str:
    """Explain why no image was found, and list what the file contains."""
    if images:
        listed = ", ".join(f"{location.path}:/{name}" for name in list(images)[:MAX_LISTED_ARRAYS])
        return f"there is no array '/{location.inside}' in it; it contains {listed}"
    # Velox stores Fourier transforms as complex numbers ("c") or as records ("V").
    if any(node.dtype.kind in "cV" and emd.VELOX_IMAGE_PATH.fullmatch(node.name) for node in arrays.values()):
        return "it contains only Fourier transforms; export the image itself"
    if not arrays:
        return "it contains no image, only spectra or tables; export the image itself"
    others = [f"/{name} ({describe_array(node)})" for name, node in arrays.items() if node.shape is not None]
    contents = f", but {', '.join(others[:MAX_LISTED_ARRAYS])}" if others else ""
    return f"it contains no volume or image of real numbers{contents}; export the image itself"


def _open_level(node: Any) -> Level:
    axes = emd.emd_axes(node) or with_attributes(_named_axes(node), node.shape, node.attrs)
    return Level(Hdf5Array(node), axes, node.chunks)


def _named_axes(node: Any) -> list[Axis]:
    """Return the axes as ilastik names them, or as HDF5's labels and dimension scales state them."""
    tags = node.attrs.get("axistags")
    if tags is not None:
        with contextlib.suppress(ValueError, KeyError, TypeError):
            return named_axes([str(axis["key"]) for axis in json.loads(tags)["axes"]], node.ndim)
    # `dim[0]` is the first dimension scale of an axis: a vector of positions.
    scales = [
        (dim.label or None, emd.axis_from_positions(dim[0]) if len(dim) else Axis()) for dim in node.dims
    ]
    return [axis._replace(name=label or axis.name) for label, axis in scales]


class StackedDatasets(PlanewiseArray):
    """HDF5 datasets of equal shape, stacked along new leading axes, such as time and channel.

    * nodes: the datasets, in C order of the new axes.
    * lengths: the lengths of the new axes.
    """

    def __init__(self, nodes: Sequence[Any], lengths: tuple[int, ...]) -> None:
        parts = [Hdf5Array(node) for node in nodes]
        self._parts = dict(zip(np.ndindex(lengths), parts, strict=True))
        first = parts[0]
        super().__init__(lengths, first.shape, first.dtype, lambda index, part: self._parts[index][part])
        self.chunks: Sequence[int] = (*(1 for _ in lengths), *first.chunks)
        self.fill = False

    def absent(self, region: Index) -> Iterator[tuple[slice, ...]]:
        """Yield the missing chunks."""
        leading_index = region[: self._leading_ndim]
        part = region[self._leading_ndim :]
        for plane in chunk_boxes(leading_index, (1,) * len(leading_index)):
            for box in self._parts[tuple(side.start for side in plane)].absent(part):
                yield (*plane, *box)


def _bigdataviewer_images(location: Location, file: Any) -> list[FileImage]:
    """Return an image for each view setup of a BigDataViewer file.

    For setup 0, ``s00/resolutions`` lists the downsampling factors (x, y, z) of each level, and the voxels
    are in ``tTIME/s00/LEVEL/cells``.
    """
    view_setups = read_view_setups(location.file)
    timepoints = sorted(key for key in file if re.fullmatch(r"t\d{5,}", key))

    def open_level(group: str, axes: Sequence[Axis], number: int) -> Level:
        factors = file[f"{group}/resolutions"][number][::-1]
        scaled_axes = [axis._replace(factor=float(n)) for axis, n in zip(axes, factors, strict=True)]
        array = StackedDatasets(
            [file[f"{time}/{group}/{number}/cells"] for time in timepoints], (len(timepoints),)
        )
        return Level(array, [Axis("t"), *scaled_axes], array.chunks)

    views = []
    for group in sorted(key for key in file if re.fullmatch(r"s\d{2,}", key)):
        name, axes = view_setups.get(int(group[1:]), ("", [Axis(letter) for letter in "zyx"]))
        levels = [
            partial(open_level, group, axes, number) for number in range(len(file[f"{group}/resolutions"]))
        ]
        views.append(
            FileImage(levels, name or group, describe_array(file[f"{timepoints[0]}/{group}/0/cells"]))
        )
    return views


def _imaris_image(file: Any) -> FileImage:
    """Return the image of an Imaris file, which has an array for each level, time point and channel."""
    info = {key: emd.attribute_text(value) for key, value in file["DataSetInfo/Image"].attrs.items()}
    finest_shape = _imaris_shape(file["DataSet/ResolutionLevel 0/TimePoint 0/Channel 0"])

    def open_level(number: int) -> Level:
        group = file[f"DataSet/ResolutionLevel {number}"]
        timepoint_count = len(group)
        channel_count = len(group["TimePoint 0"])
        parts = [
            group[f"TimePoint {t}/Channel {c}"] for t in range(timepoint_count) for c in range(channel_count)
        ]
        shape = _imaris_shape(parts[0])
        axes = [Axis("t"), Axis("c")]
        unit = info.get("Unit", "um")
        for i, (letter, full_length, count) in enumerate(zip("zyx", finest_shape, shape, strict=True)):
            # ExtMin and ExtMax are the outer edges of the volume. Their suffix is 0 for x, 1 for y, 2 for z.
            first, last = (float(info.get(f"Ext{end}{2 - i}", "nan")) for end in ("Min", "Max"))
            step = (last - first) / full_length
            axes.append(Axis(letter, step, unit, first + step / 2, factor=full_length / count))
        array = StackedDatasets([part["Data"] for part in parts], (timepoint_count, channel_count))
        window = {letter: (0, n) for letter, n in zip("zyx", shape, strict=True)}
        return Level(array, axes, array.chunks, window)

    return FileImage([partial(open_level, number) for number in range(len(file["DataSet"]))])


def _imaris_shape(group: Any) -> tuple[int, ...]:
    """Return the stated size (z, y, x), which may be smaller than that of the padded array."""
    padded = group["Data"].shape
    stated = [group.attrs.get(f"ImageSize{axis}") for axis in "ZYX"]
    return tuple(
        padded_length if attribute is None else int(emd.attribute_text(attribute))
        for attribute, padded_length in zip(stated, padded, strict=True)
    )
