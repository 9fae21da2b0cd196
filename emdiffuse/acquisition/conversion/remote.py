"""Compare data at a URL with the *record* of their conversion, which is the metadata of a store.

Their voxels are read only once, so they count as unchanged while they keep their address and their shape.
"""

from pathlib import Path
from typing import TYPE_CHECKING

from emdiffuse.config.sources import parse_source
from emdiffuse.stores.placement import Placement
from emdiffuse.stores.provenance import read_raw_metadata, recorded_sources

if TYPE_CHECKING:
    from emdiffuse.readers.base import Source


def remote_change(address: str, placement: Placement, record: Path) -> str | None:
    """Return how the data at a URL differ from those of a record, or None if they do not."""
    if [parse_source(file.path) for file in recorded_sources(record)] != [parse_source(address)]:
        return "source changed"
    recorded = read_raw_metadata(record).get("placement")  # which the first releases lack
    if recorded and tuple(recorded["raw"]["shape"]) != placement.raw.shape:
        return "the shape of its raw data changed"
    return None


def keep_recorded_checksum(source: Source, record: Path | None) -> None:
    """Give unchanged data at a URL their recorded checksum, so that nothing is made from them again."""
    if (
        record
        and parse_source(source.name).remote
        and not remote_change(source.name, source.placement, record)
    ):
        (file,) = recorded_sources(record)
        source.checksums = {Path(source.name): (file.bytes or 0, file.sha256)}
