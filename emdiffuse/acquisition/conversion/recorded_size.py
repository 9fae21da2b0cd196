"""Keep the voxel size with which an earlier version has converted the same files.

Those versions took the rounding errors of a header for a part of the size, and knew fewer kinds of metadata.
The size enters the hash of a conversion, so reading it better would make finished work run again.
"""

from collections.abc import Sequence
from contextlib import suppress
from math import isclose
from pathlib import Path
from typing import Any

from emdiffuse.readers.base import Source
from emdiffuse.readers.sizes import FLOAT32_ROUNDING
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.stores.placement import UNKNOWN_PIXEL_SIZE
from emdiffuse.stores.provenance import read_provenance


def keep_recorded_size(source: Source, record: Path | None) -> None:
    """Give a source the voxel size in the `record` of its conversion, if it was only read differently."""
    if record is None:
        return
    if any(source.nominal_sides[1:]) and _recorded_size(record) == [UNKNOWN_PIXEL_SIZE] * 3:
        source.voxel_size = None
    elif source.voxel_size:
        source.voxel_size = _as_recorded(source.voxel_size, record)


def _as_recorded(size: Sequence[float | None], record: Path) -> tuple[Any, Any, Any]:
    """Return a voxel size with the recorded sides, where these differ only by rounding."""
    sides = zip(size, _recorded_size(record) or size, strict=True)
    z, y, x = (
        old if new and old and isclose(new, old, rel_tol=FLOAT32_ROUNDING) else new for new, old in sides
    )
    return z, y, x


def _recorded_size(record: Path) -> Any:
    """Return the voxel size of the conversion that a store was made from; None if there is no such store."""
    with suppress(EmdiffuseError):
        for _, provenance in read_provenance(record).chain():
            if provenance.stage == "acquire":
                return provenance.settings.get("voxel_size")
    return None
