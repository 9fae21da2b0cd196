"""The opening of the report: each stack from the side, its curves along z, and its findings."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.defects.evidence import foremost, key_of
from emdiffuse.acquisition.defects.findings import with_rest
from emdiffuse.config import Config, layout
from emdiffuse.config.tasks import TASKS
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation.findings import acquisition_facts, findings_of, tally
from emdiffuse.evaluation.report.captions import nature, restoration_name
from emdiffuse.evaluation.report.charts import depth_bands, depth_profile, depth_ticks
from emdiffuse.evaluation.report.excerpts import NOT_WRITABLE
from emdiffuse.evaluation.report.files import read_json
from emdiffuse.evaluation.report.pictures import encode_within, picture_bytes, to_gray
from emdiffuse.evaluation.report.portraits import Portrait, portrait_of, stacks_of
from emdiffuse.evaluation.report.side_views import fitted, restored_side_view, slice_centres
from emdiffuse.evaluation.report.slices import damaged_shares, measured_columns, slice_table
from emdiffuse.evaluation.verdict import capitalized
from emdiffuse.imaging.figures import display_range
from emdiffuse.runtime.files.atomic import write_atomically
from emdiffuse.runtime.files.outputs import require_free
from emdiffuse.stores.facts import VolumeFacts
from emdiffuse.stores.findings import Finding, slices_of
from emdiffuse.stores.volume import open_volume

SHOWN = 24
"""Most stacks with a section of their own; those with open findings take precedence."""
BUDGET, MOST_PER_STACK = 3_000_000, 1_200_000
"""Bytes of the pictures of all stacks, and of one."""
TEXT = 80_000
"""Most characters of the curves and the text of one stack."""
CURVES = {
    "Brightness": ("brightness",),
    "Noise": ("noise",),
    "Sharpness": ("sharpness",),
    "Movement": ("move", "shift"),
}
"""The columns of the table of slices that each chart shows."""
ASPECTS = (0.8, 8)
"""Ratios of width to height between which a side view has its true proportions and its curves are legible."""
Findings = dict[str, list[Finding]]


def reserved_characters(stacks: int) -> int:
    """Return the most characters that the sections of so many stacks take, with their pictures in Base64."""
    return min(stacks * MOST_PER_STACK, BUDGET) * 4 // 3 + min(stacks, SHOWN) * TEXT


def all_findings(config: Config, results: Path) -> Findings:
    """Return the findings of each stack, beginning with the stacks that have open ones."""
    by_dataset = {}
    for name in stacks_of(config):
        changes = []
        if portrait := portrait_of(results, name):
            header = portrait.header
            changes = [
                with_rest(each, header.shape[0], config.datasets[name].crop) for each in header.changes
            ]
        by_dataset[name] = findings_of(results, name, changes)
    ranks = {name: (not any(f.is_open for f in found), not found) for name, found in by_dataset.items()}
    return {name: by_dataset[name] for name in sorted(ranks, key=ranks.__getitem__)}


def stack_sections(
    config: Config, results: Path, findings: Findings, grids: Sequence[SliceGrid | ImageStack]
) -> list[dict[str, Any]]:
    """Write the table of each stack, and return the sections of the first ones.

    `grids` has an entry for each restoration.
    """
    sections: list[dict[str, Any]] = []
    for name in findings:
        stack = Stack(config, results, name, findings[name], grids)
        stack.write_table()
        if len(sections) < SHOWN:
            sections.append(stack.section(min(BUDGET // min(len(findings), SHOWN), MOST_PER_STACK)))
    return sections


class Stack:
    """A stack with one of its restorations: the first that fills gaps, or else the first."""

    def __init__(
        self,
        config: Config,
        results: Path,
        name: str,
        findings: list[Finding],
        grids: Sequence[SliceGrid | ImageStack],
    ) -> None:
        item = max(
            config.restorations_of(name), key=lambda it: TASKS[config.models[it.model].task].volumetric
        )
        self.name = name
        self.findings = findings
        self.model = restoration_name(config, item)
        self.nature = nature(config, [name])
        self.is_derived = config.datasets[name].derived
        self.grid = grids[config.restorations.index(item)]
        self.result = open_volume(layout.restored(results, name, item.label))
        self.table = layout.slice_table(results, name)
        self.facts = acquisition_facts(results, name) or VolumeFacts()
        self.quality = read_json(layout.alignment_quality(results, name)) or {}
        self.portrait = portrait_of(results, name)
        self.columns = {}
        if self.portrait:
            self.columns = measured_columns(self.portrait.curves, self.quality, self.result.placement)
            self.columns["damage"] = damaged_shares(findings, self.portrait.header.shape)

    def write_table(self) -> None:
        """Write the table of slices, unless the results are read-only or a user's file has its name."""
        text = slice_table(self.facts, self.columns, self.findings, slice_centres(self.grid))
        with suppress(*NOT_WRITABLE):
            require_free(self.table, overwrite=None)
            write_atomically(self.table, text)

    def section(self, budget: int) -> dict[str, Any]:
        """Return the values for the template, with pictures of at most `budget` bytes."""
        section: dict[str, Any] = {
            "name": self.name,
            "model": self.model,
            "nature": self.nature,
            "tally": tally(self.findings),
            "is_open": any(finding.is_open for finding in self.findings),
            "is_corrected": self.facts.corrected or self.facts.destriped or self.facts.evened,
            "has_missing": bool(self.facts.missing),
            "is_older": self.facts.findings is None and not self.is_derived,
            "alignment": self.quality.get("conclusion", "").replace("`", ""),
            "table": layout.slice_table(layout.RESULTS, self.name).as_posix(),
            "views": [],
        }
        if self.portrait:
            section["header"] = self.portrait.header
            section["views"] = encode_within(self._side_views(self.portrait), budget // 3)
            section |= self._proportions(self.portrait)
            section["ticks"] = depth_ticks(self.grid.slices, most=8 if section["aspect"] < 3 else 3)
            section["bands"] = depth_bands(slices_of(self.findings), self.grid.slices)
            section["curves"] = {
                title: depth_profile([self.columns[key] for key in keys]) for title, keys in CURVES.items()
            }
        section["findings"] = self._cards(budget - sum(map(picture_bytes, section["views"])))
        section["unlisted"] = len(self.findings) - len(section["findings"])
        return section

    def _proportions(self, portrait: Portrait) -> dict[str, float]:
        """Return the aspect ratio of the side views, and how much that stretches them along z."""
        first, last = portrait.header.columns
        depth, _, width = np.multiply(self.result.array.shape, self.result.voxel_size)
        true_aspect = width / depth * (last - first) / portrait.header.shape[2]
        aspect = np.clip(true_aspect, *ASPECTS)
        return {"aspect": aspect, "stretch": true_aspect / aspect}

    def _side_views(self, portrait: Portrait) -> list[NDArray[np.uint8]]:
        """Return the stack as acquired and as restored, with the same contrast."""
        header = portrait.header
        _, height, width = header.shape
        xs = [column / width for column in header.columns]
        restored = restored_side_view(self.result, self.grid, (header.row + 0.5) / height, xs)
        black, white = display_range(portrait.side)
        if white <= black:
            white = black + 1
        acquired = fitted(np.nan_to_num(portrait.side, nan=black))
        return [to_gray(plane, black, white) for plane in (acquired, restored)]

    def _cards(self, budget: int) -> list[dict[str, Any]]:
        """Return the text, the place on the z axis and the pictures of the foremost findings."""
        shown = foremost(self.findings)
        pictures = self.portrait.pictures if self.portrait else {}
        return [
            {
                "statement": capitalized(finding.statement),
                "treatment": finding.treatment,
                "advice": finding.advice(self.findings),
                "is_open": finding.is_open,
                "middle": round(50 * (finding.first + finding.last + 1) / self.grid.slices, 2),
                "pictures": encode_within(list(pictures.get(key_of(finding), ())), budget // len(shown)),
            }
            for finding in shown
        ]
