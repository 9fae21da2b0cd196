"""The whole configuration: reading, validation, and JSON schema.

`Config` inherits its keys (`datasets`, `models`, `restorations` and others) from `Entries`, and adds the
checks that involve several of them.
"""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any, ClassVar

from pydantic import field_validator, model_validator

from emdiffuse.config.datasets import Dataset
from emdiffuse.config.entries import Entries
from emdiffuse.config.further_errors import further_errors
from emdiffuse.config.groups import check_groups
from emdiffuse.config.migrations import VERSION_KEY, current_version, migrate
from emdiffuse.config.paths import existing_path, require_lpips, resolve_entry_paths
from emdiffuse.config.references import (
    check_incomplete_restoration,
    check_model,
    check_restoration,
    require_distinct_names,
)
from emdiffuse.config.removed_keys import warn_of_removed_keys
from emdiffuse.config.restorations import Restoration
from emdiffuse.config.settings import parse
from emdiffuse.config.sheet import errors_at_their_lines, expand_sheet
from emdiffuse.config.text import read_mapping
from emdiffuse.runtime.errors import ConfigError, collected_in, error_sentences, with_others
from emdiffuse.runtime.paths import PathLike, local_path


class Config(Entries):
    """The whole configuration."""

    is_complete: ClassVar[bool] = False
    """Whether the models of all restorations are filled in; see `project.completion`."""

    @field_validator("datasets", mode="before")
    @classmethod
    def _refuse_bare_paths(cls, datasets: object) -> object:
        if isinstance(datasets, str):
            raise ValueError("a table of datasets belongs under `sheet`; a mapping is expected here")
        if isinstance(datasets, dict):
            for name, entry in datasets.items():
                if isinstance(entry, str):
                    raise ValueError(f"{name}: a path needs its key; write {{source: {entry}}}")
        return datasets

    @field_validator("datasets")
    @classmethod
    def _check_origins_exist(cls, datasets: dict[str, Dataset]) -> dict[str, Dataset]:
        for name, dataset in datasets.items():
            if dataset.derived is None:
                continue
            key = "keep_every" if dataset.keep_every else "degrade"
            origin = dataset.derived.dataset
            if origin not in datasets or datasets[origin].source is None:
                raise ValueError(f"{name}.{key}.dataset: there is no raw dataset named '{origin}'")
        return datasets

    @model_validator(mode="after")
    def _check_references(self) -> Config:
        if not self.datasets:
            raise ValueError("`datasets` is missing: list the datasets, or give a `sheet` of them")
        errors: list[ValueError] = []
        with collected_in(errors):
            require_distinct_names(self)
            check_groups(self)
        for name in self.models:
            with collected_in(errors):
                check_model(self, name)
        # Restorations can be checked only in part while their models are invalid, or still have to be chosen.
        has_valid_models = not errors
        for index, item in enumerate(self.restorations):
            is_whole = has_valid_models and (self.is_complete or self._has_final_models(item))
            check = check_restoration if is_whole else check_incomplete_restoration
            with collected_in(errors):
                check(self, index)
        if errors:
            raise with_others(errors)
        return self

    def _has_final_models(self, item: Restoration) -> bool:
        """Return whether all models are listed, and no `denoiser` replaces the one that is named."""
        return self.lists_all_models and (not item.denoiser or self.task_of(item).volumetric)


def validate(
    values: Any, where: str = "config", folders: Sequence[PathLike] = (), require_raw: bool = True
) -> Config:
    """Validate a whole configuration, and find the files that it names.

    Parameters
    ----------
    values : Any
        The mapping read from YAML.
    where : str
        Name of the file, for the error.
    folders : sequence of Path
        Where to look for files that are not in the working directory; see `paths`.
    require_raw : bool
        Whether raw data must exist, unless they are converted already.

    Raises
    ------
    ConfigError
        One sentence that names the key. Further errors are its notes.
    """
    written = values
    if isinstance(values, dict):
        values = migrate("configuration", values, where, ConfigError)
    search_folders = [local_path(folder) for folder in folders]
    values = expand_sheet(values, search_folders)
    with errors_at_their_lines(values, where, search_folders):
        config = _validate_expanded(values, where, search_folders, require_raw)
    warn_of_removed_keys(written, config, where)
    return config


def _validate_expanded(values: Any, where: str, search_folders: list[Path], require_raw: bool) -> Config:
    def find_file(text: str) -> str:
        return existing_path(text, search_folders, os.path.isfile) or text

    try:
        config = parse(Config, values, where, context=find_file)
    except ConfigError as error:
        for sentence in further_errors(values, where, search_folders, require_raw):
            location = sentence.partition(": there is no")[0]
            if not any(shown.startswith(f"{location}:") for shown in error_sentences(error)):
                error.add_note(sentence)
        raise
    updates = resolve_entry_paths(config, search_folders, where, require_raw)
    if config.lpips is not None:
        updates["lpips"] = find_file(config.lpips)
        require_lpips(Path(updates["lpips"]), f"{where}: lpips")
    return config.but(**updates)


def read_config(path: PathLike) -> Config:
    """Read a configuration file; its paths are relative to the working directory, or else to the file.

    Raises
    ------
    ConfigError
        If it cannot be read, or is wrong; one sentence.
    """
    file = local_path(path)
    return validate(read_mapping(file, Config), str(file), [file.parent])


def json_schema() -> dict[str, Any]:
    """Return the JSON schema of the configuration file."""
    schema = Config.model_json_schema()
    schema["properties"][VERSION_KEY] = {
        "type": "integer",
        "minimum": 1,
        "maximum": current_version("configuration"),
        "default": 1,
        "description": "Version of the format of this file.",
    }
    return {"$schema": "https://json-schema.org/draft/2020-12/schema", **schema}
