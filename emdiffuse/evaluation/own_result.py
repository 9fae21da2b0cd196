"""Compare a finished restoration with its measured slices or images; `checks.section` has the verdict.

* The stack is divided into *slabs* of consecutive slices, and the field into *windows*. In a large stack,
  only some windows of each slab are compared, and the windows take turns. No slice is skipped.
* Missing slices, padding, data bars and whatever lies outside a tissue mask are left out.
* In a project, the outcome is saved beside the plan, so that it outlasts the store of the input.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from itertools import islice, pairwise, product
from math import ceil, prod
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.defects.evidence import save_arrays
from emdiffuse.config import layout
from emdiffuse.core.boxes import Box, shape_of
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation.checks.section import TEST_BLUR, RestoredSection, worst_section
from emdiffuse.evaluation.earlier_forms import complete_comparison
from emdiffuse.evaluation.findings import saved_comparison
from emdiffuse.evaluation.verdict import format_percent
from emdiffuse.imaging.kept_detail import Detail
from emdiffuse.imaging.resampling import block_means
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.restoration.planning.probes import ProbeWindow
from emdiffuse.restoration.plans.plan import Plan
from emdiffuse.runtime.errors import OutputError, StoreError
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.threads import map_in_threads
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
    * unjudged: the slices that have lost so much that either noise or a blur could be the cause.
    * fraction: the part of each slice that was compared; NaN if it was not recorded.
    """

    kept: NDArray[np.float64]
    explained: NDArray[np.float64]
    wiped: NDArray[np.int64]
    pictures: NDArray[np.float32]
    worst: str
    warning: str
    unjudged: NDArray[np.int64]
    fraction: float

    @property
    def is_doubtful(self) -> bool:
        """Whether any slice may be blurred."""
        return len(self.unjudged) > 0

    @property
    def verdict(self) -> str:
        """The outcome in words, if there is no warning."""
        if self.is_doubtful:
            verdict = (
                f"the result could not be judged in {len(self.unjudged)} of {len(self.kept)} slices, which "
                f"are too noisy, too small or too densely textured: even a blur of {TEST_BLUR} pixels would "
                f"pass. There it keeps at least {_least(self.kept[self.unjudged])} of the fine detail, noise "
                "included; compare it with the raw data by eye."
            )
        else:
            verdict = (
                "no slice was smoothed much more than its noise explains. Each keeps at least "
                f"{_least(self.kept)} of its fine detail, noise included."
            )
        return f"{verdict} {self.extent}".rstrip()

    @property
    def extent(self) -> str:
        """A sentence on the part that was compared, unless that is all."""
        if self.fraction < 1:
            return f"Only {100 * self.fraction:.2g} % of each slice was compared."
        return ""

    def log(self, name: str, is_stack: bool = True) -> None:
        """Warn of a loss, or say what the comparison of a stack has shown.

        Without adjacent slices, a noisy image can rarely be judged, so images report only a loss.
        """
        if self.warning:
            logger.warning("%s: %s", name, f"{self.warning} {self.extent}".rstrip())
        elif is_stack and self.is_doubtful:
            logger.warning("%s: %s", name, self.verdict)
        elif is_stack:
            announce("%s: %s", name, self.verdict)

    def as_json(self) -> dict[str, Any]:
        """Return a summary as JSON data."""
        return {
            "least_kept": round(float(np.nanmin(self.kept)), 3),
            "wiped": self.wiped.tolist(),
            "worst_region": self.worst,
            "warning": self.warning,
            "unjudged": self.unjudged.tolist(),
            "compared_fraction": None if np.isnan(self.fraction) else self.fraction,
        }


def _least(fractions: NDArray[np.float64]) -> str:
    return format_percent(np.clip(np.nanmin(fractions), 0, 1))


def compare_result(plan: Plan) -> ResultComparison | None:
    """Compare the stored result of a plan with its input; None if that has too little tissue."""
    mask = TissueMask.load(plan.tissue_file, plan.tissue) if plan.tissue else None
    return compare_voxels(plan, replace(open_volume(plan.input), tissue_mask=mask), Array(plan.finest_level))


def compare_voxels(plan: Plan, volume: Volume, result: Voxels) -> ResultComparison | None:
    """Compare the result of a plan with its input `volume`, within the tissue mask of that."""
    windows: list[Box] = list(product(*map(_window_sides, volume.valid)))
    np.random.default_rng(0).shuffle(windows)
    count = _compared_count(len(windows), plan.slices * prod(shape_of(volume.valid)))
    sums = np.zeros((plan.slices, len(Detail._fields)))
    judged_power = np.zeros(plan.slices)
    wiped = set()
    worst = None
    sections = _sections(plan, volume, result, windows, count)
    for section, is_judged in map_in_threads(lambda section: (section, section.is_judged), sections):
        sums[section.window.z] += section.whole
        if is_judged:
            judged_power[section.window.z] += section.whole.power
        if section.is_smoothed:
            wiped.add(section.window.z)
        worst = worst_section([worst or section, section])
    if worst is None:
        return None

    warning = ""
    if wiped:
        loss = volume.facts.with_file_names(worst.describe_loss(wiped, names_slice=plan.slices > 1))
        warning = f"{loss}. {worst.remedy(plan.sampler, plan.grid.z.thick)}"
    slices = Detail(*sums.T)
    unjudged = np.flatnonzero(judged_power < slices.power / 2)  # some windows may show only resin
    shown = worst.around_worst_region(PICTURE_SIDE)
    pictures = np.array([shown.measured, shown.restored], np.float32)
    pictures[:, np.isnan(shown.restored)] = np.nan  # outside a mask, neither is shown
    return ResultComparison(
        slices.kept,
        slices.explained,
        np.array(sorted(wiped), int),
        pictures,
        worst.describe_worst_region(names_slice=plan.slices > 1),
        warning,
        unjudged,
        fraction=count / len(windows),
    )


def load_or_compare(plan: Plan) -> ResultComparison | None:
    """Return the comparison of a project's result, and save it; None also if a store is no longer whole."""
    if saved := saved_comparison(plan.restored):
        saved = complete_comparison(saved)
        values = (saved[name] for name in ResultComparison._fields)
        return ResultComparison._make(value if value.ndim else value.item() for value in values)
    comparison = None
    with suppress(StoreError, OutputError, OSError):  # the results may also be read-only
        is_current = open_volume(plan.input).made.hash == plan.source.hash
        if is_current and (comparison := compare_result(plan)):
            save_arrays(layout.comparison(plan.restored), {"hash": plan.hash, **comparison._asdict()})
    return comparison


def restores_stack(plan: Plan) -> bool:
    """Return whether the input of a plan consists of consecutive slices, rather than of images."""
    if plan.slices < 2:
        return False
    if plan.facts.kind == "volume" or not plan.single_images:
        return True
    with suppress(StoreError):
        return open_volume(plan.input).facts.findings is not None  # only consecutive slices are examined
    return False


def _compared_count(window_count: int, pixels: int) -> int:
    """Return how many of its windows are compared in each slice, if the stack has so many `pixels`."""
    fraction = max(FULLY_COMPARED_PIXELS / pixels, MIN_COMPARED_FRACTION)
    return min(ceil(fraction * window_count), window_count)


def _sections(
    plan: Plan, volume: Volume, result: Voxels, windows: list[Box], count: int
) -> Iterator[RestoredSection]:
    """Yield sections in `count` of the `windows` of every slice that can be compared."""
    mask = volume.tissue_mask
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
    box: Box, plan: Plan, volume: Volume, result: Voxels, mask: TissueMask | None
) -> list[RestoredSection]:
    """Return those sections of a box of the input that can be compared."""
    slab, y, x = box
    slices = range(slab.start, slab.stop)
    enlarged = [slice(side.start * plan.scale, side.stop * plan.scale) for side in (y, x)]
    averages = _slice_averages(result, plan.grid.z, slices, enlarged)
    around = range(plan.slices)[max(slab.start - 1, 0) : slab.stop + 1]
    images = volume.array[slice(around.start, around.stop), y, x]
    measured = {z: image for z, image in zip(around, images, strict=True) if z not in plan.missing}

    def compare(numbered: tuple[int, NDArray[Any]]) -> RestoredSection:
        z, average = numbered
        window = ProbeWindow(z, y, x)
        restored = block_means(average, plan.scale) if plan.scale > 1 else average
        if mask:
            restored = np.where(_marked_pixels(mask, window), restored, np.nan)
        return RestoredSection(window, measured[z], restored, _adjacent(measured, z))

    present = ((z, average) for z, average in zip(slices, averages, strict=True) if z in measured)
    return [section for section in map_in_threads(compare, present) if section.cells]


def _adjacent(measured: dict[int, NDArray[Any]], z: int) -> NDArray[Any] | None:
    """Return the mean of the slices beside one, without any copy of it, which would share its noise."""
    beside = [measured[other] for other in (z - 1, z + 1) if other in measured]
    others = [image for image in beside if not np.array_equal(image, measured[z])]
    return np.add(others[0], others[-1], dtype=np.float32) / 2 if others else None


def _slice_averages(
    result: Voxels, grid: SliceGrid | ImageStack, slices: range, window: Iterable[slice]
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
