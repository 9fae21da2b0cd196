"""Name, stamp and recognise emdiffuse's results, so that none is restored again by accident.

A *stamp* is a short text in the metadata of an output that identifies the input from which it was made.
"""

from contextlib import suppress
from pathlib import Path

from emdiffuse.config.extensions import uncompressed_name
from emdiffuse.config.sources import parse_source, without_wildcards
from emdiffuse.readers import READABLE
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.atomic import atomic_file, write_json
from emdiffuse.runtime.files.containers import outside_containers
from emdiffuse.runtime.files.manifest import Manifest, write_checksums
from emdiffuse.runtime.paths import local_path
from emdiffuse.stores.metadata import read_metadata
from emdiffuse.stores.provenance import read_raw_metadata
from emdiffuse.writers import FORMAT_SUFFIXES
from emdiffuse.writers.png import save_png
from emdiffuse.writers.stamps import Stamp
from emdiffuse.writers.unrecorded import unstamped_kind

LOSSY_SUFFIXES = (".jpg", ".jpeg")


def has_output_suffix(path: Path) -> bool:
    """Return whether a path has the extension of a format that is written."""
    return any(path.suffix.lower() in endings for endings in FORMAT_SUFFIXES.values())


def output_name(source: str, tag: str = "") -> str:
    """Return the output's file name for a source, with `tag` before the extension."""
    name = uncompressed_name(source_path(source).name)
    if name.lower().endswith(".ome.zarr"):
        store_name = name[: -len(".ome.zarr")]
        return f"{store_name}{tag}.ome.zarr"
    path = Path(name)
    is_writable = has_output_suffix(path)
    suffix = path.suffix
    if not is_writable:
        suffix = ".png" if path.suffix.lower() in LOSSY_SUFFIXES else ".tif"
    stem = path.stem if path.suffix.lower() in READABLE or is_writable else name
    return f"{stem}{tag}{suffix}"


def default_output(source: str) -> Path:
    """Return the default output: next to the source or its container, or in the working folder for a URL."""
    folder = Path() if parse_source(source).remote else source_path(source).parent
    return outside_containers(folder / output_name(source, "_restored"))


def source_path(source: str) -> Path:
    """Return the path of a source; of a URL or a pattern, only the name has a meaning."""
    name = parse_source(source)
    return Path(name.path) if name.remote else local_path(without_wildcards(name.path))


def stamp_picture(picture: Path, input_stamp: Stamp) -> None:
    """Write a stamp and checksums into the metadata of a PNG figure."""
    from PIL import Image

    with atomic_file(picture) as temporary, Image.open(picture) as image:
        save_png(temporary, image, str(input_stamp))
    write_checksums(picture)


def stamp_store(store: Path, input_stamp: Stamp, methods: str = "") -> None:
    """Append a stamp, and a paragraph on the `methods`, to the image descriptions of an OME-Zarr."""
    metadata = read_metadata(store, "group")
    for image in metadata["attributes"]["ome"]["multiscales"]:
        image["metadata"]["description"] += f"; {input_stamp}{methods}"
    write_json(store / "zarr.json", metadata)


def is_result(path: Path) -> bool:
    """Return whether a file or a store holds a restoration, its uncertainty, or the picture of a check."""
    with suppress(EmdiffuseError):
        if path.is_dir() and read_raw_metadata(path).get("stage") == "restored":
            return True
    history = Manifest(path).history
    return "result-of:" in history or unstamped_kind(history) == "result"
