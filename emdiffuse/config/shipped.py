"""The *shipped* models: pretrained ones that come with the package.

Their names can be given wherever a model folder is expected. A model that the user trains lies in the
subfolder ``best`` of its *experiment*, the folder of its training.

The table ``weights/models.tsv`` lists their files with checksums. The package holds only the current
version of each model. The table ``weights/retired.tsv`` lists the earlier ones, which are refused for new
work, and recognised in the results that they made (`models.retired`).
"""

import os
from collections.abc import Callable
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
RETIRED_TABLE_FILE = "retired.tsv"


class ShippedFile(NamedTuple):
    """A row of the table of shipped models.

    * name, version: the model that the file belongs to.
    * file: its path within `SHIPPED_FOLDER`.
    """

    name: str
    version: int
    file: str
    sha256: str


class RetiredModel(NamedTuple):
    """A row of the table of retired versions.

    * name: the model and its number, as in ``vemdiffuse@9``.
    * identity: the hash of its provenance without the weights, which a project's copy shares.
    * hash: the hash of its provenance.
    * weights: the SHA-256 of its weights, which results cite.
    * denoiser: the version that denoised for it, or "-".
    * fault: why it was retired, as a predicate.
    """

    name: str
    identity: str
    hash: str
    weights: str
    denoiser: str
    fault: str

    @property
    def model(self) -> str:
        """The name without the number."""
        return self.name.partition("@")[0]

    @property
    def successor(self) -> str:
        """The name and number of the current version."""
        return f"{self.model}@{model_ref(self.model).version}"

    def refusal(self, copy: Path | None = None) -> ModelError:
        """Return the error for new work with this version, or with a `copy` of it."""
        subject = f"{copy}: its model {self.name}" if copy else self.name
        return ModelError(
            f"{subject} was retired, as it {self.fault}; name {self.model} (now {self.successor}) instead, "
            "or install the release that made a result to reproduce it"
        )


@dataclass(frozen=True)
class ModelRef:
    """A reference to a model, shipped or trained by the user.

    * version: the number of a shipped model; None for any other.
    * pinned: whether the user named that version, as in ``emdiffuse-n@10``.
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
        """The name in messages and results."""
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


def _read_rows[Row](path: Path, parse: Callable[..., Row]) -> tuple[Row, ...]:
    try:
        _header, *lines = path.read_text(encoding="utf-8").splitlines()
        return tuple(parse(*line.split("\t")) for line in lines)
    except OSError, ValueError, TypeError:
        raise ModelError(f"{path} is missing or damaged; install emdiffuse again", path) from None


@cache
def read_model_table(folder: Path) -> tuple[ShippedFile, ...]:
    """Read the table of the shipped models in a folder."""
    return _read_rows(
        folder / MODEL_TABLE_FILE, lambda name, version, *rest: ShippedFile(name, int(version), *rest)
    )


def retired_models() -> dict[str, RetiredModel]:
    """Return the retired versions by their names."""
    return _retired_by_name(SHIPPED_FOLDER)


@cache
def _retired_by_name(folder: Path) -> dict[str, RetiredModel]:
    return {model.name: model for model in _read_rows(folder / RETIRED_TABLE_FILE, RetiredModel)}


@cache
def _models_by_name(folder: Path) -> dict[str, ModelRef]:
    """Return the shipped models in a folder by their names, with and without the number."""
    models = {}
    for row in read_model_table(folder):
        if row.name in SHIPPED_TASKS:
            model = ModelRef(row.name, folder / row.name, row.version)
            models[row.name] = model
            models[f"{row.name}@{row.version}"] = replace(model, pinned=True)
    return models


def shipped_model_for(task: str) -> str:
    """Return the name of the shipped model for a task."""
    return task if task in SHIPPED_TASKS else "vemdiffuse"


def is_shipped_name(name: str) -> bool:
    """Return whether a name is that of a shipped model, or of its current or a retired version."""
    return name in _models_by_name(SHIPPED_FOLDER) or name in retired_models()


def shipped_name(name: PathLike) -> str | None:
    """Return our spelling of the name of a shipped model or version; None if a path is meant."""
    if is_shipped_name(str(name)):
        return str(name)
    model, separator, version = str(name).lower().partition("@")  # the paper writes "EMDiffuse-n"
    normalised = f"{MODEL_ALIASES.get(model, model)}{separator}{version}"
    return normalised if is_shipped_name(normalised) and not local_path(name).exists() else None


def retired_model_named(name: PathLike | None) -> RetiredModel | None:
    """Return the retired version that a name means, if any."""
    return retired_models().get(shipped_name(name or "") or "")


def name_or_successor(name: str) -> str:
    """Return the name of a model, or of the current version if it is a retired one."""
    retired = retired_model_named(name)
    return retired.successor if retired else name


def model_ref(name: PathLike) -> ModelRef:
    """Resolve a model from its name, its weights file, its folder, or the folder of its experiment.

    A retired version is refused. Write ``./vemdiffuse`` for your own folder if it has the name of a shipped
    model.
    """
    if isinstance(name, ModelRef):
        return name
    if retired := retired_model_named(name):
        raise retired.refusal()
    if shipped := shipped_name(name):
        return _models_by_name(SHIPPED_FOLDER)[shipped]
    path = local_path(name)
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


def shipped_checksum(folder: PathLike, name: str) -> str | None:
    """Return the SHA-256 that a file of a shipped model must have; None for any other file."""
    model = model_in_folder(Path(folder))
    checksums = {row.file: row.sha256 for row in read_model_table(SHIPPED_FOLDER)}
    return checksums.get(f"{model.name}/{name}") if model.is_shipped else None
