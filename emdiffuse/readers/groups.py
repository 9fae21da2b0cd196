"""Images and arrays inside a Zarr or N5 group that is not itself an image.

Conventions
-----------
* Folders on disk and in ZIP archives are searched; URLs cannot be listed.
* A multiscale image counts as one image, not as its levels. Arrays with one axis are tables, and are ignored.
"""

from __future__ import annotations

import zipfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from emdiffuse.readers.contents import Image, Location
from emdiffuse.readers.reasons import Reason
from emdiffuse.runtime.wording import natural_key

MAX_DEPTH = 5
"""Depth of the search; a plate has its images at depth three."""
MAX_FOLDERS = 2000
"""Most folders that are searched for images."""
Images = Callable[[Location], Sequence[Image]]
"""Returns the images at a location, without searching its subfolders."""


def images_below(location: Location, folder: Path | zipfile.Path, images: Images) -> list[Image]:
    """Return the images in the folders of a group, sorted by the numbers in their paths."""
    budget = MAX_FOLDERS

    def below(folder: Path | zipfile.Path, path: str, depth: int) -> Iterator[Image]:
        nonlocal budget
        for child in folder.iterdir():
            if not child.is_dir() or not budget or child.name.startswith("."):
                continue
            budget -= 1
            matches: Sequence[Image] = ()
            with suppress(Reason):  # a folder may be damaged, or something else
                matches = images_at(location, f"{path}{child.name}", images)
            yield from matches
            if not matches and depth < MAX_DEPTH:
                yield from below(child, f"{path}{child.name}/", depth + 1)

    return sorted(below(folder, "", 1), key=lambda image: natural_key(image.name))


def images_at(location: Location, child: str, images: Images) -> list[Image]:
    """Return the images at a path below a group; labels accompany the others."""
    address = f"{location.name.rstrip('/')}/{child}"
    auxiliary = "labels" in child.split("/")
    matches = images(replace(location, path=f"{location.path}/{child}"))
    return [replace(image, name=child, address=address, auxiliary=auxiliary) for image in matches]
