"""The restore stage: run the network on one worker's portion of a plan.

A worker writes its shards (files) of the restored volume, in groups called regions; a shard is done if it
exists. A shard is *busy* if tiles must be computed for it. If there are too few busy shards, the workers
divide the tiles instead and save them to disk as *strips*. The worker that saves the last tile of a shard
writes that shard. It also makes up for what finished workers lack: their strips may be lost, or come from a
version whose shards needed fewer tiles.

One process cannot saturate a GPU, so a worker shares its shards with *helper* processes. They use the same
batches, and so give the same voxels. If a helper hangs or fails, as on a card in exclusive mode, the worker
writes that helper's shards itself.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing, nullcontext
from functools import partial
from itertools import chain, groupby
from pathlib import Path

import numpy as np

from emdiffuse.config import layout
from emdiffuse.core.tiles import Tile
from emdiffuse.models.description import model_provenance
from emdiffuse.models.devices import resolve_device
from emdiffuse.models.inference import RestorationModel
from emdiffuse.restoration.output.assembly import TileValues
from emdiffuse.restoration.planning.skipping import needed_tiles
from emdiffuse.restoration.plans.footprint import MAX_PROCESSES_PER_GPU
from emdiffuse.restoration.plans.plan import Plan, open_input
from emdiffuse.restoration.running.engine import Engine
from emdiffuse.restoration.running.regions import ShardRegion
from emdiffuse.restoration.running.shards import Index, OutputShards, assign_workers, region_index
from emdiffuse.restoration.running.strips import StripStore
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.permissions import remove_until_rewritten
from emdiffuse.runtime.helpers import HelperProcess, ProgressCallback
from emdiffuse.runtime.machine import available_cores
from emdiffuse.runtime.progress import Progress, logger
from emdiffuse.runtime.threads import background_writer, prefetch, thread_count
from emdiffuse.stores.volume import Volume

MIN_SHARDS_PER_WORKER = 2
"""With fewer busy shards than this for each worker, the workers divide the tiles."""
MIN_PIXELS_PER_PROCESS = 2**26
"""Pixels that a process must pass through the networks to make up for the seconds of its start."""


def restore(
    plan: Plan,
    worker: int,
    workers: int,
    device: str = "auto",
    model: RestorationModel | None = None,
    batch: int | None = None,
    compilation: str | None = None,
    precision: str = "auto",
    reuse: Mapping[Tile, TileValues] | None = None,
    done: Path | None = None,
) -> None:
    """Restore the unfinished shards of one worker of a plan.

    * worker, workers: the number of this worker, counted from 1, and the number of all workers.
    * model: the plan's model, if it is already loaded.
    * batch: number of tiles per network call; by default it depends on the device.
    * compilation: a mode of `torch.compile`.
    * reuse: tiles of the same restoration that were computed on demand.
    * done: the marker file to write at the end.
    """
    volume = open_input(plan)
    for folder, provenance in (
        (plan.model, plan.model_link),
        (plan.denoiser, plan.denoiser_provenance),
    ):
        if provenance and model_provenance(str(folder)).hash != provenance.hash:
            raise StoreError(f"{folder}: changed since the plan was made; run the stage `plan` again")
    if not plan.has_successor:  # new voxels may differ under the same hash
        remove_until_rewritten(layout.comparison(plan.result))
    engine = Engine(partial(_load_model, model or plan.model, device, precision, compilation), batch)

    def helper_engine() -> Engine:
        """Return an engine that can be sent to another process, and computes the same voxels there."""
        own = engine.model
        return Engine(partial(_load_model, plan.model, str(own.device), own.precision, compilation), batch)

    _Worker(plan, volume, engine, worker, workers, helper_engine).run(reuse or {})
    plan.mark_done(done)


def _load_model(
    model: RestorationModel | Path, device: str, precision: str, compilation: str | None
) -> RestorationModel:
    if isinstance(model, Path):
        model = RestorationModel.load(model, resolve_device(device), precision)
    return model if compilation is None else model.compiled(compilation)


def _write_regions(
    plan: Plan,
    engine: Engine,
    progress_units: Mapping[Index, float],
    advance: ProgressCallback,
    known_tiles: Mapping[Tile, TileValues] | None = None,
    volume: Volume | None = None,
) -> None:
    """Write shards, region by region.

    * progress_units: the shards to write, each with the amount of progress that it counts for.
    * advance: called with each further amount of progress.
    * known_tiles: tiles that are already computed.
    """
    volume = volume or open_input(plan)
    shards = OutputShards(plan)

    def advance_region(total: float, fraction: float) -> None:
        advance(fraction * total)

    groups = [list(group) for _, group in groupby(progress_units, region_index)]
    # a region reads its input to choose its tiles; a GPU must not wait for that
    regions = (ShardRegion(plan, volume, shards, indices) for indices in groups)
    with prefetch(regions, 1) if len(groups) > 1 else nullcontext(regions) as prepared:
        for indices, region in zip(groups, prepared, strict=True):
            total = sum(progress_units[index] for index in indices)
            region.restore(engine, known_tiles or {}, partial(advance_region, total))


class _Worker:
    """The worker with a `number` (counted from 1) among `count` workers; `volume` is the plan's input."""

    def __init__(
        self,
        plan: Plan,
        volume: Volume,
        engine: Engine,
        number: int,
        count: int,
        helper_engine: Callable[[], Engine],
    ) -> None:
        self.plan = plan
        self.volume = volume
        self.engine = engine
        self.number = number
        self.count = count
        self.helper_engine = helper_engine
        self.shards = OutputShards(plan)
        self.strips = StripStore(plan, volume)
        self.label = "restoring" if count == 1 else f"restoring, worker {number} of {count}"

    def run(self, known_tiles: Mapping[Tile, TileValues]) -> None:
        """Restore the worker's shards, reusing the `known_tiles`."""
        assigned = self.shards.owned(self.number, self.count)
        all_shards = self.shards.owned(worker=1, workers=1)
        busy = [index for index in all_shards if self.shards.work[index]]
        if self.count > 1 and len(busy) < MIN_SHARDS_PER_WORKER * self.count:
            # Divide the tiles. This worker then writes its shards that are not busy, and those it completed.
            chosen = set(assigned).difference(busy).union(self._compute_own_tiles(busy))
            assigned = [index for index in all_shards if index in chosen]
        self._write_shards(assigned, known_tiles)

    def _write_shards(self, assigned: Sequence[Index], known_tiles: Mapping[Tile, TileValues]) -> None:
        pending = [index for index in assigned if not self.shards.written(index)]
        if not pending:
            logger.info("%s: no shard is left to write", self.label)
            return

        # Weight the progress of each shard by its work.
        work = {index: 1 + float(self.shards.work[index]) for index in assigned}  # 1, in case all are blank
        remaining_work = sum(work[index] for index in pending)
        total = len(assigned)
        done = min(round(total * (1 - remaining_work / sum(work.values()))), total - 1)
        tracker = Progress(total, self.label, "shard", done)

        # Divide the shards between this process and its helpers, and write what a helper leaves undone.
        own, *others = self._divide_among_processes(
            {index: (total - done) * work[index] / remaining_work for index in pending}
        )
        write = partial(
            _write_regions,
            self.plan,
            self.engine,
            advance=tracker.advance,
            known_tiles=known_tiles,
            volume=self.volume,
        )
        with tracker.bar, ExitStack() as running:
            helpers = []
            for portion in others:
                helper = HelperProcess(
                    partial(_write_regions, self.plan, self.helper_engine(), portion), tracker.advance
                )
                helpers.append(running.enter_context(closing(helper)))
            write(own)
            for helper, portion in zip(helpers, others, strict=True):
                helper.wait()
                if rest := [index for index in portion if not self.shards.written(index)]:
                    # The progress that the helper did not report is divided among its remaining shards.
                    write(dict.fromkeys(rest, (sum(portion.values()) - helper.reported) / len(rest)))

    def _divide_among_processes(self, progress_units: dict[Index, float]) -> list[dict[Index, float]]:
        """Divide shards, with their units of progress, into a run for each process."""
        work = [self.shards.work[index] for index in progress_units if self.shards.work[index]]
        evaluated_pixels = sum(work) / self.plan.factor * (self.plan.sampler.steps or 1)
        count = min(
            thread_count(min(available_cores(), MAX_PROCESSES_PER_GPU)),
            len(work) // MIN_SHARDS_PER_WORKER,
            int(evaluated_pixels // MIN_PIXELS_PER_PROCESS),
        )
        if count > 1:
            count = min(count, self.engine.copies_that_fit(self.plan))
        if count <= 1:
            return [progress_units]
        logger.info("%s: %d processes share the GPU", self.label, count)
        portions: dict[int, dict[Index, float]] = defaultdict(dict)
        for index, owner in zip(
            progress_units, assign_workers(np.array(list(progress_units.values())), count), strict=True
        ):
            portions[owner][index] = progress_units[index]
        return list(portions.values())

    def _compute_own_tiles(self, indices: Sequence[Index]) -> list[Index]:
        """Store this worker's portion of the shards' tiles, and return the shards that it can now write."""
        needs = {index: needed_tiles(self.plan, self.volume, self.shards.box(index)) for index in indices}
        tiles = list(dict.fromkeys(chain.from_iterable(needs.values())))
        without_tiles = [index for index in indices if not needs[index]]

        def portion(number: int) -> list[Tile]:
            return tiles[len(tiles) * (number - 1) // self.count : len(tiles) * number // self.count]

        # A finished worker does not run again. As a rule, nothing of its portion is left to do.
        finished = self.plan.finished_workers("restore", self.count)
        inherited = [tile for number in finished for tile in portion(number)]
        self._store_tiles(portion(self.number))
        self._store_tiles(inherited)

        # Write the shards that these tiles belong to and that are now complete, and an equal share of those
        # that need no tile.
        own = {*portion(self.number), *inherited}
        served = (index for index in indices if not own.isdisjoint(needs[index]))
        complete = [index for index in served if self.strips.has_all(needs[index])]
        shares = (without_tiles[number - 1 :: self.count] for number in (self.number, *finished))
        return [*complete, *chain.from_iterable(shares)]

    def _store_tiles(self, tiles: Sequence[Tile]) -> None:
        """Store those parts of tiles as strips that unwritten shards need."""
        users = {
            tile: self.shards.unwritten_shards_needing(tile) for tile in tiles if tile not in self.strips
        }
        pending = [tile for tile in users if users[tile]]
        if not pending:
            return
        calls = self.engine.model.description.calls(self.plan.sampler)
        tracker = Progress(len(tiles), self.label, "tile", len(tiles) - len(pending))
        parts = self.engine.compute(self.plan, self.volume, pending, lambda n: tracker.advance(n / calls))
        with tracker.bar, closing(parts), background_writer(self.strips.save) as save:
            for tile, part in zip(pending, parts, strict=True):
                save(tile, part, self.shards.needed_box(tile, users[tile]))
