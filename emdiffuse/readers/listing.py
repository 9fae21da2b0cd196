"""List the files of a source; `config.sources` parses its text.

Every job of the workflow does so, and it must be quick. Files are opened only to leave out those that
emdiffuse itself wrote into the same folder (`runtime.files.own_files`), and labels (`companions`).
"""

import glob
import os
from collections import Counter, defaultdict
from collections.abc import Sequence
from itertools import islice, takewhile
from pathlib import Path

from emdiffuse.config.extensions import FORMAT_BY_EXTENSION, SUFFIXES, extension_of, format_of_file
from emdiffuse.config.sources import (
    MARKER_FILES,
    ParsedSource,
    is_pattern,
    matching_files,
    parse_source,
    source_text,
)
from emdiffuse.readers.companions import without_companions
from emdiffuse.readers.tiles import MAX_SEARCHED_FOLDERS, refuse_tiles_in_subfolders
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.own_files import without_own_files
from emdiffuse.runtime.paths import PathLike
from emdiffuse.runtime.system import as_posix

MAX_SUGGESTED_SOURCES = 4
"""Number of sources that a message suggests."""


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


def is_slice_file(file: Path) -> bool:
    """Return whether a file of a folder may be a slice of a series, judged by its name."""
    return _is_image_name(file.name) and file.is_file()


def _is_image_name(name: str) -> bool:
    return not name.startswith(".") and extension_of(name) is not None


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
