"""Lengths from the metadata of files, in nanometers; None where unknown.

Conventions
-----------
* Only sizes between `MIN_VOXEL_NM` and `MAX_VOXEL_NM` are accepted.
* A size of 1 x 1 x 1 is a placeholder that programs write if the size is unknown.
"""

import math
import re
from collections.abc import Sequence
from typing import Any

from emdiffuse.config.text import decode_text
from emdiffuse.config.units import NANOMETERS_BY_SPELLING
from emdiffuse.config.voxel_sizes import PartialVoxelSize as Size
from emdiffuse.readers.contents import Axis

SECONDS_PER_UNIT = {
    "s": 1.0, "sec": 1.0, "second": 1.0, "m": 1e-3, "millisecond": 1e-3, "µ": 1e-6, "u": 1e-6,
    "microsecond": 1e-6, "n": 1e-9, "nanosecond": 1e-9, "min": 60.0, "minute": 60.0, "h": 3600.0,
    "hour": 3600.0, "d": 86400.0, "day": 86400.0,
}  # fmt: skip
"""Length of each unit of time in seconds. A final "s" is removed from the names, so "m" stands for "ms"."""
MIN_VOXEL_NM = 0.005
"""Smallest plausible voxel size; smaller ones lack their unit."""
MAX_VOXEL_NM = 10_000.0
"""Largest plausible voxel size; larger ones refer to printing (72 dots per inch)."""
FLOAT32_ROUNDING = 2e-7
"""Relative error of a length that a header has stored as float32."""


def unit_in_nanometers(text: Any) -> float | None:
    """Return the length of a unit in nanometers, or None for pixels and unknown units.

    The unit is given by its name; a float is already a length in nanometers.
    """
    if isinstance(text, float):
        return text
    if isinstance(text, bytes):
        text = decode_text(text)
    # Scripts often write µ as ImageJ does, as \u00B5, which tifffile then keeps literally.
    unescaped = re.sub(r"\\u([0-9a-fA-F]{4})", lambda code: chr(int(code[1], 16)), str(text))
    return NANOMETERS_BY_SPELLING.get(unescaped.strip().strip("\0").lower())


def plausible_size(nanometers: float | None) -> float | None:
    """Return a plausible pixel size unchanged, otherwise None."""
    return (
        float(nanometers) if nanometers is not None and MIN_VOXEL_NM <= nanometers <= MAX_VOXEL_NM else None
    )


def voxel_size_from_axes(axes: Sequence[Axis]) -> Size | None:
    """Return the voxel size in nanometers from the axes z, y and x; None if no side is known."""
    steps = [_finite_float(axis.step) for axis in axes]
    # Steps of 1 in a named unit are only a placeholder. Below, NaN marks an unknown step or unit.
    if set(steps) <= {1.0, None} and all(isinstance(axis.unit, str) for axis in axes):
        return None
    z, y, x = (
        plausible_size(
            _as_typed((step or math.nan) * (unit_in_nanometers(axis.unit) or math.nan)) * axis.factor
        )
        for step, axis in zip(steps, axes, strict=True)
    )
    return None if z is None and y is None and x is None else (z, y, x)


def _as_typed(length: float) -> float:
    """Return the short number that a length was before it was stored as float32, if there is one."""
    short = float(f"{length:.5g}")
    is_precise = math.isclose(length, short, rel_tol=1e-12)  # its last bits enter the hashes of stored work
    return short if math.isclose(length, short, rel_tol=FLOAT32_ROUNDING) and not is_precise else length


def origin_from_axes(axes: Sequence[Axis]) -> tuple[float, float, float]:
    """Return the position in nanometers of the first voxel from the axes z, y and x; 0 where unknown.

    All resolution levels begin at the same edge, so the first centre of a level that is downsampled by a
    factor lies (factor - 1) / 2 of the finest voxels farther inside.
    """
    positions = []
    for axis in axes:
        start = _finite_float(axis.start) or 0.0
        factor = _finite_float(axis.factor) or 1.0
        step = _finite_float(axis.step) or 0.0
        positions.append((start + (factor - 1) / 2 * step) * (unit_in_nanometers(axis.unit) or 0.0))
    z, y, x = positions
    return z, y, x


def frame_interval(axis: Axis) -> float | None:
    """Return the seconds between two time points, or None if unknown."""
    step = _finite_float(axis.step)
    unit = SECONDS_PER_UNIT.get(str(axis.unit).strip().lower().removesuffix("s") or "s")
    return None if step is None or unit is None or step <= 0 else step * unit


def _finite_float(value: Any) -> float | None:
    try:
        number = float(value)
    except TypeError, ValueError:
        return None
    return number if math.isfinite(number) else None
