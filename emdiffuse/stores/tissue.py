"""The tissue mask: the part of a volume that the user wants restored, trained on and checked.

* The mask may have any resolution, and `readers.placing` maps it onto the volume. Nonzero means tissue.
* It is kept in memory on a grid of *cells* of the volume. A cell is tissue if any part of it is marked, so no
  marked voxel is lost. Cells are one slice deep and four pixels wide, and larger in huge volumes.
* Boxes are (z, y, x), in voxels of the volume.
"""

import zipfile
import zlib
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, intersect
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.atomic import atomic_file
from emdiffuse.stores.grids import covering_cells, whole_box
from emdiffuse.stores.provenance import Provenance, stage_provenance

Mask = NDArray[np.bool_]


@dataclass(frozen=True, eq=False)
class TissueMask:
    """A tissue mask on a coarse grid.

    * cells: which cells (z, y, x) hold tissue.
    * cell: the shape of a cell, in voxels.
    * made: the provenance of the user's mask.
    """

    cells: Mask
    cell: tuple[int, ...]
    made: Provenance

    def overlapping_cells(self, box: Box) -> Box:
        """Return the cells that overlap a box, which may reach beyond the volume."""
        return intersect(covering_cells(box, self.cell), whole_box(self.cells.shape))

    def contains(self, box: Box) -> bool:
        """Return whether a box lies within the tissue."""
        return bool(self.cells[self.overlapping_cells(box)].all())

    def profile(self, axis: int) -> NDArray[np.int64]:
        """Return the amount of tissue at each voxel position along an axis, in whole cells."""
        return np.repeat(self._profiles[axis], self.cell[axis])

    @cached_property
    def _profiles(self) -> list[NDArray[np.int64]]:
        return [self.cells.sum(other_axes) for other_axes in ((1, 2), (0, 2), (0, 1))]

    def save(self, path: Path) -> None:
        """Write the cells to an ``.npz`` file."""
        with atomic_file(path) as temporary, temporary.open("wb") as file:
            np.savez_compressed(file, cells=self.cells, cell=self.cell, made=self.made.hash)

    @classmethod
    def load(cls, path: Path, made: Provenance) -> TissueMask:
        """Read what `save` wrote for the mask with a given provenance."""
        try:
            with path.open("rb") as file, np.load(file) as content:
                if str(content["made"]) == made.hash:
                    return cls(content["cells"], tuple(content["cell"].tolist()), made)
        except FileNotFoundError, EOFError, ValueError, KeyError, zipfile.BadZipFile, zlib.error:
            pass
        raise StoreError(f"{path}: missing, damaged or made from another mask; run the stage `plan` again")


def masked_provenance(volume: Provenance, tissue: Provenance | None) -> Provenance:
    """Return the provenance of the part of a volume that lies within a mask, if there is one."""
    return stage_provenance("mask", volume.name, {}, volume, tissue) if tissue else volume
