"""Selection of the image, level, channel, time point and window to read from a file.

Conventions
-----------
* An ambiguous selection is an error that lists the choices, as is an option that does not apply to the file.
* Labels are refused as an image, because object IDs cannot be interpolated; the module `labels` opens them.
* A file may hold several images, among which the option `series` chooses. Each image has one or more
  resolution *levels*. A *window* is the part of a level's array that the image fills; see `contents`.
"""

import json
from collections.abc import Iterator, Sequence
from dataclasses import replace
from importlib import import_module
from math import prod
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.reading import Crop, Reading
from emdiffuse.core.boxes import intersect, relative_to
from emdiffuse.readers.axes import AxisLayout, find_layout, require_spatial, resolve_choice
from emdiffuse.readers.base import Source
from emdiffuse.readers.canvas import CANVAS_ADVICE
from emdiffuse.readers.colours import annotated_fraction, has_colour, to_grey
from emdiffuse.readers.contents import Axis, ChunkedArray, FileImage, Level, Location, format_shape
from emdiffuse.readers.flat import MappedArray
from emdiffuse.readers.reasons import ReadFailure, read_errors, warn_once
from emdiffuse.readers.sizes import frame_interval, origin_from_axes, voxel_size_from_axes
from emdiffuse.runtime.remedies import Remedy, corrected_call
from emdiffuse.stores.grids import grid_shape
from emdiffuse.stores.placement import Directions

FORMAT_NAMES = {
    "tiff": "TIFF", "pictures": "picture", "mrc": "MRC file", "hdf5": "HDF5 file", "czi": "CZI file",
    "dm": "DigitalMicrograph file", "amira": "Amira file", "fibsem": "FIB-SEM .dat file",
    "nrrd": "NRRD file", "npy": "NumPy array", "raw": "headerless file", "zarr": "Zarr array",
    "n5": "N5 array", "precomputed": "precomputed volume", "webknossos": "webknossos dataset",
    "tia": "TIA file", "nifti": "NIfTI file",
}  # fmt: skip
MAX_LISTED_IMAGES = 5
"""Maximum number of images that a message lists."""


class SelectedStack(Source):
    """The chosen part of an image: a stack of slices."""

    def __init__(
        self, location: Location, format_name: str, image: FileImage, level: Level, layout: AxisLayout
    ) -> None:
        array = level.array
        axes = layout.pick_zyx(level.axes, Axis())
        super().__init__(
            location.name,
            layout.shape,
            np.dtype(array.dtype),
            layout.zyx_lengths(level.block),
            image.files or ([] if location.remote else [location.file]),
            voxel_size_from_axes(axes),
            labels=location.labels,
            nominal_sides=tuple(axis.is_nominal for axis in axes),
            stored_axes=layout.setting,
            start=origin_from_axes(axes),
            declared_labels=image.labels,
            frames=layout.frames,
            channel_count=layout.channel_count,
            interval=frame_interval(axes[0]) if layout.frames else None,
            upright=image.upright,
            bar=level.bar,
            tiff_transform=level.tiff_transform,
        )
        self._array = array
        self._format_name = format_name
        self._layout = layout
        self._annotated: set[int] = set()  # the slices whose colours are known to be annotations
        if image.space is not None:
            self.directions = Directions(
                signs=[axis.sign for axis in axes],
                space=image.space,
                starts_at_zero=not any(axis.start for axis in axes),
            )
        if image.metadata is not None:  # these attributes alone are often the same for two specimens
            identity = [location.path, location.inside, layout.shape, image.metadata]
            self.compute_fingerprint = json.dumps(identity, sort_keys=True).encode
        channel = layout.fixed.get(layout.letters.find("c"), 0)  # the selected one; 0 without a channel axis
        if channel < len(image.channels):
            self.channel, self.display_range = image.channels[channel]
        if isinstance(array, ChunkedArray):
            self.chunks = prod(grid_shape(self.shape, layout.zyx_lengths(array.chunks)))

    def missing_chunks(self) -> Iterator[tuple[slice, ...]]:
        """Yield the boxes (z, y, x) of the missing chunks, within the crop and counted from its corner."""
        if not isinstance(self._array, ChunkedArray):
            return
        # The crop, in coordinates of the whole stack.
        z, y, x = (slice(first, first + n) for first, n in zip(self._origin, self.shape, strict=True))
        crop = (z, y, x)
        with read_errors(self.name, self._format_name):
            for box in self._array.absent(self._layout.region(z.start, z.stop, y, x)):
                chunk = self._layout.pick_zyx(box, slice(0, 1))
                yield relative_to(intersect(chunk, crop), crop)

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        values = self._read_samples(z0, z1, y, x)
        if values.ndim == 4:  # a gray image that is stored as RGB
            for z, samples in enumerate(values, z0):
                if z not in self._annotated and has_colour(samples):
                    self._require_annotations(z)
            values = to_grey(values)
        return values.astype(self.stored, copy=False)

    def _read_samples(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        with read_errors(self.name, self._format_name):
            return self._layout.to_zyx(np.asarray(self._array[self._layout.region(z0, z1, y, x)]))

    def _require_annotations(self, z: int) -> None:
        """Refuse a colour image. The whole slice decides, so that all its parts are read alike."""
        _, height, width = self._layout.shape
        (image,) = self._read_samples(z, z + 1, slice(0, height), slice(0, width))
        with read_errors(self._where(z), self._format_name):
            if annotated_fraction(image):
                warn_once("%s: it is read as grey, and its coloured pixels as annotations", self.name)
        self._annotated.add(z)

    def _where(self, z: int) -> str:
        return self.name if self._layout.shape[0] == 1 else super()._where(z)

    def close(self) -> None:
        """Close the file."""
        getattr(self._array, "close", lambda: None)()


def open_location(location: Location, reading: Reading) -> SelectedStack:
    """Open the chosen part of a file or store."""
    kind: str = "raw" if location.raw is not None else location.kind
    if kind == "image":
        from emdiffuse.readers.formats.pictures import is_picture

        kind = "pictures" if is_picture(location) else "tiff"
    with read_errors(location.name, FORMAT_NAMES[kind]):
        # Select the image, and open its level.
        images = _list_images(location, kind)
        number = _select_series(images, reading.series, kind, location.labels)
        image = images[number]
        if image.labels and not location.labels:
            raise ReadFailure(
                "these are labels, whose values are numbers of objects, not intensities; give the image that "
                "they belong to"
            )
        count = len(image.levels)
        if reading.level >= count:
            levels = "is only one, 0" if count == 1 else f"are {count}, counted from 0"
            raise ReadFailure(f"`level` is {reading.level}, but there {levels}")
        level = image.levels[reading.level]()
        # Find z, y and x among the stored axes.
        if reading.axes is None:
            require_spatial(level.axes, level.array.shape)
        channels = [channel.name or str(i) for i, channel in enumerate(image.channels)]
        layout = find_layout(level.array.shape, level.axes, reading, channels, location.is_slice)
        if layout.frames:
            message = "%s: labelled as %d time points; read as slices (`timepoint` chooses one)"
            warn_once(message, location.name, layout.shape[0])
        # Handle a truncated file and missing chunks.
        if isinstance(level.array, MappedArray) and level.array.available_bytes < level.array.needed_bytes:
            layout = _truncated_layout(location.name, level.array, layout, reading)
        if isinstance(level.array, ChunkedArray):
            level.array.fill = location.labels or reading.missing_chunks == "fill"
        stack = SelectedStack(location, FORMAT_NAMES[kind], image, level, layout)
        stack.series = number
        stack.placement_record = image.placement
        if level.window:
            stack.crop(Crop(**level.window))
            stack.placement = None  # the window is the whole image
        return stack


def _list_images(location: Location, kind: str) -> Sequence[FileImage]:
    """Return the images of a file or store, which may be part of a webknossos dataset."""
    if kind in ("zarr", "n5"):
        from emdiffuse.readers.formats.webknossos import layers_at

        if layers := layers_at(location):
            return layers
    images: Sequence[FileImage] = import_module(f"emdiffuse.readers.formats.{kind}").images(location)
    return images


def _select_series(images: Sequence[FileImage], choice: int | str | None, kind: str, labels: bool) -> int:
    """Return the index of the image that the user chose, or else of the only main image.

    Auxiliary images and labels are not main images, unless the file is opened as `labels`.
    """
    names = [image.name for image in images]
    indices = range(len(images))
    if choice is not None:
        number = resolve_choice(choice, names, len(images))
        if number is None:
            raise ReadFailure(f"there is no series {choice!r}; available: {_format_images(images, indices)}")
        return indices[number]
    main = [i for i in indices if labels or not (images[i].auxiliary or images[i].labels)] or indices
    if not main:
        raise ReadFailure("there is no image in it; check the path, or export it again")
    if len(main) == 1:
        return main[0]
    # There are several, so ask the user to choose.
    address = images[main[0]].address
    alternative = f", or open it as {address}" if address else ""
    # A summary such as "5 x 24 x 32 uint8" ends with the height, the width and the type.
    same_size = len({tuple(images[i].summary.split(" x ")[-2:]) for i in main}) == 1
    remedy = "save it again: its pages differ in compression or photometric" if same_size else CANVAS_ADVICE
    hint = f"; if they are one stack, {remedy}" if kind == "tiff" and not any(names) else ""
    raise ReadFailure(
        f"contains {len(main)} images ({_format_images(images, main)}); choose one with `series`, such as "
        f"{main[0]}{corrected_call(Remedy({'series': main[0]}))}{alternative}{hint}"
    )


def _format_images(images: Sequence[FileImage], numbers: Sequence[int]) -> str:
    entries = [
        f"{i}: {images[i].summary}" + (f" '{images[i].name}'" if images[i].name else "")
        for i in numbers[:MAX_LISTED_IMAGES]
    ]
    more = f"; and {len(numbers) - MAX_LISTED_IMAGES} more" if len(numbers) > MAX_LISTED_IMAGES else ""
    return "; ".join(entries) + more


def _truncated_layout(name: str, array: MappedArray, layout: AxisLayout, reading: Reading) -> AxisLayout:
    """Return the layout of the complete slices of an interrupted recording, if a crop selects among them."""
    complete = array.complete_slices if layout.letters[0] == "z" else 0
    if reading.ends_before(complete):
        warn_once("%s: the file is truncated after %d of %d slices", name, complete, layout.lengths[0])
        return replace(layout, lengths=(complete, *layout.lengths[1:]))
    # Only the end along z changes in a crop that the user has given.
    crop = reading.crop.model_dump(mode="json", exclude_none=True) if reading.crop else {}
    crop["z"] = [reading.first_slice, complete]
    kept = complete - reading.first_slice
    setting = ", ".join(f"{axis}: {crop[axis]}" for axis in sorted(crop, reverse=True))
    alternative = f", or keep the {kept} slices that are there by `crop: {{{setting}}}`"
    alternative += corrected_call(Remedy({"crop": crop}, source=name))
    raise ReadFailure(
        f"the file is truncated: its header states {format_shape(layout.lengths)} pixels of "
        f"{array.dtype.name}, which are {array.needed_bytes} bytes, but there are {array.available_bytes}; "
        f"copy or export it again{alternative if kept > 0 else ''}"
    )
