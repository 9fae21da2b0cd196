"""The shipped models and their versions, which can be named wherever a model folder is expected.

``weights/NAME`` holds the newest version and ``weights/NAME@N`` an earlier one. New work uses the newest;
existing work keeps the version that it recorded (`compat.model_versions`).

A name with a number pins that version. To keep a pinned newest version distinguishable as a path, it is
spelled through the previous version's folder: ``NAME@1/../NAME``.
"""

from __future__ import annotations

from pathlib import Path

from emdiffuse.runtime.paths import absolute, local_path

SHIPPED = {
    "emdiffuse-n": "emdiffuse-n",
    "emdiffuse-r": "emdiffuse-r",
    "vemdiffuse": "vemdiffuse-i",
    "linear": "vemdiffuse-i",
}
"""Tasks of the shipped models, by name."""

SHIPPED_FOLDER = Path(__file__).parents[1] / "models" / "weights"


def shipped_model_for(task: str) -> str:
    """Return the name of the shipped model that a user takes for a task without training."""
    return task if task in SHIPPED else "vemdiffuse"


def is_shipped_name(name: str) -> bool:
    """Return whether a name is that of a shipped model, or of one of its versions."""
    return name in SHIPPED or name in versions(name.partition("@")[0])


def model_folder(name: Path | str) -> Path:
    """Return the folder of a model, given by name, weights file, folder, or folder of its experiment.

    Any other path stays as it is. Write ``./vemdiffuse`` for your own folder if it has the name of a
    shipped model.
    """
    model, _, number = str(name).partition("@")
    if model in SHIPPED and number in ("", "1") and newest(model) == 1:
        return SHIPPED_FOLDER / model
    if model in SHIPPED and number == str(newest(model)):
        return SHIPPED_FOLDER / f"{model}@{newest(model) - 1}" / ".." / model
    if model in SHIPPED and (SHIPPED_FOLDER / name).is_dir():
        return SHIPPED_FOLDER / name
    path = keeping_version(name)
    if str(path).partition("@")[0] in SHIPPED and path.is_dir():  # must not become a name again
        path = absolute(path)
    if path.name == "model.json" or (
        path.name == "model.safetensors" and (path.parent / "model.json").is_file()
    ):
        return path.parent
    best = path / "best"
    return best if (best / "model.json").is_file() and not (path / "model.json").exists() else path


def name_of(model: Path) -> str:
    """Return the name of a model: that of its folder, or of its experiment."""
    folder = model.resolve()
    return (folder.parent if folder.name == "best" else folder).name


def as_typed(model: Path) -> str:
    """Return the name or the path for which `model_folder` gives this folder."""
    if not model.is_relative_to(SHIPPED_FOLDER):
        return str(model.resolve())
    return versions(model.name)[0] if ".." in model.parts else model.name


def is_pinned(model: Path) -> bool:
    """Return whether a folder is that of a shipped model which was named with its version."""
    return model.is_relative_to(SHIPPED_FOLDER) and not versions(model)


def keeping_version(path: Path | str) -> Path:
    """Return a path as `local_path` does, but keep the ``..`` that pins the version of a shipped model."""
    return Path(path) if Path(path).is_relative_to(SHIPPED_FOLDER) else local_path(path)


def model_file(folder: Path | str, name: str) -> Path:
    """Return a file of a model; a shipped version that lacks it shares that of the next version."""
    path = Path(folder) / name
    model, _, number = path.parent.name.partition("@")
    if number.isdigit() and not path.exists() and path.parent.parent.resolve() == SHIPPED_FOLDER.resolve():
        later = int(number) + 1
        return model_file(SHIPPED_FOLDER / (f"{model}@{later}" if later < newest(model) else model), name)
    return path


def newest(model: str) -> int:
    """Return the number of the newest version of a shipped model."""
    return 1 + len(list(SHIPPED_FOLDER.glob(f"{model}@*")))


def versions(model: Path | str) -> list[str]:
    """Return the names of all versions of a shipped model that was given without a number, the newest first.

    `model` is its name, or the folder that `model_folder` returns for it. Any other model has no versions.
    """
    path = Path(model)
    name = model if isinstance(model, str) and model in SHIPPED else path.name
    if name not in SHIPPED or not (name == model or path.parent == SHIPPED_FOLDER):
        return []
    return [f"{name}@{number}" for number in range(newest(name), 0, -1)]
