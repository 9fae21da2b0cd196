"""Voxel sizes, positions and channels in TIFF metadata: OME, ImageJ, microscope vendors, resolution tags.

Conventions
-----------
* Sizes are in nanometers, and the module `sizes` decides which are plausible. The kinds of metadata are tried
  from the most to the least specific, and the first plausible value for each axis is used.
* Sizes are those of the finest level. The pixels of other levels are larger by their downsampling factor.
"""

import contextlib
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import tifffile

from emdiffuse.config.units import NANOMETERS_BY_SPELLING
from emdiffuse.config.voxel_sizes import UNKNOWN_SIZE
from emdiffuse.readers.contents import Axis, Channel
from emdiffuse.readers.formats.vendors import (
    ZEISS_TAG,
    amt_pixel_size,
    fei_sections,
    is_jeol_tem,
    pixel_size_from_resolution,
    vendor_metadata,
)
from emdiffuse.readers.sizes import (
    Size,
    frame_interval,
    plausible_size,
    unit_in_nanometers,
    voxel_size_from_axes,
)

GATAN_TAGS = ((65011, 65005), (65010, 65004), (65009, 65003))
"""Tags of scale and unit, for z, y and x."""
MIB_PREFIX = "BoundingBox "
"""How the description of a file from Microscopy Image Browser (MIB) begins."""
MAX_DETECTORS = 8
"""Maximum number of detectors between which the pages of a file may alternate."""
MAX_TITLE_LENGTH = 100
"""Characters beyond which the text of a page is not taken for a name."""


def tiff_axes(
    tif: tifffile.TiffFile, names: Sequence[str], series: int, level: int, file: Path, orientation: int
) -> list[Axis]:
    """Return the named axes of a level, with any stated sizes and positions.

    * names: letter of each axis, slowest first.
    * series, level: indices of the image and of its resolution level.
    * orientation: the TIFF orientation; from 5 on, rows and columns are exchanged.
    """
    size = voxel_size(tif, series, file)
    factors = level_factors(tif, series, level)
    starts = stated_position(tif, series, size)
    interval = _frame_interval(tif, series)
    order = (0, 1, 2) if orientation < 5 else (0, 2, 1)  # the stored axis that is shown as z, y and x
    nominal = (None, *amt_pixel_size(tif.series[series].keyframe)) if size[1] is None else UNKNOWN_SIZE
    axes = {
        letter: Axis(
            letter, size[i] or nominal[i], 1.0, start, factor=factors[i], is_nominal=bool(nominal[i])
        )
        for letter, start, i in zip("zyx", starts, order, strict=True)
    }
    if interval is not None:
        axes["t"] = Axis("t", interval, "s")
    elif "z" not in names:  # slices that are labelled as time points
        axes["t"] = axes["z"]._replace(name="t")
    if "z" not in names:  # for slices that are labelled as channels
        axes["c"] = Axis("c", size[0], unit=1.0, is_nominal=True)
    # MIB does not name the axis of its pages
    if tif.series[series].keyframe.description.startswith(MIB_PREFIX):
        axes.setdefault(names[0], axes["z"]._replace(name=names[0]))
    return [axes.get(name, Axis(name)) for name in names]


def voxel_size(tif: tifffile.TiffFile, series: int, file: Path, file_count: int = 1) -> Size:
    """Return the plausible voxel size (z, y, x) that a file states.

    `file_count` is the number of files in its stack, because MIB states only the extent of the whole stack.
    """
    page = tif.series[series].keyframe
    readers: list[Callable[[], Size | None]] = [partial(_ome_size, tif, series)]
    if page.index == 0:  # ImageJ states the size of the first image
        readers.append(partial(_imagej_size, tif))
    readers += [
        partial(_vendor_size, page, file),
        partial(_gatan_size, page),
        partial(_size_from_resolution, page),
    ]
    readers.append(partial(_mib_size, tif.series[series], file_count))
    size: list[float | None] = [None, None, None]
    for read in readers:
        with contextlib.suppress(KeyError, IndexError, TypeError, ValueError, ZeroDivisionError):
            for axis, value in enumerate(read() or ()):
                size[axis] = size[axis] or plausible_size(value)
    z, y, x = size
    return z, y or x, x or y  # if only one side of a pixel is stated, it is taken to be square


def level_factors(tif: tifffile.TiffFile, series: int, level: int) -> tuple[float, float, float]:
    """Return the downsampling factors (z, y, x) of a level: integers if the lengths were rounded."""
    full, reduced = (tif.series[series].levels[number].keyframe for number in (0, level))
    return (
        1,
        _downsampling_factor(full.imagelength, reduced.imagelength),
        _downsampling_factor(full.imagewidth, reduced.imagewidth),
    )


def _downsampling_factor(length: int, reduced: int) -> float:
    ratio = round(length / reduced)
    return ratio if abs(length - reduced * ratio) < ratio else length / reduced


def ome_image(tif: tifffile.TiffFile, series: int) -> ElementTree.Element:
    """Return the part of the `ome_root` that describes an image."""
    return ome_root(tif).findall("Image")[series]


def ome_root(tif: tifffile.TiffFile) -> ElementTree.Element:
    """Return the OME metadata of a file, without namespaces; raise KeyError if there are none.

    Values stay strings; tifffile's own parser would turn a name such as "488" into an integer.
    """
    if not tif.ome_metadata:
        raise KeyError("OME")
    root = ElementTree.fromstring(tif.ome_metadata)
    for element in root.iter():
        element.tag = str(element.tag).rpartition("}")[2]
    return root


def tiff_channels(tif: tifffile.TiffFile, series: int) -> list[Channel]:
    """Return names and display ranges of the channels, if OME or ImageJ state them."""
    with contextlib.suppress(KeyError, IndexError, ElementTree.ParseError):
        channels = ome_image(tif, series).iterfind("Pixels/Channel")
        return [Channel(channel.get("Name")) for channel in channels]
    properties = tif.imagej_metadata or {}
    with contextlib.suppress(KeyError, TypeError, ValueError):
        ends = [float(n) for n in properties.get("Ranges") or (properties["min"], properties["max"])]
        return [Channel(None, pair) for pair in zip(ends[::2], ends[1::2], strict=True)]
    return []


def stated_position(tif: tifffile.TiffFile, series: int, size: Size) -> list[float]:
    """Return the position (z, y, x) of the first voxel in nanometers, as far as it is stated."""
    origin = [0.0, 0.0, 0.0]
    with contextlib.suppress(KeyError, IndexError, ValueError, ElementTree.ParseError):
        first = ome_image(tif, series).findall("Pixels/Plane")[0]
        for i, axis in enumerate("ZYX"):
            unit = unit_in_nanometers(first.get(f"Position{axis}Unit", "reference frame"))
            origin[i] = float(first.get(f"Position{axis}", 0)) * (unit or 0.0)
    with contextlib.suppress(TypeError, ValueError):
        # ImageJ states the index of the voxel that lies at position 0, hence the minus sign.
        for i, axis in enumerate("zyx"):
            origin[i] -= float((tif.imagej_metadata or {}).get(f"{axis}origin", 0)) * (size[i] or 0.0)
    return origin


def _frame_interval(tif: tifffile.TiffFile, series: int) -> float | None:
    """Return the seconds between two frames, or None."""
    with contextlib.suppress(KeyError, IndexError, ElementTree.ParseError):
        pixels = ome_image(tif, series).findall("Pixels")[0]
        return frame_interval(Axis("t", pixels.attrib["TimeIncrement"], pixels.get("TimeIncrementUnit", "s")))
    with contextlib.suppress(KeyError, TypeError, ValueError):
        return float((tif.imagej_metadata or {})["finterval"]) or None
    return None


def _ome_size(tif: tifffile.TiffFile, series: int) -> Size | None:
    pixels = ome_image(tif, series).findall("Pixels")[0]
    prefix = "PhysicalSize"
    return voxel_size_from_axes(
        [Axis(axis, pixels.get(f"{prefix}{axis}"), pixels.get(f"{prefix}{axis}Unit", "µm")) for axis in "ZYX"]
    )


def _imagej_size(tif: tifffile.TiffFile) -> Size | None:
    properties = tif.imagej_metadata or {}
    unit = properties["unit"]
    y, x = pixel_size_from_resolution(tif.pages.first)
    if unit_in_nanometers(unit) is None:
        return None
    z = None
    if "spacing" in properties:  # negative if slices count downwards
        z = abs(float(properties["spacing"]))
    # ImageJ writes "yunit" and "zunit" only if they differ from the unit of x
    steps = zip("zyx", (z, y, x), strict=True)
    return voxel_size_from_axes(
        [Axis(axis, step, properties.get(f"{axis}unit", unit)) for axis, step in steps]
    )


def _mib_size(series: Any, file_count: int) -> Size | None:
    """Return the voxel size from MIB's first and last voxel centres of the stack, in micrometers."""
    page = series.keyframe
    if not page.description.startswith(MIB_PREFIX):
        return None
    # After the prefix come the minimum and maximum of x, then of y, then of z.
    box = [float(word) for word in page.description.replace("|", " ").split()[1:7]]
    counts = (page.imagewidth, page.imagelength, file_count * series.size // page.size)
    axes = [
        Axis(letter, round((last - first) / (count - 1), 9) if count > 1 else None, "µm")
        for letter, first, last, count in zip("xyz", box[::2], box[1::2], counts, strict=True)
    ]
    return voxel_size_from_axes(axes[::-1])


def _vendor_size(page: Any, file: Path) -> Size:
    metadata = vendor_metadata(page, file)
    return None, metadata.height, metadata.width


def _gatan_size(page: Any) -> Size | None:
    return voxel_size_from_axes(
        [Axis(None, page.tags.valueof(scale), page.tags.valueof(unit)) for scale, unit in GATAN_TAGS]
    )


def _size_from_resolution(page: Any) -> Size | None:
    if is_jeol_tem(page):
        return None
    unit = NANOMETERS_BY_SPELLING[{2: "inch", 3: "cm"}[int(page.tags["ResolutionUnit"].value)]]
    y, x = pixel_size_from_resolution(page)
    return None, y * unit, x * unit


def interleaved_detectors(tif: tifffile.TiffFile, series: Any) -> list[str]:
    """Return the detectors between which the pages of a series alternate; none if they do not."""
    properties = tif.imagej_metadata or {}
    if series.kind == "ome" or len(series.pages) < 2 or properties.get("channels"):
        return []
    labels = list(properties.get("Labels") or [])
    detectors = [_detector_name(page.aspage()) for page in series.pages] if not labels else []
    titles = labels or [_page_title(page.aspage()) for page in series.pages]
    # Names of detectors count even if each occurs once; other titles must repeat to prove an alternation.
    for names, min_cycles in ((detectors, 1), (titles, 2)):
        distinct = list(dict.fromkeys(names))
        cycles = len(names) // max(len(distinct), 1)
        is_periodic = names == distinct * cycles and len(names) == len(series.pages)
        if (
            is_periodic
            and 2 <= len(distinct) <= MAX_DETECTORS
            and "" not in distinct
            and cycles >= min_cycles
        ):
            return distinct
    return []


def _detector_name(page: Any) -> str:
    """Return the name of a page's detector in the metadata of FEI or Zeiss; empty if there is none."""
    with contextlib.suppress(AttributeError, TypeError):
        if fei := fei_sections(page).get("Detectors"):
            return " ".join(str(fei[key]) for key in ("Name", "Mode") if key in fei)
        zeiss = page.tags.valueof(ZEISS_TAG) or {}
        entry = zeiss.get("dp_detector_channel", zeiss.get("dp_detector_type"))
        return "" if entry is None else str(entry[1])
    return ""


def _page_title(page: Any) -> str:
    text = str(page.tags.valueof("PageName") or page.description or "").strip()
    return text if len(text) <= MAX_TITLE_LENGTH else ""
