"""Restore tiles with particles a second time, without them; see `corrections.particles`."""

from collections.abc import Callable, Iterator, Sequence
from functools import wraps

import torch

from emdiffuse.restoration.corrections.particles import ground_weight
from emdiffuse.restoration.running.prepared import SliceEstimate, SliceSource, TileSlices

RestoreTiles = Callable[[SliceSource, Sequence[TileSlices], int], Iterator[SliceEstimate]]
"""``restore(source, tiles, batch_size)`` yields the estimate of each tile of a batch."""


def with_ground_from_second_pass(restore: RestoreTiles) -> RestoreTiles:
    """Make a restoration of tiles take the ground around any particles from a pass that hides them."""

    @wraps(restore)
    def restore_twice(
        source: SliceSource, tiles: Sequence[TileSlices], batch_size: int
    ) -> Iterator[SliceEstimate]:
        hidden = [slices.without_particles() for slices in tiles if slices.particles]
        grounds = zip(hidden, restore(source, hidden, batch_size), strict=True) if hidden else iter(())
        for slices, estimate in zip(tiles, restore(source, tiles, batch_size), strict=True):
            yield _blend(slices, estimate, *next(grounds)) if slices.particles else estimate

    return restore_twice


def _blend(
    slices: TileSlices, estimate: SliceEstimate, hidden: TileSlices, ground: SliceEstimate
) -> SliceEstimate:
    shown = [(slices.images[z], hidden.images[z]) for z in slices.numbers]
    weight = ground_weight(slices.particles.values(), shown)
    return SliceEstimate(*(torch.lerp(*pair, weight) for pair in zip(estimate, ground, strict=True)))
