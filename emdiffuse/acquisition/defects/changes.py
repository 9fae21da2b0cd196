"""Find blurred, noisy and much brighter or darker slices from the cell statistics of a stack.

* A *cell* is a square of a slice. The *cell statistics* hold measures of each cell, such as its sharpness,
  brightness, contrast and *grain* (the standard deviation of its fine detail).
* A *region* is one cell, or in a very large stack a square of several cells.
* Each measure is followed along z, first for whole slices and then for each region.
* Tissue changes gradually, so a defect shows as an *episode*: a run of slices that begins with a jump of the
  measure, and ends when the measure is back within half of the jump threshold of its earlier level.
* Whole slices are also compared with the best slices of the stack, which reveals a slow drift.
* Tissue can imitate a loss of sharpness, so `focus` has to confirm it.
"""

import warnings
from collections.abc import Collection
from math import ceil, log, prod, sqrt
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.slice_numbers import consecutive_runs
from emdiffuse.core.boxes import intersect, shape_of
from emdiffuse.imaging.measures import CellMeasures
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.cells import CellStatistics
from emdiffuse.stores.findings import MAX_BRIDGED_SLICES, Finding, Region, affected_slices
from emdiffuse.stores.record import PART_SHAPE

Series = NDArray[np.floating[Any]]
SliceRun = tuple[int, int]
"""The first and the last slice of a run."""


class ChangeThresholds(NamedTuple):
    """The smallest changes of a measure that are reported.

    * whole: a jump in a whole slice.
    * part: a jump in one region of a slice.
    * gradual: a slow change relative to the best slices of the stack.
    """

    whole: float
    part: float
    gradual: float = np.inf


BLUR_THRESHOLDS = ChangeThresholds(whole=-log(0.72), part=-log(0.62), gradual=-log(0.6))
"""Thresholds on -log(sharpness): a whole slice is blurred if its sharpness drops to 0.72 of the level before.

In intact real stacks, single cells drop to 0.73. A Gaussian blur with a sigma of 2 pixels gives 0.5 to 0.65.
"""
NOISE_THRESHOLDS = ChangeThresholds(whole=log(1.5), part=log(2.3), gradual=log(3.0))
"""Thresholds on log(grain): a whole slice is noisy if its grain rises by half.

In intact real stacks, the grain of single cells jumps by factors of up to 2.1.
"""
BRIGHTNESS_THRESHOLDS = ChangeThresholds(whole=1.25, part=np.inf)
"""Thresholds on the brightness, in units of the median contrast. Only jumps of whole slices are reported.

Intact real stacks jump by up to 1.15.
"""
MIN_SCATTER_MULTIPLE = 6.0
"""Factor by which a change must also exceed the median difference of adjacent slices."""
SMALL_FIELD_PIXELS = 128**2
"""Area of a slice, in pixels, below which all thresholds are raised.

Small slices vary more: in intact ones of 64 x 64 pixels, the sharpness can drop to 0.57 of the level before.
"""
SMALL_FIELD_EXPONENT = 1 / 3
"""The thresholds grow with this power of `SMALL_FIELD_PIXELS` / area, which gives 1.6 for 64 x 64 pixels."""
SHARPNESS_OFFSET = 0.01
"""Added to the sharpness, so that its logarithm is finite even if it is 0."""
BASELINE_SLICES = 5
"""Number of slices whose median is the level before a jump. A series with fewer slices is not judged."""
BEST_PERCENTILE = 15
"""Percentile of a measure that represents the best slices of a stack."""
MIN_TISSUE_FRACTION = 0.3
"""Smallest fraction of a cell that must show tissue for the cell to be used."""
MAX_REGIONS = 2**22
"""Maximum number of regions in all slices together; cells are pooled to stay below it."""


def find_changes(record: CellStatistics, explained: Collection[int] = ()) -> list[Finding]:
    """Return the findings in a stack's cell statistics, skipping slices with a known defect (`explained`)."""
    with warnings.catch_warnings(action="ignore", category=RuntimeWarning):  # of regions without tissue
        regions = _RegionMeasures(record)
        measures = regions.measures
        if np.isfinite(measures.sharpness).any((1, 2)).sum() < BASELINE_SLICES:
            logger.info("the focus was not judged, because the slices are too few, too small or too noisy")
        findings = regions.findings(
            "blurred", -np.log(measures.sharpness + SHARPNESS_OFFSET), BLUR_THRESHOLDS, explained
        )

        # Slices that are blurred as a whole are not reported again for their noise or brightness.
        explained = {*explained, *affected_slices(finding for finding in findings if finding.region is None)}
        findings += regions.findings("noisy", np.log(measures.grain), NOISE_THRESHOLDS, explained)
        brightness = measures.brightness / np.nanmedian(measures.contrast)
        findings += regions.findings("brighter", brightness, BRIGHTNESS_THRESHOLDS, explained)
        findings += regions.findings("darker", -brightness, BRIGHTNESS_THRESHOLDS, explained)
    return findings


class _RegionMeasures:
    """The measures of a stack, averaged over regions.

    * grid: the grid of cells in a slice.
    * side: the side of a region, in cells.
    * measures: one array (z, row, column) for each measure, with NaN in regions without tissue.
    """

    def __init__(self, record: CellStatistics) -> None:
        self.grid = record.grid
        self.side = ceil(sqrt(prod(record.shape) / MAX_REGIONS))
        slices = range(record.shape[0])
        depth = PART_SHAPE[0]  # the number of slices whose statistics are stored together
        slabs = [self._pool_cells(record.read(slices[z : z + depth])) for z in slices[::depth]]
        self.measures = CellMeasures(*np.concatenate(slabs, axis=1))

    def _pool_cells(self, cells: CellMeasures) -> Series:
        """Average the cells with tissue over each region, and return an array (measure, z, row, column)."""
        values = np.where(cells.tissue >= MIN_TISSUE_FRACTION, cells, np.nan)
        rows, columns = (ceil(count / self.side) for count in self.grid.shape)
        margins = [(0, -count % self.side) for count in self.grid.shape]  # up to a multiple of `side`
        values = np.pad(values, [(0, 0), (0, 0), *margins], constant_values=np.nan)
        squares = values.reshape(*values.shape[:2], rows, self.side, columns, self.side)
        return np.asarray(np.nanmean(squares, axis=(3, 5)))

    def findings(
        self, kind: str, values: Series, limits: ChangeThresholds, skipped: Collection[int]
    ) -> list[Finding]:
        """Return the findings of one kind, wherever a measure is too high.

        * values: the measure, of shape (z, row, column).
        * skipped: the slices that are not judged.
        """
        # Subtract each region's median over z. Dividing by `leniency` is the same as raising the thresholds.
        slice_area = prod(shape_of(self.grid.field))
        leniency = max(SMALL_FIELD_PIXELS / slice_area, 1) ** SMALL_FIELD_EXPONENT
        values = (values - np.nanmedian(values, axis=0)) / leniency
        values[list(skipped)] = np.nan

        # Whole slices are judged by the median over their regions.
        whole_slice_runs = _elevated_runs(np.nanmedian(values, axis=(1, 2)), limits.whole, limits.gradual)
        findings = [Finding(kind=kind, first=first, last=last) for first, last in whole_slice_runs]
        if values[0].size == 1:
            return findings

        # The other slices are judged region by region. Brief and lasting changes are reported separately.
        values[list(affected_slices(findings))] = np.nan
        brief, lasting = np.zeros((2, *values.shape), np.bool_)
        range_along_z = np.nanmax(values, axis=0) - np.nanmin(values, axis=0)
        for row, column in np.argwhere(range_along_z > limits.part):
            for first, last in _elevated_runs(values[:, row, column], limits.part):
                marked = brief if last - first < MAX_BRIDGED_SLICES else lasting
                marked[first : last + 1, row, column] = True

        # Each run of slices with marked regions becomes one finding.
        for marked in (brief, lasting):
            marked_slices = np.flatnonzero(marked.any(axis=(1, 2))).tolist()
            for first, last in consecutive_runs(marked_slices):
                region = self._bounding_box(marked[first : last + 1].any(0))
                findings.append(Finding(kind=kind, first=first, last=last, region=region))
        return findings

    def _bounding_box(self, marked: NDArray[np.bool_]) -> Region:
        """Return the bounding box in pixels of the largest connected group of marked regions."""
        import cv2

        _, _, statistics, _ = cv2.connectedComponentsWithStats(marked.view(np.uint8))
        groups = statistics[1:]  # row 0 describes the background
        largest = groups[groups[:, cv2.CC_STAT_AREA].argmax()]
        left, top, width, height, _ = self.side * largest  # from regions to cells
        cells = (slice(top, top + height), slice(left, left + width))
        y, x = self.grid.pixels(intersect(cells, self.grid.whole))
        return y.start, y.stop, x.start, x.stop


def _elevated_runs(series: Series, jump: float, gradual: float = np.inf) -> list[SliceRun]:
    """Return the runs of slices in which a measure is too high. Slices with NaN do not interrupt a run.

    * series: the measure of each slice.
    * jump: the threshold for a sudden rise.
    * gradual: the threshold for a slow rise above the best slices.
    """
    zs = np.flatnonzero(np.isfinite(series))
    if len(zs) < BASELINE_SLICES:
        return []
    values = series[zs]
    median_step = float(np.quantile(np.abs(np.diff(values)), 0.5, method="lower"))
    min_change = MIN_SCATTER_MULTIPLE * median_step
    is_raised = _in_episodes(values, max(jump, min_change))

    # Gradual changes are found by hysteresis: a run above half of the threshold counts if more than
    # `MAX_BRIDGED_SLICES` of its slices exceed the full threshold. `excess` is in units of the threshold.
    excess = (values - np.percentile(values, BEST_PERCENTILE)) / max(gradual, min_change)
    for first, last in consecutive_runs(np.flatnonzero(excess > 1 / 2).tolist()):
        if np.sum(excess[first : last + 1] > 1) > MAX_BRIDGED_SLICES:
            is_raised[first : last + 1] = True
    return [
        (int(zs[first]), int(zs[last]))
        for first, last in consecutive_runs(np.flatnonzero(is_raised).tolist())
    ]


def _in_episodes(values: Series, jump: float) -> NDArray[np.bool_]:
    """Return which values lie in an upward episode, which begins with a rise of more than `jump`.

    Downward episodes are tracked too, because the return from one would otherwise be taken for a rise.
    """
    is_raised = np.zeros(len(values), np.bool_)
    is_usual = np.ones(len(values), np.bool_)  # outside all episodes, upward or downward
    initial_level = np.median(values[:BASELINE_SLICES])
    steps = np.abs(np.diff(values, prepend=initial_level))
    for start in np.flatnonzero(steps > jump / 2).tolist():
        # A large step starts an episode if it leads far from the level of the last usual values.
        baseline = values[:start][is_usual[:start]][-BASELINE_SLICES:]
        level = np.median(baseline) if len(baseline) > 1 else initial_level
        change = values[start] - level
        if abs(change) <= jump or not is_usual[start]:
            continue

        # The episode ends before the first value that is back near that level, or with the series.
        is_back = np.sign(change) * (values[start:] - level) < jump / 2
        stop = start + int(is_back.argmax()) if is_back.any() else len(values)
        episode = slice(start, stop)
        is_usual[episode] = False
        if change > 0:
            is_raised[episode] = True
        elif stop - start >= BASELINE_SLICES:
            # A long downward episode has a level of its own, from which values can rise in turn. The loop
            # skips jumps inside an episode, so this one is searched as a separate series.
            is_raised[episode] = _in_episodes(values[episode], jump)
    return is_raised
