"""The page that is handed over with an exported result.

* A page shows one restoration, and holds no path, and no name or pixel of another dataset. That includes its
  ground truth and the training data of its models.
* It records a key of what it shows, so that it is drawn only once, and a checksum, so that it is kept if
  someone has edited it.
"""

from dataclasses import replace
from pathlib import Path

from emdiffuse.config import Config, layout
from emdiffuse.evaluation.report.opening import FULL_SIZE, opening_pictures
from emdiffuse.evaluation.report.overview import RestorationRow
from emdiffuse.evaluation.report.rendering import render
from emdiffuse.evaluation.report.restorations import read_view
from emdiffuse.evaluation.report.specimens import OPENINGS_BYTES, Specimen
from emdiffuse.evaluation.report.stacks import MAX_STACK_BYTES, StackSection
from emdiffuse.runtime.files.atomic import atomic_file
from emdiffuse.runtime.files.manifest import CHECKSUM_PLACEHOLDER, Manifest, write_checksums
from emdiffuse.stores.provenance import digest


def write_page(config: Config, results: Path, specimen: Specimen, row: RestorationRow, file: Path) -> None:
    """Write the page of a restoration beside its exported `file`, unless that page is up to date."""
    page = layout.specimen_page(results, row.item.file_name)
    made = row.procedure.facts.made
    words = [file.name, row.paragraph, row.verdict, row.kept_detail, row.warnings, specimen.remarks]
    key = f"page-of:{digest(made.hash if made else None, words, *row.findings)}"
    if Manifest(page).history == key:
        return

    view = read_view(config, row, results, FULL_SIZE.width)
    shown = replace(
        specimen,
        rows=[row],
        opening=opening_pictures([view], specimen.is_stack, FULL_SIZE, OPENINGS_BYTES),
        stack=StackSection(config, results, row).section(MAX_STACK_BYTES) if specimen.is_stack else {},
    )
    history = CHECKSUM_PLACEHOLDER + key
    text = render("specimen", title=row.name, history=history, specimen=shown, file=file.name)
    with atomic_file(page) as temporary:
        temporary.write_bytes(text.encode(errors="backslashreplace"))
        write_checksums(temporary)
