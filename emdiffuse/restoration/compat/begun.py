"""Recognise a restoration that an earlier version began in another way than today's."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from emdiffuse.restoration.planning.plan import Plan, matches_plan, read_plan
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.moving import move, remove
from emdiffuse.runtime.files.outputs import prepare_output_folder, require_apart
from emdiffuse.stores.array import Array
from emdiffuse.stores.provenance import kept_copy


def as_begun(plan: Plan, path: Path) -> Plan:
    """Return a plan with `evened` as in an existing plan that has the same tile hash."""
    for file in (path, kept_copy(path)):
        with suppress(StoreError):
            before = read_plan(file)
            if before.restored_by.hash == plan.restored_by.hash:
                plan = plan.but(evened=before.evened)
    return plan


def has_tile_store(plan: Plan) -> bool:
    """Return whether a restoration was begun in a tile store; see `tile_store`."""
    return matches_plan(plan, plan.tiles)


def work_of_blocks(plan: Plan) -> NDArray[np.float64]:
    """Return 1 for each chunk of a tile store that has to be computed, and 0 for the others."""
    grid = plan.grid
    busy = [float(not grid.idle(grid.at((z, 0, 0)))) for z in range(grid.counts[0])]
    return np.broadcast_to(np.reshape(busy, (-1, 1, 1)), (1, *grid.counts))


def remove_other_tile_store(plan: Plan) -> None:
    """Delete a tile store that belongs to another plan."""
    inputs = (plan.input, plan.model)
    require_apart(plan.tiles, inputs)
    if plan.tiles.exists() and not has_tile_store(plan):
        remove(prepare_output_folder(plan.tiles, inputs))


def remove_used_tile_store(plan: Plan) -> None:
    """Delete the tile store of a finished restoration, if it was temporary."""
    if not has_tile_store(plan) or plan.tiles.is_symlink():
        return
    if Array(plan.tiles).attributes.get("temporary"):
        plan.work.mkdir(exist_ok=True)
        move(plan.tiles, plan.strips)  # so that a kill leaves no partial store under its name
        remove(plan.strips)
