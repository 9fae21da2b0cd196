"""What earlier versions did not record, and how it is found out. These rules never change."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from emdiffuse.config import Tiling
from emdiffuse.config.shipped import model_folder, versions
from emdiffuse.stores.provenance import Link, made_by

RESTORED_PHRASE = "restored from the dataset"
"""The words by which a result without a stamp is recognised; converted and aligned files lack them."""
CONVERTED_PHRASE = "converted from "
"""The words by which those are recognised; the name of their input follows."""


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


def first_version(model: Path) -> Path:
    """Return the folder of the model that an adaptation used before it recorded its model."""
    names = versions(model)
    return model_folder(names[-1]) if names else model
