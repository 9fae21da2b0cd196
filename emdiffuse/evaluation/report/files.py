"""Read the result files of the stages. Missing ones are omitted; a damaged one stops the report."""

import json
from pathlib import Path
from typing import Any

from emdiffuse.config import Config, Restoration, layout
from emdiffuse.config.migrations import migrate
from emdiffuse.evaluation.earlier_forms import upgrade_check
from emdiffuse.evaluation.provenance import has_current_check
from emdiffuse.runtime.errors import StoreError

REQUIRED_KEYS = (
    "dataset",
    "model",
    "truth",
    "estimator",
    "methods",
    "reference",
    "gain",
    "best",
    "units",
    "interval",
)
"""Keys that every evaluation must have."""


def read_json(path: Path) -> dict[str, Any] | None:
    """Return the JSON that a stage wrote, or None if it did not run."""
    if not path.exists():
        return None
    try:
        content = json.loads(path.read_text(encoding="utf-8"))
    except ValueError:  # includes UnicodeDecodeError
        raise StoreError(f"{path}: this file is damaged; delete it and start again") from None
    if not isinstance(content, dict):
        raise StoreError(f"{path}: not a file of this kind; delete it and start again")
    return content


def read_result(path: Path) -> dict[str, Any] | None:
    """Return an evaluation or a check in the current format, or None if its stage did not run."""
    result = read_json(path)
    if not result:
        return result
    return upgrade_check(migrate("evaluation", result, path))


def read_evaluation(results: Path, restoration: Restoration) -> dict[str, Any] | None:
    """Return the evaluation of a restoration, or None without ground truth."""
    path = layout.evaluation(results, restoration.dataset, restoration.label)
    evaluation = read_result(path)
    if evaluation is not None and (missing := [key for key in REQUIRED_KEYS if key not in evaluation]):
        raise StoreError(f"{path}: {', '.join(missing)} missing; delete it and start again")
    if evaluation is not None and restoration.name:
        evaluation["name"] = restoration.name
    return evaluation


def read_scores(config: Config, item: Restoration, results: Path) -> dict[str, Any] | None:
    """Read the evaluation or the check of a restoration, but none that an earlier configuration has left."""
    if config.truth(item):
        return read_evaluation(results, item)
    # A stack is also checked by default if it then proves to have no gaps.
    if config.is_checked(item) or (config.check is None and has_current_check(item, results)):
        return read_result(layout.check(results, item.dataset, item.label))
    return None


def evaluation_label(evaluation: dict[str, Any]) -> str:
    """Return the `Restoration.label` of an evaluation from `read_evaluation`."""
    return str(evaluation.get("name") or evaluation["model"])
