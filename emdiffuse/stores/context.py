"""The neighbouring slices that a volume denoiser sees.

* Their noise must be independent, so a slice is never its own neighbour. At the ends of the volume the only
  neighbour is used on both sides; slices marked as missing, which are copies, are skipped.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.volume import Volume


def context_slices(z: int, slice_count: int, missing: Sequence[int] = ()) -> tuple[int, ...]:
    """Return the numbers of the trusted slice before z, of z itself, and of the trusted slice after it."""
    untrusted = frozenset(missing)
    sides = range(z - 1, -1, -1), range(z + 1, slice_count)
    candidates = (next((n for n in side if n not in untrusted), None) for side in sides)
    nearest = [n for n in candidates if n is not None]
    if not nearest:
        raise DataError(
            "this model needs neighbouring slices, but there is only one slice; at least two are needed"
        )
    return nearest[0], z, nearest[-1]


def require_neighbours(volume: Volume) -> None:
    """Refuse images that have no neighbouring slices."""
    degraded = volume.facts.degraded or {}
    is_separate = volume.facts.kind == "images" and degraded.get("every") != 1
    require_several_slices(1 if is_separate else volume.array.shape[0], volume.path)


def require_several_slices(slice_count: int, path: Path | str) -> None:
    """Refuse a single image."""
    if slice_count < 2:
        raise DataError(
            f"{path}: this model needs the neighbouring slices of a volume, but separate images "
            "have none; use a model without `patches.context`",
            Path(path),
        )
