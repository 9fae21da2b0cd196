"""Images and arrays inside a Zarr or N5 group that is not itself an image.

Conventions
-----------
* Folders on disk and in ZIP archives are searched; URLs cannot be listed.
* A multiscale image counts as one image, not as its levels. Arrays with one axis are tables, and are ignored.
"""

import zipfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from emdiffuse.readers.contents import FileImage, Location
from emdiffuse.readers.reasons import ReadFailure
from emdiffuse.runtime.wording import natural_key

MAX_SEARCH_DEPTH = 5
"""Depth of the search, in folders; an OME-Zarr multi-well plate has its images at depth three."""
MAX_SEARCHED_FOLDERS = 2000
"""Maximum number of folders that are searched for images."""
ImageFinder = Callable[[Location], Sequence[FileImage]]
"""Returns the images at a location, without searching its subfolders."""


def images_below(
    location: Location, folder: Path | zipfile.Path, find_images: ImageFinder
) -> list[FileImage]:
    """Return the images in the folders of a group, sorted by the numbers in their paths."""
    folders_left = MAX_SEARCHED_FOLDERS

    def search(folder: Path | zipfile.Path, path: str, depth: int) -> Iterator[FileImage]:
        nonlocal folders_left
        for child in folder.iterdir():
            if not child.is_dir() or not folders_left or child.name.startswith("."):
                continue
            folders_left -= 1
            matches: Sequence[FileImage] = ()
            with suppress(ReadFailure):  # a folder may be damaged, or something else
                matches = images_at(location, f"{path}{child.name}", find_images)
            yield from matches
            if not matches and depth < MAX_SEARCH_DEPTH:
                yield from search(child, f"{path}{child.name}/", depth + 1)

    return sorted(search(folder, "", 1), key=lambda image: natural_key(image.name))


def images_at(location: Location, child: str, find_images: ImageFinder) -> list[FileImage]:
    """Return the images at a path below a group; those in a ``labels`` folder are auxiliary."""
    address = f"{location.name.rstrip('/')}/{child}"
    auxiliary = "labels" in child.split("/")
    matches = find_images(replace(location, path=f"{location.path}/{child}"))
    return [replace(image, name=child, address=address, auxiliary=auxiliary) for image in matches]
