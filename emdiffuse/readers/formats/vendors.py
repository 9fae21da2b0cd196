"""Pixel sizes and data bars in vendor metadata: private TIFF tags and sidecar text files.

Conventions
-----------
* Each reader raises an exception if the file is from another vendor. Readers are tried from the most to
  the least specific.
* Sizes are in nanometers. A size belongs to the image with the stated number of columns, if one is stated.
* A sidecar file describes only the first image.
"""

from __future__ import annotations

import codecs
import contextlib
import os
import re
from itertools import product
from pathlib import Path
from typing import Any, NamedTuple
from xml.etree import ElementTree

from emdiffuse.config.units import UNITS
from emdiffuse.readers.sizes import plausible_size, unit_of

# The TIFF tags in which each maker stores its metadata.
FEI = (34682, 34680)
THERMO = 34683
ZEISS = 34118
TESCAN = 50431
ATLAS = 51023
TVIPS = 37706
OLYMPUS = (33560, 33471)
DESCRIPTION = 270
"""The standard tag ImageDescription, which some makers use instead."""
PROPERTY = re.compile(r"(?:^\$+(\w+)[ \t]+|(\w+)=)([^\r\n\0]+)", re.MULTILINE)
"""As JEOL writes it (``$$SM_MICRON_BAR 120``), or TESCAN and Hitachi (``PixelSize=9.9``)."""
SIDECAR_SUFFIXES = (".hdr", ".txt")
ZEISS_PIXEL = 3
"""Index of the display's pixel size, in meters, in the unnamed numbers of Zeiss files."""
DISPLAY = 1024
"""Width in pixels to which Zeiss refers its pixel size, whatever the width of the image."""
ZEISS_KEYS = ("ap_image_pixel_size", "ap_width", "ap_pixel_size")
ZEISS_ROUNDED = 0.01
"""Relative tolerance between that number and the rounded size in the text."""
UNREADABLE = (KeyError, IndexError, TypeError, ValueError, ZeroDivisionError, ElementTree.ParseError)
"""Exceptions raised by a reader for another vendor's file, or for unexpected metadata."""


class VendorMetadata(NamedTuple):
    """Height and width of a pixel, and the rows of the data bar at the bottom; None where not stated."""

    height: float | None = None
    width: float | None = None
    bar: int | None = None


def vendor_metadata(page: Any, file: Path) -> VendorMetadata:
    """Return the vendor metadata of a TIFF page, including a sidecar file for the first page."""
    readers = [_fei, _thermo, _atlas, _zeiss, _tvips, _olympus, _jeol_tem]
    candidates = [_parse_properties(tag_text(page, TESCAN), page.imagewidth, page.imagelength)]
    if page.index == 0:
        candidates.append(sidecar_metadata(file, page.imagewidth, page.imagelength))
    for read in readers:
        with contextlib.suppress(*UNREADABLE):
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


def decode_text(text: bytes) -> str:
    """Decode text of unknown encoding."""
    utf16 = text.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return text.decode("utf-16" if utf16 else "latin-1", errors="replace")


def _parse_properties(text: str, columns: int, rows: int) -> VendorMetadata:
    """Parse the key-value properties of TESCAN, Hitachi or JEOL."""
    properties = {jeol or other: value.strip() for jeol, other, value in PROPERTY.findall(text)}
    pixel = bar = None
    with contextlib.suppress(*UNREADABLE):
        if "ImageStripSize" in properties:
            bar = int(properties["ImageStripSize"])
        elif "CM_FULL_SIZE" in properties:
            bar = rows - int(properties["CM_FULL_SIZE"].split()[1])
    bar = bar if bar and 0 < bar < rows / 2 else None
    with contextlib.suppress(*UNREADABLE):
        if "PixelSizeX" in properties:  # TESCAN, in meters
            y, x = (float(properties[f"PixelSize{axis}"]) * 1e9 for axis in "YX")
            return VendorMetadata(y, x, bar)
        if "[SemImageFile]" in text:  # Hitachi, in nanometers, for an image of the stated width
            width = properties.get("DataSize", "").partition("x")[0]
            pixel = float(properties["PixelSize"]) if width in ("", str(columns)) else None
        else:
            length = re.fullmatch(r"([\d.]+)\s*(\D+)", properties["SM_MICRON_MARKER"])  # JEOL
            pixel = float(length[1]) * (unit_of(length[2]) or 0) if length else None
            if pixel:  # so far the length of the scale bar
                pixel /= float(properties["SM_MICRON_BAR"].split()[0])
    return VendorMetadata(pixel, pixel, bar)


def _fei(page: Any) -> VendorMetadata:
    """FEI and Thermo Fisher: sections of an INI file; older infrared images state the width of the field."""
    metadata = fei_of(page)
    image = metadata.get("Image", {})
    scan = metadata.get("Scan", {})
    rows = int(image.get("ResolutionY") or 0)
    bar = page.imagelength - rows if rows else int(metadata.get("PrivateFei", {}).get("DatabarHeight") or 0)
    if "PixelWidth" not in scan:
        beam = metadata.get("IRBeam") or {}
        pixel = float(beam["HFW"]) / int(image["ResolutionX"]) * 1e9 if "HFW" in beam else None
        return VendorMetadata(pixel, pixel, bar)
    width = float(scan["PixelWidth"])
    return VendorMetadata(float(scan.get("PixelHeight") or width) * 1e9, width * 1e9, bar)


def fei_of(page: Any) -> dict[str, Any]:
    """Return the metadata of FEI, by section; empty for other files."""
    for code in FEI:
        value = page.tags.valueof(code)
        if isinstance(value, dict) and value:
            return value
    return {}


def _thermo(page: Any) -> VendorMetadata:
    """Phenom, and Thermo Fisher's transmission microscopes: XML, whose lengths have a unit."""
    root = _xml(tag_text(page, THERMO))
    size = _element(root, "PixelSize")
    if size is not None:
        return VendorMetadata(_length(size, "Y"), _length(size, "X"))
    bar = _number(root, "databarHeight") or 0
    return VendorMetadata(_length(root, "pixelHeight"), _length(root, "pixelWidth"), int(bar))


def _atlas(page: Any) -> VendorMetadata:
    """ATLAS by Fibics and Zeiss: the steps along x and y are vectors, in the unit of the field of view."""
    root = _xml(tag_text(page, ATLAS))
    field = _element(root, "FOV_X")
    columns = _element(root, "Width")
    if columns is not None and int(columns.text or 0) != page.imagewidth:
        return VendorMetadata()  # stale metadata of a resized image
    unit = _unit(field, "um")
    vx, vy, ux, uy = (_number(root, name) or 0 for name in ("Vx", "Vy", "Ux", "Uy"))
    height = abs(complex(vx, vy)) * unit
    width = abs(complex(ux, uy)) * unit
    if not width:
        height = _length(root, "FOV_Y", "um") / page.imagelength
        width = _length(root, "FOV_X", "um") / page.imagewidth
    return VendorMetadata(height or width, width)


def _zeiss(page: Any) -> VendorMetadata:
    """Zeiss SmartSEM; "Pixel Size" is that of a display with 1024 columns, not of the image."""
    metadata = page.tags.valueof(ZEISS)
    display: float | None = None
    with contextlib.suppress(KeyError, IndexError, TypeError, ValueError):
        display = float(metadata[""][ZEISS_PIXEL]) * 1e9
    lengths = {
        key: float(metadata[key][1]) * UNITS[str(metadata[key][2]).strip().lower()]
        for key in ZEISS_KEYS
        if key in metadata
    }
    if "ap_image_pixel_size" in lengths:
        pixel = lengths["ap_image_pixel_size"]
        exact = [display, display * DISPLAY / page.imagewidth] if display else []
        pixel = next((side for side in exact if abs(side - pixel) <= ZEISS_ROUNDED * pixel), pixel)
    elif "ap_width" in lengths:
        pixel = lengths["ap_width"] / page.imagewidth
    else:
        pixel = (display or lengths["ap_pixel_size"]) * DISPLAY / page.imagewidth
    return VendorMetadata(pixel, pixel)


def _tvips(page: Any) -> VendorMetadata:
    metadata = page.tags.valueof(TVIPS)
    return VendorMetadata(float(metadata["PixelSizeY"]), float(metadata["PixelSizeX"]))


def _olympus(page: Any) -> VendorMetadata:
    """Olympus, EMSIS and analySIS, in meters."""
    metadata: dict[str, Any] = {}
    for code in OLYMPUS:
        metadata = {**(page.tags.valueof(code) or {}), **metadata}
    return VendorMetadata(float(metadata["pixelsizey"]) * 1e9, float(metadata["pixelsizex"]) * 1e9)


def is_jeol_tem(page: Any) -> bool:
    """Return whether a page is from a JEOL TEM, whose resolution is that of the camera."""
    return "<TemReporter" in str(page.tags.valueof(DESCRIPTION, ""))[:200]


def _jeol_tem(page: Any) -> VendorMetadata:
    """JEOL's transmission microscopes: the size of a pixel, or that of the camera and the magnification."""
    if not is_jeol_tem(page):
        raise KeyError("TemReporter")
    root = _xml(str(page.tags.valueof(DESCRIPTION)))
    pixel = _number(root, "a_LengthPerPixel")
    if pixel is not None:
        pixel = None if "Diffraction" in _text(root, "a_MeasurementUnitType") else pixel
        return VendorMetadata(pixel, pixel)
    magnification = _number(root, "SelectorValue")
    if _text(root, "ModeString").strip() != "MAG" or not magnification:
        return VendorMetadata()
    y, x = per_pixel(page)
    unit = UNITS["inch" if int(page.tags["ResolutionUnit"].value) == 2 else "cm"]
    return VendorMetadata(y * unit / magnification, x * unit / magnification)


def per_pixel(page: Any) -> tuple[float, float]:
    """Return height and width of a pixel in the unit of the resolution tags."""
    (rows, height), (columns, width) = (page.tags[f"{axis}Resolution"].value for axis in "YX")
    return height / rows, width / columns


def _xml(text: str) -> ElementTree.Element:
    """Return the root of an XML text, which may have control characters around it."""
    return ElementTree.fromstring(re.sub(r"[\x00-\x08\x0b-\x1f]", "", text).strip())


def _element(root: ElementTree.Element, name: str) -> ElementTree.Element | None:
    """Return the first element of a name, in any namespace."""
    return root.find(f".//{{*}}{name}")


def _text(root: ElementTree.Element, name: str) -> str:
    return root.findtext(f".//{{*}}{name}", "")


def _number(root: ElementTree.Element, name: str) -> float | None:
    text = _text(root, name)
    return float(text) if text else None


def _unit(element: ElementTree.Element | None, default_unit: str) -> float:
    """Return the unit of an element in nanometers; raise ValueError if it is unknown."""
    attributes = {} if element is None else element.attrib
    unit = unit_of(attributes.get("unit", attributes.get("units", default_unit)))
    if unit is None:
        raise ValueError("unknown unit")
    return unit


def _length(root: ElementTree.Element, name: str, default_unit: str = "m") -> float:
    """Return a length with its unit; raise IndexError if there is none."""
    element = root.findall(f".//{{*}}{name}")[0]
    return float(element.text or "nan") * _unit(element, default_unit)
