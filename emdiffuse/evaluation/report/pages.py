"""The pages that are handed over with exported results, and the index of each group.

* A page shows one restoration, and holds no path, and no name or pixel of another dataset. That includes its
  ground truth and the training data of its models. An index shows the datasets of one group.
* Each records a key of what it shows, so that it is drawn only once, and a checksum, so that it is kept if
  someone has edited it.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from emdiffuse.config import Config, layout
from emdiffuse.evaluation.report.measured import describe_measured_slices
from emdiffuse.evaluation.report.opening import FULL_SIZE, opening_pictures
from emdiffuse.evaluation.report.overview import RestorationRow
from emdiffuse.evaluation.report.rendering import render
from emdiffuse.evaluation.report.restorations import read_view
from emdiffuse.evaluation.report.specimens import OPENINGS_BYTES, Specimen
from emdiffuse.evaluation.report.stacks import MAX_STACK_BYTES, StackSection, telling_restoration
from emdiffuse.readers import open_source
from emdiffuse.readers.corrected import as_upright
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.atomic import atomic_file, write_bytes
from emdiffuse.runtime.files.manifest import CHECKSUM_PLACEHOLDER, Manifest, write_checksums
from emdiffuse.runtime.files.moving import move_aside
from emdiffuse.runtime.progress import progress, silence_logging
from emdiffuse.stores.placement import VoxelGrid
from emdiffuse.stores.provenance import digest
from emdiffuse.writers.export_record import PAGE_MARK, Export, export_of


@dataclass
class Delivery:
    """What is handed over of one restoration; `notes` are the user's texts on its specimen."""

    specimen: Specimen
    row: RestorationRow
    export: Export
    group: str | None
    notes: Mapping[str, str]


def write_pages(config: Config, results: Path, specimens: Sequence[Specimen]) -> list[Delivery]:
    """Write the page and the table of each exported result, and the index of each group."""
    order = {name: position for position, name in enumerate(config.datasets)}
    ordered = sorted(specimens, key=lambda specimen: order[specimen.name])
    deliveries = []
    groups = defaultdict(list)
    for specimen in progress(ordered, len(ordered), "pages", "specimen"):
        dataset = config.datasets[specimen.name]
        variants = [
            Delivery(specimen, row, export_of(config, results, row.item), dataset.group, dataset.notes)
            for row in specimen.rows
        ]
        for delivery in variants:
            _write_page(config, results, delivery)
        if table := next(filter(None, (delivery.export.table for delivery in variants)), None):
            _write_table(table, StackSection(config, results, telling_restoration(specimen.rows)).as_csv())
        if dataset.group:
            groups[dataset.group].append(variants)
        deliveries += variants
    for group, members in groups.items():
        key = PAGE_MARK + digest(render("index", title=group, specimens=members))
        index = layout.index_page(results, group)
        if Manifest(index).history != key:
            _save(index, "index", key, title=group, specimens=members)
    return deliveries


def _write_page(config: Config, results: Path, delivery: Delivery) -> None:
    """Write the page of a restoration beside its export, unless that page is up to date."""
    specimen = delivery.specimen
    row = delivery.row
    export = delivery.export
    made = row.procedure.facts.made
    about = [[file.name for file in export.files], bool(delivery.group), delivery.notes]
    words = [about, row.paragraph, row.verdict, row.kept_detail, row.warnings, specimen.remarks]
    key = PAGE_MARK + digest(made.hash if made else None, words, *row.findings)
    if Manifest(export.page).history == key:
        return

    view = read_view(config, row, results, FULL_SIZE.width)
    opening = opening_pictures([view], specimen.is_stack, FULL_SIZE, OPENINGS_BYTES)
    if opening["slice"] < len(export.images):
        opening["name"] = export.images[opening["slice"]].name
    shown = replace(
        specimen,
        rows=[row],
        opening=opening,
        stack=StackSection(config, results, row).section(MAX_STACK_BYTES) if specimen.is_stack else {},
    )
    _save(
        export.page,
        "specimen",
        key,
        title=row.name,
        specimen=shown,
        delivery=delivery,
        grids={file: _read_grid(file) for file in export.files} if export.measured else {},
        measured_slices=describe_measured_slices(row.procedure),
    )


def _read_grid(file: Path) -> VoxelGrid | None:
    """Return the voxel size and the position that a file states, unless it cannot be read."""
    with suppress(EmdiffuseError), silence_logging(), closing(open_source(file)) as stored:
        source = as_upright(stored)
        return VoxelGrid(shape=source.shape, voxel_size=source.stated_size, origin=source.translation)
    return None


def _save(page: Path, template: str, key: str, **values: object) -> None:
    text = render(template, history=CHECKSUM_PLACEHOLDER + key, **values)
    with atomic_file(page) as temporary:
        temporary.write_bytes(text.encode(errors="backslashreplace"))
        write_checksums(temporary)


def _write_table(table: Path, text: str) -> None:
    """Write a table. It has no checksum, so one that differs may have been edited, and is kept."""
    content = text.encode(errors="backslashreplace")
    if table.exists() and table.read_bytes() != content:
        move_aside(table)
    if not table.exists():
        write_bytes(table, content)
