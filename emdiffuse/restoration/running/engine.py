"""The restoration engine: turn a stream of tiles into their windowed values, on the model's device.

*Windowed* values are multiplied by the tile's blending weights, so that overlapping tiles can be added.

Cluster workers, ``enhance``, the viewers and the Python interface all run this code, and differ only in where
they keep the tiles. PyTorch is not imported until the first tile is computed.
"""

from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing
from dataclasses import replace
from functools import cached_property
from itertools import tee
from typing import TYPE_CHECKING

from emdiffuse.core.tiles import Tile, batch_tiles
from emdiffuse.restoration.plans.footprint import DRIVER_MB, gpu_batch_size, memory_mb, tile_bytes
from emdiffuse.restoration.plans.plan import Plan
from emdiffuse.runtime.errors import ConfigError, ModelError
from emdiffuse.runtime.machine import available_memory
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.volume import Volume

if TYPE_CHECKING:
    from emdiffuse.models.devices import DeviceError
    from emdiffuse.models.inference import RestorationModel
    from emdiffuse.restoration.output.assembly import TileValues
    from emdiffuse.restoration.running.prepared import SliceCache

EvaluationCallback = Callable[[int], None]
"""Called after each network evaluation with the number of tiles in it; may raise to cancel the work."""


class Engine:
    """Runs a model on the tiles of one restoration.

    `batch` is the number of tiles per network call; the default depends only on plan and device, because it
    affects rounding.
    """

    def __init__(self, load_model: Callable[[], RestorationModel], batch: int | None = None) -> None:
        self._load_model = load_model
        self._batch = batch
        self._cache: SliceCache | None = None

    @cached_property
    def model(self) -> RestorationModel:
        """The model, loaded on first use."""
        return self._load_model()

    def copies_that_fit(self, plan: Plan) -> int:
        """Return how many engines like this one fit into the memory of its NVIDIA GPU, and of the host."""
        from emdiffuse.models.devices import free_memory

        description = self.model.description
        host_bytes = memory_mb(plan.grid, len(plan.quantities), description)["restore"] * 10**6
        # On the GPU, the host's estimate serves as an allowance for the finished tiles and CUDA's context.
        gpu_bytes = host_bytes + self._batch_size(plan) * tile_bytes(plan.grid, description)
        return min(
            free_memory(self.model.device) // gpu_bytes,
            available_memory() // (host_bytes + DRIVER_MB * 10**6),
        )

    def in_best_order(self, plan: Plan, tiles: list[Tile]) -> list[Tile]:
        """Return tiles in the order in which to compute them.

        A batch needs tiles with equally many slices, so they are sorted by that number. Without batching they
        keep their order, which suits the caches.
        """
        if not tiles or self._batch_size(plan) == 1:
            return tiles
        grid = plan.grid.z
        return sorted(tiles, key=lambda tile: len(grid.generated(tile.gap)))

    def _batch_size(self, plan: Plan) -> int:
        """Return the number of tiles per network call: one on a CPU, whose cores work on different tiles."""
        return self._batch or gpu_batch_size(plan.grid, self.model.description, self.model.memory)

    def fetch(
        self,
        plan: Plan,
        volume: Volume,
        tiles: Iterable[Tile],
        is_stored: Callable[[Tile], bool],
        load: Callable[[Tile], TileValues | None],
        on_progress: EvaluationCallback,
    ) -> Generator[TileValues]:
        """Yield tiles in order, and compute only those that are not stored or fail to load.

        `is_stored` is asked as late as possible, since another worker may provide the tile meanwhile.

        * is_stored, load: tell whether a tile is stored, and load it; `load` returns None on failure.
        """
        # The computation reads ahead in one copy of the stream, while the loop below follows the other.
        ahead, current = tee((tile, is_stored(tile)) for tile in tiles)
        missing = (tile for tile, stored in ahead if not stored)
        with closing(self.compute(plan, volume, missing, on_progress)) as computed:
            for tile, stored in current:
                if not stored:
                    yield next(computed)
                elif part := load(tile):
                    yield part
                else:  # stored, but it failed to load
                    yield from self.compute(plan, volume, [tile], on_progress)

    def compute(
        self, plan: Plan, volume: Volume, tiles: Iterable[Tile], on_progress: EvaluationCallback
    ) -> Generator[TileValues]:
        """Yield tiles in order, falling back to float32 on overflow and to smaller batches on OOM."""
        import torch

        from emdiffuse.models.devices import DeviceError
        from emdiffuse.restoration.running.inference import TileRunner, tile_thread_count
        from emdiffuse.restoration.running.prepared import SliceCache, SliceSource

        source = iter(tiles)
        started: deque[Tile] = deque()

        # After a failure, start again with the tiles that were begun but not yet yielded.
        def remaining() -> Iterator[Tile]:
            yield from list(started)
            for tile in source:
                started.append(tile)
                yield tile

        while True:
            model = self.model
            batch = self._batch_size(plan)
            self._cache = self._cache or SliceCache(plan.grid, tile_thread_count(plan.grid, model))
            inference = TileRunner(SliceSource(plan, volume, model, self._cache), batch)
            try:
                with closing(inference.run(batch_tiles(plan.grid, remaining(), batch), on_progress)) as parts:
                    for part in parts:
                        started.popleft()
                        yield part
                return
            except ModelError:  # non-finite output
                if not model.uses_half_precision:
                    raise
                logger.warning("half precision overflows on %s: continuing in float32", model.device)
                self.model = replace(model, precision="float32")
            except DeviceError as error:
                self._batch = _smaller_batch(batch, plan, model, error)
            torch.cuda.empty_cache()


def _smaller_batch(batch: int, plan: Plan, model: RestorationModel, error: DeviceError) -> int:
    """Return the batch size to try after the device failed; cuDNN, too, fails if memory is short."""
    if batch == 1 and not error.out_of_memory:
        raise error
    if batch == 1:
        raise ConfigError(
            f"tiling.tile: not even one tile of {plan.tiling.tile} pixels fits into the memory of "
            f"{model.device}; use smaller tiles, or another device"
        ) from None
    cause = "ran out of memory" if error.out_of_memory else f'failed with "{error.original}"'
    message = "%s %s: continuing with %d tiles at once, which may change the rounding"
    logger.warning(message, model.device, cause, batch // 2)
    return batch // 2
