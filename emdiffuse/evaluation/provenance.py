"""Compute the provenance of calibrations, evaluations, checks and the report.

The *provenance* of a result is a hash of its settings and of the provenance of its inputs. Both the jobs and
the workflow use it to tell whether a stored result is up to date.

A *check* tests a model without ground truth. An *excerpt* is a small file with the parts of the volumes that
the report shows, so that the report can still be written after the large stores are deleted.
"""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any
from zipfile import BadZipFile

import numpy as np

from emdiffuse.config import Calibration, Config, Restoration, layout
from emdiffuse.config.paths import ALEXNET_URL, TORCHVISION_WEIGHTS
from emdiffuse.runtime.errors import StoreError
from emdiffuse.stores.metadata import is_finished
from emdiffuse.stores.provenance import Provenance, digest, read_provenance, stage_provenance


def calibration_provenance(
    name: str, settings: Calibration, second_scan: bool, *volumes: Provenance
) -> Provenance:
    """Return the provenance of a calibration on a restored volume, its input and its truth."""
    hashed_settings = {
        **settings.model_dump(exclude={"dataset"}),
        **({"second_scan": True} if second_scan else {}),
    }
    return stage_provenance("calibrate", name, hashed_settings, *volumes)


def baselines_provenance(
    name: str, settings: dict[str, Any], source: Provenance, truth: Provenance, lpips: Provenance | None
) -> Provenance:
    """Return the provenance of the scores of the classical methods."""
    return stage_provenance("baselines", name, settings, source, truth, *([lpips] if lpips else []))


def lpips_provenance(
    weights: Path | str | None, file_provenance: Callable[[Path], Provenance]
) -> Provenance | None:
    """Return the provenance of the weights of LPIPS, if it is measured."""
    if not weights:
        return None
    if Path(weights) == TORCHVISION_WEIGHTS:
        return stage_provenance("raw", str(weights), {"url": ALEXNET_URL})
    return file_provenance(Path(weights))


def evaluation_provenance(
    names: dict[str, Any], reliable: float | None, restored: Provenance, baselines: Provenance
) -> Provenance:
    """Return the provenance of an evaluation.

    * names: the names of the dataset, the model and the truth
    * reliable: the reliability threshold of the restoration, if it has one
    """
    return stage_provenance(
        "evaluate", names["dataset"] or "", {**names, "reliable": reliable}, restored, baselines
    )


def check_provenance(settings: Restoration, source: Provenance, *models: Provenance | None) -> Provenance:
    """Return the provenance of a check without ground truth."""
    sampler = settings.sampler.model_dump(mode="json")
    used_models = [model for model in models if model]
    return stage_provenance("check", settings.dataset, {"sampler": sampler}, source, *used_models)


def has_current_check(restoration: Restoration, results: Path) -> bool:
    """Return whether a restoration has a check with the input, the models and the sampler of its result."""
    names = (results, restoration.dataset, restoration.label)
    try:
        check = read_provenance(layout.check(*names))
        result = read_provenance(layout.restored_store(*names))
    except StoreError:
        return False
    has_same_inputs = {link.hash for link in check.inputs} <= {link.hash for _, link in result.chain()}
    return has_same_inputs and check_provenance(restoration, *check.inputs).hash == check.hash


def excerpt_hash(config: Config, restoration: Restoration, results: Path) -> str:
    """Return a hash of the results that an excerpt for the report belongs to."""
    paths = [layout.restored_store(results, restoration.dataset, restoration.label)]
    if config.truth(restoration):
        paths.append(layout.evaluation(results, restoration.dataset, restoration.label))
    return digest(_existing_hashes(paths))


def has_excerpt(config: Config, restoration: Restoration, results: Path) -> bool:
    """Return whether a restoration has an excerpt that belongs to its present results."""
    try:
        with np.load(layout.excerpt(results, restoration.dataset, restoration.label)) as excerpt:
            return bool(excerpt["hash"] == excerpt_hash(config, restoration, results))
    except OSError, EOFError, ValueError, KeyError, BadZipFile:
        return False


def has_stores(config: Config, restoration: Restoration, results: Path) -> bool:
    """Return whether the stores of a restoration's input and ground truth exist."""
    stores = [layout.registered_store(results, name) for name in config.shown_stores(restoration)]
    return all(is_finished(store) for store in stores)


def needs_excerpt(config: Config, restoration: Restoration, results: Path) -> bool:
    """Return whether the report shows a restoration from its excerpt, because a store was deleted."""
    return not has_stores(config, restoration, results) and has_excerpt(config, restoration, results)


def report_hash(config: Config, results: Path) -> str:
    """Return a hash of the configuration and of all results that a report shows."""
    paths = [layout.alignment_quality(results, name) for name in sorted(config.datasets)]
    for restoration in config.restorations:
        parts = (layout.restored_store, layout.evaluation, layout.check)
        paths += [path(results, restoration.dataset, restoration.label) for path in parts]
    return digest(config, _existing_hashes(paths))


def _existing_hashes(paths: list[Path]) -> list[str]:
    """Return the hashes of those results that exist."""
    hashes = []
    for path in paths:
        with suppress(StoreError):
            hashes.append(read_provenance(path).hash)
    return hashes


def needs_check(config: Config, restoration: Restoration, results: Path) -> bool:
    """Return whether a run is to check a restoration.

    Up to version 0.4.0, super-resolution had no check. A deleted input is not converted again only for that.
    """
    enlarges = config.task_of(restoration).scale > 1
    is_missing = not layout.check(results, restoration.dataset, restoration.label).exists()
    if enlarges and is_missing and needs_excerpt(config, restoration, results):
        return False
    return config.is_checked(restoration)
