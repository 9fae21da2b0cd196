"""TIFF metadata that are carried over from an input to its output.

Conventions
-----------
* Metadata come from the selected series and channel.
* Anything tied to the original pixel grid (regions, overlays, old sizes, ranges of other channels) is left
  out; sizes, position and display range are passed on by the reader (`readers.base.Source`), for the new
  pixels.
* Values that cannot be parsed are ignored.
"""

import contextlib
import json
import re
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np
import tifffile

from emdiffuse.config.reading import Reading
from emdiffuse.readers.base import Source
from emdiffuse.readers.file_types import detect_type
from emdiffuse.readers.formats.tiff_sizes import ome_root
from emdiffuse.readers.formats.tiff_transform import PixelTransform
from emdiffuse.runtime.files.embedded import IMAGE_HISTORY_TAG
from emdiffuse.stores.placement import PLACEMENT_TIFF_TAG

FIRST_PRIVATE_TAG = 32768
"""Tags from this code on are private, that is, defined by vendors."""
KEPT_TAGS = {269, 271, 272, 285, 306, 315, 316, 33432}
"""DocumentName, Make, Model, PageName, DateTime, Artist, HostComputer and Copyright."""
FORMAT_TAGS = {34665, 34853, 50838, 50839, IMAGE_HISTORY_TAG, PLACEMENT_TIFF_TAG}
"""The only private tags that are not kept: the Exif and GPS directories, ImageJ's two, and emdiffuse's."""
LAYOUT_KEYS = re.compile(
    r"imagej|axes|images|channels|slices|frames|hyperstack|mode|loop|fps|finterval|spacing"
    r"|[tyz]?unit|[xyz]origin|min|max|8bitcolor|labels|ranges|luts|roi|overlays|plot",
    re.IGNORECASE,
)
"""Properties of ImageJ that describe the layout of a file or refer to its pixels, and are not copied."""
GRID_KEYS = re.compile(
    r"pixel|voxel|spacing|^unit$|resolution|scale|shape|width|height|hfw|fov", re.IGNORECASE
)
"""Parts of the names of users' settings that hold only for the original pixels."""
KEPT_OME_KEYS = ("Name", "AcquisitionDate", "Description")


@dataclass(frozen=True)
class TiffMetadata:
    """Metadata of a TIFF.

    * kind: "imagej", "ome" or "plain".
    * settings: what the user passed to tifffile as the `metadata` of a plain TIFF.
    * labels: ImageJ's slice names.
    * tags: other tags, as tifffile's (code, type, count, value, once).
    * stored: the data type in the file, which is restored on writing.
    * tiff_transform: the file's orientation and inversion of intensities, which are restored too.
    """

    kind: str = "plain"
    description: str | None = None
    settings: dict[str, Any] = field(default_factory=dict)
    imagej: dict[str, Any] = field(default_factory=dict)
    ome: dict[str, Any] = field(default_factory=dict)
    labels: tuple[str, ...] = ()
    tags: tuple[tuple[Any, ...], ...] = ()
    compressed: bool = True
    stored: np.dtype[Any] | None = None
    tiff_transform: PixelTransform = field(default_factory=PixelTransform)

    def without_private_tags(self) -> TiffMetadata:
        """Return the metadata without the microscope's tags and settings that refer to the file's pixels."""
        return replace(
            self,
            tags=tuple(tag for tag in self.tags if tag[0] < FIRST_PRIVATE_TAG),
            settings=_without_grid(self.settings),
            imagej=_without_grid(self.imagej),
            ome=_without_grid(self.ome),
        )


def _without_grid(settings: dict[str, Any]) -> dict[str, Any]:
    return {
        key: _without_grid(value) if isinstance(value, dict) else value
        for key, value in settings.items()
        if not GRID_KEYS.search(key)
    }


def facts_of(source: Source, reading: Reading | None = None) -> TiffMetadata:
    """Return the metadata of a source's file: all of a TIFF, only the data type of other formats.

    For a series of files, the first selected file is used.
    """
    if not source.files:
        return TiffMetadata(stored=source.stored)
    # A `separate` source has one file per slice.
    number = reading.first_slice if source.separate and reading else 0
    first = source.files[min(number, len(source.files) - 1)]
    is_tiff = source.tiff_transform or (source.separate and _is_tiff(first))
    if not is_tiff:
        return TiffMetadata(stored=source.stored)
    metadata = read_tiff_metadata(first, source.series)
    if source.separate and metadata.kind == "ome":
        # the OME metadata of one slice do not describe the stack, and would hide its spacing from ImageJ
        metadata = replace(metadata, kind="imagej")
    return replace(
        metadata, stored=source.stored, tiff_transform=source.tiff_transform or metadata.tiff_transform
    )


def _is_tiff(file: Path) -> bool:
    file_type = detect_type(file)
    return file_type is not None and file_type.remedy == ".tif"  # the suffix that such a file should have


def slice_labels(metadata: TiffMetadata, slices: int, reading: Reading) -> tuple[str, ...]:
    """Return the names of the slices that are read, if the file has one for each slice of one channel."""
    first = reading.first_slice
    single_stack = reading.channel is None and reading.timepoint is None
    labels = metadata.labels[first : first + slices]
    return labels if single_stack and len(labels) == slices else ()


def read_tiff_metadata(path: Path, number: int = 0) -> TiffMetadata:
    """Read the metadata of one series of a TIFF; `number` is its index."""
    with tifffile.TiffFile(path) as tif:
        page = tif.series[number].keyframe if number < len(tif.series) else tif.pages.first
        kind = _kind_of(tif)
        imagej = tif.imagej_metadata or {}
        image: dict[str, Any] = {}
        with contextlib.suppress(KeyError, IndexError, TypeError, ValueError):
            image = _ome_texts(tif, number)
        description = "" if page.is_shaped else page.description
        return TiffMetadata(
            kind=kind,
            description=(description if kind == "plain" else image.pop("Description", None)) or None,
            settings=_user_settings(page),
            imagej={key: value for key, value in imagej.items() if not LAYOUT_KEYS.fullmatch(key)},
            ome=image,
            labels=tuple(imagej.get("Labels", ())),
            tags=tuple(tag.astuple() for tag in page.tags if _is_kept(tag.code)),
            compressed=page.compression != tifffile.COMPRESSION.NONE,
        )


def _ome_texts(tif: tifffile.TiffFile, number: int) -> dict[str, Any]:
    """Return the texts and the key-value pairs of an OME image, as tifffile takes them for writing."""
    root = ome_root(tif)
    image = root.findall("Image")[number]
    texts = image.attrib | {str(child.tag): child.text for child in image if child.text}
    linked = {link.get("ID") for link in image.findall("AnnotationRef")}
    tables = [table for table in root.iter("MapAnnotation") if table.get("ID") in linked]
    pairs = {pair.get("K", ""): pair.text or "" for table in tables for pair in table.iter("M")}
    kept = {key: texts[key] for key in KEPT_OME_KEYS if key in texts}
    return {**kept, "MapAnnotation": {"Value": pairs}} if pairs else kept


def _kind_of(tif: tifffile.TiffFile) -> str:
    if tif.is_ome:
        return "ome"
    return "imagej" if tif.is_imagej else "plain"


def _is_kept(code: int) -> bool:
    return code in KEPT_TAGS or (code >= FIRST_PRIVATE_TAG and code not in FORMAT_TAGS)


def _user_settings(page: Any) -> dict[str, Any]:
    """Return the JSON that tifffile writes into a description, without the layout of the file."""
    try:
        content = json.loads(page.shaped_description or "{}")
    except ValueError:  # early versions of tifffile wrote only the shape, and not as JSON
        return {}
    return {key: value for key, value in content.items() if key not in ("shape", "axes", "truncated")}


def labels_of_output_slices(labels: Sequence[str], real: Sequence[int | None]) -> tuple[str, ...]:
    """Return a label per output slice; `real` has each one's source index, or None if it is generated."""
    if not labels:
        return ()
    return tuple("" if number is None else labels[number] for number in real)
