"""Find the version of a shipped model with which existing work began, so that the work continues with it.

A *shipped* model is a pretrained one that comes with emdiffuse. Its versions are named like ``vemdiffuse@5``.
If the user names a version in that way, the model is *pinned*, and that version is used in any case.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from emdiffuse.config.shipped import ModelRef, model_folder, model_ref, newest_version, version_names
from emdiffuse.runtime.progress import logger

IsRecorded = Callable[[Path], bool]
"""Tells whether existing work was made with the model in a folder."""
LAST_STANDALONE_VERSIONS = {"emdiffuse-n": 6, "emdiffuse-r": 3, "vemdiffuse": 4}
"""The last standalone version of each model; see `is_standalone_version`. These numbers are final."""
KNOWN_FAULTS = {
    **{f"vemdiffuse@{number}": "invents more detail than later versions" for number in (3, 4)},
    **{f"vemdiffuse@{number}": "erases vesicles and other detail in real sections" for number in (5, 6, 7)},
    **{f"vemdiffuse@{number}": "can fill microtubules in noisy sections" for number in (8, 9)},
    "emdiffuse-n@2": "turns noise into fine detail, and erases fine lattices",
    **{f"emdiffuse-n@{number}": "can draw faint ridges into very noisy scans" for number in (3, 4, 5, 6)},
    "emdiffuse-n@7": "can turn dense filaments and granules into smooth grey",
    **{f"emdiffuse-n@{number}": "can fill microtubules in stacks of noisy sections" for number in (8, 9)},
    "emdiffuse-r@2": "turns noise into fine detail, and weakens fine lattices",
    "emdiffuse-r@5": "oversharpens some clean images",
    "emdiffuse-r@6": "can erase cristae and vesicles in clean images",
}
"""The versions that erase or invent detail, as their card says. Their results should be made again."""


def fault_notices(*models: ModelRef | str | None) -> list[str]:
    """Return a warning for each of the named models that is a version with a known fault."""
    versions = dict.fromkeys(model_ref(model).as_typed for model in models if model)
    return [
        f"{version} {KNOWN_FAULTS[version]}; name {version_names(model_ref(version).name)[0]} instead, "
        "unless you need to reproduce an earlier result"
        for version in versions
        if version in KNOWN_FAULTS
    ]


def is_standalone_version(model: ModelRef) -> bool:
    """Return whether a model is pinned to an early version that is applied alone.

    With later versions, naming an instrument adds steps around the model that correct and denoise a volume.
    """
    if model.version is None or not model.pinned:
        return False
    return model.version <= LAST_STANDALONE_VERSIONS.get(model.name, 0)


def version_used(model: ModelRef | str, is_recorded: IsRecorded) -> str | None:
    """Return the version of a shipped model that existing work was made with, or None."""
    return next((name for name in version_names(model) if is_recorded(model_folder(name))), None)


def newer_version_notice(version: str | None, instruction: str) -> str | None:
    """Return a notice that a newer version exists, or None.

    ``{}`` in `instruction` is replaced by the name of that version.
    """
    model = str(version).partition("@")[0]
    if version is None:
        return None
    latest = f"{model}@{newest_version(model)}"
    if version == latest:
        return None
    remedy = instruction.format(latest)
    fault = f" and which {KNOWN_FAULTS[version]}" if version in KNOWN_FAULTS else ""
    return f"continues with {version}, which it started with{fault}; {remedy} to use the newer version"


def warn_if_outdated(version: str, work: Path | str, instruction: str) -> bool:
    """Warn if existing work continues with an older version of a model; return whether it does."""
    if notice := newer_version_notice(version, instruction):
        logger.warning("%s: %s", work, notice)
    return bool(notice)


def continued_model(model: ModelRef, is_recorded: IsRecorded, work: Path | str, instruction: str) -> ModelRef:
    """Return the model with which existing work continues, and warn if it is an older version.

    * model: the requested model.
    * is_recorded: tells whether the work was made with the model in a folder.
    * work: what the warning calls the work.
    * instruction: how to get the newer version; see `newer_version_notice`.
    """
    version = version_used(model, is_recorded)
    return model_ref(version) if version and warn_if_outdated(version, work, instruction) else model
