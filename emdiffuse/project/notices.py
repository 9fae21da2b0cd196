"""Warnings at the start of a run, about datasets that have no effect."""

from collections.abc import Iterator

from emdiffuse.project.completion import Project
from emdiffuse.runtime.wording import abbreviated_list

MAX_LISTED_NAMES = 5
"""Largest number of names in one notice."""


def startup_notices(project: Project) -> Iterator[str]:
    """Yield the warnings with which a run of a project starts."""
    used = project.supporting_datasets() | {item.dataset for item in project.restorations}
    if unused := [name for name in project.datasets if name not in used]:
        names = abbreviated_list(unused, MAX_LISTED_NAMES)
        yield (
            f"Left out, as no restoration or model uses these datasets: {names}. Add them to the `datasets` "
            "of a model, or to `restorations`."
        )
