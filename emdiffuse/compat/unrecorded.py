"""Infer what earlier versions did not record. These rules never change, since they describe old files.

* The *history* of an output is the text in its metadata that says how it was made. Current versions add a
  *stamp* to it, which names the kind of the output and identifies its input; see `writers.stamps`.
* A `Provenance` holds the stage, the settings and the inputs of a result. Its *chain* consists of *links*:
  that provenance, and those of all earlier stages.
* A *placement* records where a volume lies in its raw data; see `stores.placement`.
* An `Enhancement` holds the user's settings for restoring a file.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from emdiffuse.config import Sampler, Tiling
from emdiffuse.config.shipped import ModelRef, model_ref, version_names
from emdiffuse.runtime.errors import StoreError
from emdiffuse.stores.provenance import Provenance, read_provenance, stage_provenance

RESTORED_PHRASE = "restored from the dataset"
"""The words by which a result without a stamp is recognised; converted and aligned files lack them."""
CONVERTED_PHRASE = "converted from "
"""The words by which converted and aligned files are recognised; the name of their input follows."""


def unstamped_kind(history: str) -> str:
    """Return the kind of an output that has no stamp; it is empty if its history does not tell."""
    if RESTORED_PHRASE in history:
        return "result"
    return "export" if CONVERTED_PHRASE in history else ""


def legacy_watch_hashes(settings: Any, model: Provenance) -> list[str]:
    """Return the hashes under which earlier versions of `emdiffuse watch` recorded an `Enhancement`.

    There are two, because later versions hashed more keys. Neither includes the setting `repair`.
    """
    keys = {
        "sampler": settings.sampler.model_dump(mode="json"),
        "factor": str(settings.factor),
        "voxel_size": settings.voxel_size,
        "override": settings.override,
        "thickness": settings.thickness,
        "reading": settings.reading.model_dump(mode="json"),
    }
    if not settings.tiling.fit and settings.tiling != Tiling():
        keys["tile"] = settings.tiling.tile
    later_keys = keys | {"model_named": settings.model_named, "align": settings.align}
    if settings.tiling.fit:
        later_keys["tile"] = "fit"
    return [
        stage_provenance("enhance", "", recorded_keys, model).hash for recorded_keys in (keys, later_keys)
    ]


def plan_matches_request(settings: Any, resolved: Sampler, sampler: Sampler, tiling: Tiling) -> bool:
    """Return whether a plan that did not record its request matches an `Enhancement`.

    * settings: the `Enhancement`. Sampler keys that the user left unset may have any value.
    * resolved: the user's sampler, as the model resolves it.
    * sampler, tiling: those of the plan.
    """
    unset_keys = {key: getattr(sampler, key) for key, value in settings.sampler if value is None}
    same_sampler = resolved.but(**unset_keys) == sampler and resolved.draws == sampler.draws
    same_tiling = settings.tiling.fit or settings.tiling == tiling
    has_further_steps = settings.instrument or settings.denoiser
    return same_sampler and same_tiling and not has_further_steps


def denoiser_name_from_path(recorded: str) -> str:
    """Return the name of a shipped denoiser that was recorded by its path; other text is unchanged."""
    _, separator, name = recorded.replace("\\", "/").rpartition("emdiffuse/models/weights/")
    # The newest version was reached through the folder of its predecessor: NAME@3/../NAME means NAME@4.
    if pinned := re.fullmatch(r"(.+)@(\d+)/\.\./\1", name):
        return f"{pinned[1]}@{int(pinned[2]) + 1}"
    return name if separator else recorded


def find_starting_version(
    model: str, identity: str | None, identities: Callable[[str], list[str]]
) -> str | None:
    """Return the version of a shipped model from which a checkpoint was trained, or None.

    * model: the name of the shipped model.
    * identity: the hash that the checkpoint records.
    * identities: returns the hashes that the training run would have if it started from a given version.
    """
    return next((name for name in version_names(model) if identity and identity in identities(name)), None)


def raw_voxel_size(store: Path) -> tuple[float, float, float] | None:
    """Return the voxel size of the raw data of a restored store that does not record its placement.

    Returns None if its slices were aligned or unevenly spaced, since the voxel size does not then locate
    them.
    """
    with suppress(StoreError, StopIteration, KeyError):
        chain = [
            link for _, link in read_provenance(store if store.is_dir() else store / "zarr.json").chain()
        ]
        # The links before the conversion of the raw data ("acquire") are the stages that came after it.
        end = next(number for number, link in enumerate(chain) if link.stage == "acquire")
        settings: dict[str, Any] = chain[end].settings
        aligned = any(link.stage == "register" and link.settings for link in chain[:end])
        if not (aligned or "aligned" in settings.get("altered", "") or settings["reading"].get("positions")):
            z, y, x = settings["voxel_size"]
            return z, y, x
    return None


def first_version(model: ModelRef) -> ModelRef:
    """Return the oldest version of a model, which is the one that `adapt` used before it recorded that."""
    names = version_names(model)
    return model_ref(names[-1]) if names else model
