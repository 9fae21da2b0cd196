"""Protect the results of earlier versions in the folder of a workflow run."""

from pathlib import Path
from typing import Any

from emdiffuse.config import layout
from emdiffuse.runtime.errors import ConfigError, StoreError
from emdiffuse.runtime.files.links import link_file
from emdiffuse.stores.provenance import backup_path, read_raw_metadata

PROVENANCE_FILES = (
    str(layout.acquired_store(layout.RESULTS, "*") / "zarr.json"),
    str(layout.registered_store(layout.RESULTS, "*") / "zarr.json"),
    str(layout.patches(layout.RESULTS, "*") / "zarr.json"),
    str(layout.restored_store(layout.RESULTS, "*", "*") / "zarr.json"),
    "experiments/*/best/model.json",
)
"""Glob patterns of the rule outputs that identify a store or model."""


def back_up_plans(run: Path) -> None:
    """Back up each restoration's plan.json, so that the restoration can continue if it is planned again."""
    for plan in run.glob(str(layout.plan(layout.RESULTS, "*", "*"))):
        if not backup_path(plan).exists():
            link_file(plan, backup_path(plan))


def without_permissions(entry: list[Any]) -> list[Any]:
    """Return a receipt's entry for a raw file without the permissions, which preceded its last field."""
    return [*entry[:3], entry[-1]]


def require_continuable(run: Path = Path()) -> None:
    """Refuse a run in a folder with results from before version 1 of the formats."""
    for file in (file for pattern in PROVENANCE_FILES for file in sorted(run.glob(pattern))):
        try:
            record = read_raw_metadata(file)
        except StoreError:
            continue  # the stage that reads it reports the error
        # Current files keep their provenance under the key "made"; the other two keys mark the early format.
        if "made" not in record and ("stage" in record or record.get("version") == 1):
            raise ConfigError(
                f"{file.parent}: made by an early version of emdiffuse; it can still be opened and used as "
                "an input, but not continued: run in a new folder, or move `results` and `experiments` away"
            )
