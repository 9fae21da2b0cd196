"""Open the files of a source as one stack."""

from pathlib import Path
from typing import TYPE_CHECKING

from emdiffuse.config.reading import Reading
from emdiffuse.readers.files import locate, open_file
from emdiffuse.readers.listing import image_files
from emdiffuse.runtime.paths import PathLike
from emdiffuse.runtime.remedies import opening

if TYPE_CHECKING:
    from emdiffuse.readers.base import Source


def open_stack(
    source: PathLike,
    reading: Reading,
    repair: bool = False,
    images: bool = False,
    labels: bool = False,
    canvas: bool = False,
) -> Source:
    """Open the files of a source, without the options of `apply_reading`.

    * repair, images, canvas: see `open_source`.
    * labels: whether to open it as a mask or as labels, which keep their stored values and type.
    """
    from emdiffuse.readers.arrivals import arrived_files

    location = locate(source, reading, labels, canvas)
    if location.kind != "image":  # "image" is a TIFF or another picture, or a folder or pattern of files
        return open_file(location, reading)
    files = arrived_files(location.name, image_files(location.path), reading)
    is_series = len(files) > 1 or (reading.step is not None and Path(location.path).is_dir())
    if not is_series:
        return open_file(location, reading, files[0])

    from emdiffuse.readers.series import open_series

    with opening(location.name):
        return open_series(location, files, reading, repair, images)
