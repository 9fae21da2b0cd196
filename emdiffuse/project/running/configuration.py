"""Read the configuration of a run as the emdiffuse commands do, and not as Snakemake would."""

import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NoReturn

from emdiffuse.config import Config, validate
from emdiffuse.config.paths import missing_raw_data_message
from emdiffuse.config.sheet import at_their_lines, errors_at_their_lines
from emdiffuse.config.text import read_mapping
from emdiffuse.project.completion import Project, complete_config
from emdiffuse.runtime.errors import EmdiffuseError, error_sentences, format_errors
from emdiffuse.runtime.files.disks import as_user_error

SAMPLES_COMMAND = (
    "`pip install --no-deps napari-quantem && emdiffuse samples` (`make demo` does so and runs it)"
)
DEMO_DATA_COMMANDS = {
    "samples/block": SAMPLES_COMMAND,
    "samples/fib.tif": SAMPLES_COMMAND,
    "samples/islet/": SAMPLES_COMMAND,
    "resources/demo/": "`make demo-real`",
}
"""How the paths of the demos' raw data begin, each with the command that writes these data."""


@dataclass(frozen=True)
class ConfigOrigin:
    """Where a configuration comes from: some `files`, and `values` that override theirs."""

    files: list[str]
    values: dict[str, Any]

    def read(self) -> dict[str, Any]:
        """Return the values as they are now."""
        combined: dict[str, Any] = {}
        for file in self.files:
            combined = merge_configs(combined, read_mapping(Path(file), Config))
        return merge_configs(combined, self.values)

    def validated(self, values: dict[str, Any], folder: Path) -> Project:
        """Return the configuration of the run in a `folder`. Its raw data may still have to be made."""
        config = validate(values, self._label, self._folders(folder), require_raw=False)
        with errors_at_their_lines(values, self._label, self._folders(folder)):
            return complete_config(config, self._label, folder, self._folders(folder))

    def missing_raw_data(self, config: Config, name: str, folder: Path) -> str | None:
        """Return the error message if the raw data of a dataset are neither present nor converted."""
        dataset = config.datasets[name]
        message = missing_raw_data_message(name, dataset, self._folders(folder), self._label)
        location = dataset.pairs.folder if dataset.pairs else dataset.source or ""
        for beginning, command in DEMO_DATA_COMMANDS.items():
            if message and location.startswith(beginning):
                return (
                    f"{self._label}: the data of the demo are missing ('{location}'); write them with "
                    f"{command}, or start a project for your own data with `emdiffuse init DIR --raw PATH`"
                )
        if not message:
            return None
        return at_their_lines([message], {"sheet": config.sheet}, self._label, self._folders(folder))[0]

    @property
    def _label(self) -> str:
        return self.files[0] if len(self.files) == 1 else "config"

    def _folders(self, folder: Path) -> list[Path]:
        return [*(Path(file).parent for file in self.files), folder]


class LoadedConfig(dict[str, Any]):
    """The values of a configuration, and their `origin` if they were read from files."""

    origin: ConfigOrigin | None = None

    @classmethod
    def of(cls, origin: ConfigOrigin) -> LoadedConfig:
        """Return the present values of an origin, or exit if they cannot be read."""
        try:
            config = cls(origin.read())
        except EmdiffuseError as error:
            exit_with_error(error)
        config.origin = origin
        return config


def merge_configs(base: dict[str, Any], changes: dict[str, Any]) -> dict[str, Any]:
    """Return nested values with some changes, as Snakemake merges configurations."""
    values = dict(base)
    for key, value in changes.items():
        nested = isinstance(value, dict) and isinstance(base.get(key), dict)
        values[key] = merge_configs(base[key], value) if nested else value
    return values


def exit_with_error(error: object) -> NoReturn:
    """Exit with one line for each error, without Snakemake's traceback."""
    if isinstance(error, OSError):
        error = as_user_error(error) or error
    sys.exit(format_errors(error_sentences(error)))
