"""Resolve the files and folders that a configuration names.

An existing path is taken literally, relative to the working directory. Otherwise ``~`` and variables such as
``$SCRATCH`` are expanded, and a relative path is also tried next to the configuration. Raw data that were
already converted may be missing, since they are often archived.
"""

import glob
import os
import re
from collections.abc import Callable, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from emdiffuse.config import layout
from emdiffuse.config.datasets import Dataset
from emdiffuse.config.entries import Entries
from emdiffuse.config.models import Model
from emdiffuse.config.settings import Section, path_keys
from emdiffuse.config.shipped import MODEL_ALIASES, SHIPPED_TASKS, model_folder, retired_model_named
from emdiffuse.config.sources import FORMAT_BY_SCHEME, is_pattern, location_of, parse_source, source_text
from emdiffuse.runtime.errors import ConfigError, collected_in, with_others
from emdiffuse.runtime.extras import install_advice
from emdiffuse.runtime.paths import make_absolute

Folders = Sequence[Path]
NAMED_FLOW_WEIGHTS = (("weights", "shipped"), ("weights", "torchvision"))
"""Pairs of a key and a value that name the optical flow's weights, and are not paths."""
ALEXNET_URL = "download.pytorch.org/models/alexnet-owt-7be5be79.pth"
TORCHVISION_WEIGHTS = Path("torchvision")
"""The value of `lpips` with which torchvision fetches the AlexNet weights, which the LPIPS metric needs."""


def converted_store(name: str, folders: Folders) -> Path | None:
    """Return the finished store that a raw dataset was converted to in a run's folder, if there is one."""
    stores = (layout.acquired_store(folder / layout.RESULTS, name) for folder in (Path(), *folders))
    return next((store for store in stores if (store / "zarr.json").is_file()), None)


def resolve_entry_paths(
    config: Entries, folders: Folders, where: str, require_raw: bool = True
) -> dict[str, Any]:
    """Return the datasets, models and restorations of a configuration with their paths resolved.

    * folders: where to search after the working directory.
    * where: the name of the configuration, with which the `ConfigError` for a missing path begins.
    * require_raw: whether raw data must exist, unless they are already converted.
    """
    datasets = {name: _with_resolved_paths(dataset, folders) for name, dataset in config.datasets.items()}
    errors: list[ValueError] = []
    for name, dataset in datasets.items():
        if require_raw and (message := missing_raw_data_message(name, dataset, folders, where)):
            errors.append(ConfigError(message))
    models = {}
    for name, model in config.models.items():
        with collected_in(errors):
            models[name] = _resolve_model(model, f"{where}: models.{name}", folders, config)
    if errors:
        raise with_others(errors)
    restorations = tuple(_with_resolved_paths(restoration, folders) for restoration in config.restorations)
    return {"datasets": datasets, "models": models, "restorations": restorations}


def existing_path(text: str, folders: Folders, exists: Callable[[str], bool]) -> str | None:
    """Return the first interpretation of a path that exists, or None."""
    return next((path for path in _candidate_paths(text, folders) if exists(path)), None)


def names_file(source: str, file: Path, folders: Folders = ()) -> bool:
    """Return whether a source stands for a recorded file, or for a folder that holds it. Neither need exist.

    A file that was found in one of the `folders` may have an absolute path, from before the project moved.
    """
    paths = [file, *file.parents[:-1]]
    as_typed, expanded, *beside = _candidate_paths(location_of(source), folders)
    for location in {as_typed, expanded, *beside}:
        pattern = _as_pattern(os.path.relpath(location))
        if any(Path(os.path.relpath(path)).full_match(pattern) for path in paths):
            return True
        if Path(location).resolve() in map(Path.resolve, paths):
            return True

    # What is found in the working directory keeps its relative path, and so needs no such allowance.
    elsewhere = {os.path.relpath(location) for location in beside} - {os.path.relpath(expanded)}
    tails = (Path(*(part for part in Path(location).parts if part != "..")) for location in elsewhere)
    patterns = [Path("**", _as_pattern(str(tail))) for tail in tails if tail.parts]
    has_moved = file.is_absolute() and not file.exists()
    return has_moved and any(path.full_match(pattern) for path in paths for pattern in patterns)


def _as_pattern(location: str) -> str:
    return re.sub(r"\{\w+\}", "*", location) if is_pattern(location) else glob.escape(location)


def describe_search(text: str, folders: Folders) -> str:
    """Describe where a path was searched for, as the end of an error message."""
    _as_typed, expanded, *_ = _candidate_paths(text, folders)
    if unset := re.search(r"\$(\w+|\{\w+\})", expanded):
        return f" (the variable {unset[0]} is not set)"
    if expanded != text:
        return f" ({expanded})"
    if Path(expanded).is_absolute():
        return ""
    searched_folders = dict.fromkeys(str(make_absolute(folder)) for folder in (Path(), *folders))
    return f" in {' or '.join(searched_folders)}"


def _candidate_paths(text: str, folders: Folders) -> list[str]:
    """Return the readings of a path: as typed, with variables expanded, and relative to each folder."""
    scheme, separator, rest = text.partition("://")
    # A prefix that only states the format, such as zarr://, is set aside while the path is expanded.
    if scheme in FORMAT_BY_SCHEME and separator:
        prefix = scheme + separator
        path = rest
    else:
        prefix = ""
        path = text
    expanded = os.path.expanduser(os.path.expandvars(path))  # noqa: PTH111 (it may be a URL)
    is_absolute = "://" in expanded or Path(expanded).is_absolute()
    relative = [] if is_absolute else [f"{folder}/{expanded}" for folder in folders]
    return [text, *(prefix + candidate for candidate in (expanded, *relative))]


def _with_resolved_paths[SectionType: Section](section: SectionType, folders: Folders) -> SectionType:
    """Resolve the paths in a section and its subsections; a path that is not found stays as it is."""
    updates: dict[str, Any] = {}
    for key, value in section:
        # Updating a subsection that the user left out would mark it as given, and the workflow could then
        # no longer choose its values.
        if isinstance(value, Section) and key in section.model_fields_set:
            updates[key] = _with_resolved_paths(value, folders)
    for key in path_keys(type(section)):
        text = getattr(section, key)
        if text is not None and (key, text) not in NAMED_FLOW_WEIGHTS:
            updates[key] = existing_path(text, folders, lambda text: parse_source(text).exists) or text
    return section.but(**updates)


def missing_raw_data_message(name: str, dataset: Dataset, folders: Folders, where: str) -> str | None:
    """Return an error message if the raw data of a dataset are neither present nor converted.

    * name: the name of the dataset.
    * folders: where to search after the working directory.
    * where: the name of the configuration, with which the message begins.
    """
    if converted_store(name, folders):
        return None
    key = f"{where}: datasets.{name}"
    source = dataset.source
    pairs = dataset.pairs
    if source is not None and not parse_source(source).exists:
        return f"{key}.source: there is no '{source}'{describe_search(source, folders)}; check the path"
    if pairs is not None and not Path(pairs.folder).is_dir():
        tried = describe_search(pairs.folder, folders)
        return f"{key}.pairs.folder: there is no folder '{pairs.folder}'{tried}; check the path"
    return None


def _resolve_alias(model: str | None, folders: Folders) -> str | None:
    """Replace the paper's name for a shipped model by ours, unless a folder of that name exists."""
    if model not in MODEL_ALIASES:
        return model
    return existing_path(model, folders, os.path.exists) or MODEL_ALIASES[model]


def _resolve_model(model: Model, key: str, folders: Folders, config: Entries) -> Model:
    """Resolve the paths of a model's plug-ins, and of its weights or its starting model."""
    plugins = [existing_path(file, folders, os.path.isfile) for file in model.plugins]
    if None in plugins:
        file = model.plugins[plugins.index(None)]
        raise ConfigError(
            f"{key}.plugins: there is no file '{file}'{describe_search(file, folders)}; check the path"
        )
    model = model.but(plugins=tuple(plugins))
    weights = _resolve_alias(model.weights, folders)
    init_from = model.training.init_from
    shipped = ", ".join(SHIPPED_TASKS)
    if retired_model_named(weights or init_from):  # it is refused only if it is needed for new work
        return model
    if weights is not None:
        path = existing_path(source_text(weights), folders, lambda text: model_folder(text).exists())
        if path is None:
            raise ConfigError(
                f"{key}.weights: there is no '{weights}'{describe_search(weights, folders)}; give a "
                f"pretrained model ({shipped}), the folder of a model, or a published checkpoint (.pth)"
            )
        folder = model_folder(path)
        for name in ("model.json", "model.safetensors"):
            if folder.is_dir() and not (folder / name).is_file():
                raise ConfigError(
                    f"{key}.weights: '{weights}' is not the folder of a model: it has no {name}"
                )
        return model.but(weights=path)
    # A model without weights is trained. Its starting model needs a path unless it is another entry.
    if init_from is None or init_from in config.models:
        return model
    if str(init_from).partition("@")[0] == "linear":
        raise ConfigError(f"{key}.training.init_from: `linear` has no weights to start from; use vemdiffuse")
    path = existing_path(
        source_text(_resolve_alias(init_from, folders) or init_from),
        folders,
        lambda text: (model_folder(text) / "model.json").exists(),
    )
    if path is None:
        raise ConfigError(
            f"{key}.training.init_from: '{init_from}' is neither a model of this configuration, nor a "
            f"pretrained one ({shipped}), nor the folder of one{describe_search(init_from, folders)}; check "
            "the name"
        )
    training = model.training.but(init_from=path)
    return model.but(training=training)


def require_lpips(weights: Path, key: str) -> None:
    """Raise a `ConfigError` naming `key` unless torchmetrics and the AlexNet weights are available."""
    if find_spec("torchmetrics") is None:
        raise ConfigError(f"{key}: LPIPS needs torchmetrics; {install_advice('lpips')}")
    if weights != TORCHVISION_WEIGHTS and not weights.is_file():
        raise ConfigError(
            f"{key}: there is no file '{weights}'; give `torchvision` to have the AlexNet weights fetched, "
            f"or download {ALEXNET_URL} (244 MB), and give its path"
        )
