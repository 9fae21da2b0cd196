"""Judge whether a result has kept the detail of a measured slice, from which it should differ only by noise.

A result with thinner slices is first averaged over the thickness of the measured one. `imaging.kept_detail`
gives the *unexplained* loss, which is that beyond the noise. It is judged in a whole *section*, a window of
up to a few hundred pixels, and in each small *region* of it.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from math import floor, inf
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Sampler
from emdiffuse.config.shipped import version_names
from emdiffuse.config.slice_numbers import describe_slices
from emdiffuse.core.boxes import slice_around
from emdiffuse.core.former_names import FormerName
from emdiffuse.evaluation.verdict import format_percent
from emdiffuse.imaging.kept_detail import CELL_SIDE, Detail, compare_detail
from emdiffuse.restoration.planning.probes import ProbeWindow

REGION_SIDE = 96
"""Side of a region, in pixels."""
MAX_SECTION_LOSS = 0.05
"""Largest unexplained loss in a section. Sound results of real stacks reach 0.02, and wiped ones 0.2."""
MAX_REGION_LOSS = 0.3
"""Largest unexplained loss in a region. Sound results of real stacks reach 0.2, and wiped ones 0.4."""


@dataclass(frozen=True)
class RestoredSection:
    """A window of a slice (y, x), as it was measured and in the result; NaN is not compared."""

    window: ProbeWindow
    measured: NDArray[Any]
    restored: NDArray[Any]

    @cached_property
    def cells(self) -> Detail | None:
        """The detail in each cell, unless the window holds too little to compare."""
        return compare_detail(self.measured, self.restored)

    @cached_property
    def whole(self) -> Detail:
        """The detail of the whole window."""
        return self.cells.total() if self.cells else Detail(power=1.0, lost=0.0, noise=0.0)

    @cached_property
    def worst_region(self) -> tuple[Detail, tuple[int, int]]:
        """The detail of the region with the largest unexplained loss, and its central pixel in the window."""
        regions = self.cells and self.cells.in_squares(REGION_SIDE // CELL_SIDE)
        if not regions or not regions.power.any():
            return self.whole, (self.measured.shape[0] // 2, self.measured.shape[1] // 2)
        row, column = np.unravel_index(np.nanargmax(regions.unexplained), regions.power.shape)
        y, x = (int(index) * CELL_SIDE + REGION_SIDE // 2 for index in (row, column))
        return Detail(*(float(values[row, column]) for values in regions)), (y, x)

    @property
    def severity(self) -> float:
        """The largest unexplained loss, relative to its limit."""
        if self.cells is None:
            return -inf
        region, _ = self.worst_region
        return float(max(self.whole.unexplained / MAX_SECTION_LOSS, region.unexplained / MAX_REGION_LOSS))

    @property
    def is_smoothed(self) -> bool:
        """Whether the result has lost more detail than noise can explain."""
        return self.severity > 1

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

    def describe_worst_region(self) -> str:
        """Return a clause on where the most detail is lost, and how much."""
        region, (y, x) = self.worst_region
        window = self.window
        return (
            f"around x = {window.x.start + x} and y = {window.y.start + y} in slice {window.z}, the result "
            f"keeps {format_percent(region.kept)} of the fine detail, of which at most "
            f"{format_percent(region.explained)} is noise"
        )

    def describe_loss(self, slices: Iterable[int]) -> str:
        """Return a clause on the loss in some slices, of which this section is the worst."""
        named = describe_slices(sorted(set(slices)))
        return f"more was removed from {named} than noise can explain: {self.describe_worst_region()}"

    def remedy(self, sampler: Sampler, is_thick: bool, version: str | None) -> str:
        """Return how to keep what this section has lost; a shipped model has a `version`."""
        if is_thick and not sampler.consistent:
            advice = "To keep all that was measured, with its noise, use `sampler.consistent: true`."
        elif sampler.even:
            advice = "To keep the measured slices, use `sampler.even: false`."
        else:
            strength = floor(20 * sampler.strength * self._safe_fraction()) / 20
            advice = f"To keep more, with some of the noise, use `sampler.strength: {strength:g}`."
        newest, *_ = version_names(version.partition("@")[0]) if version else [None]
        return advice if version == newest else f"Try the newer model {newest}. {advice}"

    def _safe_fraction(self) -> float:
        """Return the fraction of the present loss that is well within the limits."""
        region, _ = self.worst_region
        fractions = [
            (detail.explained + MAX_SECTION_LOSS / 2) / max(1 - detail.kept, MAX_SECTION_LOSS)
            for detail in (self.whole, region)
        ]
        return float(min(fractions))

    denoised = FormerName("restored")


def worst_section(sections: Iterable[RestoredSection]) -> RestoredSection:
    """Return the section with the largest unexplained loss."""
    return max(sections, key=lambda section: section.severity)
