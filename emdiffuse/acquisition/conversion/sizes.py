"""Determine the voxel size of a dataset, on which its files and the user must agree.

* Sizes are (z, y, x) in nanometers; None for an unknown axis. Nothing is invented.
* Pixels are square, or resampled to be, because networks are trained on square pixels.
"""

from __future__ import annotations

from collections.abc import Sequence

from emdiffuse.config.voxel_sizes import complete_voxel_size
from emdiffuse.readers.base import Source
from emdiffuse.readers.sizes import Size
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.placement import UNKNOWN_PIXEL_SIZE

SIZE_TOLERANCE = 0.01
"""Relative tolerance between the given voxel size and that of the source."""
SQUARE_TOLERANCE = 0.01
"""Relative tolerance between y and x of a source, whose sizes are rounded."""


def agreed_voxel_size(
    source: Source,
    given: Sequence[float | None] | None,
    override: bool = False,
    images: bool = False,
    square: bool = True,
) -> tuple[float, float, float]:
    """Return the voxel size (z, y, x) in nanometers: the given sides, and else those of the source.

    The two must agree unless `override` is set. Separate `images` need no size. With `square` false,
    pixels will be resampled and `given` may be the size after resampling.
    """
    stated_size: Size = source.stated_size
    if given is None:
        return _size_from_source(source, stated_size, images, square)
    z, y, x = given
    if z is None or y is None or x is None:
        spacing, y, x = _size_from_source(source, complete_voxel_size(given, stated_size), images, square)
        z = z or spacing

    # Rectangular pixels are resampled to their shorter side. If the user gave that size, the source's own
    # sides are returned, because the resampling comes later.
    sides = [side for side in stated_size[1:] if side is not None]
    is_shorter_side = y == x and len(sides) == 2 and abs(y - min(sides)) <= SIZE_TOLERANCE * y
    if is_shorter_side and not (square or override):
        y, x = sides
    if not override:
        _require_agreement(source.name, stated_size, (z, y, x), images)
    if square:
        _require_square(source, y, x)
    return (z, y, x)


def _size_from_source(
    source: Source, stated_size: Size, images: bool, square: bool
) -> tuple[float, float, float]:
    """Return the voxel size stated by a source."""
    z, y, x = stated_size
    if None in stated_size and not images:
        raise unknown_size_error(source.name, stated_size)
    if y is None or x is None:
        return (UNKNOWN_PIXEL_SIZE, UNKNOWN_PIXEL_SIZE, UNKNOWN_PIXEL_SIZE)
    if abs(y - x) <= SQUARE_TOLERANCE * y:
        y = x = (y + x) / 2
    elif square:
        _require_square(source, y, x)
    return (min(y, x) if images or z is None else z, y, x)


def unknown_size_error(name: str, known: Size, alternative: str = "") -> DataError:
    """Return the error for a volume whose file states only the `known` sides of its voxel size.

    `alternative` is another remedy to offer to the user.
    """
    if None in known[1:]:
        problem = "voxel size"
        remedy = "`voxel_size` (slice spacing, pixel height and width in nanometers, such as 60,10,10)"
    else:
        problem = f"slice spacing, only pixels of {known[2]:.4g} nm"
        remedy = "`voxel_size` (the distance between slices in nanometers, such as z=60)"
    if alternative:
        remedy = f"{alternative} or {remedy}"
    return DataError(f"{name}: the file does not state its {problem}; add {remedy}")


def _require_square(source: Source, y: float, x: float) -> None:
    if abs(y - x) > SQUARE_TOLERANCE * y:
        raise DataError(
            f"{source.name}: pixels are {y:.4g} nm high and {x:.4g} nm wide, but only square pixels can be "
            f"restored: set `square_pixels: true` to resample them to {min(y, x):.4g} nm, or, if the "
            "file is wrong, give `voxel_size` with `override: true`"
        )


def _require_agreement(name: str, stated_size: Size, given: Sequence[float], images: bool) -> None:
    """Refuse a given size that disagrees with that of the source."""
    sides = list(zip(given, stated_size, strict=True))
    if images:
        sides = sides[1:]
    if not all(stated is None or abs(side - stated) <= SIZE_TOLERANCE * stated for side, stated in sides):
        in_file = " x ".join("?" if side is None else f"{side:.5g}" for side in stated_size)
        in_settings = " x ".join(f"{side:.5g}" for side in given)
        raise DataError(
            f"{name}: the file states a voxel of {in_file} nm (z, y, x), but `voxel_size` is "
            f"{in_settings} nm; correct it, remove it, or add `override: true` to it if the file is wrong"
        )


def square_voxel_size(size: tuple[float, float, float]) -> tuple[float, float, float]:
    """Return a voxel size (z, y, x) after rectangular pixels have been resampled to their shorter side."""
    z, y, x = size
    return size if abs(y - x) <= SQUARE_TOLERANCE * y else (z, min(y, x), min(y, x))
