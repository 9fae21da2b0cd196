"""Parts of tiles that are kept on disk until the shards that need them are written.

Strips only save work. Every worker computes the same tile, so a strip that is missing, damaged or too
small is simply computed again, and no worker ever waits for another. See `packing`
for their content.
"""

from __future__ import annotations

import zipfile
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import numpy as np
import torch

from emdiffuse.core.boxes import Box, intersect, relative_to
from emdiffuse.core.tiles import Tile
from emdiffuse.restoration.assembly import Part
from emdiffuse.restoration.packing import pack, unpack
from emdiffuse.restoration.plan import Plan
from emdiffuse.runtime.files.atomic import replaced_file
from emdiffuse.stores.volume import Volume


class Strips:
    """The strips of a plan: one uncompressed ``.npz`` file per tile, whose checksums reveal damage."""

    def __init__(self, plan: Plan, volume: Volume) -> None:
        self.plan, self.volume, self.folder = plan, volume, plan.strips

    def __contains__(self, tile: Tile) -> bool:
        return self._path(tile).exists()

    def has_all(self, tiles: Iterable[Tile]) -> bool:
        """Return whether tiles are all stored; listing their folders bypasses the stale caches of NFS."""
        paths = set(map(self._path, tiles))
        folders = filter(Path.exists, {path.parent for path in paths})
        return paths <= {file for folder in folders for file in folder.iterdir()}

    def save(self, tile: Tile, part: Part, box: Box) -> None:
        """Store the values of a tile within a box."""
        box = intersect(box, part.box)
        packed = pack(self.plan, self.volume, tile, Part(box, part.values[:, *relative_to(box, part.box)]))
        path = self._path(tile)
        with replaced_file(path, self.plan.require_current) as temporary, temporary.open("wb") as file:
            np.savez(file, allow_pickle=False, **packed)

    def load(self, tile: Tile, box: Box, device: torch.device) -> Part | None:
        """Return the stored part of a tile, or None unless it can be read and covers the box."""
        try:
            with self._path(tile).open("rb") as file, np.load(file) as content:
                part = unpack(self.plan, content, device)
        except (OSError, EOFError, ValueError, KeyError, zipfile.BadZipFile):
            return None
        return (
            part
            if intersect(box, part.box) == box and len(part.values) == len(self.plan.quantities)
            else None
        )

    def remove(self, tile: Tile) -> None:
        """Delete the strip of a tile, unless another process has it open on Windows."""
        with suppress(OSError):
            self._path(tile).unlink()

    def _path(self, tile: Tile) -> Path:
        return self.folder / str(tile.gap) / f"{tile.row}-{tile.column}.npz"
