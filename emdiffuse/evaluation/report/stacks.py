"""A whole stack from the side, with its curves along z and its findings.

A *finding* is a defect in some slices; it is *open* if it reaches the result. The *portrait* of a stack holds
its saved side view, its per-slice measures and the pictures of its findings; see `portraits`.
"""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.defects.evidence import main_findings, picture_key
from emdiffuse.acquisition.defects.findings import with_suggested_crop
from emdiffuse.config import Config, layout
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.findings import acquisition_metadata, dataset_findings
from emdiffuse.evaluation.report.charts import depth_bands, depth_profile, depth_ticks
from emdiffuse.evaluation.report.excerpts import WRITE_ERRORS
from emdiffuse.evaluation.report.files import read_json
from emdiffuse.evaluation.report.overview import RestorationRow
from emdiffuse.evaluation.report.pictures import (
    display_limits,
    encode_webp_within_budget,
    picture_bytes,
    to_gray,
)
from emdiffuse.evaluation.report.portraits import (
    PortraitHeader,
    StackPortrait,
    load_or_make_portrait,
    stack_datasets,
)
from emdiffuse.evaluation.report.side_views import limit_height, restored_side_view, slice_centres
from emdiffuse.evaluation.report.slices import damaged_fractions, measured_columns, slice_table
from emdiffuse.evaluation.verdict import capitalise_first
from emdiffuse.runtime.files.atomic import write_atomically
from emdiffuse.runtime.files.outputs import require_replaceable_file
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.findings import Finding, affected_slices
from emdiffuse.stores.volume import open_volume

MAX_STACK_BYTES = 1_200_000
"""Maximum size of the pictures of one stack, in bytes."""
CHART_COLUMNS = {
    "Brightness": ("brightness",),
    "Noise": ("noise",),
    "Sharpness": ("sharpness",),
    "Movement": ("move", "shift"),
    "Detail kept": ("kept_detail", "least_expected"),
}
"""The columns of the table of slices that each chart shows."""
ASPECT_RATIO_LIMITS = (0.8, 8)
"""Limits of a side view's width over its height; beyond them it is stretched, to keep its curves legible."""
SHALLOW_ASPECT_RATIO = 2.5
"""Ratio of width to depth from which each side view gets the width of the page."""
FindingsByDataset = dict[str, list[Finding]]


def all_findings(config: Config, results: Path) -> FindingsByDataset:
    """Return the findings of each stack."""
    by_dataset = {}
    for name in stack_datasets(config):
        changes = []
        if portrait := load_or_make_portrait(results, name):
            header = portrait.header
            changes = [
                with_suggested_crop(change, header.shape[0], config.datasets[name].crop)
                for change in header.changes
            ]
        by_dataset[name] = dataset_findings(results, name, changes)
    return by_dataset


def telling_restoration(rows: Sequence[RestorationRow]) -> RestorationRow:
    """Return the restoration to show with a stack: one that erased detail, or else one that fills gaps."""
    return max(rows, key=lambda row: (bool(row.loss), isinstance(row.procedure.grid, SliceGrid)))


class StackSection:
    """The report's section on a stack, which is shown with one of its restorations."""

    def __init__(self, config: Config, results: Path, row: RestorationRow) -> None:
        name = row.name
        self.row = row
        self.findings = row.findings
        self.is_derived = config.datasets[name].derived
        self.grid = row.procedure.grid
        self.result = open_volume(layout.restored_store(results, name, row.item.label))
        self.table = layout.slice_table(results, name)
        self.metadata = acquisition_metadata(results, name) or VolumeMetadata()
        self.quality = read_json(layout.alignment_quality(results, name)) or {}
        self.portrait = load_or_make_portrait(results, name)
        self.columns = {}
        if self.portrait:
            self.columns = measured_columns(self.portrait.curves, self.quality, self.result.placement)
            self.columns["damage"] = damaged_fractions(self.findings, self.portrait.header.shape)
        unmeasured = np.full(self.grid.slices, np.nan)
        comparison = row.comparison
        self.columns["kept_detail"] = 100 * comparison.kept if comparison else unmeasured
        self.columns["least_expected"] = 100 * (1 - comparison.explained) if comparison else unmeasured

    def as_csv(self) -> str:
        """Return the table of slices."""
        return slice_table(self.metadata, self.columns, self.findings, slice_centres(self.grid))

    def write_table(self) -> None:
        """Write the table of slices, unless the results are read-only or a user's file has its name."""
        with suppress(*WRITE_ERRORS):
            require_replaceable_file(self.table)
            write_atomically(self.table, self.as_csv())

    def section(self, budget: int) -> dict[str, Any]:
        """Return the values for the template, with pictures of at most `budget` bytes."""
        metadata = self.metadata
        section: dict[str, Any] = {
            "row": self.row,
            "slices": self.grid.slices,
            "is_corrected": metadata.corrected or metadata.destriped or metadata.evened,
            "has_missing": bool(metadata.missing),
            "is_older": metadata.findings is None and not self.is_derived,
            "alignment": self.quality.get("conclusion", "").replace("`", ""),
            "table": layout.slice_table(layout.RESULTS, self.row.name).as_posix(),
        }
        marked = affected_slices(self.findings)
        if comparison := self.row.comparison:
            marked.update(comparison.wiped.tolist())
            limits = display_limits(comparison.pictures[0])
            pictures = [to_gray(np.nan_to_num(image), *limits) for image in comparison.pictures]
            section["worst_region"] = encode_webp_within_budget(pictures, budget // 4)
            budget -= sum(picture_bytes(picture) for picture in section["worst_region"])
        if portrait := self.portrait:
            # The side views may take a third of the budget, and the findings take the rest.
            views = encode_webp_within_budget(self._side_views(portrait), budget // 3)
            budget -= sum(picture_bytes(view) for view in views)
            true_aspect = self._true_aspect(portrait.header)
            aspect = np.clip(true_aspect, *ASPECT_RATIO_LIMITS)
            curves = {
                title: depth_profile([self.columns[key] for key in keys])
                for title, keys in CHART_COLUMNS.items()
            }
            section |= {
                "header": portrait.header,
                "views": views,
                "aspect": aspect,
                "is_shallow": true_aspect >= SHALLOW_ASPECT_RATIO,
                "stretch": true_aspect / aspect,
                "ticks": depth_ticks(self.grid.slices, max_ticks=8 if aspect < SHALLOW_ASPECT_RATIO else 4),
                "bands": depth_bands(marked, self.grid.slices),
                "curves": curves,
            }
        cards = self._finding_cards(budget)
        return section | {"findings": cards, "unlisted": len(self.findings) - len(cards)}

    def _true_aspect(self, header: PortraitHeader) -> float:
        """Return the ratio of width to depth of the tissue in the side views."""
        first, last = header.columns
        depth, _, width = np.multiply(self.result.array.shape, self.result.voxel_size)
        return float(width / depth * (last - first) / header.shape[2])

    def _side_views(self, portrait: StackPortrait) -> list[NDArray[np.uint8]]:
        """Return the stack as acquired and as restored, with the same contrast."""
        header = portrait.header
        _, height, width = header.shape
        # The result may have other pixels, so its plane is chosen by fractions of the height and the width.
        y_fraction = (header.row + 0.5) / height
        x_fractions = [column / width for column in header.columns]
        restored = restored_side_view(self.result, self.grid, y_fraction, x_fractions)
        black, white = display_limits(portrait.side)
        acquired = limit_height(np.nan_to_num(portrait.side, nan=black))
        return [to_gray(plane, black, white) for plane in (acquired, restored)]

    def _finding_cards(self, budget: int) -> list[dict[str, Any]]:
        """Return the text, the position along z and the pictures of the most important findings."""
        shown = main_findings(self.findings)
        pictures = self.portrait.pictures if self.portrait else {}
        return [
            {
                "statement": capitalise_first(finding.statement),
                "treatment": finding.treatment,
                "advice": finding.advice(self.findings),
                "is_open": finding.is_open,
                # The centre of the finding's slices, in percent of the depth.
                "middle": round(50 * (finding.first + finding.last + 1) / self.grid.slices, 2),
                "pictures": encode_webp_within_budget(
                    list(pictures.get(picture_key(finding), ())), budget // len(shown)
                ),
            }
            for finding in shown
        ]
