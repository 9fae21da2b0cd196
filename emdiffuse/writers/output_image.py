"""An image to write: lazily read voxels and their metadata.

Conventions
-----------
* Axes are (z, y, x), the first row is the top of the image; lengths are in nanometers, None if unknown.
* The origin is the centre of the first voxel, in the coordinates of the source.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.voxels import Voxels
from emdiffuse.stores.array import CHUNK
from emdiffuse.stores.facts import Display
from emdiffuse.stores.placement import Placement
from emdiffuse.writers.mrc_metadata import MrcMetadata

if TYPE_CHECKING:
    from emdiffuse.writers.tiff_facts import TiffFacts

SLAB_BYTES = 2**28
"""Maximum bytes of the slices that are read at once, unless a single one is larger."""


@dataclass(frozen=True)
class OutputImage:
    """A volume, a movie or separate images, to be written in any format.

    * volume: whether the slices form a volume, rather than being separate images.
    * objects: whether the values are object IDs.
    * history: how the voxels were made, in one line of ASCII.
    * labels: a name for each slice, or empty.
    * coarser, scales: existing pyramid levels and their downsampling factors (z, y, x).
    * tiff_metadata: metadata of the source TIFF, to be preserved in a TIFF output.
    * mrc_metadata: the same of a source in MRC, such as tilt angles.
    * bottom: y position of the lowest row, for sources that store it first (MRC).
    * placement: where the voxels lie in their raw data.
    """

    voxels: Voxels
    voxel_size: tuple[float | None, float | None, float | None] = (None, None, None)
    origin: tuple[float, float, float] = (0.0, 0.0, 0.0)
    volume: bool = True
    display: Display = field(default_factory=Display)
    name: str = "image"
    objects: bool = False
    history: str = ""
    labels: Sequence[str] = ()
    coarser: Sequence[Voxels] = ()
    scales: Sequence[tuple[int, int, int]] = ()
    tiff_metadata: TiffFacts | None = None
    bottom: float | None = None
    mrc_metadata: MrcMetadata = field(default_factory=MrcMetadata)
    placement: Placement | None = None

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


def slices_of(voxels: Voxels, transform: Callable[[NDArray[Any]], NDArray[Any]]) -> Iterator[NDArray[Any]]:
    """Yield the transformed slices (y, x) of an array, reading several at a time if they are small."""
    depth, height, width = voxels.shape
    step = max(1, min(CHUNK[0], SLAB_BYTES // (height * width * voxels.dtype.itemsize)))
    for z in range(0, depth, step):
        slab = np.asarray(voxels[slice(z, min(z + step, depth)), slice(0, height), slice(0, width)])
        yield from map(transform, slab)
