"""Prepare an existing restored volume for a new plan, and keep the slabs that would not change.

A finished result is left alone, and its `successor` is prepared instead.

A *slab* is a layer of shards along z. Its *digest* is a hash of all that its voxels depend on
(`dependencies`), and is recorded in level 0 of the image ``restored``. Each array also records the *hash* of
the plan that it belongs to.

At every moment, each shard of the store, in any output and level, was computed from what the recorded digests
state. So a kill is harmless after any of these steps:

1. The arrays lose their hash, so that late jobs of the earlier plan stop.
2. The groups lose their metadata, so that the store counts as unfinished.
3. All files are removed, except those that the new plan keeps and those that users added.
4. The arrays get the new shape and hash, and last of all the new digests are recorded.
"""

import shutil
from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace
from math import ceil
from pathlib import Path

from emdiffuse.acquisition.conversion.checksums import has_lost_sources
from emdiffuse.restoration.planning.begun import keeps_finished_result, was_finished_by_this_release
from emdiffuse.restoration.planning.dependencies import BUILD_KEY, slab_digests
from emdiffuse.restoration.plans.plan import (
    MARKER_PATTERNS,
    WORK_PREFIX,
    Plan,
    create_output,
    matches_plan,
    pyramid_voxel_size,
    work_folder,
)
from emdiffuse.restoration.plans.successor import (
    begin_successor,
    describe_replacement,
    discard_needless_successor,
    footprint_of,
)
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.additions import MANIFEST, read_grid
from emdiffuse.runtime.files.atomic import write_atomically, write_json
from emdiffuse.runtime.files.manifest import Manifest, manifest_text, write_manifest
from emdiffuse.runtime.files.moving import move
from emdiffuse.runtime.files.outputs import prepare_output_folder
from emdiffuse.runtime.files.replacing import prepare_replacement, require_replaceable
from emdiffuse.runtime.files.shards import lost_files
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.wording import plural
from emdiffuse.stores.array import Array, slab_depth
from emdiffuse.stores.digests import UNKNOWN_DIGEST, Digests, read_digests, write_digests
from emdiffuse.stores.facts import EMPTY_LAYER
from emdiffuse.stores.metadata import is_finished, read_metadata
from emdiffuse.stores.provenance import (
    backup_path,
    discard_provenance,
    metadata_file,
    read_provenance,
)
from emdiffuse.stores.pyramid import level_scales
from emdiffuse.stores.verification import first_damaged_shard
from emdiffuse.stores.volume import Volume
from emdiffuse.writers.footprints import Footprint


def renew_store(plan: Plan, volume: Volume, continues: bool) -> None:
    """Make the restored volume belong to a plan, unless it already does; `volume` is the plan's input.

    Unless the plan `continues` a stored one, shards with its hash are kept only if they are a finished
    result, or if this release has computed them.
    """
    discard_needless_successor(plan)
    _repair_finished_store(plan, volume)
    input_digests = read_digests(volume.array.path)
    pixels = input_digests.input_slice_digests if input_digests else ()
    digests = slab_digests(plan, volume, slab_depth(plan.shape)).but(inputs=pixels)
    earlier = read_digests(plan.finest_level)
    # The footprints tell whether the tissue lies at the same position in the old and the new result.
    old_footprint = Footprint.of_folder(plan.restored)
    new_footprint = footprint_of(plan, volume)

    # A store that already belongs to this plan is resumed.
    has_hash = all(matches_plan(plan, plan.restored / name / "0") for name in plan.outputs)
    # A forced alignment may move the slices in another way under the same hash.
    has_other_pixels = earlier is None or earlier.inputs != pixels
    may_have_moved = has_other_pixels and volume.facts.slices_moved and old_footprint.placement
    is_of_this_build = earlier is not None and earlier.settings.get(BUILD_KEY) == digests.settings[BUILD_KEY]
    is_of_this_release = is_of_this_build or was_finished_by_this_release(plan)
    may_resume = continues or is_of_this_release or keeps_finished_result(plan)
    if has_hash and may_resume and not (may_have_moved and old_footprint.displacement(new_footprint)):
        volume.array.require_whole()  # or later jobs would unfinish the result, and then fail
        _revise_digests(plan, earlier, digests)
        return

    # Check that the earlier result may be replaced.
    unchanged = _unchanged_slabs(earlier, digests)
    is_spared = plan.has_successor or is_finished(plan.result)
    # An unfinished result is cleared at once. If the raw files are gone, it may be the last copy of its
    # slices, so the input is then decoded to make sure that it is intact.
    is_cleared = not (is_spared or unchanged) and plan.finest_level.exists()
    loss = first_damaged_shard(volume.array, decode=is_cleared and has_lost_sources(volume.facts.sources))
    replacement = replace(describe_replacement(plan, volume), loss=loss)
    if is_spared:
        require_replaceable(plan.result, replacement)
        begin_successor(plan)
    else:
        prepare_replacement(plan.result, replacement)
    if not plan.restored.exists():  # it was set aside
        earlier = None
        unchanged = set()

    # Steps 1 to 3: remove the hashes, the metadata of the groups, and all files that are not kept.
    if Manifest(plan.restored).is_ours:  # afterwards, nothing else shows which arrays are ours
        _list_in_manifest(plan, Manifest(plan.restored).written)
    earlier_hash = _stored_hash(plan.finest_level)
    _remove_hash(plan.finest_level)
    kept = _release_arrays(plan, unchanged, digests.depth) if unchanged else []
    if replacement.grid == read_grid(plan.restored):
        kept += _grid_files(plan)
    _mark_unfinished(plan)
    prepare_output_folder(plan.restored, replacement.inputs, replacement.grid, kept)
    _list_in_manifest(plan, replacement.nodes)
    _renew_work_folder(plan, earlier_hash, unchanged)
    for stage in MARKER_PATTERNS:
        plan.remove_markers(stage)

    # Step 4: write the metadata of the arrays; those of "restored" come last, as they hold the digests.
    finished = _finished_slabs(plan, unchanged)
    if finished:
        write_json(plan.kept_file, finished)
    for name in plan.outputs[1:]:
        create_output(plan, name, volume.array.dtype)
    create_output(plan, "restored", volume.array.dtype, digests)
    if earlier is not None or earlier_hash is not None:
        logger.info("%s: %s", plan.restored, _describe_kept(earlier, digests, len(finished), volume))


def _list_in_manifest(plan: Plan, nodes: Collection[str]) -> None:
    write_atomically(plan.restored / MANIFEST, manifest_text(sorted(nodes)))


def _repair_finished_store(plan: Plan, volume: Volume) -> None:
    """Rewrite the lost manifest and level 0 metadata of a finished result, and drop truncated files."""
    try:
        made = read_provenance(metadata_file(plan.restored))
    except StoreError:
        return
    if made.hash != plan.hash:
        return
    if not (plan.restored / MANIFEST).exists():
        write_manifest(plan.restored)
    for file in list(lost_files(plan.restored)):
        file.unlink(missing_ok=True)
    for name in plan.outputs:
        if not (plan.restored / name / "0" / "zarr.json").exists():
            create_output(plan, name, volume.array.dtype)


def _unchanged_slabs(earlier: Digests | None, digests: Digests) -> set[int]:
    if earlier is None or earlier.depth != digests.depth:
        return set()
    pairs = zip(earlier.values, digests.values, strict=False)
    return {slab for slab, (before, now) in enumerate(pairs) if before == now}


def _revise_digests(plan: Plan, earlier: Digests | None, digests: Digests) -> None:
    """Update the digests of a resumed store, so that they stay true.

    The same provenance can have other digests, in another build or if the data at a URL have changed. Shards
    are not discarded for that. A slab that was already begun may then mix old and new shards, so it gets
    the `UNKNOWN_DIGEST`.
    """
    if earlier is None or earlier == digests or earlier.depth != digests.depth:
        return
    started = {index[0] for name in plan.outputs for index in Array(plan.restored / name / "0").written()}
    uncertain = started - _unchanged_slabs(earlier, digests)
    values = [UNKNOWN_DIGEST if slab in uncertain else value for slab, value in enumerate(digests.values)]
    settings = earlier.settings if uncertain else digests.settings
    revised = digests.but(values=tuple(values), settings=settings)
    if revised != earlier:
        write_digests(plan.finest_level, revised)


def _release_arrays(plan: Plan, unchanged: Collection[int], depth: int) -> list[Path]:
    """Remove the earlier plan's hash from all arrays, and return the paths to keep.

    These are the arrays' metadata, and their folders of `unchanged` slabs, which are `depth` slices deep.
    """
    # Map the path of each array to its downsampling factor along z.
    scales = level_scales(plan.shape, pyramid_voxel_size(plan))
    levels = {
        plan.restored / name / str(number): scale[0]
        for name in plan.outputs
        for number, scale in enumerate(scales)
    }
    layer = plan.restored / EMPTY_LAYER / "0"
    levels[layer] = 1
    kept = []
    for path, scale in levels.items():
        try:
            level = Array(path)
        except StoreError:  # not yet begun, or damaged
            continue
        _remove_hash(path)
        if path != layer:  # the layer's metadata must go, as they are only rewritten if they are missing
            kept.append(path / "zarr.json")
        covered = level.chunk[0] * scale  # slices of level 0 that are averaged into a slab of this level
        for number, start in enumerate(range(0, plan.shape[0], covered)):
            stop = min(start + covered, plan.shape[0])
            if all(slab in unchanged for slab in range(start // depth, ceil(stop / depth))):
                kept.append(level.slab_path(number))
    return kept


def _grid_files(plan: Plan) -> list[Path]:
    """Return the files that state the grid and users' attributes, which must outlast an unfinished run."""
    groups = [plan.restored, *(plan.restored / name for name in plan.outputs)]
    return [plan.finest_level / "zarr.json", *(backup_path(group / "zarr.json") for group in groups)]


def _mark_unfinished(plan: Plan) -> None:
    """Remove the metadata of the volume and of its images, each of which can be opened on its own."""
    for group in (plan.restored, *(plan.restored / name for name in (*plan.outputs, EMPTY_LAYER))):
        try:
            discard_provenance(group / "zarr.json")
        except ValueError, KeyError, TypeError, AttributeError:  # damaged
            (group / "zarr.json").unlink(missing_ok=True)


def _stored_hash(array: Path) -> str | None:
    with suppress(StoreError):
        return Array(array).attributes.get("hash")
    return None


def _remove_hash(array: Path) -> None:
    with suppress(StoreError):
        metadata = read_metadata(array, "array")
        if metadata.get("attributes", {}).pop("hash", None):
            write_json(array / "zarr.json", metadata)


def _renew_work_folder(plan: Plan, earlier_hash: str | None, unchanged: Collection[int]) -> None:
    """Remove the intermediate files of earlier plans, except for the summaries of unchanged slabs."""
    # A worker of an earlier run may still be writing in these folders.
    shutil.rmtree(plan.work, ignore_errors=True)
    if earlier_hash is not None:
        summaries = work_folder(plan.folder, earlier_hash) / plan.summaries.name
        for slab in (str(number) for number in unchanged):
            if (summaries / slab).is_dir():
                plan.summaries.mkdir(parents=True, exist_ok=True)
                move(summaries / slab, plan.summaries / slab)
    for work in plan.folder.glob(WORK_PREFIX + "[0-9a-f]" * 12):
        if work != plan.work:
            shutil.rmtree(work, ignore_errors=True)


def _finished_slabs(plan: Plan, slabs: Collection[int]) -> list[int]:
    """Return those of the given slabs that have all their shards, in every output."""
    try:
        arrays = [Array(plan.restored / name / "0") for name in plan.outputs]
    except StoreError:
        return []
    return [slab for slab in sorted(slabs) if all(array.has_slab(slab) for array in arrays)]


def _describe_kept(earlier: Digests | None, digests: Digests, count: int, volume: Volume) -> str:
    """Return a sentence that says how much of an earlier result is kept, or why nothing is."""
    total = len(digests.values)
    if count:
        return (
            f"{count} of {plural(total, 'slab')} of {digests.depth} slices ({100 * count // total} %) "
            "are unchanged and kept; only the rest is restored again"
        )
    if earlier is None:
        return "all is restored again, because the earlier result does not record what it was computed from"
    changed = [name for name, value in digests.settings.items() if earlier.settings.get(name) != value]
    if changed:
        return f"all is restored again, because {' and '.join(changed)} changed"
    sentence = "all is restored again, because the input of every finished slab changed"
    if volume.facts.evened:
        return f"{sentence}; `repair: [brightness]` brings each slice to the median of the whole stack"
    if volume.facts.slices_moved:
        return f"{sentence}; a new jump, or another outline of the specimen, changes the alignment throughout"
    return sentence
