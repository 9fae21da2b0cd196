"""The neighbouring slices that a volume denoiser sees.

The noise of the neighbours must be independent of that of the slice, so a slice is never its own neighbour.
At the ends of the volume, the only neighbour is used on both sides. Slices that are marked as missing are
untrusted and are skipped, since they are copies of other slices.
"""

from collections.abc import Sequence
from pathlib import Path

from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.volume import Volume


def context_slices(z: int, slice_count: int, missing: Sequence[int] = ()) -> tuple[int, ...]:
    """Return the numbers of the trusted slice before z, of z itself, and of the trusted slice after it."""
    untrusted = frozenset(missing)
    before = next((n for n in reversed(range(z)) if n not in untrusted), None)
    after = next((n for n in range(z + 1, slice_count) if n not in untrusted), None)
    nearest = [n for n in (before, after) if n is not None]
    if not nearest:
        raise DataError(
            "this model needs neighbouring slices, but there is only one slice; at least two are needed"
        )
    return nearest[0], z, nearest[-1]


def require_neighbours(volume: Volume) -> None:
    """Refuse images that have no neighbouring slices."""
    # Separate images are neighbours only if they were simulated (degraded) from every slice of a volume.
    degraded = volume.facts.degraded or {}
    is_separate = volume.facts.kind == "images" and degraded.get("every") != 1
    require_several_slices(1 if is_separate else volume.array.shape[0], volume.path)


def require_several_slices(slice_count: int, path: Path | str) -> None:
    """Refuse a single image."""
    if slice_count < 2:
        raise DataError(
            f"{path}: this model needs the neighbouring slices of a volume, but separate images "
            "have none; use another model, such as emdiffuse-n",
            Path(path),
        )
