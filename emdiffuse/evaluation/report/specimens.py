"""The specimens of the report, each with its restorations and its pictures.

Every specimen has a row with thumbnails. The first ones also have a *section*, and the first restorations in
these have *details*. Each kind of picture has its own budget of bytes, which keeps the report below 15 MB.
"""

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from emdiffuse.config import Config, layout
from emdiffuse.evaluation.report.files import read_json
from emdiffuse.evaluation.report.methods import methods_paragraph, procedure_from_view
from emdiffuse.evaluation.report.opening import (
    FULL_SIZE,
    THUMBNAIL_QUALITIES,
    THUMBNAIL_SIZE,
    opening_pictures,
)
from emdiffuse.evaluation.report.overview import RestorationRow, urgent_first
from emdiffuse.evaluation.report.restorations import details_of, load_view
from emdiffuse.evaluation.report.settings import describe_differences
from emdiffuse.evaluation.report.stacks import MAX_STACK_BYTES, StackSection, telling_restoration
from emdiffuse.runtime.progress import progress
from emdiffuse.runtime.wording import join_with_and

MAX_SECTIONS = 24
"""Maximum number of specimens with a section."""
MAX_DETAILED = 12
"""Maximum number of restorations with details."""
THUMBNAILS_BYTES = 1_500_000
OPENINGS_BYTES = 1_500_000
STACKS_BYTES = 2_000_000
DETAILS_BYTES = 4_000_000


@dataclass
class Specimen:
    """A dataset with its restorations.

    * differences: for each restoration, the settings that set it apart from the others.
    * remarks: sentences on its raw data, apart from the findings in single slices.
    * thumbnails, opening: see `opening_pictures`; only a specimen with a section has the latter.
    * stack: see `StackSection.section`.
    """

    name: str
    rows: list[RestorationRow]
    is_stack: bool
    differences: list[str]
    remarks: list[str] = field(default_factory=list)
    thumbnails: dict[str, Any] = field(default_factory=dict)
    opening: dict[str, Any] = field(default_factory=dict)
    stack: dict[str, Any] = field(default_factory=dict)


def show_specimens(
    config: Config, results: Path, rows: Sequence[RestorationRow], stacks: Collection[str]
) -> list[Specimen]:
    """Return the specimens of some restorations, the most urgent first, and write the tables of `stacks`."""
    specimens = _group_by_specimen(config, rows, stacks)
    with_section = specimens[:MAX_SECTIONS]
    detailed = [row for specimen in with_section for row in specimen.rows][:MAX_DETAILED]
    for position, specimen in enumerate(progress(specimens, len(specimens), "pictures", "specimen")):
        has_section = position < MAX_SECTIONS
        side = (FULL_SIZE if has_section else THUMBNAIL_SIZE).width
        views = [load_view(config, row, results, side, with_sample=row in detailed) for row in specimen.rows]
        for row, view in zip(specimen.rows, views, strict=True):
            row.procedure = procedure_from_view(config, row.item, view)
            row.paragraph = methods_paragraph(results, row)
            if row in detailed:
                row.details = details_of(config, row, results, view, DETAILS_BYTES // len(detailed))
        specimen.remarks = _remarks_on_raw_data(results, specimen.rows[0])

        is_stack = specimen.is_stack
        budget = THUMBNAILS_BYTES // len(specimens)
        specimen.thumbnails = opening_pictures(views, is_stack, THUMBNAIL_SIZE, budget, THUMBNAIL_QUALITIES)
        if has_section:
            budget = OPENINGS_BYTES // len(with_section)
            specimen.opening = opening_pictures(views, is_stack, FULL_SIZE, budget)
        if is_stack:
            stack = StackSection(config, results, telling_restoration(specimen.rows))
            stack.write_table()
            if has_section:
                specimen.stack = stack.section(min(STACKS_BYTES // len(with_section), MAX_STACK_BYTES))
    return specimens


def _group_by_specimen(
    config: Config, rows: Sequence[RestorationRow], stacks: Collection[str]
) -> list[Specimen]:
    variants = defaultdict(list)
    for row in rows:
        variants[row.name].append(row)
    specimens = []
    for name in dict.fromkeys(row.name for row in urgent_first(rows)):
        differences = describe_differences(config, [row.item for row in variants[name]])
        specimens.append(Specimen(name, variants[name], name in stacks, differences))
    return specimens


def _remarks_on_raw_data(results: Path, row: RestorationRow) -> list[str]:
    """Return sentences on stripes and similar artefacts, and on a slice spacing that looks wrong."""
    remarks = []
    source = row.procedure.source
    has_warnings = source.warnings is not None  # they say what is still wrong; earlier releases stored none
    if source.artefacts and (source.destriped or not has_warnings):
        kinds = join_with_and([artefact.kind for artefact in source.artefacts])
        treatment = "Stripes were removed" if source.destriped else "This was not corrected"
        remarks.append(f"The raw data have {kinds}. {treatment}.")
    quality = read_json(layout.alignment_quality(results, row.name)) or {}
    if (doubt := quality.get("doubt")) and doubt not in (source.warnings or ()):
        remarks.append(f"Check the voxel size, because {doubt}.")
    return remarks
