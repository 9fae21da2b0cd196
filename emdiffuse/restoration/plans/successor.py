"""Restore a volume beside its finished result, which stays whole until the two are exchanged.

The *successor* is a hidden store that begins as hard links to the result's arrays. While it exists, it is the
store that a plan's workers fill (`Plan.restored`). What users have added stays in the result, and is carried
over by the exchange.
"""

from functools import partial

from emdiffuse.config import layout
from emdiffuse.restoration.plans.plan import (
    Plan,
    matches_plan,
    pyramid_voxel_size,
    restored_origin,
    restored_voxel_size,
)
from emdiffuse.runtime.files.additions import MANIFEST, ImageGrid, list_nodes, read_grid
from emdiffuse.runtime.files.atomic import discard_folder, scratch_folder, swap_in
from emdiffuse.runtime.files.leftovers import TEMPORARY_PATTERN
from emdiffuse.runtime.files.links import link_file, link_folder
from emdiffuse.runtime.files.manifest import Manifest, write_manifest
from emdiffuse.runtime.files.moving import move, remove
from emdiffuse.runtime.files.permissions import copy_permissions, remove_until_rewritten
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.runtime.files.replacing import Replacement
from emdiffuse.stores.digests import read_digests
from emdiffuse.stores.facts import EMPTY_LAYER
from emdiffuse.stores.metadata import is_finished
from emdiffuse.stores.provenance import reusable_store
from emdiffuse.stores.pyramid import level_scales
from emdiffuse.stores.volume import Volume, open_volume
from emdiffuse.version import __version__
from emdiffuse.writers.footprints import Footprint
from emdiffuse.writers.same_input import has_same_input


def begin_successor(plan: Plan) -> None:
    """Give the result of a plan a successor, if it is finished and has none."""
    result = plan.result
    if plan.has_successor or not is_finished(result):
        return
    written = Manifest(result).written
    arrays = [node for node in list_nodes(result) if node in written and "/" in node]
    with scratch_folder(layout.successor(result)) as folder:
        write_manifest(folder, sorted(written))
        for array in arrays:
            (folder / array).mkdir(parents=True)
            link_file(result / array / "zarr.json", folder / array / "zarr.json")
            if (result / array / "c").is_dir():
                link_folder(result / array / "c", folder / array / "c", ignored=[TEMPORARY_PATTERN])
        copy_permissions(result, folder)
        move(folder, layout.successor(result))


def discard_needless_successor(plan: Plan) -> None:
    """Delete the successor of another plan, if this release has already finished the result of this one."""
    if plan.has_successor and not matches_plan(plan, plan.finest_level):
        facts = json_or_empty(plan.result / "zarr.json").get("attributes", {}).get("emdiffuse", {})
        if (facts.get("made", {}).get("hash"), facts.get("version")) == (plan.hash, __version__):
            discard_folder(plan.restored)


def exchange_with_result(plan: Plan) -> None:
    """Put the finished successor in the place of the result, and delete that."""
    successor = plan.restored
    result = successor.with_name(plan.result.resolve().name)  # the result may be a link to another disk
    for addition in Manifest(successor).additions:  # links that an interrupted exchange has carried over
        remove(addition)
    if (result / MANIFEST).exists():
        copy_permissions(result, successor)
        copy_permissions(result / MANIFEST, successor / MANIFEST)
    swap_in(successor, result, successor=describe_replacement(plan, open_volume(plan.input)))
    discard_folder(successor)
    remove_until_rewritten(layout.comparison(plan.result))  # the voxels may differ under the same hash


def describe_replacement(plan: Plan, volume: Volume) -> Replacement:
    """Return what is known of the volume that replaces a plan's earlier result; `volume` is its input."""
    grid = ImageGrid(plan.shape, restored_voxel_size(plan, volume), restored_origin(plan, volume))
    earlier_grid = read_grid(plan.result)
    if earlier_grid is not None and grid.continues(earlier_grid):
        grid = earlier_grid  # what users have added still lies on the same voxels
    return Replacement(
        is_folder=True,
        inputs=(plan.input, plan.model),
        grid=grid,
        nodes=_nodes_of(plan),
        tissue=footprint_of(plan, volume),
        has_input_of=partial(has_same_input, image=volume.path),
        is_intermediate=reusable_store(plan.result) is None,
    )


def footprint_of(plan: Plan, volume: Volume) -> Footprint:
    """Return where the voxels of a plan's result lie in the raw data."""
    digests = read_digests(volume.array.path)
    pixels = digests.input_slice_digests if digests else ()
    return Footprint.from_metadata(plan.facts.as_json() | {"missing": plan.missing}, pixels)


def _nodes_of(plan: Plan) -> list[str]:
    """Return the relative paths of the groups and arrays that a plan writes."""
    level_count = len(level_scales(plan.shape, pyramid_voxel_size(plan)))
    levels = [f"{name}/{number}" for name in plan.outputs for number in range(level_count)]
    layer = [] if plan.sampler.empty == "restore" else [EMPTY_LAYER, f"{EMPTY_LAYER}/0"]
    return [*plan.outputs, *levels, *layer]
