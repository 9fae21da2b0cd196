"""Determine the voxel size of a dataset, on which its files and the user must agree.

* Sizes are (z, y, x) in nanometers; None for an unknown axis. Nothing is invented.
* Pixels are square, or resampled to be, because networks are trained on square pixels.
"""

from collections.abc import Sequence
from typing import Any

from emdiffuse.config.datasets import MAX_FILLED_FACTOR, pixel_binning
from emdiffuse.config.sources import parse_source, without_wildcards
from emdiffuse.config.voxel_sizes import complete_voxel_size, size_setting
from emdiffuse.readers.base import Source
from emdiffuse.readers.reasons import warn_once
from emdiffuse.readers.sizes import Size
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.remedies import Export, Remedy, advise, corrected_call
from emdiffuse.stores.placement import UNKNOWN_PIXEL_SIZE, known_pixel_size

SIZE_TOLERANCE = 0.01
"""Relative tolerance between the given voxel size and that of the source."""
SQUARE_TOLERANCE = 0.01
"""Relative tolerance between y and x of a source, whose sizes are rounded."""
MIN_RESLICED_RATIO = 1.9
"""Ratio of the sides of a pixel from which a stack may be resliced; the tilt of a FIB-SEM gives up to 1.7."""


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
        _require_agreement(source, (z, y, x), images)
    if square:
        _require_square(source, (z, y, x), is_size_given=True)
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
        _require_square(source, (z, y, x), is_size_given=stated_size != source.stated_size)
    return (z or min(y, x), y, x)


def unknown_size_error(name: str, known: Size, alternative: str = "") -> DataError:
    """Return the error for a volume whose file states only the `known` sides of its voxel size.

    `alternative` is another remedy to offer to the user.
    """
    if None in known[1:]:
        problem = "voxel size"
        remedy = "`voxel_size` (slice spacing, pixel height and width in nanometers, such as 60,10,10)"
        size = size_setting(known[0] or "SPACING", "HEIGHT", "WIDTH")
    else:
        problem = f"slice spacing, only pixels of {known[2]:.4g} nm"
        remedy = "`voxel_size` (the distance between slices in nanometers, such as z=60)"
        size = size_setting("SPACING")
    remedy += corrected_call(Remedy({"voxel_size": size}, source=name))
    if alternative:
        remedy = f"{remedy}, or {alternative}"
    return DataError(f"{name}: the file does not state its {problem}; add {remedy}")


def _require_square(source: Source, size: tuple[float | None, float, float], is_size_given: bool) -> None:
    z, y, x = size
    if abs(y - x) <= SQUARE_TOLERANCE * y:
        return
    remedy = reslicing_remedy(source, (z, y, x), is_size_given) if z else None
    purpose = f"to resample them to {min(y, x):.4g} nm"
    remedy = remedy or Remedy({"square_pixels": True}, purpose, source=source.name)
    raise DataError(
        f"{source.name}: pixels are {y:.4g} nm high and {x:.4g} nm wide, but only square pixels can be "
        f"restored: {advise(remedy)}, or, if the file is wrong, give `voxel_size` with `override: true`"
    )


def reslicing_remedy(source: Source, size: Sequence[float], is_size_given: bool) -> Remedy | None:
    """Return how to read a resliced stack, whose gaps lie along y or x; None for any other stack.

    A voxel size that the user has given must follow the axes, whereas that of the file does so by itself.
    """
    z, y, x = size
    fine, coarse = sorted((y, x))
    if source.shape[0] < 2 or coarse < MIN_RESLICED_RATIO * fine or abs(z - fine) > SQUARE_TOLERANCE * fine:
        return None
    axis = "y" if y > x else "x"
    exchange = str.maketrans(f"z{axis}", f"{axis}z")
    voxel_size = {"voxel_size": size_setting(coarse, fine, fine), "factor": None}
    if "z" in source.stored_axes:
        settings = {"axes": source.stored_axes.translate(exchange), **(voxel_size if is_size_given else {})}
        purpose = f"to fill the gaps along {axis}, as this stack seems to be resliced"
        return Remedy(settings, purpose, source=source.name)
    # The slices of several files cannot be exchanged with their rows or columns.
    axes = "zyx".translate(exchange)
    export = Export(source.name, _name_of_copy(source, "stack"))
    wording = f"export the files as one stack, and fill its gaps along {axis} by setting `axes: {axes}`"
    return Remedy({"axes": axes, **voxel_size}, wording=wording, export=export, source=source.name)


def require_fillable(source: Source, size: Sequence[float]) -> None:
    """Refuse a stack whose slices are too many pixels apart, and say how to bin the pixels."""
    z, y, x = size
    factor = z / min(y, x)
    if round(factor, 3) <= MAX_FILLED_FACTOR:
        return
    binning = pixel_binning(factor)
    binned_size = size_setting(z, binning * y, binning * x)
    resampling = f"1,{binning},{binning}px"
    settings: dict[str, Any] = {"voxel_size": binned_size, "factor": None}
    if tuple(size) == source.stated_size:
        resampling = ",".join(map(str, binned_size.values()))
    elif not known_pixel_size(x):
        settings = {"factor": round(factor / binning, 6), "voxel_size": None}
    if source.bar:  # a binned row that has a part of the bar belongs to it
        settings["data_bar"] = max(round(source.shape[1] / binning) - source.valid[0].stop // binning, 0)
    export = Export(source.name, _name_of_copy(source, "binned"), resampling)
    remedy = advise(Remedy(settings, wording="bin the pixels first", export=export, source=source.name))
    if not (source.files or parse_source(source.name).remote):  # an array
        remedy = f"bin the pixels first, by averaging {binning} x {binning} of them"
    raise ConfigError(
        f"{source.name}: the anisotropy factor z/y is {factor:g}, but gaps are filled only if it is at most "
        f"{MAX_FILLED_FACTOR}; {remedy}, or correct `voxel_size` if it is wrong, or only denoise with "
        "`--model emdiffuse-n`"
    )


def _name_of_copy(source: Source, ending: str) -> str:
    """Return a name for an exported copy of a source, in the working folder."""
    stem = without_wildcards(parse_source(source.name).path).name.partition(".")[0]
    return f"{stem or 'volume'}_{ending}.ome.zarr"


def _require_agreement(source: Source, given: Sequence[float], images: bool) -> None:
    """Refuse a given size that disagrees with that of the source, unless that is only nominal."""
    sides = list(zip(given, source.stated_size, source.nominal_sides, strict=True))
    disagreeing = [
        is_nominal
        for side, stated, is_nominal in (sides[1:] if images else sides)
        if stated and abs(side - stated) > SIZE_TOLERANCE * stated
    ]
    if not disagreeing:
        return
    in_file = " x ".join("?" if side is None else f"{side:.5g}" for side in source.stated_size)
    in_settings = " x ".join(f"{side:.5g}" for side in given)
    fact = f"the file states a voxel of {in_file} nm (z, y, x), but you give {in_settings} nm"
    if all(disagreeing):
        warn_once("%s: %s; the latter is used", source.name, fact)
        return
    remedy = advise(Remedy({"override": True}, "if the file is wrong", source=source.name))
    raise DataError(f"{source.name}: {fact}; {remedy}, or else correct or remove your value")


def square_voxel_size(size: tuple[float, float, float]) -> tuple[float, float, float]:
    """Return a voxel size (z, y, x) after rectangular pixels have been resampled to their shorter side."""
    z, y, x = size
    return size if abs(y - x) <= SQUARE_TOLERANCE * y else (z, min(y, x), min(y, x))
