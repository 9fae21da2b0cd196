"""A restoration whose regions are computed when they are read: the engine with a cache in memory.

The input is *measured* lazily too: its intensity ranges and missing slices are found only around the slices
that are read (`LazyVolume`). The plan is therefore a draft, which each read completes with these measurements
and with the *verdicts* on the slices: how far each is denoised, trusted and inverted.

The *support* of a tile is the box of voxels that it contributes to.
"""

import threading
from collections import Counter, OrderedDict
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import lru_cache, partial
from math import prod
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Restoration
from emdiffuse.core.boxes import Box, expand, shape_of
from emdiffuse.core.slice_grid import ImageStack
from emdiffuse.core.tiles import Bounds, Tile, tile_support, tiles_in_box
from emdiffuse.decision.steps import StepChain
from emdiffuse.imaging.cell_grid import CellGrid
from emdiffuse.imaging.mirroring import Annotations
from emdiffuse.models.description import read_description
from emdiffuse.readers.tissue import with_tissue_mask
from emdiffuse.restoration.corrections import local_flicker
from emdiffuse.restoration.corrections.reach import (
    EVEN_RADIUS,
    UNCERTAINTY_RADIUS,
    required_box,
    with_thick_slices,
)
from emdiffuse.restoration.corrections.trust import with_verdicts
from emdiffuse.restoration.inputs.conditions import (
    nearest_trusted_slices,
    neighbourhood,
    read_condition,
    read_image,
)
from emdiffuse.restoration.planning.planner import draft_plan, with_measurements
from emdiffuse.restoration.planning.skipping import is_computed
from emdiffuse.restoration.planning.unfamiliar_noise import warn_if_noisy
from emdiffuse.restoration.plans.plan import REMOVED_OUTPUT, Plan, is_denoising, with_matched_ranges
from emdiffuse.restoration.running.engine import Engine, EvaluationCallback
from emdiffuse.runtime.progress import Progress
from emdiffuse.runtime.threads import ThreadSafeCache
from emdiffuse.stores.array import Array
from emdiffuse.stores.context import context_slices
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.header import LazyVolume, VolumeHeader
from emdiffuse.stores.intensity import Intensity, cast_to, from_network_units
from emdiffuse.stores.tissue import TissueMask
from emdiffuse.stores.volume import Volume

if TYPE_CHECKING:
    from emdiffuse.models.inference import RestorationModel
    from emdiffuse.restoration.output.assembly import TileValues


DEFAULT_CACHE_BYTES = 2**30
"""Memory for computed tiles, in bytes."""
MIN_TILES_FOR_PROGRESS = 4
"""Reads of fewer tiles show no progress bar."""
MAX_CACHED_DECISIONS = 2**14
"""Number of tiles for which it is remembered whether they are skipped."""


class RestoredVolume:
    """A restoration whose voxels are computed when they are read, each tile once, from any thread.

    Boxes are (z, y, x), in restored voxels.

    * memory: the capacity of the tile cache, in bytes.
    * chain, settings, tissue_mask: see `make_plan` and `plan_chain`.
    """

    def __init__(
        self,
        source: LazyVolume,
        chain: StepChain,
        settings: Restoration,
        device: str = "auto",
        memory: int = DEFAULT_CACHE_BYTES,
        precision: str = "auto",
        tissue_mask: Any = None,
    ) -> None:
        self.source = source
        self.cache = TileCache(memory)
        header = source.header
        draft = with_tissue_mask(_draft_volume(header), tissue_mask)
        self.plan = draft_plan(draft, chain, settings)
        self.tissue_mask = tissue = draft.tissue_mask
        # The engine and the caches get partials instead of bound methods. Without a reference cycle, the
        # tiles are freed as soon as this object is.
        self._engine = Engine(
            partial(_load_model, self.plan.model, self.plan.model_link.hash, device, precision)
        )
        annotations = None
        if settings.sampler.hide_annotations:
            annotations = self.plan.annotations(header.array, header.valid, header.path)
        self._measured = lru_cache(64)(partial(_measure_around, source, self.plan, annotations, tissue))
        self._plans_with_verdicts: ThreadSafeCache[Plan] = ThreadSafeCache(64)
        self._is_computed: ThreadSafeCache[bool] = ThreadSafeCache(MAX_CACHED_DECISIONS)
        self._first_read = threading.Lock()

    @property
    def model(self) -> RestorationModel:
        """The model, loaded on first use."""
        return self._engine.model

    def around(self, begin: int, end: int, yx_box: Box | None = None) -> tuple[Plan, Volume]:
        """Return the plan and the input for output slices `begin` to `end` - 1, or a box (y, x) of them."""
        plan, volume, slices = self._measured(begin, end)
        seen = _area_of_tiles(plan, yx_box) if yx_box else volume.valid
        key = (begin, end, cache_key(seen))
        judged = self._plans_with_verdicts.get(
            key, lambda: with_measurements(with_verdicts(plan, volume, slices, seen), volume)
        )
        return judged, volume

    def read(
        self, name: str, box: Box, on_progress: EvaluationCallback = lambda tiles: None
    ) -> NDArray[np.generic]:
        """Compute a box of an output, in parts whose tiles fit into the cache."""
        axis = self._axis_to_split(box)
        if axis is not None:
            middle = (box[axis].start + box[axis].stop) // 2
            halves = [slice(box[axis].start, middle), slice(middle, box[axis].stop)]
            pieces = [self.read(name, (*box[:axis], half, *box[axis + 1 :]), on_progress) for half in halves]
            return np.concatenate(pieces, axis)
        plan, volume = self.around(box[0].start, box[0].stop, box[1:])
        if self._first_read.acquire(blocking=False) and not plan.denoiser:  # never released: warn only once
            warn_if_noisy(volume, read_description(plan.model), [plan.grid.z.preceding_slice(box[0].start)])
        tiles = self._tiles(box)
        with self.cache.pinned(list(tiles)):
            self._compute(plan, volume, tiles, on_progress)
            parts = {tile: self.cache[key] for key, tile in tiles.items()}
        from emdiffuse.restoration.output.assembly import assemble, blend_tiles  # loads PyTorch

        return assemble(plan, volume, partial(blend_tiles, plan.grid, parts), name, box)

    def _tiles(self, box: Box) -> dict[Bounds, Tile]:
        """Return the tiles that must be computed for a box, by their keys in the cache."""
        plan, volume = self.around(box[0].start, box[0].stop, box[1:])
        tiles = tiles_in_box(plan.grid, required_box(plan, box))
        keys = {cache_key(tile_support(plan.grid, tile)): tile for tile in tiles}
        return {
            key: tile
            for key, tile in keys.items()
            if self._is_computed.get(key, partial(is_computed, plan, volume, tile))
        }

    def _compute(
        self, plan: Plan, volume: Volume, tiles: dict[Bounds, Tile], on_progress: EvaluationCallback
    ) -> None:
        """Compute the tiles that the cache lacks, or wait for the threads that are computing them."""
        while True:
            with self.cache.claim(list(tiles)) as missing:
                if not missing:
                    return
                claimed = self._engine.in_best_order(plan, [tiles[key] for key in missing])
                with closing(self._engine.compute(plan, volume, claimed, on_progress)) as parts:
                    for part in parts:
                        self.cache.put(part)

    def computed_tiles(self, plan: Plan) -> dict[Tile, TileValues]:
        """Return the cached tiles, numbered as in the plan of the whole restoration."""
        pairs = ((tile, part) for part in self.cache.snapshot() for tile in tiles_in_box(plan.grid, part.box))
        return {tile: part for tile, part in pairs if tile_support(plan.grid, tile) == part.box}

    def read_with_progress(self, name: str, box: Box) -> NDArray[np.generic]:
        """Compute a box like `read`, with a progress bar for large reads by the main thread (not by dask)."""
        tiles = len(self.missing(box)) if threading.current_thread() is threading.main_thread() else 0
        if tiles < MIN_TILES_FOR_PROGRESS:
            return self.read(name, box)
        calls = self.model.description.calls(self.plan.sampler)
        progress = Progress(tiles, "restoring", "tile")
        with progress.bar:
            return self.read(name, box, lambda count: progress.advance(count / calls))

    def preview(self, name: str, box: Box) -> NDArray[np.generic]:
        """Return a box without running the network: interpolated slices, or the input image."""
        plan, volume, _ = self._measured(box[0].start, box[0].stop)
        if name in ("uncertainty", REMOVED_OUTPUT):
            return np.zeros(shape_of(box), np.float32)
        scaling = plan.intensity.at(range(box[0].start, box[0].stop))
        values = cast_to(from_network_units(_interpolate(plan, volume, box), scaling), volume.array.dtype)
        for z, image in enumerate(values, box[0].start):
            real = z if is_denoising(plan) else plan.grid.z.real(z)
            if real is not None:
                image[:] = volume.array[(slice(real, real + 1), *box[1:])][0]
        return values

    def missing(self, box: Box) -> list[Box]:
        """Return the supports of the tiles that a box needs and the cache lacks."""
        keys = [key for key in self._tiles(box) if key not in self.cache]
        return [tuple(slice(start, stop) for start, stop in key) for key in keys]

    def _axis_to_split(self, box: Box) -> int | None:
        """Return the axis along which to halve a box, or None if its tiles fit into half of the cache."""
        grid = self.plan.grid
        shape = shape_of(box)
        tile = (float(grid.z.factor), grid.y.tile, grid.x.tile)
        # Bytes of float32, allowing for one more tile along each axis.
        size = 4 * len(self.plan.quantities) * prod(n + side for n, side in zip(shape, tile, strict=True))
        axis = max(range(3), key=lambda i: shape[i] / tile[i])
        return None if size <= self.cache.capacity / 2 or shape[axis] <= tile[axis] else axis


def _load_model(folder: Path, model_hash: str, device: str, precision: str) -> RestorationModel:
    from emdiffuse.models.devices import resolve_device
    from emdiffuse.models.inference import load_cached_model

    return load_cached_model(folder, resolve_device(device), precision, model_hash)


def _draft_volume(header: VolumeHeader) -> Volume:
    """Return a volume to plan with, as if no slice were missing or needed scaling; see `_measure_around`."""
    rows, columns = header.valid
    metadata = VolumeMetadata(
        kind=header.kind,
        made=header.made,
        thickness=header.thickness,
        positions=header.positions,
        placement=header.placement,
        valid=(rows.start, rows.stop, columns.start, columns.stop),
        intensity=Intensity(low=0.0, high=1.0),
    )
    return Volume(header.path, cast(Array, header.array), header.voxel_size, metadata, header.translation)


def _measure_around(
    source: LazyVolume,
    draft: Plan,
    annotations: Annotations | None,
    tissue: TissueMask | None,
    begin: int,
    end: int,
) -> tuple[Plan, Volume, range]:
    """Return the plan without verdicts, its input, and the measured slices that output slices depend on."""
    grid = draft.grid.z
    first = grid.preceding_slice(begin)
    last = grid.preceding_slice(end - 1)
    has_cells = CellGrid(source.header.valid).shape != (1, 1)
    margin = local_flicker.CONTEXT_SLICES if has_cells and not draft.images else 0

    # Measuring may reveal missing slices, so widen the range until it holds all that is needed.
    while True:
        volume = source.measured_around(max(first - margin, 0), min(last + margin, draft.slices - 1))
        plan = with_measurements(draft, volume)
        needed = _required_slices(plan, volume, begin, end)
        if first <= min(needed) and max(needed) <= last:
            hidden = annotations.with_array(volume.array) if annotations else None
            scaled = replace(with_matched_ranges(volume), annotations=hidden, tissue_mask=tissue)
            return plan, scaled, range(first, last + 1)
        first = min(first, *needed)
        last = max(last, *needed)


def _area_of_tiles(plan: Plan, yx_box: Box) -> Box:
    """Return the rows and columns of all tiles that some pixels of the output may need."""
    seen = []
    reached = expand(yx_box, UNCERTAINTY_RADIUS, plan.shape[1:])
    for axis, side in zip((plan.grid.y, plan.grid.x), reached, strict=True):
        tiles = axis.overlapping(side)
        seen.append(slice(axis.starts[tiles[0]], axis.starts[tiles[-1]] + axis.tile))
    return tuple(seen)


def _required_slices(plan: Plan, volume: Volume, begin: int, end: int) -> list[int]:
    """Return input slices whose span contains all that output slices `begin` to `end` - 1 depend on."""
    grid = plan.grid.z
    if isinstance(grid, ImageStack):
        slices = [
            *nearest_trusted_slices(volume, begin),
            *nearest_trusted_slices(volume, end - 1),
            begin,
            end - 1,
        ]
    else:  # `sampler.consistent` and `sampler.even` also read the adjacent output slices
        radius = EVEN_RADIUS if plan.sampler.even else 0
        (zs,) = expand((slice(begin, end),), radius, (grid.length,))
        # Thick slices extend the range twice: for the tiles that their correction needs, and for the slices
        # that decide whether these tiles are skipped.
        if grid.thick:
            zs = with_thick_slices(grid, with_thick_slices(grid, zs))
        ends = (zs.start, zs.stop - 1)
        slices = [
            z for index in ends for z in (grid.preceding_slice(index), *grid.around(grid.gap_of(index)))
        ]
    if plan.denoising.neighbours:
        slices = [n for z in slices for n in neighbourhood(z, plan.slices)]
    if plan.context:
        slices = [n for z in slices for n in context_slices(z, plan.slices, volume.facts.missing)]
    return slices


def _interpolate(plan: Plan, volume: Volume, box: Box) -> NDArray[np.float32]:
    """Return the interpolation to which the network would add detail, in network units."""
    grid = plan.grid.z
    total = np.zeros(shape_of(box), np.float32)
    corner = (box[1].start, box[2].start)
    shape = (total.shape[1], total.shape[2])
    for z, image in enumerate(total, box[0].start):
        if isinstance(grid, ImageStack):
            image[:] = read_image(volume, z, corner, shape, plan.scale)[0]
        elif grid.real(z) is None:
            gap = grid.gap_of(z)
            before, after = read_condition(
                volume, [grid.bounding_slices[gap], grid.bounding_slices[gap + 1]], corner, shape
            )
            fraction = np.float32(np.clip(float(grid.position(gap, z)), 0, 1))
            image[:] = before + fraction * (after - before)
    return total


def cache_key(support: Box) -> Bounds:
    """Return the key of a tile: its support, because gaps are renumbered as missing slices are discovered."""
    return tuple((side.start, side.stop) for side in support)


class TileCache:
    """A thread-safe LRU cache of `capacity` bytes, on the model's device.

    A thread *claims* the tiles that it will compute, so that no other thread computes them too. It *pins* the
    tiles that it is about to read, so that they are not evicted.
    """

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self._tiles: OrderedDict[Bounds, TileValues] = OrderedDict()
        self._claimed: set[Bounds] = set()
        self._pins: Counter[Bounds] = Counter()
        self._changed = threading.Condition()

    def __contains__(self, key: Bounds) -> bool:
        return key in self._tiles

    def __getitem__(self, key: Bounds) -> TileValues:
        with self._changed:
            self._tiles.move_to_end(key)
            return self._tiles[key]

    def put(self, part: TileValues) -> None:
        """Add a tile that the caller has claimed."""
        with self._changed:
            self._tiles[cache_key(part.box)] = part
            self._changed.notify_all()

    def snapshot(self) -> list[TileValues]:
        """Return the cached tiles, without copying their values."""
        with self._changed:
            return list(self._tiles.values())

    @contextmanager
    def pinned(self, keys: Sequence[Bounds]) -> Iterator[None]:
        """Protect tiles from eviction, and shrink to the capacity on exit."""
        pins = Counter(keys)
        with self._changed:
            self._pins += pins
        try:
            yield
        finally:
            with self._changed:
                self._pins -= pins
                self._evict()

    @contextmanager
    def claim(self, keys: Sequence[Bounds]) -> Iterator[list[Bounds]]:
        """Reserve missing tiles for the caller, who gets none only if all are cached.

        While other threads hold all the missing ones, wait for these threads to finish or cancel.
        """
        claimed: list[Bounds] = []
        try:
            with self._changed:
                while missing := [key for key in keys if key not in self]:
                    if claimed := [key for key in missing if key not in self._claimed]:
                        break
                    self._changed.wait()
                self._claimed.update(claimed)
            yield claimed
        finally:
            with self._changed:
                self._claimed.difference_update(claimed)
                self._changed.notify_all()

    def _evict(self) -> None:
        size = sum(part.values.nbytes for part in self._tiles.values())
        for key in [key for key in self._tiles if key not in self._pins]:
            if size <= self.capacity:
                break
            size -= self._tiles.pop(key).values.nbytes
