"""Draw the *card* of each exported result, from which `handing_over` assembles its page and its index entry.

* A card shows one restoration, and holds no path, and no name or pixel of another dataset. That includes its
  ground truth and the training data of its models.
* It records a key of what it shows, so that it is drawn only once.
"""

from collections import Counter
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from emdiffuse.config import Config, layout
from emdiffuse.evaluation.report.gallery import gallery
from emdiffuse.evaluation.report.handing_over import export_key
from emdiffuse.evaluation.report.measured import describe_measured_slices
from emdiffuse.evaluation.report.opening import (
    FULL_SIZE,
    THUMBNAIL_QUALITIES,
    THUMBNAIL_SIZE,
    new_slice_pictures,
    opening_pictures,
)
from emdiffuse.evaluation.report.overview import RestorationRow
from emdiffuse.evaluation.report.rendering import render
from emdiffuse.evaluation.report.restorations import read_view
from emdiffuse.evaluation.report.specimens import OPENINGS_BYTES, Specimen
from emdiffuse.evaluation.report.stacks import MAX_STACK_BYTES, StackSection, telling_restoration
from emdiffuse.readers import open_source
from emdiffuse.readers.corrected import as_upright
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.runtime.progress import progress, silence_logging
from emdiffuse.stores.placement import VoxelGrid
from emdiffuse.stores.provenance import digest
from emdiffuse.writers.export_record import Export, export_of

MAX_PAGE_BYTES = 12_000_000
"""The bytes that all images of a folder share on their page."""


def draw_cards(config: Config, results: Path, specimens: Sequence[Specimen]) -> dict[RestorationRow, Export]:
    """Draw the card of each result whose export is finished, and return these exports."""
    sharing = Counter(dataset.part_of for dataset in config.datasets.values() if dataset.part_of)
    exports = {}
    for specimen in progress(specimens, len(specimens), "pages", "specimen"):
        budget = MAX_PAGE_BYTES // sharing.get(config.datasets[specimen.name].part_of or "", 1)
        for row in specimen.rows:
            export = export_of(config, results, row.item)
            made = row.procedure.facts.made
            if export and (made is None or made.hash == export.result_hash):
                _draw_card(config, results, specimen, row, export, budget)
                exports[row] = export
    return exports


def _draw_card(
    config: Config, results: Path, specimen: Specimen, row: RestorationRow, export: Export, budget: int
) -> None:
    """Draw the card of a restoration with pictures of at most `budget` bytes, unless it is up to date."""
    file = layout.page_card(results, row.name, row.item.label)
    table = ""
    if specimen.is_stack and export.measured:
        table = StackSection(config, results, telling_restoration(specimen.rows)).as_csv()
    words = [row.paragraph, row.verdict, row.kept_detail, row.warnings, specimen.remarks, table]
    key = digest(export_key(export), words, *row.findings)
    if json_or_empty(file).get("key") == key:
        return

    view = read_view(config, row, results, FULL_SIZE.width)
    is_stack = specimen.is_stack
    images = export.images
    opening = opening_pictures([view], is_stack, FULL_SIZE, min(budget, OPENINGS_BYTES))
    if opening["slice"] < len(images):
        opening["name"] = images[opening["slice"]].name
    shown = replace(
        specimen,
        name=config.datasets[row.name].part_of or row.name,
        rows=[row],
        opening=opening,
        thumbnails=opening_pictures([view], is_stack, THUMBNAIL_SIZE, OPENINGS_BYTES, THUMBNAIL_QUALITIES),
        stack=StackSection(config, results, row).section(MAX_STACK_BYTES) if is_stack else {},
    )
    values: dict[str, Any] = {"specimen": shown, "row": row, "export": export}
    page = render(
        "card",
        new_slice=new_slice_pictures(view, OPENINGS_BYTES),
        gallery=gallery(images, budget) if len(images) > 1 else [],
        grids={file: _read_grid(file) for file in export.files} if export.measured else {},
        table=Path(f"{layout.measured_name(row.name)}.csv") if table else None,
        measured_slices=describe_measured_slices(row.procedure),
        **values,
    )
    texts = {"page": page, "entry": render("entry", **values), "table": table}
    write_json(file, {"key": key, "export": export_key(export), **texts})


def _read_grid(file: Path) -> VoxelGrid | None:
    """Return the voxel size and the position that a file states, unless it cannot be read."""
    with suppress(EmdiffuseError), silence_logging(), closing(open_source(file)) as stored:
        source = as_upright(stored)
        return VoxelGrid(shape=source.shape, voxel_size=source.stated_size, origin=source.translation)
    return None
