"""Compare a finished restoration of a stack with its measured slices; `checks.section` has the verdict.

* The stack is divided into *slabs* of consecutive slices, and the field into *windows*. In a large stack,
  only some windows of each slab are compared, and the windows take turns. No slice is skipped.
* Missing slices, padding, data bars and whatever lies outside a tissue mask are left out.
* In a project, the outcome is saved beside the plan, so that it outlasts the store of the input.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice, pairwise, product
from math import ceil, prod
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.defects.evidence import save_arrays
from emdiffuse.config import layout
from emdiffuse.core.boxes import Box, shape_of
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation.checks.section import RestoredSection, worst_section
from emdiffuse.evaluation.findings import saved_comparison
from emdiffuse.evaluation.verdict import format_percent
from emdiffuse.imaging.kept_detail import Detail
from emdiffuse.imaging.resampling import block_means
from emdiffuse.models.importing import shipped_version
from emdiffuse.restoration.planning.plan import Plan
from emdiffuse.restoration.planning.probes import ProbeWindow
from emdiffuse.runtime.errors import EmdiffuseError, OutputError, StoreError
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.array import SHARD_SHAPE, Array
from emdiffuse.stores.tissue import TissueMask
from emdiffuse.stores.volume import Volume, open_volume

SLAB_DEPTH, WINDOW_SIDE, _ = SHARD_SHAPE
"""Depth of a slab in slices of the result, and side of a window in measured pixels."""
FULLY_COMPARED_PIXELS = 2**26
"""Number of measured pixels up to which all are compared, which takes a few seconds."""
MIN_COMPARED_FRACTION = 1 / 256
"""Fraction of the windows that is compared even in the largest stacks."""
MAX_TRIES = 16
"""Number of windows that may be read for each one that is wanted, because some show only padding."""
PICTURE_SIDE = 192
"""Side of the pictures of the worst region, in pixels."""


class ResultComparison(NamedTuple):
    """What a restoration has kept of its measured slices.

    * kept, explained: the fractions of each slice's detail that are kept and that can be noise, or NaN.
    * wiped: the slices that have lost more than noise can explain.
    * pictures: (2, y, x), the worst region as it was measured and in the result.
    * worst: a clause on that region.
    * warning: the loss and its remedy, or nothing.
    """

    kept: NDArray[np.float64]
    explained: NDArray[np.float64]
    wiped: NDArray[np.int64]
    pictures: NDArray[np.float32]
    worst: str
    warning: str

    def log(self, name: str) -> None:
        """Warn of a loss, or say that there is none."""
        if self.warning:
            logger.warning("%s: %s", name, self.warning)
        else:
            kept = format_percent(min(np.nanmin(self.kept), 1))
            announce("%s: each slice keeps at least %s of its fine detail, noise included", name, kept)

    def as_json(self) -> dict[str, Any]:
        """Return a summary as JSON data."""
        return {
            "least_kept": round(float(np.nanmin(self.kept)), 3),
            "wiped": self.wiped.tolist(),
            "worst_region": self.worst,
            "warning": self.warning,
        }


def compare_result(plan: Plan) -> ResultComparison | None:
    """Compare the result of a plan with its input; None if that is no stack, or has too little tissue."""
    if plan.slices < 2 or (plan.facts.kind == "images" and plan.single_images):
        return None
    volume = open_volume(plan.input)
    sums = np.zeros((plan.slices, len(Detail._fields)))
    wiped = set()
    worst = None
    for section in _sections(plan, volume):
        sums[section.window.z] += section.whole
        if section.is_smoothed:
            wiped.add(section.window.z)
        worst = worst_section([worst or section, section])
    if worst is None:
        return None

    warning = ""
    if wiped:
        loss = volume.facts.with_file_names(worst.describe_loss(wiped))
        warning = f"{loss}. {worst.remedy(plan.sampler, plan.grid.z.thick, _model_version(plan))}"
    slices = Detail(*sums.T)
    shown = worst.around_worst_region(PICTURE_SIDE)
    pictures = np.array([shown.measured, shown.restored], np.float32)
    pictures[:, np.isnan(shown.restored)] = np.nan  # outside a mask, neither is shown
    return ResultComparison(
        slices.kept,
        slices.explained,
        np.array(sorted(wiped), int),
        pictures,
        worst.describe_worst_region(),
        warning,
    )


def load_or_compare(plan: Plan) -> ResultComparison | None:
    """Return the comparison of a project's result, and save it; None also if a store is no longer whole."""
    if saved := saved_comparison(plan.restored):
        *arrays, worst, warning = (saved[name] for name in ResultComparison._fields)
        return ResultComparison._make([*arrays, str(worst), str(warning)])
    comparison = None
    with suppress(StoreError, OutputError, OSError):  # the results may also be read-only
        if open_volume(plan.input).made.hash == plan.source.hash and (comparison := compare_result(plan)):
            save_arrays(layout.comparison(plan.restored), {"hash": plan.hash, **comparison._asdict()})
    return comparison


def _model_version(plan: Plan) -> str | None:
    """Return the version of a shipped model, unless its folder is gone."""
    with suppress(EmdiffuseError):
        return shipped_version(plan.model)
    return None


def _sections(plan: Plan, volume: Volume) -> Iterator[RestoredSection]:
    """Yield sections of every slice that can be compared."""
    result = Array(plan.finest_level)
    mask = TissueMask.load(plan.tissue_file, plan.tissue) if plan.tissue else None
    windows: list[Box] = list(product(*map(_window_sides, volume.valid)))
    np.random.default_rng(0).shuffle(windows)
    fraction = max(
        FULLY_COMPARED_PIXELS / (plan.slices * prod(shape_of(volume.valid))), MIN_COMPARED_FRACTION
    )
    count = min(ceil(fraction * len(windows)), len(windows))

    depth = ceil(SLAB_DEPTH / plan.factor / plan.scale**2)
    for number, start in enumerate(range(0, plan.slices, depth)):
        slab = slice(start, min(start + depth, plan.slices))
        first = number * count % len(windows)
        boxes = ((slab, *window) for window in windows[first:] + windows[:first])
        marked = (box for box in boxes if mask is None or mask.cells[mask.overlapping_cells(box)].any())
        blocks = (_sections_in(box, plan, volume, result, mask) for box in islice(marked, MAX_TRIES * count))
        for block in islice(filter(None, blocks), count):
            yield from block


def _window_sides(side: slice) -> list[slice]:
    """Divide the rows or columns into windows; a narrow remainder joins the last one."""
    starts = range(side.start, max(side.stop - WINDOW_SIDE // 2, side.start + 1), WINDOW_SIDE)
    return [slice(start, stop) for start, stop in pairwise([*starts, side.stop])]


def _sections_in(
    box: Box, plan: Plan, volume: Volume, result: Array, mask: TissueMask | None
) -> list[RestoredSection]:
    """Return those sections of a box of the input that can be compared."""
    slab, y, x = box
    slices = range(slab.start, slab.stop)
    enlarged = [slice(side.start * plan.scale, side.stop * plan.scale) for side in (y, x)]
    averages = _slice_averages(result, plan.grid.z, slices, enlarged)
    sections = []
    for z, measured, average in zip(slices, volume.array[box], averages, strict=True):
        if z not in plan.missing:
            window = ProbeWindow(z, y, x)
            restored = block_means(average, plan.scale) if plan.scale > 1 else average
            if mask:
                restored = np.where(_marked_pixels(mask, window), restored, np.nan)
            sections.append(RestoredSection(window, measured, restored))
    return [section for section in sections if section.cells]


def _slice_averages(
    result: Array, grid: SliceGrid | ImageStack, slices: range, window: Iterable[slice]
) -> Iterator[NDArray[Any]]:
    """Yield a window of the result, averaged over the thickness of each of some measured slices."""
    if isinstance(grid, ImageStack):
        yield from result[slice(slices.start, slices.stop), *window]
        return
    spans = [grid.integration_weights(z) for z in slices]
    start = spans[0][0]
    voxels = result[slice(start, max(first + len(weights) for first, weights in spans)), *window]
    for first, weights in spans:
        yield np.tensordot(np.float32(weights), voxels[first - start :][: len(weights)], 1)


def _marked_pixels(mask: TissueMask, window: ProbeWindow) -> NDArray[np.bool_]:
    """Return which pixels (y, x) of a window lie within a tissue mask."""
    depth, height, width = mask.cell
    return mask.cells[window.z // depth][np.ix_(np.r_[window.y] // height, np.r_[window.x] // width)]
