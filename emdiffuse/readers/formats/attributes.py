"""The voxel size and position in the attributes of an array in HDF5, N5 or Zarr.

Conventions
-----------
The first of these attributes that has numbers counts:

======================  ============================  ==================================================
attribute               written by                    order of its numbers
======================  ============================  ==================================================
``element_size_um``     ImageJ, ilastik               that of the format
``transform``           COSEM                         slowest axis first, unless its ``ordering`` is F
``pixelResolution``     N5 Viewer                     fastest axis first
``resolution``          CREMI, gunpowder, Paintera    that of the format
``voxel_size``          funlib                        slowest axis first, as its ``axis_names``
======================  ============================  ==================================================

``offset`` and ``units`` are in the same order. There is one number for all axes, for each axis, or for each
spatial axis. Lengths without a unit are in nanometers, as gunpowder and funlib mean them.
"""

from collections.abc import Sequence
from itertools import zip_longest
from typing import Any, NamedTuple

import numpy as np

from emdiffuse.config.text import decode_text
from emdiffuse.readers.axes import axis_letters, default_letters
from emdiffuse.readers.contents import Axis, Metadata
from emdiffuse.readers.sizes import unit_in_nanometers

MIN_SIZE_WITHOUT_UNIT = 0.1
"""Voxel size below which a number without a unit is not in nanometers, but in some larger unit."""


class _Geometry(NamedTuple):
    """What the attributes state about the axes; a list is empty if they state nothing."""

    steps: list[float]
    units: list[str]
    starts: list[float]

    def reversed_if(self, is_fastest_first: bool) -> _Geometry:
        return _Geometry(self.steps[::-1], self.units[::-1], self.starts[::-1]) if is_fastest_first else self


def with_attributes(
    axes: Sequence[Axis], shape: Sequence[int], attributes: Metadata, fastest_first: bool = False
) -> list[Axis]:
    """Return the axes of an array with the names, sizes and positions that its attributes state.

    `axes` and `shape` list the slowest axis first; `fastest_first` says that the format does not.
    """
    axes = _with_names(axes, attributes)
    letters = axis_letters(axes)
    letters = letters if letters.strip("?") else default_letters(shape)
    steps, units, starts = _geometry(attributes, fastest_first)
    if not steps and (not starts or any(axis.step for axis in axes)):
        return axes
    if not any(units):
        is_complete = len(steps) < 2 or len(steps) >= len(_described_axes(letters, len(steps)))
        if not is_complete or any(0 < step < MIN_SIZE_WITHOUT_UNIT for step in steps):
            return axes
        units = ["nm"]
    for field, values in (("step", steps), ("unit", units), ("start", starts)):
        positions = _described_axes(letters, len(values))
        for_each_axis: Sequence[Any] = values * len(positions) if len(values) == 1 else values
        for position, value in zip(positions[::-1], for_each_axis[::-1], strict=False):
            axes[position] = axes[position]._replace(**{field: value})
    return axes


def _described_axes(letters: str, count: int) -> list[int]:
    """Return the positions of the axes to which a list of values refers: all, or those of space and time."""
    for wanted in ("zyx", "tzyx"):
        positions = [position for position, letter in enumerate(letters) if letter in wanted]
        if count <= len(positions):
            return positions
    return list(range(len(letters)))


def _with_names(axes: Sequence[Axis], attributes: Metadata) -> list[Axis]:
    """Return the axes as COSEM or funlib name them; funlib marks a channel by its type, or by a final ^."""
    transform = _transform(attributes)
    names = _texts(transform.get("axes"))[:: -1 if _is_fastest_first(transform) else 1]
    names = names or _texts(attributes.get("axis_names"))
    if len(names) != len(axes):
        return list(axes)
    kinds = _texts(attributes.get("types"))
    if not kinds and any(name.endswith("^") for name in names):
        kinds = ["channel" if name.endswith("^") else "space" for name in names]
    described = zip_longest(axes, names, kinds[: len(axes)])
    return [axis._replace(name=name, kind=kind) for axis, name, kind in described]


def _geometry(attributes: Metadata, fastest_first: bool) -> _Geometry:
    """Return the sizes, units and positions, slowest axis first."""
    # A single `unit` may be that of the intensities.
    units = _texts(attributes.get("units")) or [*filter(unit_in_nanometers, _texts(attributes.get("unit")))]
    offsets = _numbers(attributes.get("offset"))
    starts = offsets if len(offsets) > 1 else []  # a single number is an offset of the intensities
    if steps := _numbers(attributes.get("element_size_um")):
        units = _texts(attributes.get("element_size_um_unit", "um"))
        micrometers = [start / 1000 for start in starts]  # the offset is in nanometers nevertheless
        return _Geometry(steps, units, micrometers).reversed_if(fastest_first)
    transform = _transform(attributes)
    if steps := _numbers(transform.get("scale")):
        geometry = _Geometry(steps, _texts(transform.get("units")), _numbers(transform.get("translate")))
        return geometry.reversed_if(_is_fastest_first(transform))
    size = attributes.get("pixelResolution")
    if isinstance(size, dict):
        units = _texts(size.get("unit"))
        size = size.get("dimensions")
    if steps := _numbers(size):
        return _Geometry(steps, units or ["pixel"], starts).reversed_if(True)
    if steps := _numbers(attributes.get("resolution")):
        units = _texts(attributes.get("resolution_unit")) or units
        return _Geometry(steps, units, starts).reversed_if(fastest_first)
    if steps := _numbers(attributes.get("voxel_size")):
        return _Geometry(steps, _texts(attributes.get("voxel_size_unit")) or units, starts)
    return _Geometry([], units, starts).reversed_if(fastest_first)


def _transform(attributes: Metadata) -> Metadata:
    transform = attributes.get("transform")
    return transform if isinstance(transform, dict) else {}


def _is_fastest_first(transform: Metadata) -> bool:
    return str(transform.get("ordering")).upper() == "F"


def _texts(value: Any) -> list[str]:
    """Return an attribute that is one text, or one for each axis."""
    items = np.ravel(np.asarray([] if value is None else value, object))
    return [decode_text(item) if isinstance(item, bytes) else str(item or "") for item in items]


def _numbers(value: Any) -> list[float]:
    """Return an attribute as numbers; empty if it is free text."""
    try:
        return [] if value is None else [float(number) for number in np.asarray(value, float).ravel()]
    except TypeError, ValueError:
        return []
