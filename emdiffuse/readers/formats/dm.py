"""Gatan DigitalMicrograph files (``.dm3``, ``.dm4``), through RosettaSciIO.

Conventions
-----------
* Spectra are marked as auxiliary images, which are read only if the user chooses them.
* Only spectra keep the library's names of axes. It also calls an axis of a plain cathodoluminescence image a
  wavelength, so the axes of other images are named z, y, x.
* RosettaSciIO is licensed under the GPL, so it is an extra, imported only when such a file is opened.
"""

from collections.abc import Mapping
from typing import Any

from emdiffuse.imaging.voxels import LazyVoxels
from emdiffuse.readers.contents import Axis, FileImage, Level, Location, describe_array, single_level_image
from emdiffuse.readers.reasons import ReadFailure
from emdiffuse.readers.sizes import unit_in_nanometers
from emdiffuse.runtime.extras import require


def images(location: Location) -> list[FileImage]:
    """Return the images of a file, without its thumbnail."""
    library = require("rsciio.digitalmicrograph", "formats", f"{location.file}: reading DM3 and DM4")
    try:
        signals = library.file_reader(str(location.file), lazy=True)
    except (NotImplementedError, OSError, ValueError) as error:
        if "RGB" not in str(error):  # for colours the library only reports that it cannot read them lazily
            raise
        raise ReadFailure("this is a colour image; convert it to one grayscale channel") from None
    return [_signal_image(signal) for signal in signals]


def _signal_image(signal: Mapping[str, Any]) -> FileImage:
    calibrations = sorted(signal["axes"], key=lambda axis: axis["index_in_array"])
    tags = signal["original_metadata"]["ImageList"]["TagGroup0"].get("ImageTags") or {}
    is_spectrum = "Spectrum" in str((tags.get("Meta Data") or {}).get("Format")) or "spim" in tags
    names = [str(axis.get("name") or "") for axis in calibrations]
    if not is_spectrum and len(names) <= 3:
        names = list("zyx"[-len(names) :])
    axes = [
        Axis(name, axis.get("scale"), str(axis.get("units")), axis.get("offset", 0))
        for name, axis in zip(names, calibrations, strict=True)
    ]
    data = signal["data"]  # a dask array
    # A 3View states the thickness of its cuts in nanometers, also in a file with a single slice.
    thickness = ((tags.get("SBFSEM") or {}).get("Record") or {}).get("Slice thickness")
    if thickness and names == ["y", "x"]:
        data = data[None]
        axes.insert(0, Axis("z"))
    if thickness and axes[0].name == "z" and unit_in_nanometers(axes[0].unit) is None:
        axes[0] = Axis("z", thickness, "nm", is_nominal=True)
    array = LazyVoxels(data.shape, data.dtype, lambda part: data[part].compute(scheduler="synchronous"))
    block = (*(1,) * (len(array.shape) - 2), *array.shape[-2:])  # one whole plane
    title = str(signal["metadata"]["General"].get("title", ""))
    return single_level_image(
        Level(array, axes, block), name=title, summary=describe_array(array), auxiliary=is_spectrum
    )
