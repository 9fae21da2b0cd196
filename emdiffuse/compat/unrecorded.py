"""What earlier versions did not record, and how it is found out. These rules never change."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from emdiffuse.config import Tiling
from emdiffuse.config.shipped import model_folder, versions
from emdiffuse.runtime.errors import StoreError
from emdiffuse.stores.provenance import Link, made_by, read_link

RESTORED_PHRASE = "restored from the dataset"
"""The words by which a result without a stamp is recognised; converted and aligned files lack them."""
CONVERTED_PHRASE = "converted from "
"""The words by which those are recognised; the name of their input follows."""


def unstamped_kind(history: str) -> str:
    """Return the kind of an output that has no stamp; it is empty if its history does not tell."""
    if RESTORED_PHRASE in history:
        return "result"
    return "export" if CONVERTED_PHRASE in history else ""


class Defaults(NamedTuple):
    """The defaults of `enhance` and `watch` that have changed, as values of `Enhancement`."""

    switches: tuple[str, ...]
    tiling: Tiling
    looks_for_odd_slices: bool


def earlier_defaults(tiling: Tiling) -> Iterator[Defaults]:
    """Yield the defaults of all versions that did not record them, the latest first."""
    yield Defaults(("hide_annotations", "neighbours", "denoise_first", "smooth_uncertainty"), tiling, True)
    yield Defaults((), Tiling() if tiling.fit else tiling, False)


def watch_hash(settings: Any, defaults: Defaults, model: Link) -> str:
    """Return the hash by which a watch with these defaults recorded an `Enhancement`, without `repair`."""
    keys = {
        "sampler": settings.sampler.model_dump(mode="json"),
        "factor": str(settings.factor),
        "voxel_size": settings.voxel_size,
        "override": settings.override,
        "thickness": settings.thickness,
        "reading": settings.reading.model_dump(mode="json"),
    }
    if defaults.tiling != Tiling():
        keys["tile"] = "fit" if defaults.tiling.fit else defaults.tiling.tile
    if defaults.switches:
        keys |= {"model_named": settings.model_named, "align": settings.align}
    return made_by("enhance", "", keys, model).hash


def start_of_checkpoint(
    model: str, identity: str | None, identities: Callable[[str], list[str]]
) -> str | None:
    """Return the version of a shipped starting model with which a training has the `identity` of its state.

    `identities` returns the hashes that the training would have with a version.
    """
    return next((name for name in versions(model) if identity and identity in identities(name)), None)


def measured_voxel_size(store: Path) -> tuple[float, float, float] | None:
    """Return the voxel size of the raw data of a restored store that does not record its placement.

    There is none if its slices were aligned or unevenly spaced, since it then does not place them.
    """
    with suppress(StoreError, StopIteration, KeyError):
        chain = [link for _, link in read_link(store if store.is_dir() else store / "zarr.json").chain()]
        end = next(number for number, link in enumerate(chain) if link.stage == "acquire")
        settings: dict[str, Any] = chain[end].settings
        aligned = any(link.stage == "register" and link.settings for link in chain[:end])
        if not (aligned or "aligned" in settings.get("altered", "") or settings["reading"].get("positions")):
            z, y, x = settings["voxel_size"]
            return z, y, x
    return None


def was_cropped(made: Link | None) -> bool:
    """Return whether a store that does not record its placement was cropped."""
    readings = (link.settings.get("reading") for _, link in (made.chain() if made else ()))
    return any(isinstance(reading, dict) and reading.get("crop") for reading in readings)


def first_version(model: Path) -> Path:
    """Return the folder of the model that an adaptation used before it recorded its model."""
    names = versions(model)
    return model_folder(names[-1]) if names else model
