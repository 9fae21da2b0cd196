"""Recognise the unstitched tiles of a montage by the names that acquisition programs give them."""

import os
import re
from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path

from emdiffuse.runtime.errors import DataError

TILE_NAME_PATTERNS = {
    "SBEMimage": re.compile(r"(_g\d+_t\d+_)s\d+"),  # grid, tile and slice
    "Janelia's FIB-SEM": re.compile(r"\d\d-\d\d-\d\d_\d{6}(_\d+-\d+-\d+)"),  # date, time, then row and column
}
"""The file names of each program. The group of a pattern is the part that identifies the tile."""
MAX_SEARCHED_FOLDERS = 200
"""Maximum number of folders that are searched for tiles."""
MAX_FILES_PER_FOLDER = 1000
"""Maximum number of file names that are examined in each folder."""


def refuse_unstitched_tiles(source: str, names: Iterable[str]) -> None:
    """Refuse files that belong to several tiles."""
    tiles = _find_tiles(names)
    if len(tiles) > 1:
        tile, program = min(tiles.items())
        raise DataError(
            f"{source}: these are unstitched tiles from {program}; stitch them first, for example with "
            f"TrakEM2 or SOFIMA, or select one tile with a pattern such as '**/*{tile}*'"
        )


def refuse_tiles_in_subfolders(folder: str) -> None:
    """Refuse a folder whose subfolders contain tiles."""
    names = list(_file_names_below(Path(folder)))
    refuse_unstitched_tiles(folder, names)
    for tile in _find_tiles(names):  # at most one, as several were refused above
        raise DataError(
            f"{folder}: the images are in its subfolders; give the pattern '{Path(folder, '**')}/*{tile}*'"
        )


def _find_tiles(names: Iterable[str]) -> dict[str, str]:
    """Return the parts of file names that identify a tile, each with its program."""
    matches = (
        (pattern.search(name), program) for name in names for program, pattern in TILE_NAME_PATTERNS.items()
    )
    return {match[1]: program for match, program in matches if match}


def _file_names_below(folder: Path) -> Iterator[str]:
    for _, folders, names in islice(os.walk(folder), MAX_SEARCHED_FOLDERS):
        folders.sort()
        yield from sorted(names)[:MAX_FILES_PER_FOLDER]
