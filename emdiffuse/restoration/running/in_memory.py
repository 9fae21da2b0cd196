"""Restore a small box at once, with a loaded model and without storing anything."""

from collections.abc import Callable
from functools import partial
from typing import Any

from numpy.typing import NDArray

from emdiffuse.core.boxes import Box
from emdiffuse.models.inference import RestorationModel
from emdiffuse.restoration.output.assembly import assemble, blend_tiles
from emdiffuse.restoration.planning.skipping import needed_tiles
from emdiffuse.restoration.plans.plan import Plan
from emdiffuse.restoration.running.engine import Engine
from emdiffuse.stores.volume import Volume


def restore_box(
    plan: Plan,
    volume: Volume,
    model: RestorationModel,
    box: Box,
    advance: Callable[[float], None] = lambda fraction: None,
) -> list[NDArray[Any]]:
    """Return a box (z, y, x) of the result of a plan, followed by any uncertainty; `volume` is its input.

    `advance` is called with each further fraction of the work that is done.
    """
    tiles = needed_tiles(plan, volume, box)
    calls = len(tiles) * model.description.calls(plan.sampler)
    parts = Engine(lambda: model).compute(plan, volume, tiles, lambda count: advance(count / calls))
    read_sums = partial(blend_tiles, plan.grid, dict(zip(tiles, parts, strict=True)))
    return [assemble(plan, volume, read_sums, name, box) for name in plan.quantities]
