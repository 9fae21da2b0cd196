"""Keep outputs out of *containers*: stores and files that hold several arrays, such as Zarr, N5 and HDF5.

Their arrays can be read, but an output is always a file or a store of its own.
"""

import os
import re
from itertools import dropwhile, takewhile
from pathlib import Path

from emdiffuse.runtime.errors import OutputError
from emdiffuse.runtime.files.moving import unused_name
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.runtime.paths import make_absolute

STORE_SUFFIXES = (".zarr", ".n5", ".precomputed")
FILE_SUFFIXES = (".h5", ".hdf5", ".hdf", ".ims", ".emd", ".zip", ".ozx")
ZARR_FILES = ("zarr.json", ".zgroup", ".zarray")
_MEMBER_COLON = re.compile(f"({'|'.join(map(re.escape, FILE_SUFFIXES + STORE_SUFFIXES))}):", re.IGNORECASE)
"""The colon in ``data.h5:/raw``."""


def require_outside_containers(output: Path, suffix: str = "") -> None:
    """Refuse an output inside a container, and suggest a path beside that, if need be with a `suffix`."""
    outside = outside_containers(output)
    if outside == output:
        return
    outside = outside.with_suffix(outside.suffix or suffix)
    free = unused_name(outside) if os.path.lexists(outside) else outside
    raise OutputError(
        f"{output}: an output cannot be written into a store or a file; give it a path of its own, such as "
        f"{free}"
    )


def outside_containers(path: Path) -> Path:
    """Return a path unchanged, but ``cell_volumes_raw`` for ``cell.zarr/volumes/raw``."""
    member = make_absolute(_MEMBER_COLON.sub(r"\1/", str(path)))
    containers = [parent for parent in member.parents if _is_named_like_a_container(parent)]
    existing_parents = dropwhile(lambda parent: not os.path.lexists(parent), member.parents)
    containers += takewhile(_is_group, existing_parents)
    if not containers:
        return path
    outermost = min(containers, key=lambda container: len(container.parts))
    name = "_".join([outermost.name.partition(".")[0], *member.relative_to(outermost).parts])
    beside = outermost.with_name(name)
    return beside if path.is_absolute() else Path(os.path.relpath(beside))


def _is_named_like_a_container(path: Path) -> bool:
    suffix = path.suffix.lower()
    return suffix in STORE_SUFFIXES or (suffix in FILE_SUFFIXES and not path.is_dir())


def _is_group(folder: Path) -> bool:
    """Return whether a folder of any name has the metadata of Zarr, N5 or a precomputed volume."""
    is_zarr = any(os.path.lexists(folder / name) for name in ZARR_FILES)
    is_n5 = "n5" in json_or_empty(folder / "attributes.json")
    return is_zarr or is_n5 or "scales" in json_or_empty(folder / "info")
