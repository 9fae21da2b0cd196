"""The restore stage: run the network on one worker's share of a plan.

A worker writes its shards of the restored volume (`regions`); a shard is done if it exists. If there are too
few shards, the workers share the tiles instead and store them as strips. The worker that stores the last
tile of a shard writes that shard.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import closing, nullcontext
from functools import partial
from itertools import chain, groupby
from pathlib import Path

from emdiffuse.core.tiles import Tile
from emdiffuse.models.description import model_link, read_description
from emdiffuse.models.devices import resolve_device
from emdiffuse.models.inference import RestorationModel
from emdiffuse.restoration.compat.begun import has_tile_store
from emdiffuse.restoration.compat.tile_store import TileStore
from emdiffuse.restoration.output.assembly import Part
from emdiffuse.restoration.planning.plan import Plan, open_input
from emdiffuse.restoration.running.engine import Engine
from emdiffuse.restoration.running.regions import Region
from emdiffuse.restoration.running.shards import Index, Shards, region_of
from emdiffuse.restoration.running.skipping import needed_tiles
from emdiffuse.restoration.running.strips import Strips
from emdiffuse.restoration.running.unfamiliar_noise import warn_if_noisy
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.progress import Progress, logger
from emdiffuse.runtime.threads import ahead, background_writer
from emdiffuse.stores.volume import Volume

SHARDS_PER_WORKER = 2
"""With fewer busy shards than this for each worker, the workers share the tiles."""


def restore(
    plan: Plan,
    worker: int,
    workers: int,
    device: str = "auto",
    model: RestorationModel | None = None,
    batch: int | None = None,
    compilation: str | None = None,
    precision: str = "auto",
    reuse: Mapping[Tile, Part] | None = None,
    done: Path | None = None,
) -> None:
    """Restore what is unfinished of the share of `worker` (counted from 1) in a plan.

    `model` is the plan's model, if it is already loaded; `compilation` is a mode of `torch.compile`. `reuse`
    holds tiles of the same restoration that were computed on demand. At the end, the mark `done` is written.
    """
    volume = open_input(plan)
    for folder, link in ((plan.model, plan.restored_by.inputs[1]), (plan.denoiser, plan.denoiser_link)):
        if link and model_link(str(folder)).hash != link.hash:
            raise StoreError(f"{folder}: changed since the plan was made; run the stage `plan` again")
    if worker == 1 and not plan.facts.denoising:
        warn_if_noisy(volume, read_description(plan.model), range(plan.slices))

    def load_model() -> RestorationModel:
        loaded = model or RestorationModel.load(plan.model, resolve_device(device), precision)
        return loaded if compilation is None else loaded.compiled(compilation)

    _Worker(plan, volume, Engine(load_model, batch), worker, workers).run(reuse or {})
    plan.mark_done(done)


class _Worker:
    """The worker with a `number` (counted from 1) among `count` workers; `volume` is the plan's input."""

    def __init__(self, plan: Plan, volume: Volume, engine: Engine, number: int, count: int) -> None:
        self.plan = plan
        self.volume = volume
        self.engine = engine
        self.number = number
        self.count = count
        self.shards = Shards(plan)
        self.strips = Strips(plan, volume)
        self.label = "restoring" if count == 1 else f"restoring, worker {number} of {count}"

    def run(self, known: Mapping[Tile, Part]) -> None:
        """Restore the worker's share; `known` tiles are reused."""
        assigned = self.shards.owned(self.number, self.count)
        every = self.shards.owned(1, 1)
        if has_tile_store(self.plan) and not all(map(self.shards.written, every)):
            store = TileStore(self.plan, self.volume)
            store.restore(self.engine, self.number, self.count, self.label)
            store.write_shards(assigned)
            return
        busy = [index for index in every if self.shards.work[index]]
        if self.count > 1 and len(busy) < SHARDS_PER_WORKER * self.count:
            chosen = set(assigned).difference(busy).union(self._share_tiles(busy))
            assigned = [index for index in every if index in chosen]
        self._write_shards(assigned, known)

    def _write_shards(self, assigned: Sequence[Index], known: Mapping[Tile, Part]) -> None:
        pending = [index for index in assigned if not self.shards.written(index)]
        if not pending:
            logger.info("%s: no shard is left to write", self.label)
            return
        work = {index: 1 + float(self.shards.work[index]) for index in assigned}  # 1, in case all are blank
        left = sum(work[index] for index in pending)
        total = len(assigned)
        done = min(round(total * (1 - left / sum(work.values()))), total - 1)
        tracker = Progress(total, self.label, "shard", done)

        def advance(items: float, share: float) -> None:
            tracker.advance(share * items)

        groups = [list(group) for _, group in groupby(pending, region_of)]
        # a region reads its input to choose its tiles; a GPU must not wait for that
        regions = (Region(self.plan, self.volume, self.shards, indices) for indices in groups)
        with tracker.bar, ahead(regions, 1) if len(groups) > 1 else nullcontext(regions) as prepared:
            for indices, region in zip(groups, prepared, strict=True):
                items = (total - done) * sum(work[index] for index in indices) / left
                region.restore(self.engine, known, partial(advance, items))

    def _share_tiles(self, indices: Sequence[Index]) -> list[Index]:
        """Store this worker's share of the tiles of some shards; return the shards that it can now write."""
        needs = {index: needed_tiles(self.plan, self.volume, self.shards.box(index)) for index in indices}
        tiles = list(dict.fromkeys(chain.from_iterable(needs.values())))
        own = tiles[len(tiles) * (self.number - 1) // self.count : len(tiles) * self.number // self.count]
        self._store_tiles(own)
        without_tiles = [index for index in indices if not needs[index]]
        helped = (index for index in indices if not set(needs[index]).isdisjoint(own))
        complete = [index for index in helped if self.strips.has_all(needs[index])]
        return complete + without_tiles[self.number - 1 :: self.count]

    def _store_tiles(self, tiles: Sequence[Tile]) -> None:
        """Store those parts of tiles as strips that unwritten shards need."""
        users = {tile: self.shards.unwritten_users(tile) for tile in tiles if tile not in self.strips}
        pending = [tile for tile in users if users[tile]]
        if not pending:
            return
        calls = self.engine.model.description.calls(self.plan.sampler)
        tracker = Progress(len(tiles), self.label, "tile", len(tiles) - len(pending))
        parts = self.engine.compute(self.plan, self.volume, pending, lambda n: tracker.advance(n / calls))
        with tracker.bar, closing(parts), background_writer(self.strips.save) as save:
            for tile, part in zip(pending, parts, strict=True):
                save(tile, part, self.shards.part_for(tile, users[tile]))
