"""Parsing of a `source`: its format, its location on disk or on the web, and the path within it.

Conventions
-----------
* A *source* is the text by which a user names input data. A *store* is a folder of chunks, such as Zarr.
* The format follows from that text alone, except for a folder without a known extension, which is searched
  for marker files. A file with an unknown extension gets the format "image"; the readers later identify it
  by its first bytes.
* Every job of the workflow lists the files of its sources, so listing must be quick. Files are opened only to
  leave out those that emdiffuse itself wrote into the same folder (`runtime.files.own_files`), and labels
  (`companions`).
* A URL begins with ``http://``, ``https://``, ``gs://`` or ``s3://``. The prefix ``precomputed://``,
  ``zarr://``, ``n5://`` or ``webknossos://``, before a URL or a folder, states the format. ``file://`` names
  a local path.
* An existing path is taken literally; only a path that does not exist may be a pattern with ``*``, ``?``,
  ``[`` or ``{z}``, which matches the slice number.
"""

import glob
import os
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import islice, takewhile
from pathlib import Path
from urllib.parse import unquote

from emdiffuse.config.companions import without_companions
from emdiffuse.config.extensions import (
    FORMAT_BY_EXTENSION,
    SUFFIXES,
    SourceFormat,
    extension_of,
    format_of_file,
    stem_of,
)
from emdiffuse.config.tiles import MAX_SEARCHED_FOLDERS, refuse_tiles_in_subfolders
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.own_files import without_own_files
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
MAX_SUGGESTED_SOURCES = 4
"""Number of sources that a message suggests."""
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


def is_slice_file(file: Path) -> bool:
    """Return whether a file of a folder may be a slice of a series, judged by its name."""
    return _is_image_name(file.name) and file.is_file()


def _is_image_name(name: str) -> bool:
    return not name.startswith(".") and extension_of(name) is not None


def is_pattern(location: str) -> bool:
    """Return whether a path contains wildcards."""
    return SLICE_NUMBER_WILDCARD in location or re.search(r"[*?\[]", location) is not None


def matching_files(pattern: str) -> Iterable[Path]:
    """Return the files that match a pattern, in no particular order."""
    if not is_pattern(pattern):
        return ()
    path = Path(pattern.replace(SLICE_NUMBER_WILDCARD, "*"))
    return Path(path.anchor).glob(str(path.relative_to(path.anchor)))


def pattern_for(files: Sequence[Path]) -> str | None:
    """Return a pattern that matches exactly these images, apart from emdiffuse's own files, or None."""
    if len({len(file.parts) for file in files}) > 1:
        return None
    # Transpose the paths: `folders` has the folder names of all files at each depth, `names` the file names.
    *folders, names = zip(*(file.parts for file in files), strict=True)
    parent = Path(*(_star_pattern(level) for level in folders))
    # Try the simplest pattern first.
    for name in (f"*{files[0].suffix}", _star_pattern(names), _character_set_pattern(names)):
        pattern = (parent / name).as_posix()
        matched = [file for file in matching_files(pattern) if is_slice_file(file)]
        if set(without_own_files(matched)) == set(files):
            return pattern
    return None


def pattern_covering(files: Sequence[Path]) -> str:
    """Return a pattern that matches these images, and if possible no others."""
    levels = zip(*(file.parts for file in files), strict=False)
    return pattern_for(files) or Path(*map(_star_pattern, levels)).as_posix()


def _star_pattern(names: Sequence[str]) -> str:
    """Return a pattern with a star for the part in which the names differ."""
    if len(set(names)) == 1:
        return glob.escape(names[0])
    start = _common_prefix(names)
    # The common suffix is the common prefix of the reversed names.
    reversed_rests = [name.removeprefix(start)[::-1] for name in names]
    end = _common_prefix(reversed_rests)[::-1]
    return f"{glob.escape(start)}*{glob.escape(end)}"


def _common_prefix(names: Sequence[str]) -> str:
    columns = takewhile(lambda column: len(set(column)) == 1, zip(*names, strict=False))
    return "".join(column[0] for column in columns)


def _character_set_pattern(names: Sequence[str]) -> str:
    """Return a pattern that lists, for each position, the characters that the names have there."""
    columns = ("".join(sorted(set(column))) for column in zip(*names, strict=False))
    return "".join(f"[{column}]" if len(column) > 1 else glob.escape(column) for column in columns)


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


def source_files(source: PathLike) -> list[Path]:
    """Return the files of a source: all images, only the metadata of a store, none of a URL.

    Raises
    ------
    DataError
        If there are none on disk.
    """
    source = source_text(source)
    name = parse_source(source)
    if name.kind == "image":
        return image_files(name.path)
    require_source(source, name)
    path = Path(name.path)
    if name.remote:
        return []
    if path.is_file():
        return [path]
    markers = (marker for names in MARKER_FILES.values() for marker in names)
    return [path / marker for marker in markers if (path / marker).is_file()]


def location_of(source: str) -> str:
    """Return the path or the pattern of a source, which need not exist, without any path inside a file."""
    path = parse_source(source).path
    inner = _HDF5_WITH_SLASH.match(path)  # `parse_source` sees this only while the file exists
    return inner[1] if inner else path


def require_source(source: str, name: ParsedSource) -> None:
    """Refuse a source that does not exist on disk."""
    if not name.exists:
        raise DataError(f"{source}: there is no such file or folder; check the path")


def image_files(location: str) -> list[Path]:
    """Return the files of a source, sorted by name, not yet by slice number."""
    path = Path(location)
    if path.is_file():
        return [path]
    if not path.is_dir():
        files = sorted(file for file in matching_files(location) if is_slice_file(file))
        if not files:
            problem = "no image matching this pattern" if is_pattern(location) else "no such file or folder"
            raise DataError(f"{location}: there is {problem}; check the path")
        return _require_one_format(location, without_companions(without_own_files(files)))
    try:
        entries = [file for file in path.iterdir() if file.is_file() and not file.name.startswith(".")]
    except PermissionError:
        raise DataError(f"{location}: no permission to read this folder; check its permissions") from None
    files = sorted(file for file in entries if is_slice_file(file))
    if not files:
        refuse_tiles_in_subfolders(location)
        _refuse_images_below(location)
        other = f", but '{min(entries).name}'" if entries else ""
        raise DataError(
            f"{location}: this folder contains no image (.tif, .tiff, .png, .mrc, "
            f"...){other}; check the path, or export the images as TIFF"
        )
    return _require_one_format(location, without_companions(without_own_files(files)))


def _refuse_images_below(location: str) -> None:
    """Refuse a folder whose images are in subfolders, and name those with the most."""
    counts: Counter[str] = Counter()
    for parent, folders, names in islice(os.walk(location), MAX_SEARCHED_FOLDERS):
        folders[:] = sorted(name for name in folders if not name.startswith("."))
        if count := sum(_is_image_name(name) for name in names):
            counts[as_posix(parent)] = count
    counts.pop(as_posix(location), None)  # the entries of the folder itself are not readable files
    if counts:
        sources = " or ".join(f"'{folder}'" for folder, _ in counts.most_common(MAX_SUGGESTED_SOURCES))
        raise DataError(f"{location}: the images are in a subfolder; give {sources} as the source")


def _require_one_format(location: str, files: list[Path]) -> list[Path]:
    """Return the files if all have the same format; refuse a mixture."""
    files_by_format: dict[str, list[Path]] = defaultdict(list)
    for file in files:
        files_by_format[_format_name(file)].append(file)
    if len(files_by_format) == 1:
        return files
    majority, stray, *_ = (group[0] for group in sorted(files_by_format.values(), key=len, reverse=True))
    raise DataError(
        f"{location}: there are files of several formats, such as '{majority.name}' and '{stray.name}'; "
        f"select one stack by a pattern such as '*{majority.suffix}'"
    )


def _format_name(file: Path) -> str:
    """Return a name for the format of a file, which is the same for all TIFF extensions."""
    name = file.name.lower()
    if name.endswith(SUFFIXES):
        return "tiff"
    return next((ending for ending in FORMAT_BY_EXTENSION if name.endswith(ending)), format_of_file(name))
