"""Infer what earlier versions did not record. These rules never change, since they describe old files.

* The *history* of an output is the text in its metadata that says how it was made. Current versions add a
  *stamp* to it, which names the kind of the output and identifies its input; see `writers.stamps`.
* A `Provenance` holds the stage, the settings and the inputs of a result. Its *chain* consists of *links*:
  that provenance, and those of all earlier stages.
* A *placement* records where a volume lies in its raw data; see `stores.placement`.
"""

from contextlib import suppress
from pathlib import Path
from typing import Any

from emdiffuse.runtime.errors import StoreError
from emdiffuse.stores.provenance import read_provenance

RESTORED_PHRASE = "restored from the dataset"
"""The words by which a result without a stamp is recognised; converted and aligned files lack them."""
CONVERTED_PHRASE = "converted from "
"""The words by which converted and aligned files are recognised; the name of their input follows."""


def unstamped_kind(history: str) -> str:
    """Return the kind of an output that has no stamp; it is empty if its history does not tell."""
    if RESTORED_PHRASE in history:
        return "result"
    return "export" if CONVERTED_PHRASE in history else ""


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
