"""The stitch and pyramid stages: complete what the restore workers wrote to an OME-Zarr volume.

* A stitch worker builds its share of the coarser levels and of the `summaries`.
* A missing or damaged shard removes the marks of the stage that wrote it, so the next run recomputes it.
* The pyramid stage adds the few coarsest levels, and writes the volume's ``zarr.json`` last; without it the
  volume is unfinished.
"""

from __future__ import annotations

from math import inf
from pathlib import Path
from typing import Any

import numpy as np

from emdiffuse.core.tiles import owned
from emdiffuse.restoration.plan import (
    Plan,
    has_tile_store,
    open_array_of,
    open_input,
    read_plan,
    restored_origin,
    restored_voxel_size,
)
from emdiffuse.restoration.summaries import Summaries
from emdiffuse.runtime.errors import DamagedError, StoreError
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.runtime.files.moving import discard, move, remove
from emdiffuse.runtime.progress import progress
from emdiffuse.stores.array import Array
from emdiffuse.stores.facts import EMPTY_LAYER
from emdiffuse.stores.metadata import read_metadata
from emdiffuse.stores.provenance import kept_copy
from emdiffuse.stores.pyramid import Index, Pyramid
from emdiffuse.stores.volume import as_frames, multiscale, omero, write_group


def stitch(path: Path, worker: int, workers: int, done: Path | None = None) -> None:
    """Complete the share of `worker` (counted from 1) in the levels and summaries of the plan at `path`.

    At the end, the mark `done` is written.
    """
    plan = read_plan(path)
    volume, pyramids = open_input(plan), pyramids_of(plan)
    first = pyramids["restored"]
    top = first.shared_level(workers)
    roots = _share(list(np.ndindex(*first.levels[top].grid)), worker, workers)
    shards = [shard for root in roots for shard in first.below(top, root)]
    label = "stitching" if workers == 1 else f"stitching, worker {worker} of {workers}"
    if has_tile_store(plan):
        from emdiffuse.restoration.tile_store import TileStore  # loads PyTorch

        TileStore(plan, volume).write_shards(index for level, index in shards if not level)
    coarser = [(each, level, index) for level, index in shards if level for each in pyramids.values()]
    lost = []
    for each, level, index in progress(coarser, len(coarser), f"{label}: coarser levels", "shard"):
        try:
            each.build(level, index)
        except DamagedError as error:
            lost.append(error)
    if lost:
        raise _lost_shards(plan, lost)
    if not (has_tile_store(plan) or (plan.restored / "zarr.json").exists()):  # else level 0 may be unfinished
        summaries = Summaries(plan, volume)
        parts = _share(list(summaries.parts), worker, workers)
        try:
            for index in progress(parts, len(parts), f"{label}: empty regions and scores", "part"):
                summaries.of_part(index)
        except DamagedError as error:
            raise _lost_shards(plan, [error]) from None
    plan.mark_done(done)


def pyramids_of(plan: Plan) -> dict[str, Pyramid]:
    """Return the levels of each output."""
    spacing, *pixel = restored_voxel_size(plan)
    if plan.facts.kind == "images" or plan.facts.display.frames:
        spacing = inf  # coarser levels never average two images
    images = {name: open_array_of(plan, plan.restored / name / "0").path.parent for name in plan.outputs}
    return {name: Pyramid(image, (spacing, *pixel), plan.hash) for name, image in images.items()}


def _share(indices: list[Index], worker: int, workers: int) -> list[Index]:
    return [indices[n] for n in owned(len(indices), worker, workers)]


def _lost_shards(plan: Plan, errors: list[DamagedError]) -> StoreError:
    """Have the next run recompute lost shards of level 0, and return the error that says so."""
    if foreign := [error for error in errors if not error.chunk.is_relative_to(plan.restored)]:
        return foreign[0]  # of the input
    plan.require_current()
    for error in errors:
        error.chunk.unlink(missing_ok=True)
    plan.forget("restore")
    plan.forget("stitch")
    return StoreError(
        f"{errors[0].chunk}: this shard is {errors[0].damage}; start again; only lost shards are recomputed"
    )


def pyramid(path: Path) -> None:
    """Add the coarsest levels and the metadata to the stitched volume of the plan at `path`."""
    plan = read_plan(path)
    pyramids, summaries = pyramids_of(plan), Summaries(plan, open_input(plan))
    for leftover in _leftovers(plan.restored):
        leftover.unlink(missing_ok=True)
    try:
        for each in pyramids.values():
            each.levels[0].require_whole()
            each.complete()
        facts = plan.facts.model_copy(update=summaries.facts())
    except DamagedError as error:
        raise _lost_shards(plan, [error]) from None
    images = [_finish_image(plan, name, each) for name, each in pyramids.items()]
    if summaries.marks_empty:
        summaries.layer.tidy()
        image = _multiscale(plan, EMPTY_LAYER, [(1, summaries.block, summaries.block)])
        _write_image(plan, EMPTY_LAYER, {"multiscales": [image]})
    _remove_tiles(plan)
    if len(summaries.parts) <= 1:  # otherwise they save a rerun of this job from reading the whole volume
        remove(plan.work)
    ome = {"version": "0.5", "multiscales": images}
    if len(images) == 1:
        ome |= _contrast(plan, "restored", pyramids["restored"].levels[0])
    write_group(plan.restored, {"ome": ome, "emdiffuse": facts.as_json()}, plan.require_current)


def _leftovers(store: Path) -> list[Path]:
    """Return the temporary files of jobs that were killed while they wrote metadata."""
    files = (file for depth in ("", "*/", "*/[0-9]*/") for file in store.glob(f"{depth}.*zarr.json.*"))
    return [file for file in files if file != kept_copy(file.with_name("zarr.json"))]  # has user attributes


def _finish_image(plan: Plan, name: str, pyramid: Pyramid) -> dict[str, Any]:
    """Write the metadata of an output, and return its entry in those of the whole volume."""
    for level in pyramid.levels:
        level.require_current()
        level.tidy()
        if plan.facts.display.frames:
            _name_time_axis(level)
    image = _multiscale(plan, name, pyramid.scales) | {"metadata": {"description": describe_origin(plan)}}
    _write_image(plan, name, {"multiscales": [image]} | _contrast(plan, name, pyramid.levels[0]))
    return image | {"datasets": [{**level, "path": f"{name}/{level['path']}"} for level in image["datasets"]]}


def _multiscale(plan: Plan, name: str, scales: list[tuple[int, int, int]]) -> dict[str, Any]:
    paths = [str(n) for n in range(len(scales))]
    image = multiscale(name, restored_voxel_size(plan), paths, scales, restored_origin(plan))
    if plan.facts.display.frames:
        as_frames(image, plan.facts.display.interval)
    return image


def _write_image(plan: Plan, name: str, ome: dict[str, Any]) -> None:
    attributes = {"ome": {"version": "0.5", **ome}, "emdiffuse": plan.facts.as_json()}
    write_group(plan.restored / name, attributes, plan.require_current)


def _remove_tiles(plan: Plan) -> None:
    """Delete the remaining strips and a temporary tile store."""
    discard(plan.strips)
    if has_tile_store(plan) and Array(plan.tiles).attributes.get("temporary") and not plan.tiles.is_symlink():
        plan.work.mkdir(exist_ok=True)
        move(plan.tiles, plan.strips)  # so that a kill leaves no partial store under its name
        remove(plan.strips)


def _name_time_axis(level: Array) -> None:
    """Rename the first dimension of a movie's level: OME-Zarr 0.5 requires the names of the image's axes."""
    metadata = read_metadata(level.path, "array") | {"dimension_names": list("tyx")}
    write_json(level.path / "zarr.json", metadata, level.require_current)


def _contrast(plan: Plan, name: str, array: Array) -> dict[str, Any]:
    """Return the metadata that make other viewers show an image with its contrast."""
    if name == "uncertainty":
        return {}
    display, (low, high) = plan.facts.display, (plan.intensity.low, plan.intensity.high)
    return omero(display.model_copy(update={"window": display.window or (low, high)}), array.dtype)


def describe_origin(plan: Plan) -> str:
    """Return a sentence, for readers in other programs, that the volume was computed, not measured."""
    facts = plan.facts
    return (
        f"restored from the dataset '{facts.dataset}' by emdiffuse {facts.version} with the model "
        f"'{facts.model}' ({facts.task}, {facts.estimator}, weights SHA-256 {facts.weights}); "
        "computed, not measured"
    )
