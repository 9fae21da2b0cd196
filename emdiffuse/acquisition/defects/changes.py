"""Find blurred, noisy and much brighter or darker slices from the cell statistics of a stack.

* Each measure is followed along z, for whole slices and then for each of their regions.
* Tissue changes gradually, so an *episode* begins with a jump. It lasts until the measure is halfway back.
* Only whole slices are also judged against the best of the stack, which reveals a focus that drifts away.
"""

from __future__ import annotations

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


class ChangeThresholds(NamedTuple):
    """The smallest changes of a measure that are reported.

    * whole: a jump in a whole slice.
    * part: a jump in one region of a slice.
    * gradual: a slow change relative to the best slices of the stack.
    """

    whole: float
    part: float
    gradual: float = np.inf


# Intact real stacks jump to 0.73 of their sharpness in one cell, to 2.1 times their
# grain, and by 1.15 contrasts. A blur with sigma = 2 pixels leaves 0.5 to 0.65 of the sharpness.
BLUR_THRESHOLDS = ChangeThresholds(-log(0.72), -log(0.62), -log(0.6))
NOISE_THRESHOLDS = ChangeThresholds(log(2.0), log(2.3), log(3.0))
BRIGHTNESS_THRESHOLDS = ChangeThresholds(1.25, np.inf)
MIN_SCATTER_MULTIPLE = 6.0
"""Factor by which a change must also exceed the median difference of adjacent slices."""
SMALL_FIELD_PIXELS = 128**2
"""Pixels below which the limits grow. Intact fields of 64 x 64 jump to 0.57 of their sharpness."""
BASELINE_SLICES = 5
"""Number of slices that set the level before a jump, and the fewest that are judged."""
BEST_PERCENTILE = 15
"""Percentile of a measure that represents the best slices of a stack."""
MIN_TISSUE_FRACTION = 0.3
"""Fraction of tissue from which a cell is judged."""
MAX_REGIONS = 2**22
"""Maximum number of regions in all slices together; cells are pooled to stay below it."""


def find_changes(record: CellStatistics, explained: Collection[int] = ()) -> list[Finding]:
    """Return the findings in the cell statistics of a stack, skipping the slices listed in `explained`."""
    with warnings.catch_warnings(action="ignore", category=RuntimeWarning):  # of regions without tissue
        regions = _RegionMeasures(record)
        measures = regions.measures
        if np.isfinite(measures.sharpness).any((1, 2)).sum() < BASELINE_SLICES:
            logger.info("the focus was not judged, because the slices are too few, too small or too noisy")
        findings = regions.findings("blurred", -np.log(measures.sharpness + 0.01), BLUR_THRESHOLDS, explained)
        explained = {*explained, *affected_slices(finding for finding in findings if finding.region is None)}
        findings += regions.findings("noisy", np.log(measures.grain), NOISE_THRESHOLDS, explained)
        brightness = measures.brightness / np.nanmedian(measures.contrast)
        findings += regions.findings("brighter", brightness, BRIGHTNESS_THRESHOLDS, explained)
        findings += regions.findings("darker", -brightness, BRIGHTNESS_THRESHOLDS, explained)
    return findings


class _RegionMeasures:
    """The `measures` (z, row, column) of the tissue, in squares of `side` cells."""

    def __init__(self, record: CellStatistics) -> None:
        self.grid = record.grid
        self.side = ceil(sqrt(prod(record.shape) / MAX_REGIONS))
        slices = range(record.shape[0])
        slabs = [
            self._pool_cells(record.read(slices[z : z + PART_SHAPE[0]])) for z in slices[:: PART_SHAPE[0]]
        ]
        self.measures = CellMeasures(*np.concatenate(slabs, 1))

    def _pool_cells(self, cells: CellMeasures) -> Series:
        values = np.where(cells.tissue >= MIN_TISSUE_FRACTION, cells, np.nan)
        rows, columns = (ceil(count / self.side) for count in self.grid.shape)
        margins = [(0, -count % self.side) for count in self.grid.shape]
        values = np.pad(values, [(0, 0), (0, 0), *margins], constant_values=np.nan)
        squares = values.reshape(*values.shape[:2], rows, self.side, columns, self.side)
        return np.asarray(np.nanmean(squares, (3, 5)))

    def findings(
        self, kind: str, values: Series, limits: ChangeThresholds, skipped: Collection[int]
    ) -> list[Finding]:
        """Return the findings of one kind, wherever a measure is too high.

        * values: the measure, of shape (z, row, column).
        * skipped: the slices that are not judged.
        """
        leniency = max(SMALL_FIELD_PIXELS / prod(shape_of(self.grid.field)), 1) ** (1 / 3)
        values = (values - np.nanmedian(values, 0)) / leniency
        values[list(skipped)] = np.nan
        whole_slice_runs = _elevated_runs(np.nanmedian(values, (1, 2)), limits.whole, limits.gradual)
        findings = [Finding(kind=kind, first=first, last=last) for first, last in whole_slice_runs]
        if values[0].size == 1:
            return findings

        # The other slices are judged region by region. Brief and lasting changes are reported separately.
        values[list(affected_slices(findings))] = np.nan
        brief, lasting = np.zeros((2, *values.shape), np.bool_)
        for row, column in np.argwhere(np.nanmax(values, 0) - np.nanmin(values, 0) > limits.part):
            for first, last in _elevated_runs(values[:, row, column], limits.part):
                marked = brief if last - first < MAX_BRIDGED_SLICES else lasting
                marked[first : last + 1, row, column] = True
        for marked in (brief, lasting):
            for first, last in consecutive_runs(np.flatnonzero(marked.any((1, 2))).tolist()):
                region = self._bounding_box(marked[first : last + 1].any(0))
                findings.append(Finding(kind=kind, first=first, last=last, region=region))
        return findings

    def _bounding_box(self, marked: NDArray[np.bool_]) -> Region:
        """Return the bounding box in pixels of the largest connected group of marked regions."""
        import cv2

        groups = cv2.connectedComponentsWithStats(marked.view(np.uint8))[2][1:]
        left, top, width, height, _ = self.side * groups[groups[:, cv2.CC_STAT_AREA].argmax()]
        cells = (slice(top, top + height), slice(left, left + width))
        y, x = self.grid.pixels(intersect(cells, self.grid.whole))
        return y.start, y.stop, x.start, x.stop


def _elevated_runs(series: Series, jump: float, gradual: float = np.inf) -> list[SliceRun]:
    """Return the first and last slice of each run in which a series is too high; NaN does not end a run."""
    zs = np.flatnonzero(np.isfinite(series))
    if len(zs) < BASELINE_SLICES:
        return []
    values = series[zs]
    scatter = MIN_SCATTER_MULTIPLE * float(np.quantile(np.abs(np.diff(values)), 0.5, method="lower"))
    is_raised = _in_episodes(values, max(jump, scatter))

    # A gradual change counts if it lasts, and extends to where it is half as large.
    excess = (values - np.percentile(values, BEST_PERCENTILE)) / max(gradual, scatter)
    for first, last in consecutive_runs(np.flatnonzero(excess > 1 / 2).tolist()):
        if np.sum(excess[first : last + 1] > 1) > MAX_BRIDGED_SLICES:
            is_raised[first : last + 1] = True
    return [
        (int(zs[first]), int(zs[last]))
        for first, last in consecutive_runs(np.flatnonzero(is_raised).tolist())
    ]


def _in_episodes(values: Series, jump: float) -> NDArray[np.bool_]:
    """Return which values lie in an episode above the level before it.

    Episodes below that level are followed too, or the return from one would count as a rise.
    """
    is_raised = np.zeros(len(values), np.bool_)
    is_usual = np.ones(len(values), np.bool_)
    initial = np.median(values[:BASELINE_SLICES])
    for start in np.flatnonzero(np.abs(np.diff(values, prepend=initial)) > jump / 2).tolist():
        before = values[:start][is_usual[:start]][-BASELINE_SLICES:]
        level = np.median(before) if len(before) > 1 else initial
        change = values[start] - level
        if abs(change) <= jump or not is_usual[start]:
            continue
        is_back = np.sign(change) * (values[start:] - level) < jump / 2
        episode = slice(start, start + int(np.append(is_back, True).argmax()))
        is_usual[episode] = False
        if change > 0:
            is_raised[episode] = True
        elif len(values[episode]) >= BASELINE_SLICES:
            is_raised[episode] = _in_episodes(values[episode], jump)
    return is_raised
