"""Pixel sizes and data bars in vendor metadata: private TIFF tags and sidecar text files.

Conventions
-----------
* Each vendor has a function ``_read_...``, which raises an exception if the file is from another vendor.
  They are tried from the most to the least specific, and the first plausible result is used.
* Sizes are in nanometers. If the metadata state a number of columns, their pixel size holds only for an image
  of that width.
* A *data bar* is the strip with text and a scale bar that a microscope writes below the image.
* A *sidecar* is a text file with metadata beside an image file. It describes only the first image.
"""

import contextlib
import os
import re
from itertools import product
from pathlib import Path
from typing import Any, NamedTuple
from xml.etree import ElementTree

from emdiffuse.config.text import decode_text
from emdiffuse.config.units import NANOMETERS_BY_SPELLING
from emdiffuse.readers.sizes import plausible_size, unit_in_nanometers

# The TIFF tags in which each maker stores its metadata.
FEI_TAGS = (34682, 34680)
THERMO_TAG = 34683
ZEISS_TAG = 34118
TESCAN_TAG = 50431
ATLAS_TAG = 51023
TVIPS_TAG = 37706
OLYMPUS_TAGS = (33560, 33471)
DESCRIPTION_TAG = 270
"""The standard tag ImageDescription, which some makers use instead."""
PROPERTY_PATTERN = re.compile(r"(?:^\$+(\w+)[ \t]+|(\w+)=)([^\r\n\0]+)", re.MULTILINE)
"""As JEOL writes it (``$$SM_MICRON_BAR 120``), or TESCAN and Hitachi (``PixelSize=9.9``)."""
AMT_PATTERN = re.compile(r"XpixCal=(?P<x>[\d.]+)\s*YpixCal=(?P<y>[\d.]+)\s*Unit=(?P<unit>\w+)")
SIDECAR_SUFFIXES = (".hdr", ".txt")
ZEISS_PIXEL_SIZE_INDEX = 3
"""Index of the display's pixel size, in meters, in the unnamed numbers of Zeiss files."""
ZEISS_DISPLAY_WIDTH = 1024
"""Width in pixels to which Zeiss refers its pixel size, whatever the width of the image."""
ZEISS_KEYS = ("ap_image_pixel_size", "ap_width", "ap_pixel_size")
ZEISS_ROUNDING_TOLERANCE = 0.01
"""Relative tolerance between the exact pixel size in Zeiss's unnamed numbers and the rounded one in text."""
METADATA_ERRORS = (KeyError, IndexError, TypeError, ValueError, ZeroDivisionError, ElementTree.ParseError)
"""Exceptions raised by a reader for another vendor's file, or for unexpected metadata."""


class VendorMetadata(NamedTuple):
    """Height and width of a pixel, and the rows of the data bar at the bottom; None where not stated."""

    height: float | None = None
    width: float | None = None
    bar: int | None = None


def vendor_metadata(page: Any, file: Path) -> VendorMetadata:
    """Return the vendor metadata of a TIFF page, including a sidecar file for the first page."""
    readers = [_read_fei, _read_thermo, _read_atlas, _read_zeiss, _read_tvips, _read_olympus, _read_jeol_tem]
    candidates = [_parse_properties(tag_text(page, TESCAN_TAG), page.imagewidth, page.imagelength)]
    if page.index == 0:
        candidates.append(sidecar_metadata(file, page.imagewidth, page.imagelength))
    for read in readers:
        with contextlib.suppress(*METADATA_ERRORS):
            candidates.append(read(page))
    sizes = [(plausible_size(y), plausible_size(x)) for y, x, _ in candidates]
    height, width = next((size for size in sizes if any(size)), (None, None))
    bars = (bar for _, _, bar in candidates if bar and 0 < bar < page.imagelength / 2)
    return VendorMetadata(height, width, next(bars, None))


def sidecar_metadata(file: Path, columns: int, rows: int) -> VendorMetadata:
    """Return the metadata in the sidecar file that TESCAN, JEOL or Hitachi write next to an image."""
    stem = str(file).removesuffix(file.suffix)
    extension = file.suffix.removeprefix(".")
    texts = []
    # For scan.tif, try scan.hdr, scan-tif.hdr, scan.txt and scan-tif.txt, also with upper-case endings.
    for suffix, infix in product(SIDECAR_SUFFIXES, ("", f"-{extension}")):
        for name in (f"{infix}{suffix}", f"{infix}{suffix}".upper()):
            # Most images have none, and a stack has thousands of images, so failing must be cheap.
            if os.access(stem + name, os.R_OK):
                with contextlib.suppress(OSError):
                    texts.append(decode_text(Path(stem + name).read_bytes()))
    return _parse_properties("\n".join(texts), columns, rows)


def tag_text(page: Any, code: int) -> str:
    """Return a tag of a page as text; empty without one."""
    value = page.tags.valueof(code)
    return decode_text(value) if isinstance(value, bytes) else str(value or "")


def _parse_properties(text: str, columns: int, rows: int) -> VendorMetadata:
    """Parse the key-value properties of TESCAN, Hitachi or JEOL."""
    properties = {jeol or other: value.strip() for jeol, other, value in PROPERTY_PATTERN.findall(text)}
    # TESCAN states the height of the data bar, and JEOL the size of the image without it.
    pixel_size = None
    bar = None
    with contextlib.suppress(*METADATA_ERRORS):
        if "ImageStripSize" in properties:
            bar = int(properties["ImageStripSize"])
        elif "CM_FULL_SIZE" in properties:
            bar = rows - int(properties["CM_FULL_SIZE"].split()[1])
    bar = bar if bar and 0 < bar < rows / 2 else None
    with contextlib.suppress(*METADATA_ERRORS):
        if "PixelSizeX" in properties:  # TESCAN, in meters
            y, x = (float(properties[f"PixelSize{axis}"]) * 1e9 for axis in "YX")
            return VendorMetadata(y, x, bar)
        if "[SemImageFile]" in text:  # Hitachi, in nanometers, for an image of the stated width
            width = properties.get("DataSize", "").partition("x")[0]
            pixel_size = float(properties["PixelSize"]) if width in ("", str(columns)) else None
        else:
            # JEOL states the label of its scale bar, such as "100nm", and the length of that bar in pixels.
            length = re.fullmatch(r"([\d.]+)\s*(\D+)", properties["SM_MICRON_MARKER"])
            pixel_size = float(length[1]) * (unit_in_nanometers(length[2]) or 0) if length else None
            if pixel_size:  # so far, this is the length of the whole scale bar
                pixel_size /= float(properties["SM_MICRON_BAR"].split()[0])
    return VendorMetadata(pixel_size, pixel_size, bar)


def _read_fei(page: Any) -> VendorMetadata:
    """FEI and Thermo Fisher: sections of an INI file; older infrared images state the width of the field."""
    metadata = fei_sections(page)
    image = metadata.get("Image", {})
    scan = metadata.get("Scan", {})
    rows = int(image.get("ResolutionY") or 0)
    bar = page.imagelength - rows if rows else int(metadata.get("PrivateFei", {}).get("DatabarHeight") or 0)
    if "PixelWidth" not in scan:
        beam = metadata.get("IRBeam") or {}
        # HFW is the horizontal field width, in meters.
        pixel_size = float(beam["HFW"]) / int(image["ResolutionX"]) * 1e9 if "HFW" in beam else None
        return VendorMetadata(pixel_size, pixel_size, bar)
    width = float(scan["PixelWidth"])
    return VendorMetadata(float(scan.get("PixelHeight") or width) * 1e9, width * 1e9, bar)


def fei_sections(page: Any) -> dict[str, Any]:
    """Return the metadata of FEI, by section; empty for other files."""
    for code in FEI_TAGS:
        value = page.tags.valueof(code)
        if isinstance(value, dict) and value:
            return value
    return {}


def _read_thermo(page: Any) -> VendorMetadata:
    """Phenom, and Thermo Fisher's transmission microscopes: XML, whose lengths have a unit."""
    root = _parse_xml(tag_text(page, THERMO_TAG))
    size = _find_element(root, "PixelSize")
    if size is not None:
        return VendorMetadata(_element_length(size, "Y"), _element_length(size, "X"))
    bar = _element_number(root, "databarHeight") or 0
    return VendorMetadata(_element_length(root, "pixelHeight"), _element_length(root, "pixelWidth"), int(bar))


def _read_atlas(page: Any) -> VendorMetadata:
    """ATLAS by Fibics and Zeiss: the steps along x and y are vectors, in the unit of the field of view."""
    root = _parse_xml(tag_text(page, ATLAS_TAG))
    field = _find_element(root, "FOV_X")
    columns = _find_element(root, "Width")
    if columns is not None and int(columns.text or 0) != page.imagewidth:
        return VendorMetadata()  # stale metadata of a resized image
    unit = _element_unit(field, "um")
    vx, vy, ux, uy = (_element_number(root, name) or 0 for name in ("Vx", "Vy", "Ux", "Uy"))
    height = abs(complex(vx, vy)) * unit  # the length of the vector
    width = abs(complex(ux, uy)) * unit
    if not width:
        height = _element_length(root, "FOV_Y", "um") / page.imagelength
        width = _element_length(root, "FOV_X", "um") / page.imagewidth
    return VendorMetadata(height or width, width)


def _read_zeiss(page: Any) -> VendorMetadata:
    """Zeiss SmartSEM; "Pixel Size" is that of a display with 1024 columns, not of the image."""
    metadata = page.tags.valueof(ZEISS_TAG)
    # tifffile gives the unnamed numbers under the key "", and every other entry as (name, value, unit).
    display_pixel_size: float | None = None
    with contextlib.suppress(KeyError, IndexError, TypeError, ValueError):
        display_pixel_size = float(metadata[""][ZEISS_PIXEL_SIZE_INDEX]) * 1e9
    lengths = {
        key: float(metadata[key][1]) * NANOMETERS_BY_SPELLING[str(metadata[key][2]).strip().lower()]
        for key in ZEISS_KEYS
        if key in metadata
    }
    if "ap_image_pixel_size" in lengths:
        # This text is rounded, so prefer a size from the unnamed numbers that agrees with it.
        pixel_size = lengths["ap_image_pixel_size"]
        exact_sizes = (
            [display_pixel_size, display_pixel_size * ZEISS_DISPLAY_WIDTH / page.imagewidth]
            if display_pixel_size
            else []
        )
        pixel_size = next(
            (side for side in exact_sizes if abs(side - pixel_size) <= ZEISS_ROUNDING_TOLERANCE * pixel_size),
            pixel_size,
        )
    elif "ap_width" in lengths:
        pixel_size = lengths["ap_width"] / page.imagewidth
    else:
        pixel_size = (display_pixel_size or lengths["ap_pixel_size"]) * ZEISS_DISPLAY_WIDTH / page.imagewidth
    return VendorMetadata(pixel_size, pixel_size)


def _read_tvips(page: Any) -> VendorMetadata:
    metadata = page.tags.valueof(TVIPS_TAG)
    return VendorMetadata(float(metadata["PixelSizeY"]), float(metadata["PixelSizeX"]))


def _read_olympus(page: Any) -> VendorMetadata:
    """Olympus, EMSIS and analySIS, in meters."""
    metadata: dict[str, Any] = {}
    for code in OLYMPUS_TAGS:
        metadata = {**(page.tags.valueof(code) or {}), **metadata}
    return VendorMetadata(float(metadata["pixelsizey"]) * 1e9, float(metadata["pixelsizex"]) * 1e9)


def amt_pixel_size(page: Any) -> tuple[float | None, float | None]:
    """Return the height and width of a pixel of a TEM camera by AMT, which states the pixels per unit."""
    with contextlib.suppress(*METADATA_ERRORS):
        if match := AMT_PATTERN.search(tag_text(page, DESCRIPTION_TAG)):
            unit = NANOMETERS_BY_SPELLING[match["unit"].lower()]
            return plausible_size(unit / float(match["y"])), plausible_size(unit / float(match["x"]))
    return None, None


def is_jeol_tem(page: Any) -> bool:
    """Return whether a page is from a JEOL TEM, whose resolution is that of the camera."""
    return "<TemReporter" in str(page.tags.valueof(DESCRIPTION_TAG, ""))[:200]


def _read_jeol_tem(page: Any) -> VendorMetadata:
    """JEOL's transmission microscopes: the size of a pixel, or that of the camera and the magnification."""
    if not is_jeol_tem(page):
        raise KeyError("TemReporter")
    root = _parse_xml(str(page.tags.valueof(DESCRIPTION_TAG)))
    pixel_size = _element_number(root, "a_LengthPerPixel")
    if pixel_size is not None:
        pixel_size = None if "Diffraction" in _element_text(root, "a_MeasurementUnitType") else pixel_size
        return VendorMetadata(pixel_size, pixel_size)
    magnification = _element_number(root, "SelectorValue")
    if _element_text(root, "ModeString").strip() != "MAG" or not magnification:
        return VendorMetadata()
    y, x = pixel_size_from_resolution(page)
    unit = NANOMETERS_BY_SPELLING["inch" if int(page.tags["ResolutionUnit"].value) == 2 else "cm"]
    return VendorMetadata(y * unit / magnification, x * unit / magnification)


def pixel_size_from_resolution(page: Any) -> tuple[float, float]:
    """Return height and width of a pixel in the unit of the resolution tags."""
    # Each tag is a fraction: a number of pixels, and the length that they cover.
    (rows, height), (columns, width) = (page.tags[f"{axis}Resolution"].value for axis in "YX")
    return height / rows, width / columns


def _parse_xml(text: str) -> ElementTree.Element:
    """Return the root of an XML text, which may have control characters around it."""
    return ElementTree.fromstring(re.sub(r"[\x00-\x08\x0b-\x1f]", "", text).strip())


def _find_element(root: ElementTree.Element, name: str) -> ElementTree.Element | None:
    """Return the first element of a name, in any namespace."""
    return root.find(f".//{{*}}{name}")


def _element_text(root: ElementTree.Element, name: str) -> str:
    return root.findtext(f".//{{*}}{name}", "")


def _element_number(root: ElementTree.Element, name: str) -> float | None:
    text = _element_text(root, name)
    return float(text) if text else None


def _element_unit(element: ElementTree.Element | None, default_unit: str) -> float:
    """Return the unit of an element in nanometers; raise ValueError if it is unknown."""
    attributes = {} if element is None else element.attrib
    unit = unit_in_nanometers(attributes.get("unit", attributes.get("units", default_unit)))
    if unit is None:
        raise ValueError("unknown unit")
    return unit


def _element_length(root: ElementTree.Element, name: str, default_unit: str = "m") -> float:
    """Return a length with its unit; raise IndexError if there is none."""
    element = root.findall(f".//{{*}}{name}")[0]
    return float(element.text or "nan") * _element_unit(element, default_unit)
