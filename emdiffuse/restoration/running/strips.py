"""Parts of tiles that are kept on disk until the shards (output files) that need them are written.

Such a part is a *strip*. Strips only save work. Any worker would compute the same values for a tile, so a
strip that is missing, damaged or too small is simply computed again, and no worker ever waits for another.

A strip is packed into little more than the space of its finished voxels, without changing the result. Most
values of a tile are only scaled and rounded when the volume is assembled, so the rounded intensity can
replace them. Values that are first mixed with others stay float32: those in the seams where tiles overlap, in
empty regions and at the border of a tissue mask, those that are corrected to average to thick slices, and the
uncertainty.
"""

import zipfile
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, intersect, relative_to
from emdiffuse.core.tiles import Tile, TileAxis
from emdiffuse.models.devices import translate_device_errors, upload
from emdiffuse.restoration.corrections.fades import Fades
from emdiffuse.restoration.output.assembly import (
    SMALLER_BATCH_ADVICE,
    TileValues,
    round_to_dtype_,
    to_intensities,
    to_numpy,
)
from emdiffuse.restoration.plans.plan import Plan
from emdiffuse.runtime.files.atomic import atomic_file
from emdiffuse.stores.intensity import to_network_units
from emdiffuse.stores.volume import Volume

PackedStrip = Mapping[str, NDArray[Any]]


class StripStore:
    """The strips of a plan: one uncompressed ``.npz`` file per tile, whose checksums reveal damage."""

    def __init__(self, plan: Plan, volume: Volume) -> None:
        self.plan = plan
        self.volume = volume
        self.folder = plan.strips

    def __contains__(self, tile: Tile) -> bool:
        return self._path(tile).exists()

    def has_all(self, tiles: Iterable[Tile]) -> bool:
        """Return whether tiles are all stored; listing their folders bypasses the stale caches of NFS."""
        paths = {self._path(tile) for tile in tiles}
        folders = [folder for folder in {path.parent for path in paths} if folder.exists()]
        return paths <= {file for folder in folders for file in folder.iterdir()}

    def save(self, tile: Tile, part: TileValues, box: Box) -> None:
        """Store the values of a tile within a box."""
        box = intersect(box, part.box)
        packed = pack_strip(
            self.plan, self.volume, tile, TileValues(box, part.values[:, *relative_to(box, part.box)])
        )
        path = self._path(tile)
        with atomic_file(path, self.plan.require_current) as temporary, temporary.open("wb") as file:
            np.savez(file, allow_pickle=False, **packed)

    def load(self, tile: Tile, box: Box, device: torch.device) -> TileValues | None:
        """Return the stored part of a tile, or None unless it can be read and covers the box."""
        try:
            with self._path(tile).open("rb") as file, np.load(file) as content:
                part = unpack_strip(self.plan, content, device)
        except OSError, EOFError, ValueError, KeyError, zipfile.BadZipFile:
            return None
        is_complete = intersect(box, part.box) == box and len(part.values) == len(self.plan.quantities)
        return part if is_complete else None

    def remove(self, tile: Tile) -> None:
        """Delete the strip of a tile, unless another process has it open on Windows."""
        with suppress(OSError):
            self._path(tile).unlink()

    def _path(self, tile: Tile) -> Path:
        return self.folder / str(tile.gap) / f"{tile.row}-{tile.column}.npz"


@torch.inference_mode()
@translate_device_errors(SMALLER_BATCH_ADVICE)
def pack_strip(plan: Plan, volume: Volume, tile: Tile, part: TileValues) -> PackedStrip:
    """Return the arrays that represent a part of a tile; `volume` is the plan's input.

    * corner: the position (z, y, x) of the part in the output.
    * rounded: the restored intensities (z, y, x) in their final type, if they can be packed.
    * mixed, exact: with `rounded`, a bit mask of the pixels that need float32, and their values (z, pixel).
    * values: the quantities that are not packed, (quantity, z, y, x) in float32.
    """
    box, values = part
    dtype = volume.array.dtype
    packed = {"corner": np.array([side.start for side in box])}
    if dtype.kind != "f" and not plan.has_consistency:
        mixed = _blended_mask(plan, volume, tile, box)
        restored = values[0].clone(memory_format=torch.contiguous_format)
        values = values[1:]
        pixels = upload(np.flatnonzero(mixed), restored.device)
        packed["mixed"] = np.packbits(mixed)
        packed["exact"] = restored.flatten(1).index_select(1, pixels).cpu().numpy()
        scaling = plan.intensity.at(range(box[0].start, box[0].stop))
        packed["rounded"] = to_numpy(round_to_dtype_(to_intensities(restored, scaling), dtype), dtype)
    return packed | {"values": values.contiguous().cpu().numpy()}


@translate_device_errors(SMALLER_BATCH_ADVICE)
def unpack_strip(plan: Plan, packed: PackedStrip, device: torch.device) -> TileValues:
    """Return a part that is assembled to the same voxels as the one that was packed."""
    values = packed["values"]
    corner = packed["corner"].tolist()
    box = tuple(slice(start, start + n) for start, n in zip(corner, values.shape[1:], strict=True))
    if "rounded" in packed:
        restored = to_network_units(packed["rounded"], plan.intensity.at(range(box[0].start, box[0].stop)))
        pixels = np.flatnonzero(np.unpackbits(packed["mixed"]))
        restored.reshape(len(restored), -1)[:, pixels] = packed["exact"]
        values = np.concatenate([restored[None], values]) if len(values) else restored[None]
    return TileValues(box, upload(values, device))


def _blended_mask(plan: Plan, volume: Volume, tile: Tile, box: Box) -> NDArray[np.bool_]:
    """Return the mask (y, x) of the pixels of a box that are blended with other values."""
    grid = plan.grid
    mixed = _in_seams(grid.y, tile.row, box[1])[:, None] | _in_seams(grid.x, tile.column, box[2])
    return np.asarray(
        mixed | Fades.of(plan, volume, box[1:]).blended_mask(grid.z.beside(box[0].start)).numpy()
    )


def _in_seams(axis: TileAxis, number: int, side: slice) -> NDArray[np.bool_]:
    """Return which positions of a range a tile shares with its neighbours."""
    seams = axis.seams[max(number - 1, 0) : number + 1]
    positions = np.arange(side.start, side.stop) + 0.5
    return np.asarray((np.abs(np.subtract.outer(positions, seams)) < axis.blend / 2).any(1))
