"""Parsing of a `source`: its format, its location on disk or on the web, and the path within it.

Conventions
-----------
* A *source* is the text by which a user names input data. A *store* is a folder of chunks, such as Zarr.
* The format follows from that text alone, except for a folder without a known extension, which is searched
  for marker files. A file with an unknown extension gets the format "image"; the readers later identify it
  by its first bytes.
* A URL begins with ``http://``, ``https://``, ``gs://`` or ``s3://``. The prefix ``precomputed://``,
  ``zarr://``, ``n5://`` or ``webknossos://``, before a URL or a folder, states the format. ``file://`` names
  a local path.
* An existing path is taken literally; only a path that does not exist may be a pattern with ``*``, ``?``,
  ``[`` or ``{z}``, which matches the slice number.
"""

import os
import re
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path
from urllib.parse import unquote

from emdiffuse.config.extensions import (
    SourceFormat,
    format_of_file,
    stem_of,
)
from emdiffuse.runtime.paths import PathLike, local_path
from emdiffuse.runtime.system import SEPARATORS, WINDOWS, as_posix

FORMAT_BY_SCHEME: dict[str, SourceFormat] = {
    "precomputed": "precomputed",
    "zarr": "zarr",
    "zarr2": "zarr",
    "zarr3": "zarr",
    "n5": "n5",
    "webknossos": "webknossos",
}
MARKER_FILES: dict[SourceFormat, tuple[str, ...]] = {
    "webknossos": ("datasource-properties.json", "header.wkw"),  # also if its layers are Zarr
    "zarr": ("zarr.json", ".zgroup", ".zarray"),
    "n5": ("attributes.json",),
    "precomputed": ("info",),
}
"""Files that identify the format of a folder, in order of precedence."""
SLICE_NUMBER_WILDCARD = "{z}"
"""The wildcard for the slice number in a pattern."""
_HDF5_SOURCE = re.compile(r"(.+\.(?:h5|hdf5|hdf|ims|emd))(?::(.*))?", re.IGNORECASE | re.DOTALL)
"""``file.h5`` or ``file.h5:/data``. Here and below, the groups are the file and the path inside it."""
_SEPARATOR = f"[{re.escape(SEPARATORS)}]"
_HDF5_WITH_SLASH = re.compile(rf"(.+?\.(?:h5|hdf5|hdf|ims|emd)){_SEPARATOR}(.*)", re.IGNORECASE | re.DOTALL)
_ZIP_SOURCE = re.compile(rf"(.+?\.(?:zip|ozx))((?:{_SEPARATOR}.*)?)$", re.IGNORECASE | re.DOTALL)
_URL = re.compile(r"(?:https?|gs|s3)://")
_WILDCARDS = re.compile(r"\d*(?:[*?]|\[.+?\]|\{z\})")
"""A wildcard, with the leading digits of the number that it completes."""


@dataclass(frozen=True)
class ParsedSource:
    """A parsed source.

    * kind: its format; "image" for a folder of slices, and for an unknown format.
    * path: its path, pattern or URL.
    * inside: the path of the array within an HDF5 or ZIP file.
    """

    kind: SourceFormat
    path: str
    inside: str = ""

    @property
    def remote(self) -> bool:
        """Whether the source is a URL."""
        return _URL.match(self.path) is not None

    @property
    def exists(self) -> bool:
        """Whether the source exists; a URL is assumed to."""
        return self.remote or Path(self.path).exists() or any(matching_files(self.path))


def parse_source(source: str) -> ParsedSource:
    """Parse the text of a source."""
    scheme, _, rest = source.partition("://")
    if scheme in FORMAT_BY_SCHEME and rest:
        return ParsedSource(FORMAT_BY_SCHEME[scheme], _without_final_separator(_strip_file_scheme(rest)))
    source = _strip_file_scheme(source)
    match = _HDF5_SOURCE.fullmatch(source)
    if match and (match[2] or SLICE_NUMBER_WILDCARD not in source):
        return ParsedSource("hdf5", match[1], _inner_path(match[2] or ""))
    match = _HDF5_WITH_SLASH.match(source)  # as ilastik writes it: file.h5/data
    if match and Path(match[1]).is_file():
        return ParsedSource("hdf5", match[1], _inner_path(match[2]))
    location = _without_final_separator(source)
    if match := _ZIP_SOURCE.match(location):
        return ParsedSource("zarr", match[1], _inner_path(match[2]))
    folders = as_posix(location).split("/")
    for kind in ("zarr", "n5"):
        if any(part.lower().endswith(f".{kind}") for part in folders):
            return ParsedSource(kind, location)
    if _URL.match(source):
        return ParsedSource("precomputed", location)
    return ParsedSource(_kind_on_disk(location), location)


def _kind_on_disk(location: str) -> SourceFormat:
    """Return the kind of a file, a folder or a pattern whose name does not mark it as a store."""
    path = Path(location)
    if path.is_dir():
        for kind, markers in MARKER_FILES.items():
            if any((path / marker).is_file() for marker in markers):
                return kind
        layer = next(path.glob("*/header.wkw"), None)  # each magnification is a subfolder
        return "image" if layer is None else "webknossos"
    if not path.exists() and is_pattern(location):
        return "image"
    return format_of_file(location)


def source_text(source: PathLike) -> str:
    """Return a user's source as text, with ``~`` and ``..`` in a local path resolved by `local_path`."""
    text = os.fspath(source)
    name = parse_source(text)
    if name.remote or not (name.path.startswith("~") or ".." in Path(name.path).parts):
        return text
    return text.replace(name.path, str(local_path(name.path)), 1)


def _without_final_separator(path: str) -> str:
    """Remove separators from the end of a path, unless it is a root such as ``/`` or ``D:/``."""
    return path if len(path) <= len(Path(path).anchor) else path.rstrip(SEPARATORS)


def _inner_path(path: str) -> str:
    """Return a path inside a file, which has forward slashes on every system."""
    return as_posix(path).strip("/")


def is_pattern(location: str) -> bool:
    """Return whether a path contains wildcards."""
    return SLICE_NUMBER_WILDCARD in location or re.search(r"[*?\[]", location) is not None


def matching_files(pattern: str) -> Iterable[Path]:
    """Return the files that match a pattern, in no particular order."""
    if not is_pattern(pattern):
        return ()
    path = Path(pattern.replace(SLICE_NUMBER_WILDCARD, "*"))
    return Path(path.anchor).glob(str(path.relative_to(path.anchor)))


def without_wildcards(location: str) -> Path:
    """Return a path, or for a pattern the path after which its data are named.

    That is ``block/slice`` for ``block/slice_*.tif``, and ``block`` for ``block/*.tif``.
    """
    path = Path(location)
    if not is_pattern(location) or path.exists():
        return path
    folder = Path(*takewhile(lambda part: not is_pattern(part), path.parent.parts))
    stem = _WILDCARDS.sub("", stem_of(path.name)).strip("_-. ")
    if stem:
        return folder / stem
    return folder if folder.name else Path(Path.cwd().name)


def _strip_file_scheme(source: str) -> str:
    """Remove ``file://`` and decode the rest."""
    if not source.startswith("file://"):
        return source
    path = unquote(source.removeprefix("file://localhost").removeprefix("file://"))
    if not WINDOWS:
        return path
    drive = re.fullmatch(r"/?([a-zA-Z]:.*)", path)  # file:///C:/data, or else file://server/share
    if drive:
        return drive[1]
    return path if path.startswith("/") else f"//{path}"


def location_of(source: str) -> str:
    """Return the path or the pattern of a source, which need not exist, without any path inside a file."""
    path = parse_source(source).path
    inner = _HDF5_WITH_SLASH.match(path)  # `parse_source` sees this only while the file exists
    return inner[1] if inner else path
