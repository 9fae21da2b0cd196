"""Parts of tiles that are kept on disk until the shards that need them are written.

Strips only save work. Every worker computes the same tile, so a strip that is missing, damaged or too
small is simply computed again, and no worker ever waits for another.
"""

from __future__ import annotations

import zipfile
from contextlib import suppress
from pathlib import Path

import numpy as np
import torch

from emdiffuse.imaging.boxes import Box, intersect, relative_to
from emdiffuse.restoration.assembly import Part
from emdiffuse.restoration.geometry import Tile
from emdiffuse.runtime.files.atomic import replaced_file


class Strips:
    """A folder with one uncompressed ``.npz`` file per tile, whose checksum reveals damage."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def __contains__(self, tile: Tile) -> bool:
        return self._path(tile).exists()

    def save(self, tile: Tile, part: Part, box: Box) -> None:
        """Store the values of a tile within a box."""
        box = intersect(box, part.box)
        values = part.values[:, *relative_to(box, part.box)].contiguous().cpu().numpy()
        with replaced_file(self._path(tile)) as temporary, temporary.open("wb") as file:
            np.savez(file, corner=[side.start for side in box], values=values)

    def load(self, tile: Tile, box: Box, device: torch.device) -> Part | None:
        """Return the stored part of a tile, or None unless it can be read and covers the box."""
        try:
            with self._path(tile).open("rb") as file, np.load(file) as content:
                corner, values = content["corner"].tolist(), content["values"]
        except (OSError, EOFError, ValueError, KeyError, zipfile.BadZipFile):
            return None
        stored = tuple(slice(start, start + n) for start, n in zip(corner, values.shape[1:], strict=True))
        return Part(stored, torch.as_tensor(values, device=device)) if intersect(box, stored) == box else None

    def remove(self, tile: Tile) -> None:
        """Delete the strip of a tile, unless another process has it open on Windows."""
        with suppress(OSError):
            self._path(tile).unlink()

    def _path(self, tile: Tile) -> Path:
        return self.folder / str(tile.gap) / f"{tile.row}-{tile.column}.npz"
