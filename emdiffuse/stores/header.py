"""What is known about a volume before any of its slices is measured."""

from dataclasses import dataclass
from pathlib import Path
from typing import Literal, Protocol

from emdiffuse.imaging.voxels import Voxels
from emdiffuse.stores.placement import Placement
from emdiffuse.stores.provenance import Provenance
from emdiffuse.stores.volume import Volume


@dataclass(frozen=True)
class VolumeHeader:
    """The geometry and the pixels of a volume; the fields are those of `Volume` and `VolumeMetadata`.

    It has no intensity ranges and no missing slices, because these must be measured.

    * voxel_size, translation: size of a voxel and position of the first, (z, y, x) in nanometers.
    * valid: rows and columns of the image, without a data bar.
    * made: the provenance.
    * thickness: fraction of the slice spacing that each slice averages over.
    * positions: position of each slice in nanometers, if the user stated them.
    * placement: where the voxels lie in the raw data.
    """

    path: Path
    array: Voxels
    voxel_size: tuple[float, float, float]
    translation: tuple[float, float, float]
    valid: tuple[slice, slice]
    kind: Literal["volume", "images"]
    made: Provenance
    thickness: float
    positions: tuple[float, ...]
    placement: Placement


class LazyVolume(Protocol):
    """A volume whose slices are measured when they are needed."""

    @property
    def header(self) -> VolumeHeader:
        """What is known without measuring."""

    def measured_around(self, first: int, last: int) -> Volume:
        """Return a volume whose metadata are valid for slices `first` to `last` and their neighbours."""
