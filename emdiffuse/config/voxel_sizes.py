"""The parser of voxel sizes for the command line, Python and interactive prompts.

A size is three numbers (z, y, x), or one for cubic voxels; a sequence may also be (y, x). A text may end with
a unit, as in ``0.06,0.01,0.01um``; the default is nanometers.
"""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from typing import Any

from emdiffuse.config.datasets import SIZES, SMALLEST_PIXEL
from emdiffuse.config.units import UNITS
from emdiffuse.runtime.errors import ConfigError

THINNEST = 1.0
"""Smallest plausible slice spacing in nanometers. Tomograms have finer voxels, but cubic ones."""
LIKELY_SCALES = (1e3, 1e6, 1e9)
"""Nanometers in a micrometer, a millimeter and a meter."""
Size = tuple[float, float, float]


def parse_voxel_size(value: Any, name: str = "voxel_size") -> Size:
    """Return a voxel size (z, y, x) in nanometers.

    A value that is probably in another unit or order raises a `ConfigError` that suggests the correction and
    names the option or keyword `name`.
    """
    sides, unit = _split_unit(value)
    counts = (1, 3) if isinstance(value, str) else (1, 2, 3)  # "60,10" would be ambiguous
    if len(sides) not in counts or not all(0 < side < math.inf for side in sides):
        raise ConfigError(
            f"{name}: '{value}' is not a voxel size; give Z,Y,X in nanometers, such as 60,10,10"
        )
    size = {1: 3 * sides, 2: (sides[0], *sides)}.get(len(sides), sides)
    ordered = size[::-1] if math.isclose(size[0], size[1], rel_tol=1e-3) and size[2] > 1.5 * size[1] else size
    scale = UNITS[unit] if unit else _likely_scale(ordered)
    z, y, x = (side * scale for side in ordered)
    if scale != 1 and not unit:
        raise ConfigError(
            f"{name}: {_format(size)} nm would be smaller than atoms; did you mean {_format((z, y, x))}? "
            f"Otherwise add the unit: {_format(size)}nm"
        )
    if ordered != size:
        raise ConfigError(f"{name}: the order is Z,Y,X; did you mean {_format(ordered)}?")
    if not all(SIZES[0] <= side <= SIZES[1] for side in (z, y, x)):
        raise ConfigError(f"{name}: voxels of {_format((z, y, x))} nm are implausible; correct the numbers")
    return z, y, x


def _split_unit(value: Any) -> tuple[tuple[float, ...], str | None]:
    """Return the numbers of a size, and its unit if it has one; no numbers if it is not a size."""
    try:
        if not isinstance(value, str):
            return tuple(map(float, value if hasattr(value, "__len__") else [value])), None
        match = re.fullmatch(r"([-+.,;\dxeE\s]*\d\.?)\s*([^\W\d]*)", value.strip())
        unit = match[2].lower() if match else None
        if match is None or (unit and unit not in UNITS):
            return (), None
        numbers = tuple(float(part) for part in re.split(r"\s*[,;x]\s*|\s+", match[1]))
        return numbers, unit or None
    except (TypeError, ValueError):
        return (), None


def _likely_scale(size: Sequence[float]) -> float:
    """Return 1 for a size in nanometers, or the nanometers of the unit that it is probably in."""
    z, y, _ = size
    if y >= SMALLEST_PIXEL and not (z < THINNEST and z > 1.5 * y):
        return 1.0
    return next((scale for scale in LIKELY_SCALES if y * scale >= THINNEST), LIKELY_SCALES[-1])


def _format(numbers: Sequence[float]) -> str:
    return ",".join(f"{number:.6g}" for number in numbers)
