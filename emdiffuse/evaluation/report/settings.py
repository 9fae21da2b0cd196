"""What the report says about the configuration: what is used, how variants differ, and the versions."""

import platform
from collections.abc import Sequence
from contextlib import suppress
from importlib.metadata import PackageNotFoundError, version
from typing import Any

from emdiffuse.config import Config, Restoration
from emdiffuse.evaluation.report.captions import model_name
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


def describe_differences(config: Config, variants: Sequence[Restoration]) -> list[str]:
    """Return, for each restoration of one dataset, its settings that the others do not all share."""
    settings = [_settings_of(config, item) for item in variants]
    shared = set.intersection(*(set(values.items()) for values in settings))
    return [
        ", ".join(f"{key}: {value}" for key, value in values.items() if (key, value) not in shared)
        for values in settings
    ]


def _settings_of(config: Config, item: Restoration) -> dict[str, str]:
    values = item.model_dump(mode="json", exclude={"dataset", "name", "sampler", "overrule_test"})
    values |= {key: model_name(config, values[key]) for key in ("model", "denoiser") if values.get(key)}
    sampler = {key: value for key, value in item.sampler if key != "name"}
    return flatten_settings(values | sampler | {"sampler": item.sampler.name})


def installed_versions() -> dict[str, str]:
    """Return the versions of Python and of the libraries that the numbers depend on."""
    installed = {"Python": platform.python_version(), "emdiffuse": __version__}
    for package in REPORTED_PACKAGES:
        with suppress(PackageNotFoundError):
            installed[package] = version(package)
    return installed


def models_in_use(config: Config) -> list[str]:
    """Return the models that are used, and those they start from."""
    used = (name for restoration in config.restorations for name in restoration.models)
    return list(dict.fromkeys(ancestor for name in used for ancestor in config.lineage(name)))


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
