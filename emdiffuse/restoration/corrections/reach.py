"""Find the blended voxels that a box of the output depends on.

*Blended* voxels are the weighted sum of the network's tiles, before any correction. *Real* slices were
measured, and *generated* ones lie between them. Three settings of the sampler need voxels beyond the box:

* `even` replaces each real slice by the mean of the generated slices on either side of it, or extrapolates it
  at the ends of the volume. Real slices keep the noise of the microscope, which would otherwise show as rows
  of dots in planes along z.
* `consistent`, in full or in part, makes the output slices average to the thick real slice that covers them.
  The residual (measurement minus average) is spread over that thick slice and the two beside it. Its
  fine detail (`measured_detail`) also depends on the pixels around it.
* `smooth_uncertainty` filters the uncertainty within each slice.
"""

from emdiffuse.core.boxes import Box, expand
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.restoration.corrections.consistency import affected_output_slices
from emdiffuse.restoration.plans.plan import Plan

EVEN_RADIUS = 2
"""Slices on each side that a real slice may be interpolated from."""
UNCERTAINTY_SIGMA = 8
"""Standard deviation, in pixels, of the Gaussian that smooths the variance of the samples."""
UNCERTAINTY_RADIUS = 24
"""Distance in pixels at which that Gaussian is cut off."""
DETAIL_RADIUS = 19
"""Distance in pixels over which `measured_detail` filters a residual."""


def required_box(plan: Plan, box: Box) -> Box:
    """Return the box (z, y, x) of blended voxels from which a box of the outputs is assembled."""
    grid = plan.grid.z
    sampler = plan.sampler
    zs = box[0]
    if sampler.even:
        zs = with_even_neighbours(grid, zs)
    if plan.has_consistency:
        zs = with_thick_slices(grid, zs)
    margin = UNCERTAINTY_RADIUS if sampler.smooths_map else 0
    if plan.returned_detail:
        margin = max(margin, DETAIL_RADIUS)
    return (zs, *expand(box[1:], margin, plan.shape[1:]))


def even_weights(grid: SliceGrid | ImageStack, z: int) -> dict[int, float]:
    """Return the weights of the generated slices that replace an output slice; empty if it is kept."""
    if grid.real(z) is None:
        return {}
    weights = {z - 1: 0.5, z + 1: 0.5}
    if z == 0:  # at the ends, extrapolate linearly
        weights = {1: 2.0, 2: -1.0}
    elif z == grid.length - 1:
        weights = {z - 1: 2.0, z - 2: -1.0}
    if any(not 0 <= other < grid.length or grid.real(other) is not None for other in weights):
        return {}
    return weights


def with_even_neighbours(grid: SliceGrid | ImageStack, zs: slice) -> slice:
    """Extend a range of output slices by those from which its real slices are interpolated."""
    needed = [other for z in (zs.start, zs.stop - 1) for other in (z, *even_weights(grid, z))]
    return slice(min(needed), max(needed) + 1)


def contributing_thick_slices(grid: SliceGrid, zs: slice) -> list[int]:
    """Return the trusted real slices whose residual reaches a range of output slices."""
    # The real slices that cover the range, and their neighbours.
    candidates = range(
        max(grid.preceding_slice(zs.start - 1) - 1, 0), min(grid.preceding_slice(zs.stop) + 2, grid.slices)
    )
    affected = {z: affected_output_slices(grid, z) for z in candidates if z not in grid.missing}
    return [z for z, span in affected.items() if span.start < zs.stop and zs.start < span.stop]


def with_thick_slices(grid: SliceGrid | ImageStack, zs: slice) -> slice:
    """Extend a range of output slices to the whole thickness of its `contributing_thick_slices`."""
    assert isinstance(grid, SliceGrid)
    windows = [grid.integration_weights(z) for z in contributing_thick_slices(grid, zs)]
    ends = [end for first, weights in windows for end in (first, first + len(weights))]
    return slice(min([zs.start, *ends]), max([zs.stop, *ends]))
