"""Find the wrong names and paths in a configuration that cannot be validated as a whole.

The checks that span entries need all of them to be valid. These checks work on the values as they were read,
so that one wrong key does not hide the other errors of a file.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from emdiffuse.config.datasets import Dataset
from emdiffuse.config.entries import Entries
from emdiffuse.config.models import Model
from emdiffuse.config.paths import Folders, resolve_entry_paths
from emdiffuse.config.settings import Section, parse
from emdiffuse.config.shipped import SHIPPED_TASKS, is_shipped_name
from emdiffuse.runtime.errors import ConfigError, error_sentences


def further_errors(values: Any, where: str, folders: Folders, require_raw: bool) -> Iterator[str]:
    """Yield a sentence for each name that has no entry, and for each missing file of data or weights."""
    datasets = _items(values, "datasets")
    models = _items(values, "models")
    if not any(isinstance(name, str) for name in datasets):  # then every name would be unknown
        return
    for key, name, known in _references(values, datasets, models):
        if isinstance(name, str) and name not in known:
            yield f"{where}: {key}: there is no '{name}'; known: {', '.join(map(str, known))}"

    # A trained model is left out, as it may start from an entry that is invalid.
    imported = {name: model for name, model in _valid_entries(Model, models).items() if model.weights}
    entries = Entries.model_construct(datasets=_valid_entries(Dataset, datasets), models=imported)
    try:
        resolve_entry_paths(entries, folders, where, require_raw)
    except ConfigError as error:
        yield from error_sentences(error)


def _references(
    values: Any, datasets: dict[Any, Any], models: dict[Any, Any]
) -> Iterator[tuple[str, Any, dict[Any, Any]]]:
    """Yield each key that names an entry, with that name and the entries that it may name."""
    for name, model in models.items():
        for dataset in _items(model, "datasets").values():
            yield f"models.{name}.datasets", dataset, datasets
    for index, restoration in _items(values, "restorations").items():
        for key, name in restoration.items() if isinstance(restoration, dict) else ():
            if key in ("dataset", "truth", "second_scan"):
                yield f"restorations.{index}.{key}", name, datasets
            elif key in ("model", "denoiser") and name and not is_shipped_name(str(name)):
                yield f"restorations.{index}.{key}", name, models | SHIPPED_TASKS


def _items(section: Any, key: str) -> dict[Any, Any]:
    """Return the mapping under a key, or the list by its indices; anything else counts as empty."""
    value = section.get(key) if isinstance(section, dict) else None
    if isinstance(value, list):
        return dict(enumerate(value))
    return value if isinstance(value, dict) else {}


def _valid_entries[SectionType: Section](
    section: type[SectionType], entries: dict[Any, Any]
) -> dict[str, SectionType]:
    """Return the entries that are valid once their unknown keys are left out."""
    valid = {}
    for name, entry in entries.items():
        if isinstance(name, str) and isinstance(entry, dict):
            with suppress(ConfigError):
                valid[name] = parse(section, {key: entry[key] for key in entry.keys() & section.model_fields})
    return valid
