"""Open a single file or store."""

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from emdiffuse.config.extensions import format_of_file
from emdiffuse.config.reading import Reading
from emdiffuse.config.sources import parse_source, source_text
from emdiffuse.readers.listing import image_files, require_source
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.paths import PathLike
from emdiffuse.runtime.remedies import opening
from emdiffuse.runtime.system import as_posix

if TYPE_CHECKING:
    from emdiffuse.readers.base import Source
    from emdiffuse.readers.contents import Location


def locate(source: PathLike, reading: Reading, labels: bool = False, canvas: bool = False) -> Location:
    """Return where a source lies, and in which format; `stacks.open_stack` explains the switches."""
    from emdiffuse.readers.contents import Location

    name = source_text(source)
    parsed = parse_source(name)
    file = Path(parsed.path)
    is_local = not parsed.remote and file.exists()
    if is_local and not (file.is_file() or file.is_dir()):
        raise DataError(
            f"{name}: not a file or a folder, but a pipe or a device; save the data to a file first"
        )
    if parsed.kind != "image":
        require_source(name, parsed)
    path = as_posix(parsed.path)
    return Location(name, path, parsed.kind, parsed.inside, reading.raw, labels=labels, canvas=canvas)


def open_file(location: Location, reading: Reading, picture: Path | None = None) -> Source:
    """Open a file or store. Of a folder or pattern, open the given `picture`, or else the first one."""
    from emdiffuse.readers.selection import open_location

    name = location.name
    if location.kind == "image":
        picture = picture or image_files(location.path)[0]
        location = replace(location, path=picture.as_posix(), kind=format_of_file(picture.name))
    if reading.step is not None:
        raise DataError(f"{name}: `step` is for numbered files, but this is a single one; remove it")
    with opening(name):
        return open_location(replace(location, canvas=location.canvas and reading.series is None), reading)
