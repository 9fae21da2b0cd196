"""The *shipped* models: pretrained ones that come with the package, in numbered versions.

Their names can be given wherever a model folder is expected. A model that the user trains lies in the
subfolder ``best`` of its *experiment*, the folder of its training.

The table ``weights/models.tsv`` lists every file of every version, with its checksum. Versions with the same
weights list the same file. New work uses the newest version; existing work keeps the one that it recorded
(`compat.model_versions`), unless the user names another by its number.
"""

from __future__ import annotations

import os
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import NamedTuple

from emdiffuse.runtime.errors import ModelError
from emdiffuse.runtime.paths import PathLike, local_path, make_absolute

SHIPPED_TASKS = {
    "emdiffuse-n": "emdiffuse-n",
    "emdiffuse-r": "emdiffuse-r",
    "vemdiffuse": "vemdiffuse-i",
    "linear": "vemdiffuse-i",
}
"""Tasks of the shipped models, by name."""

MODEL_ALIASES = {"vemdiffuse-i": "vemdiffuse"}
"""The paper's names for shipped models. An existing folder of such a name takes precedence."""

SHIPPED_FOLDER = Path(__file__).parents[1] / "models" / "weights"
MODEL_TABLE_FILE = "models.tsv"


class ShippedFile(NamedTuple):
    """A row of the table of shipped models.

    * name, version: the model that the file belongs to.
    * file: its path within `SHIPPED_FOLDER`.
    """

    name: str
    version: int
    file: str
    sha256: str


@dataclass(frozen=True)
class ModelRef:
    """A reference to a model, shipped or trained by the user.

    * version: the number of a shipped model; None for any other.
    * pinned: whether the user named that version, as in ``emdiffuse-n@2``.
    """

    name: str
    folder: Path
    version: int | None = None
    pinned: bool = False

    @property
    def is_shipped(self) -> bool:
        """Whether the model comes with emdiffuse."""
        return self.version is not None

    @property
    def label(self) -> str:
        """The name in messages and results; it includes the version only if that is not the newest."""
        return model_name_of(self.folder)

    @property
    def as_typed(self) -> str:
        """The text that `model_ref` resolves to this model, from any working directory."""
        if not self.is_shipped:
            return os.path.realpath(self.folder)
        return f"{self.name}@{self.version}" if self.pinned else self.name

    def __str__(self) -> str:
        return self.as_typed if self.is_shipped else str(self.folder)

    def __fspath__(self) -> str:
        return str(self.folder)


@cache
def read_model_table(folder: Path) -> tuple[ShippedFile, ...]:
    """Read the table of the shipped models in a folder."""
    path = folder / MODEL_TABLE_FILE
    try:
        _header, *rows = (line.split() for line in path.read_text(encoding="utf-8").splitlines())
        return tuple(ShippedFile(name, int(version), file, sha256) for name, version, file, sha256 in rows)
    except (OSError, ValueError):
        raise ModelError(f"{path} is missing or damaged; install emdiffuse again", path) from None


@cache
def _models_by_name(folder: Path) -> dict[str, ModelRef]:
    """Return the shipped models in a folder by all their names, with and without a number."""
    models = {}
    for row in sorted(read_model_table(folder)):  # so that a name without a number ends up with the newest
        file = folder / row.file
        if file.name == "model.json":
            model = ModelRef(row.name, file.parent, row.version)
            models[row.name] = model
            models[f"{row.name}@{row.version}"] = replace(model, pinned=True)
    return models


def shipped_model_for(task: str) -> str:
    """Return the name of the shipped model for a task."""
    return task if task in SHIPPED_TASKS else "vemdiffuse"


def is_shipped_name(name: str) -> bool:
    """Return whether a name is that of a shipped model, or of one of its versions."""
    return name in _models_by_name(SHIPPED_FOLDER)


def model_ref(name: PathLike) -> ModelRef:
    """Resolve a model from its name, its weights file, its folder, or the folder of its experiment.

    Write ``./vemdiffuse`` for your own folder if it has the name of a shipped model.
    """
    if isinstance(name, ModelRef):
        return name
    if is_shipped_name(str(name)):
        return _models_by_name(SHIPPED_FOLDER)[str(name)]
    path = local_path(name)
    model, separator, version = str(name).lower().partition("@")  # the paper writes "EMDiffuse-n"
    normalised = f"{MODEL_ALIASES.get(model, model)}{separator}{version}"
    if is_shipped_name(normalised) and not path.exists():
        return model_ref(normalised)
    # `Path` shortens ./vemdiffuse to vemdiffuse, which would later be mistaken for the shipped model.
    if is_shipped_name(str(path)) and path.is_dir():
        path = make_absolute(path)
    is_weights_file = path.name == "model.safetensors" and (path.parent / "model.json").is_file()
    if path.name == "model.json" or is_weights_file:
        return model_in_folder(path.parent)
    if (path / "best" / "model.json").is_file() and not (path / "model.json").exists():
        return model_in_folder(path / "best")
    return model_in_folder(path)


def model_in_folder(folder: Path) -> ModelRef:
    """Return the model in a folder."""
    shipped = _models_by_name(SHIPPED_FOLDER).get(folder.name)
    if shipped and os.path.realpath(shipped.folder) == os.path.realpath(folder):
        return shipped
    return ModelRef(model_name_of(folder), folder)


def model_folder(name: PathLike) -> Path:
    """Return the folder of a model; see `model_ref`. Any other path stays as it is."""
    return model_ref(name).folder


def model_name_of(model: Path) -> str:
    """Return the name of a model: that of its folder, or of its experiment."""
    folder = Path(os.path.realpath(model))  # `resolve` raises for a loop of links
    return (folder.parent if folder.name == "best" else folder).name


def shipped_file(folder: PathLike, name: str) -> ShippedFile | None:
    """Return the row of the table for a file of a model; None if the model is not a shipped one."""
    model = model_in_folder(Path(folder))
    for row in read_model_table(SHIPPED_FOLDER):
        if (row.name, row.version) == (model.name, model.version) and Path(row.file).name == name:
            return row
    return None


def model_file(folder: PathLike, name: str) -> Path:
    """Return the path of a file of a model."""
    row = shipped_file(folder, name)
    return SHIPPED_FOLDER / row.file if row else Path(folder) / name


def newest_version(model: str) -> int:
    """Return the number of the newest version of a shipped model."""
    return max(row.version for row in read_model_table(SHIPPED_FOLDER) if row.name == model)


def version_names(model: ModelRef | str) -> list[str]:
    """Return the names of all versions of a shipped model, the newest first.

    The list is empty if the model is not a shipped one, or if it was given with a version number.
    """
    name = model_ref(model).as_typed
    if name not in SHIPPED_TASKS:
        return []
    return [f"{name}@{number}" for number in range(newest_version(name), 0, -1)]
