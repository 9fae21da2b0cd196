"""Stores of image pairs: the same fields imaged twice, on which emdiffuse-n and emdiffuse-r are trained.

* A store is one folder; each field is a group in it with two OME-Zarr images, ``moving`` (noisy, or of low
  resolution) and ``fixed`` (clean, or of high resolution), (z, y, x) with one slice; after registration also
  a ``mask`` on the pixel grid of ``fixed``, 1 where both show the field. Despite their names, it is ``fixed``
  that registration warps (`register_pairs`).
* `scale` is the number of pixels of the fixed image per pixel of the moving one, along an axis: 1 to 4.
* A field with the key ``excluded`` is not trained on, for the reason given there.
"""

from dataclasses import dataclass
from pathlib import Path

from emdiffuse.config.tasks import Scale
from emdiffuse.runtime.errors import StoreError
from emdiffuse.stores.facts import PairField, PairsMetadata, parse_metadata
from emdiffuse.stores.metadata import is_finished
from emdiffuse.stores.volume import Volume, open_volume, read_store_metadata, store_kind, write_group

SCALES: tuple[Scale, ...] = (1, 2, 3, 4)
"""The possible ratios of the pixel sizes of a pair."""


@dataclass(frozen=True)
class PairStore:
    """An opened store of pairs; `facts` is its metadata."""

    path: Path
    facts: PairsMetadata

    @property
    def scale(self) -> int:
        """Pixels of the fixed image per pixel of the moving one."""
        return self.facts.scale

    @property
    def fields(self) -> tuple[PairField, ...]:
        """All fields, including excluded ones."""
        return self.facts.fields

    def image(self, field: PairField, name: str) -> Volume:
        """Open an image of a field: "moving", "fixed" or "mask"."""
        return open_volume(self.path / field.group / name)

    def has_mask(self, field: PairField) -> bool:
        """Return whether a field has a mask."""
        return is_finished(self.path / field.group / "mask")


def finish_pairs(path: Path, facts: PairsMetadata) -> None:
    """Write the metadata of the fields' groups, and finally those of the store, which hold `facts`."""
    for field in facts.fields:
        write_group(path / field.group, {"emdiffuse": {"name": field.name}})
    write_group(path, {"emdiffuse": facts.as_json()})


def open_pairs(path: Path) -> PairStore:
    """Open a store of pairs."""
    if not holds_pairs(path):
        raise StoreError(f"{path}: expected a store of image pairs, but this is a volume", path)
    return PairStore(path, parse_metadata(PairsMetadata, read_store_metadata(path), path))


def holds_pairs(path: Path) -> bool:
    """Return whether a store contains image pairs, rather than a volume."""
    return store_kind(path) == "pairs"
