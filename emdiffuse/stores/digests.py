"""Digests of the slices of an image, by which a later run finds the parts that have not changed.

* A *digest* is a short hash. The hash of a store's provenance changes with any change to its inputs, whereas
  the digest of a slice changes only if that slice may have changed. Equal digests mean equal voxels, even in
  stores of different provenance.
* A converted or aligned image records a digest of the pixels of each slice. A restored image records a digest
  of the inputs of each *slab* (the slices of one layer of shards).
* Digests are an attribute of the array. Linking the array keeps them, and recreating it drops them.
"""

import hashlib
from collections.abc import Iterator, Mapping
from pathlib import Path

import numpy as np
from pydantic import Field, ValidationError

from emdiffuse.config.settings import Record, added_field
from emdiffuse.core.boxes import overlapping_cells
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.atomic import WriteCheck, write_json
from emdiffuse.runtime.journal import Journal
from emdiffuse.stores.array import Array
from emdiffuse.stores.metadata import read_attributes, read_metadata
from emdiffuse.stores.volume import Volume

DIGESTS_ATTRIBUTE = "digests"
DIGEST_LENGTH = 16
"""Hexadecimal digits of the digest of a slice."""
UNKNOWN_DIGEST = ""
"""Placeholder for the digest of voxels whose origin is uncertain."""


class Digests(Record):
    """The digests of an array.

    * depth: number of consecutive slices that each value covers.
    * values: the digests, in the order of the slices.
    * settings: a digest of each setting that all values depend on, under a name that a message can show.
    * inputs: the digests of the slices that a restored image was made from.
    """

    depth: int = Field(ge=1)
    values: tuple[str, ...]
    settings: dict[str, str] = Field(default_factory=dict)
    inputs: tuple[str, ...] = added_field(())

    @property
    def input_slice_digests(self) -> tuple[str, ...]:
        """The digests of the pixels of the measured slices, if they are recorded."""
        # Only a restored image has `settings`; in any other, the values are themselves digests of pixels.
        return self.inputs if self.settings else self.values

    def digest_at(self, z: int) -> str:
        """Return the digest that covers a slice; `UNKNOWN_DIGEST` beyond the end."""
        number = z // self.depth
        return self.values[number] if number < len(self.values) else UNKNOWN_DIGEST


def read_digests(array: Path) -> Digests | None:
    """Return the digests that an array records; those of earlier versions have none."""
    try:
        attributes = read_attributes(array, "array")
        return Digests.model_validate(attributes[DIGESTS_ATTRIBUTE])
    except StoreError, KeyError, ValidationError:
        return None


def write_digests(array: Path, digests: Digests, check: WriteCheck = None) -> None:
    """Add digests to the attributes of an array."""
    metadata = read_metadata(array, "array")
    metadata.setdefault("attributes", {})[DIGESTS_ATTRIBUTE] = digests.as_json()
    write_json(array / "zarr.json", metadata, check)


def slice_digests(volume: Volume) -> list[str]:
    """Return a digest of each slice of a volume, falling back on the hash of its provenance."""
    digests = read_digests(volume.array.path) or Digests(depth=1, values=())
    return [digests.digest_at(z) or volume.made.hash for z in range(volume.array.shape[0])]


def record_pixel_digests(array: Array, label: str, journal: Journal, threads: int) -> list[str]:
    """Record a digest of the pixels of each slice in an array, and return the digests.

    * label: text of the progress bar.
    * journal: lets several workers divide the work, and resume it.
    """
    slices, height, width = array.shape

    def digest_slab(zs: range) -> Iterator[str]:
        checksums = [hashlib.sha256() for _ in zs]
        slab = (slice(zs.start, zs.stop), slice(0, height), slice(0, width))
        for _, shard in overlapping_cells(slab, array.chunk, array.shape):
            for checksum, plane in zip(checksums, array[shard], strict=True):
                checksum.update(np.ascontiguousarray(plane).data)
        return (checksum.hexdigest()[:DIGEST_LENGTH] for checksum in checksums)

    values = journal.map("digests", digest_slab, slices, label, "slice", size=array.chunk[0], threads=threads)
    if journal.share is None:  # this process does the whole job, and is not one of several workers
        write_digests(array.path, Digests(depth=1, values=tuple(values)), journal.require_current)
    return values


def record_copied_slices(array: Array, sources: Mapping[int, int], journal: Journal) -> None:
    """Update the digests of an array after slices were copied; `sources` maps each copy to its original."""
    digests = read_digests(array.path)
    if digests is not None and sources and journal.share is None:
        values = tuple(digests.digest_at(sources.get(z, z)) for z in range(array.shape[0]))
        write_digests(array.path, Digests(depth=1, values=values), journal.require_current)
