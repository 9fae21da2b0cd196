"""The settings of every model and restoration, and versions, as text for the report."""

from __future__ import annotations

import platform
from collections.abc import Sequence
from contextlib import suppress
from importlib.metadata import PackageNotFoundError, version
from typing import Any

from emdiffuse.config import Config, Restoration
from emdiffuse.evaluation.report.captions import model_name, restoration_name
from emdiffuse.version import __version__

REPORTED_PACKAGES = (
    "torch",
    "numpy",
    "scipy",
    "zarr",
    "tensorstore",
    "ome-zarr",
    "opencv-python-headless",
    "imagecodecs",
    "snakemake",
)


def settings_groups(config: Config, restorations: Sequence[Restoration]) -> list[dict[str, Any]]:
    """Return the settings of every model, and of the given restorations."""
    groups = []
    for name in models_in_use(config):
        # The training settings of the configuration do not apply to weights that were given.
        keys = {"task", "weights"} if config.models[name].weights else None
        values = config.models[name].model_dump(mode="json", include=keys)
        groups.append({"name": f"Model {model_name(config, name)}", "values": flatten_settings(values)})
    for restoration in restorations:
        name = f"Restoration of {restoration.dataset} by {restoration_name(config, restoration)}"
        values = restoration.model_dump(mode="json", exclude={"dataset", "model", "name"})
        groups.append({"name": name, "values": flatten_settings(values)})
    return groups


def installed_versions() -> dict[str, str]:
    """Return the versions of Python and of the libraries that the numbers depend on."""
    installed = {"Python": platform.python_version(), "emdiffuse": __version__}
    for package in REPORTED_PACKAGES:
        with suppress(PackageNotFoundError):
            installed[package] = version(package)
    return installed


def models_in_use(config: Config) -> list[str]:
    """Return the models that are used, and those they start from."""
    return list(
        dict.fromkeys(
            name for restoration in config.restorations for name in config.lineage(restoration.model)
        )
    )


def used_datasets(config: Config) -> list[str]:
    """Return the datasets that are restored or trained on."""
    names = [restoration.dataset for restoration in config.restorations]
    return list(dict.fromkeys(names + [name for model in config.models.values() for name in model.datasets]))


def job_subjects(config: Config) -> set[str]:
    """Return the names that a job of this run can be about: datasets, models, and ``dataset-model``."""
    restoration_names = {f"{restoration.dataset}-{restoration.label}" for restoration in config.restorations}
    restoration_names |= {
        f"{restoration.dataset}-{config.baselines(restoration)}" for restoration in config.restorations
    }
    return restoration_names | set(config.datasets) | set(config.models)


def flatten_settings(values: Any, prefix: str = "") -> dict[str, str]:
    """Return nested settings as one level of dotted keys and text, without empty values and long lists."""
    if isinstance(values, dict):
        parts = (
            flatten_settings(value, f"{prefix}.{key}" if prefix else str(key))
            for key, value in values.items()
        )
        return {key: text for part in parts for key, text in part.items()}
    if isinstance(values, list):
        nested = any(isinstance(value, dict | list) for value in values)
        return {prefix: ", ".join(map(str, values))} if 0 < len(values) <= 8 and not nested else {}
    if isinstance(values, bool):
        return {prefix: "yes" if values else "no"}
    if values is None or values == "":
        return {}
    return {prefix: f"{values:.4g}" if isinstance(values, float) else str(values)}
