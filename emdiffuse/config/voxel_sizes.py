"""The one parser of voxel sizes: for options, keywords, prompts, configurations and sheets.

Conventions
-----------
* A size is three numbers (z, y, x), or one for cubic voxels; a sequence may also be (y, x).
* A *side* is one of these numbers. Sides may be named, as in ``z=40``. Those that are left out are None,
  and are taken from the file.
* A unit may follow the size or each side, as in ``0.06,0.01,0.01um``; the default is nanometers.
* A comma is a decimal one if the sides are named, or are separated by something else.
"""

import math
import re
from collections.abc import Mapping, Sequence
from typing import Any

from emdiffuse.config.tables import with_decimal_point
from emdiffuse.config.units import NANOMETERS_PER_UNIT, UNIT_BY_SPELLING
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.remedies import Remedy, corrected_call

MIN_PIXEL_NANOMETERS = 0.05
"""Smallest plausible pixel size in nanometers; a smaller one without a unit is probably in micrometers."""
PLAUSIBLE_NANOMETERS = (1e-3, 1e7)
"""Plausible range of a voxel's sides, in nanometers."""
MIN_SPACING_NANOMETERS = 1.0
"""Smallest plausible slice spacing in nanometers. Tomograms have finer voxels, but cubic ones."""
LIKELY_UNIT_NANOMETERS = (1e3, 1e6, 1e9)
"""Nanometers in a micrometer, a millimeter and a meter."""
STORED_UNITS = ("nanometer", "micrometer", "angstrom")
"""The units that a configuration keeps; others are converted."""
SIDE_SEPARATORS = (
    r"[;x\N{MULTIPLICATION SIGN}]",  # 40x4x4
    r",\s",  # 40, 4, 4
    r"\s+(?=[\d.])",  # 40 4 4, or 40 nm 4 nm 4 nm
    r"\s*[,;x]\s*|\s+(?=[\d.])",  # a mixture of these
    ",",
)
"""Patterns that may separate three sides. A bare comma comes last, as it may be a decimal one."""
PartialVoxelSize = tuple[float | None, float | None, float | None]
"""Sizes along (z, y, x), None where unknown."""
UNKNOWN_SIZE: PartialVoxelSize = (None, None, None)
SidesByAxis = dict[str, float]
_MIN_ELONGATION = 1.5
"""Ratio of two sides above which the plausibility checks take a voxel to be anisotropic."""


def parse_voxel_size(value: Any, name: str = "voxel_size") -> PartialVoxelSize:
    """Return a voxel size (z, y, x) in nanometers; `name` is the option or keyword, for error messages."""
    try:
        keys = voxel_size_keys(value)
    except ValueError as error:
        raise ConfigError(f"{name}: {error}") from None
    scale = NANOMETERS_PER_UNIT[keys.get("unit", "nanometer")]
    z, y, x = (keys[axis] * scale if axis in keys else None for axis in "zyx")
    return z, y, x


def voxel_size_keys(value: Any, unit: str = "") -> dict[str, Any]:
    """Return a size as the keys of the configuration; `unit` applies if it has none itself.

    A value that is probably in another unit or order raises a `ValueError` that suggests the correction.
    """
    try:
        sides, unit = _convert_to_one_unit(_split_sides(value), unit)
    except KeyError, TypeError, ValueError:
        sides = {}
    if not sides or not all(0 < side < math.inf for side in sides.values()):
        raise ValueError(
            f"'{value}' is not a voxel size; give Z,Y,X in nanometers, such as 60,10,10, or only z=60"
        )
    _require_plausible(sides, unit)
    return {**sides, "unit": unit} if unit else dict(sides)


def complete_voxel_size(
    given: Sequence[float | None] | None, in_file: PartialVoxelSize | None
) -> PartialVoxelSize:
    """Complete a voxel size with the sides that a file states.

    If only y or x is given, it is used for both, unless the file's pixels are not square.
    """
    z, y, x = UNKNOWN_SIZE if given is None else given
    spacing, height, width = in_file or UNKNOWN_SIZE
    is_rectangular = height and width and not math.isclose(height, width, rel_tol=0.01)
    if not is_rectangular:
        y, x = y or x, x or y
    return z or spacing, y or height, x or width


def format_voxel_size(size: PartialVoxelSize) -> str:
    """Return a size as it is typed, with its unit."""
    sides = {axis: side for axis, side in zip("zyx", size, strict=True) if side}
    return f"{_format_sides(sides, digits=15)}nm"


def size_setting(*sides: float | str | None) -> dict[str, float | str]:
    """Return sides (z, y, x) in nanometers as `voxel_size` for a message; text stands for an unknown one."""
    return {
        axis: side if isinstance(side, str) else _shortest_number(side)
        for axis, side in zip("zyx", sides, strict=False)
        if side
    }


def _shortest_number(value: float) -> float:
    rounded = float(f"{value:.6g}")
    return int(rounded) if rounded.is_integer() else rounded


def _split_sides(value: Any) -> dict[str, Any]:
    """Split a size into the unparsed value of each side, and that of its `unit` if it is named."""
    if isinstance(value, Mapping):
        return dict(value)
    if not isinstance(value, str):
        parts = list(value) if hasattr(value, "__len__") else [value]
        if len(parts) in (1, 2):  # one number serves for all sides; for (y, x), z is set to y
            parts = [parts[0], parts[0], parts[-1]]
        return dict(zip("zyx", parts, strict=True))

    text = re.sub(r"""[][(){}"']""", "", value).strip().lower()  # without brackets and quotes
    # Splitting "z=40, y=4" at the names gives alternating keys and values: ["", "z", "40, ", "y", "4"].
    leading_text, *named_parts = re.split(r"\b([zyx]|unit)\s*[:=]", text)
    if named_parts:
        keys = named_parts[::2]
        if leading_text or len(set(keys)) < len(keys):
            raise ValueError(text)
        return {key: part.strip(" ,;") for key, part in zip(keys, named_parts[1::2], strict=True)}
    for separator in SIDE_SEPARATORS:
        parts = re.split(separator, text)
        if len(parts) == 3:
            return {axis: part.strip(" ,;") for axis, part in zip("zyx", parts, strict=True)}
    if re.search(r",|\d\s+\d", text):  # "60,10" and "60 100" may be one number or two
        raise ValueError(text)
    return dict.fromkeys("zyx", text)


def _convert_to_one_unit(parts: dict[str, Any], unit: str) -> tuple[SidesByAxis, str]:
    """Return the numbers of the sides, and their common unit if any is stated."""
    unit = str(parts.pop("unit", unit)).lower()
    if not parts.keys() <= {"z", "y", "x"}:
        raise KeyError(parts)
    lengths = {axis: _parse_length(part) for axis, part in parts.items() if part not in (None, "")}

    # A side without a unit takes that of the last side, or else the default.
    *_, last_length = lengths.values()
    _, last_unit = last_length
    units = {axis: own_unit or last_unit or unit for axis, (_, own_unit) in lengths.items()}
    sides = {axis: lengths[axis][0] for axis in "zyx" if axis in lengths}
    if not any(units.values()):
        return sides, ""

    # Keep a common unit that a configuration can store; otherwise convert to nanometers.
    unit_names = {axis: UNIT_BY_SPELLING[spelling or "nm"] for axis, spelling in units.items()}
    common, *others = set(unit_names.values())
    if common in STORED_UNITS and not others:
        return sides, common
    return {axis: side * NANOMETERS_PER_UNIT[unit_names[axis]] for axis, side in sides.items()}, "nanometer"


def _parse_length(part: Any) -> tuple[float, str]:
    """Return the number of a side, and the unit that follows it."""
    if isinstance(part, bool):
        raise TypeError(part)
    if not isinstance(part, str):
        return float(part), ""
    match = re.fullmatch(r"(.*[\d.])\s*([^\W\d]*)", part.strip().lower())  # a number, and then letters
    if match is None or re.fullmatch(r"[1-9]\d{0,2},\d{3}", match[1]):  # 1,250 may be 1.25 or 1250
        raise ValueError(part)
    return float(with_decimal_point(match[1])), match[2]


def _require_plausible(sides: SidesByAxis, unit: str) -> None:
    """Refuse a size that is probably in another unit or in the order x, y, z, or is out of range."""
    # Two equal sides followed by a longer one suggest the order x, y, z.
    ordered = sides
    if len(sides) == 3:
        z, y, x = sides.values()
        if math.isclose(z, y, rel_tol=1e-3) and x > _MIN_ELONGATION * y:
            ordered = {"z": x, "y": y, "x": z}
    scale = NANOMETERS_PER_UNIT[unit] if unit else _likely_scale(ordered)
    nanometers = {axis: side * scale for axis, side in ordered.items()}
    if scale != 1 and not unit:
        raise ValueError(
            f"{_format_sides(sides)} nm would be smaller than atoms; "
            f"did you mean {_format_sides(nanometers)}?{_call_with(nanometers, ' Then use {}.')} Otherwise "
            f"add the unit: {_format_sides(sides)}nm"
        )
    if ordered != sides:
        call = _call_with(nanometers, " Then use {}")
        raise ValueError(f"the order is Z,Y,X; did you mean {_format_sides(ordered)}?{call}")
    if not all(PLAUSIBLE_NANOMETERS[0] <= side <= PLAUSIBLE_NANOMETERS[1] for side in nanometers.values()):
        raise ValueError(f"voxels of {_format_sides(nanometers)} nm are implausible; correct the numbers")


def _call_with(nanometers: SidesByAxis, wording: str) -> str:
    return corrected_call(Remedy({"voxel_size": size_setting(*map(nanometers.get, "zyx"))}), wording)


def _likely_scale(sides: SidesByAxis) -> float:
    """Return 1 for a size in nanometers, or the nanometers of the unit that it is probably in."""
    spacing = sides.get("z", math.inf)
    pixel = sides.get("y") or sides.get("x", 0)
    # Only cubic voxels may be thinner than the smallest plausible slice spacing.
    is_too_thin = _MIN_ELONGATION * pixel < spacing < MIN_SPACING_NANOMETERS
    smallest = pixel or spacing
    if smallest >= MIN_PIXEL_NANOMETERS and not is_too_thin:
        return 1.0
    return next(
        (scale for scale in LIKELY_UNIT_NANOMETERS if smallest * scale >= MIN_SPACING_NANOMETERS),
        LIKELY_UNIT_NANOMETERS[-1],
    )


def _format_sides(sides: SidesByAxis, digits: int = 6) -> str:
    if len(sides) == 3:
        return ",".join(f"{side:.{digits}g}" for side in sides.values())
    return ",".join(f"{axis}={side:.{digits}g}" for axis, side in sides.items())
