"""Write TIFFs that other programs open with the right sizes, axes, position and contrast.

Conventions
-----------
* A TIFF follows one of three metadata conventions, its `kind`: ImageJ, OME or plain. The output keeps the
  kind of an ImageJ or OME source, whose metadata are called `original`.
* Any other stack, including a series with one OME-TIFF per slice, becomes an ImageJ file, which Fiji and
  Bio-Formats both read. It becomes an OME-TIFF instead if ImageJ does not support its data type or size, or
  if the name ends in ``.ome.tif``. A single image of any other format is a plain TIFF.
* A file is either compressed slice by slice, or created empty and filled in *bands* of rows (see `bands`).
* Every file records how it was made: in the tag ImageHistory (TIFF/EP, ISO 12234-2), and where users look:
  the OME description, the ImageJ info, or an otherwise empty description.
"""

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from fractions import Fraction
from math import prod
from pathlib import Path
from typing import Any

import numpy as np
import tifffile
from numpy.typing import NDArray

from emdiffuse.config.units import NANOMETERS_BY_SPELLING
from emdiffuse.runtime.files.embedded import IMAGE_HISTORY_TAG, PROGRAM
from emdiffuse.runtime.files.manifest import CHECKSUM_PLACEHOLDER
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.progress import logger, progress
from emdiffuse.stores.intensity import cast_to
from emdiffuse.stores.placement import PLACEMENT_FILE, PLACEMENT_TIFF_TAG
from emdiffuse.writers.bands import (
    SliceLocation,
    band_boxes,
    begin_file,
    consecutive_locations,
    is_large,
    with_whole_slice_bands,
    write_bands,
)
from emdiffuse.writers.output_image import OutputImage
from emdiffuse.writers.tiff_facts import TiffMetadata

ORIENTATION_TAG = 274
X_POSITION_TAG = 286
Y_POSITION_TAG = 287
# TIFF's codes for the data type of a tag.
ASCII_TYPE = 2
SHORT_TYPE = 3
RATIONAL_TYPE = 5
IMAGEJ_TYPES = ("uint8", "uint16", "float32")
OME_TYPES = (*IMAGEJ_TYPES, "int8", "int16", "int32", "uint32", "float64")
ROUND_TRIP_TYPES = ("int8", "float16", "float64", "uint32", "int32", "uint64", "int64")
"""Types that are converted on reading, and back on writing."""
CLASSIC_TIFF_BYTES = 2**32 - 2**25
"""Bytes of pixels up to which a file has 32-bit offsets, as ImageJ needs."""
_NOT_XML = re.compile("[\\x00-\\x08\\x0b\\x0c\\x0e-\\x1f\\ud800-\\udfff\\ufffe\\uffff]")
"""Characters that XML does not allow."""


def write_tiff(path: Path, image: OutputImage, destination: Path, journal: Journal = NO_JOURNAL) -> None:
    """Write a TIFF that preserves the metadata of its source.

    `path` is a temporary file; messages name `destination`.
    """
    layout = _TiffLayout(image, destination)
    depth = image.voxels.shape[0]
    if layout.kind != "imagej" and depth > 1 and image.voxel_size[0] is not None:
        _explain_spacing(destination, layout.kind, layout.dtype)
    # Compression saves little of EM images, and the bands of a large stack need fixed offsets.
    is_worth_compressing = depth == 1 or image.has_object_ids or not is_large(image)
    if layout.original.compressed and layout.kind != "imagej" and is_worth_compressing:
        slabs = (np.asarray(image.voxels[band]) for band in band_boxes(with_whole_slice_bands(image)))
        planes = (layout.as_stored(plane) for slab in slabs for plane in slab)
        layout.create(
            path, progress(planes, depth, f"writing {destination}", "slice") if depth > 1 else planes
        )
        return
    begin_file(path, layout.create, journal)
    layout.fill(layout.slice_locations(path), destination, journal)


def write_slices(folder: Path, image: OutputImage, destination: Path) -> None:
    """Write a folder of numbered TIFFs, each with the voxel size; the first holds the whole history."""
    depth, height, width = image.voxels.shape
    first_z, y, x = image.origin
    spacing = image.voxel_size[0]
    original = image.tiff_metadata or TiffMetadata(stored=image.voxels.dtype)
    if spacing:  # a plain TIFF cannot state the spacing
        original = replace(original, kind="imagej")

    # Create an empty file for each slice; its placeholder voxels give only the shape and the type.
    digits = max(len(str(depth - 1)), 4)
    locations = []
    for z in range(depth):
        slice_image = replace(
            image,
            voxels=np.broadcast_to(np.zeros((), image.voxels.dtype), (1, height, width)),
            origin=(first_z + z * (spacing or 0), y, x),
            labels=image.labels[z : z + 1],
            history=image.history.partition("; ")[0] if z else image.history,
            tiff_metadata=original,
            placement=None,
        )
        path = folder / f"slice_{z:0{digits}}.tif"
        layout = _TiffLayout(slice_image, path)
        layout.create(path)
        locations += layout.slice_locations(path)

    if image.record:
        (folder / PLACEMENT_FILE).write_text(image.record, encoding="utf-8")

    # Fill all files with the voxels.
    _TiffLayout(image, destination).fill(locations, destination, NO_JOURNAL)


class _TiffLayout:
    """How an `image` is stored in the TIFF file that will be called `name`."""

    def __init__(self, image: OutputImage, name: Path) -> None:
        self.image = image
        self.original = original = image.tiff_metadata or TiffMetadata(stored=image.voxels.dtype)
        stored = original.stored
        is_converted = stored is not None and stored.name in ROUND_TRIP_TYPES
        self.dtype = np.dtype(stored if is_converted else image.voxels.dtype)
        depth, *sides = image.voxels.shape
        self.shape = (depth, *(sides[::-1] if original.tiff_transform.transposed else sides))
        self.big = prod(self.shape) * self.dtype.itemsize > CLASSIC_TIFF_BYTES
        self.kind = _choose_convention(name, image, original, self.dtype, self.big)

    def create(self, path: Path, planes: Iterator[NDArray[Any]] | None = None) -> None:
        """Write the metadata, and either compress some planes or leave room for uncompressed ones."""
        image = self.image
        original = self.original
        kind = self.kind
        # tifffile takes each tag as (code, type, count, value, whether to write it only on the first page).
        history = CHECKSUM_PLACEHOLDER + image.history
        tags = [*original.tags, (IMAGE_HISTORY_TAG, ASCII_TYPE, None, history, True)]
        if image.record:
            tags.append((PLACEMENT_TIFF_TAG, ASCII_TYPE, None, image.record, True))
        if original.tiff_transform.orientation != 1:  # 1 means neither rotated nor mirrored
            tags.append((ORIENTATION_TAG, SHORT_TYPE, 1, original.tiff_transform.orientation, True))
        make_options = {"imagej": _imagej_options, "ome": _ome_options, "plain": _plain_options}[kind]
        options = make_options(image, original)
        options["extratags"] = (*tags, *options.get("extratags", ()))
        with tifffile.TiffWriter(path, bigtiff=self.big, imagej=kind == "imagej", ome=kind == "ome") as tif:
            tif.write(
                planes,
                shape=self.shape,
                dtype=self.dtype,
                photometric="miniswhite" if original.tiff_transform.inverted else "minisblack",
                compression=None if planes is None else "zlib",
                software=PROGRAM,
                **options,
            )

    def slice_locations(self, path: Path) -> list[SliceLocation]:
        """Return the locations of the uncompressed slices in a file; they follow each other."""
        with tifffile.TiffFile(path) as tif:
            start = tif.pages.first.dataoffsets[0]
        return consecutive_locations(path, start, self.shape, self.dtype)

    def fill(self, locations: Sequence[SliceLocation], destination: Path, journal: Journal) -> None:
        """Write the uncompressed voxels; slices that are stored rotated or mirrored are read whole."""
        image = (
            self.image
            if self.original.tiff_transform.orientation == 1
            else with_whole_slice_bands(self.image)
        )
        write_bands(image, locations, self.as_stored, destination, journal)

    def as_stored(self, values: NDArray[Any]) -> NDArray[Any]:
        """Convert values (..., y, x) to the stored form of the input's file."""
        if values.dtype != self.dtype:
            values = cast_to(values.astype(np.float64), self.dtype)
        return self.original.tiff_transform.undo(values)


def _choose_convention(
    path: Path, image: OutputImage, original: TiffMetadata, dtype: np.dtype[Any], big: bool
) -> str:
    """Return the metadata convention to use: "imagej", "ome" or "plain"."""
    spacing = image.voxel_size[0]
    is_stack = image.voxels.shape[0] > 1
    slices_belong_together = bool(image.volume or image.display.frames or spacing)
    has_third_axis = is_stack and slices_belong_together
    needs_metadata = original.kind != "plain" or has_third_axis
    if dtype.name in OME_TYPES and (_is_named_ome(path) or original.kind == "ome"):
        return "ome"
    if not needs_metadata:
        return "plain"
    if dtype.name in IMAGEJ_TYPES and not big:
        return "imagej"
    return "ome" if dtype.name in OME_TYPES else "plain"


def _is_named_ome(path: Path) -> bool:
    return path.name.lower().endswith((".ome.tif", ".ome.tiff"))


def _explain_spacing(path: Path, kind: str, dtype: np.dtype[Any]) -> None:
    """Say that ImageJ's own reader will not find the slice spacing of a file, unless it is named .ome.tif."""
    if kind == "plain":
        logger.warning(
            "%s: a TIFF of %s cannot state its slice spacing; write .ome.zarr or .h5 to keep it", path, dtype
        )
    elif not _is_named_ome(path):
        announce("%s: this is an OME-TIFF; in Fiji, open it with Bio-Formats to get its slice spacing", path)


def _imagej_options(image: OutputImage, original: TiffMetadata) -> dict[str, Any]:
    """Return tifffile's options for an ImageJ file, whose origin is the pixel index of physical position 0.

    Lengths are in micrometers, because Bio-Formats takes the spacing for that whatever the unit is.
    """
    spacing, *_ = image.voxel_size
    display = image.display
    properties = original.imagej | {"axes": image.axes.upper(), "Info": _description(image, original)}
    options: dict[str, Any] = {"metadata": properties}
    if resolution := _resolution_options(image, unit="micron", tag="NONE"):
        properties["unit"] = "micron"
        options |= resolution
    if display.frames and display.interval is not None:
        properties |= {"finterval": display.interval, "tunit": "sec"}
    elif spacing is not None:
        properties["spacing"] = spacing / NANOMETERS_BY_SPELLING["micron"]
    for axis, size, origin in zip("xyz", image.voxel_size[::-1], image.origin[::-1], strict=True):
        if origin and size:
            properties[f"{axis}origin"] = -origin / size
    if display.window is not None:
        low, high = display.window
        properties |= {"min": low, "max": high, "Ranges": (low, high)}
    if image.labels:
        properties["Labels"] = list(image.labels)
    return options


def _ome_options(image: OutputImage, original: TiffMetadata) -> dict[str, Any]:
    """Return the options of an OME-TIFF; the origin is stored as the position of each plane."""
    depth = image.voxels.shape[0]
    spacing, *_ = image.voxel_size
    frames = image.display.frames
    metadata: dict[str, Any] = {"axes": image.axes.upper(), **original.ome}
    metadata["Description"] = _NOT_XML.sub("", _description(image, original))
    for axis, size in zip("ZYX", image.voxel_size, strict=True):
        if size is not None and not (frames and axis == "Z"):
            metadata |= {f"PhysicalSize{axis}": size, f"PhysicalSize{axis}Unit": "nm"}
    if frames and image.display.interval is not None:
        metadata |= {"TimeIncrement": image.display.interval, "TimeIncrementUnit": "s"}
    if image.display.channel:
        metadata["Channel"] = {"Name": _NOT_XML.sub("", image.display.channel)}
    if any(image.origin):
        first, top, left = image.origin
        step = 0.0 if frames else spacing or 0.0
        metadata["Plane"] = {
            "PositionZ": [first + z * step for z in range(depth)],
            "PositionY": [top] * depth,
            "PositionX": [left] * depth,
            **{f"Position{axis}Unit": ["nm"] * depth for axis in "ZYX"},
        }
    return {"metadata": metadata} | _resolution_options(image)


def _description(image: OutputImage, original: TiffMetadata) -> str:
    """Return the texts of the source, followed by the history."""
    settings = json.dumps(original.settings) if original.settings else None
    texts = [original.imagej.get("Info"), original.description, settings, image.history]
    return "\n".join(text for text in texts if text)


def _plain_options(image: OutputImage, original: TiffMetadata) -> dict[str, Any]:
    """Return the options of any other file, of which only pixel size and position can be stated."""
    tags = []
    calibrated = image.voxel_size[2] is not None
    _, top, left = image.origin
    for code, origin in ((X_POSITION_TAG, left), (Y_POSITION_TAG, top)):
        if origin > 0 and calibrated:
            centimeters = Fraction(origin / NANOMETERS_BY_SPELLING["cm"]).limit_denominator(2**31)
            tags.append((code, RATIONAL_TYPE, 1, (centimeters.numerator, centimeters.denominator), True))
    description = original.description or image.history
    if original.settings:  # with the shape, tifffile finds them again
        depth, *sides = image.voxels.shape
        sides = sides[::-1] if original.tiff_transform.transposed else sides
        description = json.dumps({"shape": sides if depth == 1 else [depth, *sides], **original.settings})
    return {
        "metadata": None,
        "description": description.encode(errors="replace"),
        "extratags": tags,
    } | _resolution_options(image)


def _resolution_options(image: OutputImage, unit: str = "cm", tag: str = "CENTIMETER") -> dict[str, Any]:
    """Return the resolution in pixels per `unit`; `tag` is the value of TIFF's ResolutionUnit."""
    _, height, width = image.voxel_size
    if width is None or height is None:
        return {}
    resolution = tuple(NANOMETERS_BY_SPELLING[unit] / side for side in (width, height))
    return {"resolution": resolution, "resolutionunit": tag}


def without_calibration(original: TiffMetadata) -> TiffMetadata:
    """Return the metadata for a derived quantity: no intensity calibration, inversion or type conversion."""
    calibration = ("cf", "c0", "c1", "vunit")  # ImageJ's function, its coefficients, and the unit
    properties = {key: value for key, value in original.imagej.items() if key not in calibration}
    return replace(
        original,
        stored=None,
        tiff_transform=replace(original.tiff_transform, inverted=False),
        imagej=properties,
    )
