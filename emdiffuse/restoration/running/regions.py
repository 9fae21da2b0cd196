"""Restore a region of shards in one pass, and write each voxel once, in its final type.

A *shard* is one file of the output, and a *region* a box of shards.

Tiles stay on the model's device until the last shard of the region that needs them is assembled. The part of
a tile that reaches into an unwritten shard of another region or worker is stored as a strip (`strips`).
"""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from functools import partial
from itertools import chain
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.tiles import Tile
from emdiffuse.restoration.output.assembly import TileValues, assemble, blend_tiles
from emdiffuse.restoration.planning.skipping import canvas_value, needed_tiles
from emdiffuse.restoration.plans.footprint import MAX_CONCURRENT_SHARDS
from emdiffuse.restoration.plans.plan import Plan
from emdiffuse.restoration.running.engine import Engine
from emdiffuse.restoration.running.inference import map_on_threads, tile_thread_count
from emdiffuse.restoration.running.shards import Index, OutputShards
from emdiffuse.restoration.running.strips import StripStore
from emdiffuse.runtime.progress import WorkCancelled
from emdiffuse.runtime.threads import background_writer
from emdiffuse.stores.volume import Volume

CHECKPOINT_SECONDS = 60.0
"""Time without a finished shard after which all tiles are stored, so that a kill loses little work."""


class ShardRegion:
    """Unwritten shards that a worker restores in one pass, in the given order."""

    def __init__(self, plan: Plan, volume: Volume, shards: OutputShards, indices: Sequence[Index]) -> None:
        self.plan = plan
        self.volume = volume
        self.shards = shards
        self.strips = StripStore(plan, volume)
        # A shard that is all padding (blank canvas) has a single value, and needs no tiles. Others have None.
        self._canvas_values: dict[Index, Any] = {}
        self._tiles_of_shard: dict[Index, list[Tile]] = {}
        for index in indices:
            self._canvas_values[index] = canvas_value(plan, volume, shards.box(index))
            tiles = (
                needed_tiles(plan, volume, shards.box(index)) if self._canvas_values[index] is None else []
            )
            self._tiles_of_shard[index] = tiles
        self._last_shard_of_tile = {
            tile: index for index, tiles in self._tiles_of_shard.items() for tile in tiles
        }
        # The tiles in memory, and those of them that no checkpoint has stored yet.
        self._held: dict[Tile, TileValues] = {}
        self._unsaved: set[Tile] = set()

    def restore(
        self, engine: Engine, known_tiles: Mapping[Tile, TileValues], advance: Callable[[float], None]
    ) -> None:
        """Restore and write the shards.

        * known_tiles: tiles that are already computed.
        * advance: called with each further fraction of the region that is done.
        """
        for index, needed in self._tiles_of_shard.items():
            # tiles that lie mostly in another worker's shards come last, so that it has time to store them
            self._tiles_of_shard[index] = sorted(
                engine.in_best_order(self.plan, needed), key=self._belongs_elsewhere
            )
        tiles = list(dict.fromkeys(chain(*self._tiles_of_shard.values())))  # in the order of their first use
        if not tiles:  # the model need not even be loaded
            for index in self._tiles_of_shard:
                self._write((index, {}))
                advance(1 / len(self._tiles_of_shard))
            return
        model = engine.model
        progress_per_tile = 1 / len(tiles)
        progress_per_call = progress_per_tile / model.description.calls(self.plan.sampler)

        def is_stored(tile: Tile) -> bool:
            return tile in known_tiles or tile in self.strips

        def load(tile: Tile) -> TileValues | None:
            indices = [index for index in self.shards.shards_needing(tile) if index in self._tiles_of_shard]
            part = known_tiles.get(tile) or self.strips.load(
                tile, self.shards.needed_box(tile, indices), model.working_device
            )
            advance(progress_per_tile if part else 0)
            return part

        # Compute or load the tiles in order, and write each shard as soon as it has all of its own.
        parts = engine.fetch(
            self.plan, self.volume, tiles, is_stored, load, lambda n: advance(n * progress_per_call)
        )
        threads = tile_thread_count(self.plan.grid, model)
        with closing(parts), background_writer(self.strips.save) as save:
            try:
                for _ in map_on_threads(
                    self._write, self._ready_shards(parts, save), threads, MAX_CONCURRENT_SHARDS
                ):
                    pass
            except KeyboardInterrupt, SystemExit, WorkCancelled:
                self._checkpoint(save)
                raise

    def _belongs_elsewhere(self, tile: Tile) -> bool:
        """Return whether the centre of a tile lies in a shard that this pass does not write."""
        return self.shards.central_shard(tile) not in self._tiles_of_shard

    def _ready_shards(
        self, parts: Iterator[TileValues], save: Callable[..., None]
    ) -> Iterator[tuple[Index, dict[Tile, TileValues]]]:
        """Yield each shard with its tiles, as soon as they are all there."""
        for index, tiles in self._tiles_of_shard.items():
            deadline = time.monotonic() + CHECKPOINT_SECONDS
            for tile in tiles:
                if tile in self._held:
                    continue
                self._held[tile] = next(parts)
                self._unsaved.add(tile)
                if time.monotonic() > deadline:
                    self._checkpoint(save)
                elif tile not in self.strips:  # store what the shards outside this pass need of the tile
                    others = [
                        other
                        for other in self.shards.shards_needing(tile)
                        if other not in self._tiles_of_shard
                    ]
                    self._save(save, tile, others)
            # Hand the shard over, and then release the tiles that no later shard needs.
            yield index, {tile: self._held[tile] for tile in tiles}
            for tile in tiles:
                if self._last_shard_of_tile[tile] == index:
                    self._unsaved.discard(tile)
                    del self._held[tile]

    def _checkpoint(self, save: Callable[..., None]) -> None:
        """Store all tiles that are in memory."""
        while self._unsaved:
            tile = self._unsaved.pop()
            self._save(save, tile, self.shards.shards_needing(tile))

    def _save(self, save: Callable[..., None], tile: Tile, indices: Sequence[Index]) -> None:
        """Store the part of a tile that is needed by those of the given shards that are unwritten."""
        if unwritten := [index for index in indices if not self.shards.written(index)]:
            save(tile, self._held[tile], self.shards.needed_box(tile, unwritten))

    def _write(self, ready: tuple[Index, dict[Tile, TileValues]]) -> None:
        """Assemble and write a shard, and delete the strips that are no longer needed."""
        index, parts = ready
        for name, array in self.shards.outputs.items():
            if not array.exists(index):
                array[array.box(index)] = self._assemble(name, index, parts)
        for tile in parts:
            if tile in self.strips and not self.shards.unwritten_shards_needing(tile):
                self.strips.remove(tile)

    def _assemble(self, name: str, index: Index, parts: dict[Tile, TileValues]) -> NDArray[Any]:
        """Return a shard of the output called `name`, or the one value of its blank canvas."""
        value = self._canvas_values[index]
        if value is not None:
            return np.zeros((), np.float32) if name == "uncertainty" else np.asarray(value)
        read_sums = partial(blend_tiles, self.plan.grid, parts)
        return assemble(self.plan, self.volume, read_sums, name, self.shards.box(index))
