"""Check the geometry of each volume of a new project, before its configuration is written."""

from dataclasses import replace
from itertools import count
from pathlib import Path

from emdiffuse.acquisition.conversion.sizes import reslicing_remedy
from emdiffuse.project.creation.survey import RawData
from emdiffuse.readers.base import Source
from emdiffuse.registration.stacks.geometry import doubt_about_geometry
from emdiffuse.runtime.progress import logger


def checked_volume(data: RawData, folder: Path) -> RawData:
    """Return a dataset with its gaps along z, and warn if its geometry is doubtful."""
    if data.kind != "volume":
        return data
    data, source = _with_gaps_along_z(data, data.found.opened or data.open_source())
    if doubt := doubt_about_geometry(source, data.whole_size, data.instrument, bool(source.files)):
        # The project is written all the same, so a corrected command needs another folder.
        names = (folder.parent / f"{folder.name or 'project'}-{number}" for number in count(2))
        unused = next(name for name in names if not name.exists())
        logger.warning("%s", doubt.message(unused))
    return data


def _with_gaps_along_z(data: RawData, source: Source) -> tuple[RawData, Source]:
    """Exchange the axes of a resliced stack, unless an option refers to them as they are stored."""
    opening = data.opening
    reading = opening.reading
    remedy = reslicing_remedy(source, data.whole_size, is_size_given=True)
    refers_to_axes = reading.axes or reading.crop or opening.needs_volume or opening.tissue_mask
    if remedy is None or remedy.export or reading.square_pixels or refers_to_axes:
        return data, source
    axes = remedy.settings["axes"]
    logger.info("%s: it seems to be resliced, so it is read with `axes: %s`", data.typed_path, axes)
    opening = replace(opening, reading=reading.but(axes=axes))
    source = opening.open(data.typed_path)
    fine, coarse = sorted(data.whole_size[1:])
    return replace(data, shape=source.shape, size=(coarse, fine, fine), opening=opening), source
