"""Parsing of OME-Zarr group attributes, versions 0.1 to 0.6.

Conventions
-----------
* ``type`` takes precedence over the name of an axis; images up to version 0.2 have the axes (t, c, z, y, x).
* Each level has transformations (scale, translation), and the image as a whole may have further ones. They
  are composed: the total scale is the voxel size, and the total translation is the first voxel's position.
* Since version 0.6, axes belong to a coordinate system. The system that the levels are mapped to is used. The
  transformations of the whole image then lead to other coordinate systems, and are not applied.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from math import nan
from typing import Any

import numpy as np

from emdiffuse.readers.contents import Axis, Channel, Metadata
from emdiffuse.stores.placement import PLACEMENT_ATTRIBUTE


@dataclass(frozen=True)
class OmeImage:
    """A multiscale image of a group; its other fields are those of `contents.FileImage`.

    * paths: paths of its levels from the group, finest first.
    * axes: axes of each level; empty if the group does not name them.
    """

    name: str
    paths: Sequence[str]
    axes: Sequence[list[Axis]]
    channels: Sequence[Channel]
    labels: bool
    placement: Any = None


def parse_multiscales(attributes: Metadata) -> list[OmeImage]:
    """Return the images that the attributes of a group describe."""
    ome = attributes.get("ome", attributes)
    if not isinstance(ome, Mapping):
        return []
    channels = [_parse_channel(entry) for entry in (ome.get("omero") or {}).get("channels") or []]
    return [
        OmeImage(
            name=str(image.get("name") or ""),
            paths=[str(level["path"]) for level in image["datasets"]],
            axes=[_level_axes(image, level) for level in image["datasets"]],
            channels=channels,
            labels="image-label" in ome or "image-label" in attributes,
            placement=(
                _recorded_placement(image.get("metadata")) or _recorded_placement(attributes.get("emdiffuse"))
            ),
        )
        for image in ome.get("multiscales") or []
        if isinstance(image, dict) and image.get("datasets")
    ]


def _recorded_placement(section: Any) -> Any:
    return section.get(PLACEMENT_ATTRIBUTE) if isinstance(section, Mapping) else None


def _level_axes(image: Metadata, level: Metadata) -> list[Axis]:
    """Return the axes of a level, each with the step and start of the finest level and a relative factor."""
    declared = _named_axes(image, level)
    if declared is None:
        return [Axis(letter) for letter in "tczyx"] if str(image.get("version", "")) in ("0.1", "0.2") else []
    rank = len(declared)
    scale, start = _scale_and_translation(level, image, rank)
    finest_scale, _ = _scale_and_translation(image["datasets"][0], image, rank)
    axes = [axis if isinstance(axis, dict) else {"name": axis} for axis in declared]
    return [
        Axis(
            name=str(axis.get("name")),
            step=finest_scale[i],
            unit=axis.get("unit"),
            # Convert the centre of this level's first voxel to that of a finest voxel at the same corner.
            start=start[i] - (scale[i] - finest_scale[i]) / 2,
            kind=axis.get("type"),
            factor=scale[i] / finest_scale[i] if finest_scale[i] else 1,
        )
        for i, axis in enumerate(axes)
    ]


def _named_axes(image: Metadata, level: Metadata) -> Sequence[Any] | None:
    """Return the axes of an image: since version 0.6, of the coordinate system that a level is mapped to."""
    systems = {system.get("name"): system["axes"] for system in image.get("coordinateSystems") or []}
    if not systems:
        return image.get("axes")
    for step in level.get("coordinateTransformations") or []:
        output = step.get("output")
        name = output.get("name") if isinstance(output, Mapping) else output
        if name in systems:
            return systems[name]
    return next(iter(systems.values()))


def _scale_and_translation(level: Metadata, image: Metadata, rank: int) -> tuple[list[float], list[float]]:
    """Return scale and translation of a level; NaN for other transformations."""
    steps = list(level.get("coordinateTransformations") or [])
    if "coordinateSystems" not in image:
        steps += image.get("coordinateTransformations") or []
    scale = np.ones(rank)
    start = np.zeros(rank)
    for factors, shift in (_parse_transformation(step, rank) for step in _flatten_sequences(steps)):
        scale = scale * factors
        start = start * factors + shift
    return scale.tolist(), start.tolist()


def _flatten_sequences(steps: Sequence[Metadata]) -> Iterator[Metadata]:
    """Yield transformations one by one, also those of a sequence."""
    for step in steps:
        if step.get("type") == "sequence":
            yield from _flatten_sequences(step.get("transformations") or [])
        else:
            yield step


def _parse_transformation(step: Metadata, rank: int) -> tuple[Any, Any]:
    """Return a single transformation as scale and translation."""
    kind = step.get("type")
    if kind == "identity":
        return 1.0, 0.0
    unknown = (1.0 if kind == "translation" else nan), nan  # an unreadable translation still keeps the scale
    try:
        values = np.array(step.get(str(kind)), float)
    except TypeError, ValueError:
        return unknown
    if kind == "scale" and values.shape == (rank,):
        return values, 0.0
    if kind == "translation" and values.shape == (rank,):
        return 1.0, values
    if kind == "affine" and values.shape == (rank, rank + 1):
        # The last column is the translation. Accept the rest only if it is a positive diagonal matrix.
        factors = np.diagonal(values)
        if not (values[:, :-1] - np.diag(factors)).any() and (factors > 0).all():
            return factors, values[:, -1]
    return unknown


def _parse_channel(omero: Metadata) -> Channel:
    window = omero.get("window") or {}
    label = omero.get("label")
    display_range = (
        (float(window["start"]), float(window["end"])) if {"start", "end"} <= window.keys() else None
    )
    return Channel(None if label is None else str(label), display_range)
