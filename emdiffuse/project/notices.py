"""Warnings at the start of a run, about datasets that have no effect, and notes that are about to be sent."""

from collections.abc import Iterator
from pathlib import Path

from emdiffuse.project.completion import Project
from emdiffuse.runtime.wording import abbreviated_list, join_with_and
from emdiffuse.writers.sent_folders import published_columns

MAX_LISTED_NAMES = 5
"""Largest number of names in one notice."""


def startup_notices(project: Project, results: Path) -> Iterator[str]:
    """Yield the warnings with which a run of a project starts."""
    used = project.supporting_datasets() | {item.dataset for item in project.restorations}
    if unused := [name for name in project.datasets if name not in used]:
        names = abbreviated_list(unused, MAX_LISTED_NAMES)
        yield (
            f"Left out, as no restoration or model uses these datasets: {names}. Add them to the `datasets` "
            "of a model, or to `restorations`."
        )
    yield from column_notices(project, results)


def column_notices(project: Project, results: Path) -> Iterator[str]:
    """Yield a warning if the pages are about to show columns of the sheet for the first time."""
    published = published_columns(results)
    if columns := [f"'{column}'" for column in project.published_notes if column not in published]:
        yield (
            f"The pages that are handed over will show {join_with_and(columns)}. To keep a column to "
            "yourself, put # before its heading."
        )
