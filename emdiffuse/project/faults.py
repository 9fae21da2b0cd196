"""The faults in the changelog's "Corrected results" that the record of a result can tell."""

import re
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from emdiffuse.models.retired import restoration_link, retired_models_behind
from emdiffuse.runtime.errors import StoreError
from emdiffuse.stores.provenance import Provenance, metadata_file, read_raw_metadata


class Fault(NamedTuple):
    """A fault, the release that has corrected it, and whether it `concerns` a result with some metadata."""

    corrected_in: tuple[int, int]
    description: str
    concerns: Callable[[dict[str, Any]], bool]


def _was_denoised(metadata: dict[str, Any]) -> bool:
    _, model, *_ = restoration_link(Provenance.model_validate(metadata["made"])).inputs
    return model.settings.get("task") == "emdiffuse-n" or bool(
        (metadata.get("denoising") or {}).get("slices")
    )


KNOWN_FAULTS = (Fault((0, 8), "could turn black and white bodies, such as myelin, grey", _was_denoised),)


def known_fault(store: Path) -> str | None:
    """Return a clause on which release has made a restored store with which fault; None if it has none."""
    with suppress(StoreError, KeyError, ValueError):
        metadata = read_raw_metadata(metadata_file(store))
        version = metadata.get("version") or ""
        maker = f"emdiffuse {version}" if version else "an early version of emdiffuse"
        release = tuple(map(int, re.findall(r"\d+", version)[:2]))
        for fault in KNOWN_FAULTS:
            if release < fault.corrected_in and fault.concerns(metadata):
                return f"{maker} made it, which {fault.description}"
        for retired in retired_models_behind(store):
            return f"{maker} made it with {retired.name}, which {retired.fault}"
    return None
