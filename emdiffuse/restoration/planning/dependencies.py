"""Compute a digest of the inputs of each slab of a restored volume; see `stores.digests`.

A *slab* is a range of output slices, one shard deep. If two plans give a slab the same digest (hash), they
must give it the same voxels, in all outputs, so that it need not be computed again. A digest therefore covers

* the settings, which hold for all slabs. Every field of the plan counts as one, unless it is listed here;
* the position of the slab;
* its *context*: the input slices that any of its voxels may depend on, with their pixels, intensity ranges,
  positions, transforms, tissue mask and *verdicts* (how far each is denoised, trusted and inverted).

A digest may cover too much, which only costs time. It must never cover too little.
"""

from dataclasses import asdict
from typing import Any

import numpy as np

from emdiffuse.config.shipped import model_folder
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.models.description import model_provenance
from emdiffuse.restoration.corrections import local_flicker
from emdiffuse.restoration.corrections.reach import required_box, with_thick_slices
from emdiffuse.restoration.corrections.tissue_border import fading_gap_count
from emdiffuse.restoration.inputs.conditions import NEIGHBOUR_RADIUS, nearest_trusted_slices
from emdiffuse.restoration.plans.plan import PerSlice, Plan, restored_voxel_size
from emdiffuse.runtime.memory import current_build_digest, fingerprint
from emdiffuse.stores.context import context_slices
from emdiffuse.stores.digests import Digests, slice_digests
from emdiffuse.stores.provenance import digest
from emdiffuse.stores.volume import Volume

MARGIN_SLICES = NEIGHBOUR_RADIUS
"""Slices on each side that an input slice of a network depends on: those that it is denoised with."""
MARGIN_SLICES_BY_CELL = NEIGHBOUR_RADIUS + local_flicker.CONTEXT_SLICES + 1
"""The same margin if local flicker is removed, which compares each slice with the next."""
PER_SLICE_FIELDS = [
    name for name, field in Plan.model_fields.items() if field.annotation in (PerSlice, PerSlice | None)
]
"""Fields of a plan that have a value for each slice."""
SEPARATELY_HASHED_FIELDS = {
    *("input", "slices", "missing", "offsets", "shape", *PER_SLICE_FIELDS),
    *("steps", "model", "denoiser", "tiling", "restored_by", "facts"),
}
"""Fields of a plan of which the digest covers only the content, or the part that concerns a slab."""
BUILD_KEY = "the version of emdiffuse"
"""The setting that identifies the code and the shipped models."""
IGNORED_FIELDS = {"reliable", "blocks", "memory_mb", "skipped"}
"""Fields of a plan that change no voxel."""


def slab_digests(plan: Plan, volume: Volume, depth: int) -> Digests:
    """Return the digests of the slabs of a plan, which are `depth` slices deep; `volume` is its input."""
    settings = {name: digest(value) for name, value in _global_settings(plan, volume).items()}
    slices = dict(enumerate(_input_digests(plan, volume)))
    values = []
    for start in range(0, plan.shape[0], depth):
        slab = range(start, min(start + depth, plan.shape[0]))
        scaling = plan.intensity.at(slab)
        # None marks a slice beyond an end, near which the volume is restored differently.
        context = [(z, slices.get(z)) for z in slab_context(plan, volume, slab)]
        values.append(fingerprint([settings, slab, scaling.low, scaling.high, context]))
    return Digests(depth=depth, values=tuple(values), settings=settings)


def slab_context(plan: Plan, volume: Volume, slab: range) -> range:
    """Return the input slices on which some output slices may depend, also those beyond the ends."""
    grid = plan.grid.z
    plane = [slice(0, side) for side in plan.shape[1:]]
    # The output slices from which the slab is assembled.
    blended = required_box(plan, (slice(slab.start, slab.stop), *plane))[0]
    if grid.thick and not plan.has_consistency:
        # Include the slices that the correction towards thick slices would need, although it is off.
        # Otherwise every slab's digest would change as soon as one slice of the stack turns it on.
        blended = with_thick_slices(grid, blended)

    # Find the input slices that the network sees for these output slices.
    first_gap = grid.gap_of(blended.start)
    last_gap = grid.gap_of(blended.stop - 1)
    if isinstance(grid, SliceGrid):
        network_slices = [*grid.around(first_gap), *grid.around(last_gap)]
    else:  # a missing image is interpolated between the nearest others
        network_slices = [
            first_gap,
            last_gap,
            *nearest_trusted_slices(volume, first_gap),
            *nearest_trusted_slices(volume, last_gap),
        ]
    if plan.context:
        network_slices += [n for z in network_slices for n in context_slices(z, plan.slices, plan.missing)]
    margin = max(MARGIN_SLICES_BY_CELL if plan.by_cell else MARGIN_SLICES, fading_gap_count(plan))
    return range(min(network_slices) - margin, max(network_slices) + margin + 1)


def _global_settings(plan: Plan, volume: Volume) -> dict[str, Any]:
    """Return the settings that hold for every slab, under the names that messages use for them."""
    metadata = plan.facts
    grid = plan.grid.z
    calibration = plan.calibration.scale if plan.calibration else None
    field_of_view = [volume.array.shape[1:], volume.facts.valid]
    kind_of_input = [metadata.kind, metadata.display.frames, volume.array.dtype.name, volume.intensity.invert]
    # The mean spacing of uneven slices changes with their number, so their own positions count instead.
    spacing = "uneven" if plan.offsets else str(plan.factor)
    other_fields = plan.model_dump(mode="json", exclude=SEPARATELY_HASHED_FIELDS | IGNORED_FIELDS)
    return {
        BUILD_KEY: current_build_digest(),
        "the model": plan.model_link.hash,
        "the denoiser": plan.denoiser_provenance.hash if plan.denoiser_provenance else None,
        "the sampler": plan.sampler,
        "the tiling": plan.tiling,
        "the calibration": calibration,
        "the field of view": field_of_view,
        "the voxel size": [restored_voxel_size(plan, volume), spacing, grid.thick, fading_gap_count(plan)],
        "the kind of input": kind_of_input,
        "the tissue mask": volume.tissue_mask.cell if volume.tissue_mask else None,
        # The earlier steps count only through the slices that they have changed.
        "the choice of steps": [*map(asdict, plan.network_steps), other_fields],
    }


def _input_digests(plan: Plan, volume: Volume) -> list[str]:
    """Return a digest of each input slice and of all that the plan knows about it."""
    grid = plan.grid.z
    tissue = volume.tissue_mask
    missing = set(plan.missing)
    bounding_gaps = set(grid.bounding_slices) if isinstance(grid, SliceGrid) else set()
    transforms = _transform_digests(volume)
    denoiser = model_provenance(model_folder(plan.denoiser)).hash if plan.denoiser else None
    digests = []
    for z, pixels in enumerate(slice_digests(volume)):
        verdicts = {name: plan.verdict(name, z) for name in PER_SLICE_FIELDS}
        # Use the effective weight. A plan names the model's own denoiser as soon as any slice needs it, and
        # that must not change the digests of the other slices.
        verdicts["denoised"] = plan.denoised_weight(z)
        properties = {
            "pixels": pixels,
            "range": _range_limits(volume, z),
            "missing": z in missing,
            "bounds a gap": z in bounding_gaps,
            "position": plan.offsets[z] if plan.offsets else None,
            "transform": transforms.get(z),
            "tissue": tissue.cells[z // tissue.cell[0]] if tissue else None,
            "verdicts": verdicts,
            "denoiser": denoiser if plan.denoised_weight(z) else None,
        }
        digests.append(fingerprint(properties))
    return digests


def _range_limits(volume: Volume, z: int) -> list[float]:
    """Return the ends of all intensity ranges of a slice that a restoration uses."""
    intensity = volume.intensity
    if not intensity.matched:
        scaling = intensity.at(z)
        return [float(scaling.low), float(scaling.high)]
    steady = intensity.steady or intensity.matched
    return [side[z] for side in (*intensity.matched, *steady)]


def _transform_digests(volume: Volume) -> dict[int, str]:
    """Return a digest of the transform of each slice that was moved, from which its margins follow."""
    steps = volume.placement.all_steps
    if not (steps and steps[-1].alignment):
        return {}
    from emdiffuse.stores.transforms import unpack_transforms  # which loads OpenCV

    transforms = unpack_transforms(steps[-1].alignment, steps[-1].shape)
    digests = {}
    for z, (matrix, bend) in enumerate(zip(transforms.matrices, transforms.bends, strict=True)):
        if bend.any():
            digests[z] = fingerprint([matrix, bend])
        elif not np.array_equal(matrix, np.eye(3)):
            digests[z] = fingerprint(matrix)
    return digests
