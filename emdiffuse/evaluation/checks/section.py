"""Judge whether a result has kept the detail of a measured slice, from which it should differ only by noise.

A result with thinner slices is first averaged over the thickness of the measured one. `imaging.kept_detail`
gives the *unexplained* loss, which is that beyond the noise. It is judged in a whole *section*, a window of
up to a few hundred pixels, and in each small *region* of it. `erased_patch` looks for smaller losses.

In noisy slices, that allows almost any loss. Where the adjacent slices show the same tissue, the loss of this
*shared* detail is therefore judged too. A section cannot be judged if a blur would pass both tests, and the
result keeps as little detail as that blur.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from functools import cached_property
from math import floor, inf
from typing import Any

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from emdiffuse.config import Sampler
from emdiffuse.config.slice_numbers import describe_slices
from emdiffuse.core.boxes import slice_around
from emdiffuse.evaluation.checks.erased_patch import MAX_KEPT_IN_FOG, ErasedPatch, find_erased_patch
from emdiffuse.evaluation.verdict import format_percent
from emdiffuse.imaging.kept_detail import CELL_SIDE, ComparedSlice, Detail, SharedDetail
from emdiffuse.restoration.planning.probes import ProbeWindow

REGION_SIDE = 96
"""Side of a region, in pixels."""
MAX_SECTION_LOSS = 0.05
"""Largest unexplained loss in a section. Sound results of real stacks reach 0.02, and wiped ones 0.2."""
MAX_REGION_LOSS = 0.3
"""Largest unexplained loss in a region. Sound results of real stacks reach 0.2, and wiped ones 0.4."""
MIN_SHARED = 0.1
"""Fraction of its detail that a slice must share. Block faces share 0.3, and TEM sections next to none."""
MAX_SHARED_LOSS = 0.25
"""Largest loss of shared detail. Sound results of real stacks reach 0.15, and the test blur 0.35 or more."""
STANDARD_ERRORS = 4
"""Margin by which that loss must be exceeded, since a large stack has thousands of sections."""
PATCH_MARGIN = 0.9
"""Fraction of the loss at which a patch would still count as erased, to which a remedy reduces it."""
TEST_BLUR = 2
"""Sigma of the Gaussian, in pixels, that must be noticed before a section counts as judged."""
MAX_KEPT_BY_BLUR = 0.6
"""Fraction of the detail that rules this Gaussian out. It keeps 0.3 to 0.55 in real, noisy slices."""
MAX_SHARED_KEPT_BY_BLUR = 0.8
"""The same for the shared detail, of which it keeps up to 0.7."""


@dataclass
class RestoredSection:
    """A window of a slice (y, x), as it was measured and in the result; NaN is not compared.

    * adjacent: the mean of the measured slices beside it, if they are known.
    * cells: the detail in each cell, unless the window holds too little to compare.
    * shared: the detail that the adjacent slices show too, unless there is too little of it.
    * patch: a patch of dense tissue that was erased.
    """

    window: ProbeWindow
    measured: NDArray[Any]
    restored: NDArray[Any]
    adjacent: NDArray[Any] | None = None
    cells: Detail | None = field(init=False)
    shared: SharedDetail | None = field(init=False, default=None)
    patch: ErasedPatch | None = field(init=False, default=None)

    def __post_init__(self) -> None:
        compared = ComparedSlice(self.measured, self.restored)
        self.cells = compared.detail()
        if self.cells is None:
            return
        self.patch = find_erased_patch(self.measured, self.cells)
        if self.adjacent is not None:
            shared = compared.shared_with(self.adjacent)
            if shared.power.sum() > MIN_SHARED * self.whole.power:
                self.shared = shared

    @cached_property
    def whole(self) -> Detail:
        """The detail of the whole window."""
        return self.cells.total() if self.cells else Detail(power=1.0, lost=0.0, noise=0.0)

    @property
    def worst_region(self) -> tuple[Detail, tuple[int, int]]:
        """The detail of the worst region or patch, and its central pixel in the window."""
        if patch := self._decisive_patch:
            return patch.detail, patch.centre
        return self._most_unexplained_region

    @property
    def _decisive_patch(self) -> ErasedPatch | None:
        """The erased patch, unless there is a wider loss."""
        return self.patch if max(self._unexplained_severity, self._shared_severity) <= 1 else None

    @cached_property
    def _most_unexplained_region(self) -> tuple[Detail, tuple[int, int]]:
        """The detail of the region with the largest unexplained loss, and its central pixel in the window."""
        regions = self.cells and self.cells.in_squares(REGION_SIDE // CELL_SIDE)
        if not regions or not regions.power.any():
            return self.whole, (self.measured.shape[0] // 2, self.measured.shape[1] // 2)
        row, column = np.unravel_index(np.nanargmax(regions.unexplained), regions.power.shape)
        y, x = (int(index) * CELL_SIDE + REGION_SIDE // 2 for index in (row, column))
        return Detail(*(float(values[row, column]) for values in regions)), (y, x)

    @property
    def severity(self) -> float:
        """The largest loss, relative to its limit."""
        if patch := self._decisive_patch:
            return float((1 - patch.detail.kept) / (1 - MAX_KEPT_IN_FOG))
        return max(self._unexplained_severity, self._shared_severity)

    @property
    def _unexplained_severity(self) -> float:
        if self.cells is None:
            return -inf
        region, _ = self._most_unexplained_region
        return float(max(self.whole.unexplained / MAX_SECTION_LOSS, region.unexplained / MAX_REGION_LOSS))

    @property
    def _shared_severity(self) -> float:
        if self.shared is None:
            return -inf
        # Where noise dominates, even the best filter of a single slice must weaken the tissue with it.
        allowed = max(MAX_SHARED_LOSS, self.whole.explained / 2)
        return self.shared.evidence_of_loss(allowed) / STANDARD_ERRORS

    @property
    def is_smoothed(self) -> bool:
        """Whether the result has lost more detail than noise can explain."""
        return self.severity > 1

    @property
    def is_judged(self) -> bool:
        """Whether a blur is ruled out, or a loss was noticed, or a blur would have been."""
        if self.cells is None:
            return False
        if self._keeps_more_than_blur or self.is_smoothed:
            return True
        blurred = _blur(self.measured, TEST_BLUR)
        blurred[np.isnan(self.restored)] = np.nan
        return replace(self, restored=blurred).is_smoothed

    @property
    def _keeps_more_than_blur(self) -> bool:
        if self.shared:
            return self.shared.kept > MAX_SHARED_KEPT_BY_BLUR
        return bool(self.whole.kept > MAX_KEPT_BY_BLUR)

    @property
    def kept(self) -> float:
        """Fraction of the detail that the result keeps in the worst region."""
        region, _ = self.worst_region
        return float(region.kept)

    def around_worst_region(self, side: int) -> RestoredSection:
        """Return a part of at most `side` pixels a side."""
        _, centre = self.worst_region
        y, x = (
            slice_around(middle, side, slice(0, length))
            for middle, length in zip(centre, self.measured.shape, strict=True)
        )
        return RestoredSection(self.window.part(y, x), self.measured[y, x], self.restored[y, x])

    def describe_worst_region(self, names_slice: bool = True) -> str:
        """Return a clause on where the most detail is lost, and how much."""
        region, (y, x) = self.worst_region
        window = self.window
        place = f"around x = {window.x.start + x} and y = {window.y.start + y}"
        if names_slice:
            place += f" in slice {window.z}"
        if patch := self._decisive_patch:
            kept, around = (format_percent(np.clip(each, 0, 1)) for each in (region.kept, patch.kept_around))
            return f"{place}, a patch keeps {kept} of its fine detail, and the tissue around it {around}"
        if self.shared and self._unexplained_severity <= 1 < self._shared_severity:
            kept = format_percent(max(self.shared.kept, 0))
            return f"{place}, the result keeps {kept} of the fine detail that the adjacent slices show too"
        return (
            f"{place}, the result keeps {format_percent(region.kept)} of the fine detail, of which at most "
            f"{format_percent(region.explained)} is noise"
        )

    def describe_loss(self, slices: Iterable[int], names_slice: bool = True) -> str:
        """Return a clause on the loss in some slices, of which this section is the worst."""
        named = describe_slices(sorted(set(slices))) if names_slice else "the image"
        cause = "evenly spread noise" if self._decisive_patch else "noise"
        worst = self.describe_worst_region(names_slice)
        return f"more was removed from {named} than {cause} can explain: {worst}"

    def remedy(self, sampler: Sampler, is_thick: bool) -> str:
        """Return how to keep what this section has lost."""
        if is_thick and not sampler.consistent:
            advice = "To keep all that was measured, with its noise, use `sampler.consistent: true`."
        elif sampler.even:
            advice = "To keep the measured slices, use `sampler.even: false`."
        else:
            strength = floor(20 * sampler.strength * self._safe_fraction()) / 20
            advice = f"To keep more, with some of the noise, use `sampler.strength: {strength:g}`."
        return advice

    def _safe_fraction(self) -> float:
        """Return the fraction of the present loss that is well within the limits."""
        region, _ = self.worst_region
        fractions = [
            (detail.explained + MAX_SECTION_LOSS / 2) / max(1 - detail.kept, MAX_SECTION_LOSS)
            for detail in (self.whole, region)
        ]
        if self.patch:
            fractions.append((1 - MAX_KEPT_IN_FOG) / (1 - self.patch.detail.kept) * PATCH_MARGIN)
        if self.shared and self._shared_severity > 1:
            fractions.append(MAX_SHARED_LOSS / 2 / (1 - self.shared.kept))
        return float(min(fractions))


def worst_section(sections: Iterable[RestoredSection]) -> RestoredSection:
    """Return the section whose loss is largest, relative to its limit."""
    return max(sections, key=lambda section: section.severity)


def _blur(image: NDArray[Any], sigma: float) -> NDArray[np.float32]:
    """Apply a Gaussian filter with NumPy, so that the job that compares need not load OpenCV or SciPy."""
    radius = round(4 * sigma)
    taps = np.exp(-0.5 * (np.arange(-radius, radius + 1, dtype=np.float32) / sigma) ** 2)
    blurred = np.pad(image.astype(np.float32), radius, "reflect")
    for _ in range(2):  # each pass filters along the first axis, and transposes the image
        blurred = (sliding_window_view(blurred, len(taps), axis=0) @ (taps / taps.sum())).T.copy()
    return blurred
