"""An image to write: lazily read voxels and their metadata.

Conventions
-----------
* Axes are (z, y, x), the first row is the top of the image; lengths are in nanometers, None if unknown.
* The origin is the centre of the first voxel, in the coordinates of the source.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from emdiffuse.config.voxel_sizes import UNKNOWN_SIZE, PartialVoxelSize
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.stores.array import CHUNK_SHAPE
from emdiffuse.stores.facts import DisplayHints
from emdiffuse.stores.placement import Placement
from emdiffuse.writers.mrc_metadata import MrcMetadata

if TYPE_CHECKING:
    from emdiffuse.writers.tiff_facts import TiffMetadata


@dataclass(frozen=True)
class OutputImage:
    """A volume, a movie or separate images, to be written in any format.

    * volume: whether the slices form a volume, rather than being separate images.
    * has_object_ids: whether the values are object IDs.
    * history: how the voxels were made, in one line of ASCII.
    * labels: a name for each slice, or empty.
    * coarser_levels, scales: existing pyramid levels and their downsampling factors (z, y, x).
    * tiff_metadata: metadata of the source TIFF, to be preserved in a TIFF output.
    * mrc_metadata: metadata of the source MRC, such as tilt angles, to be preserved in an MRC output.
    * bottom: y position of the lowest row, for sources that store it first (MRC).
    * placement: where the voxels lie in their raw data.
    * block: the shape that the source decodes at once.
    * files: the files and folders that the voxels are read from.
    * checksums: those of the files that it is made from, unless its history lists them.
    * parallel: whether several threads may read at once; this suits stored voxels, but not computed ones.
    """

    voxels: Voxels
    voxel_size: PartialVoxelSize = UNKNOWN_SIZE
    origin: tuple[float, float, float] = (0.0, 0.0, 0.0)
    volume: bool = True
    display: DisplayHints = field(default_factory=DisplayHints)
    name: str = "image"
    has_object_ids: bool = False
    history: str = ""
    labels: Sequence[str] = ()
    coarser_levels: Sequence[Voxels] = ()
    scales: Sequence[tuple[int, int, int]] = ()
    tiff_metadata: TiffMetadata | None = None
    bottom: float | None = None
    mrc_metadata: MrcMetadata = field(default_factory=MrcMetadata)
    placement: Placement | None = None
    block: tuple[int, ...] = CHUNK_SHAPE
    files: Sequence[Path] = ()
    checksums: Sequence[str] = ()
    parallel: bool = False

    def __post_init__(self) -> None:
        line = " ".join(self.history.split()).encode("ascii", "backslashreplace").decode()
        object.__setattr__(self, "history", line)

    @property
    def record(self) -> str:
        """The placement as JSON; empty if there is nothing to record."""
        return self.placement.text if self.placement else ""

    @property
    def axes(self) -> str:
        """Letters of the axes: "zyx", or "tyx" for a movie."""
        return "tyx" if self.display.frames else "zyx"
