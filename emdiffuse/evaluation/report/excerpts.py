"""What the report shows of the intermediate stores, kept so that these can be deleted.

Conventions
-----------
* The *excerpt* of a restoration holds the region of its input and ground truth that the last report showed,
  with a margin for the filters of the baselines. It is valid until the result or its evaluation changes.
* A report that is made from an excerpt shows the same region, or its middle if there is less room.
* Of every intermediate store, a copy of the metadata is kept as well.
"""

from __future__ import annotations

import math
import shutil
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, cast

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Config, Restoration, layout
from emdiffuse.config.settings import Section
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.baselines import MARGIN, REACH
from emdiffuse.evaluation.comparison import grid_of
from emdiffuse.evaluation.provenance import excerpt_hash
from emdiffuse.evaluation.report.pictures import View, open_results, smoothing_of
from emdiffuse.evaluation.report.viewer import DEPTH
from emdiffuse.evaluation.smoothing import TRUNCATE, Smoothing
from emdiffuse.imaging.voxels import LazyVoxels
from emdiffuse.runtime.errors import OutputError, StoreError
from emdiffuse.runtime.files.atomic import replaced_file
from emdiffuse.stores.array import Array
from emdiffuse.stores.facts import RestoredFacts, VolumeFacts, parse_facts
from emdiffuse.stores.volume import Volume

NOT_WRITABLE = (OSError, OutputError)
"""Errors after which a report does without excerpts; it may be about results that are read-only."""


class Part(Section):
    """A volume of which an excerpt holds the voxels from a `corner` (z, y, x) on."""

    shape: tuple[int, ...]
    corner: tuple[int, ...]
    voxel_size: tuple[float, float, float]
    facts: dict[str, Any]


class Header(Section):
    """The fields of a `View` that an excerpt was cut from; `box` has the start and stop of each axis."""

    box: tuple[tuple[int, int], ...]
    middle: tuple[int, ...]
    contrast: tuple[float, float]
    parts: dict[str, Part]


def keep_excerpt(config: Config, item: Restoration, results: Path, view: View) -> None:
    """Save the voxels of the input and the ground truth that a view can show."""
    shown = (_shown_slices(view), *view.box[1:])
    regions = {"input": _input_region(view, shown)}
    if "truth" in view.volumes:
        regions["truth"] = shown

    arrays: dict[str, Any] = {}
    parts = {}
    for name, region in regions.items():
        volume = view.volumes[name]
        arrays[name] = volume.array[tuple(slice(side.start, side.stop) for side in region)]
        parts[name] = Part(
            shape=volume.array.shape,
            corner=tuple(side.start for side in region),
            voxel_size=volume.voxel_size,
            facts=volume.facts.but(sources=()).as_json(),
        )
    if view.sample is not None:
        arrays["sample"] = view.sample

    box = tuple((side.start, side.stop) for side in view.box)
    header = Header(box=box, middle=view.middle, contrast=view.contrast, parts=parts)
    path = layout.excerpt(results, item.dataset, item.label)
    with replaced_file(path) as temporary, temporary.open("wb") as file:
        np.savez(file, hash=excerpt_hash(config, item, results), header=header.canonical().encode(), **arrays)


def open_excerpt(config: Config, item: Restoration, results: Path, scores: dict[str, Any], side: int) -> View:
    """Return the view that an excerpt holds, with at most `side` voxels a side; see `open_view`."""
    path = layout.excerpt(results, item.dataset, item.label)
    with np.load(path) as file:
        header = Header.model_validate_json(file["header"].item())
        volumes = {name: _volume(path, part, file[name]) for name, part in header.parts.items()}
        sample = file.get("sample")
    view = View(
        volumes=volumes | open_results(config, item, results),
        grid=grid_of(volumes["input"], config.models[item.model].task),
        box=tuple(range(*limits) for limits in header.box),
        middle=header.middle,
        contrast=header.contrast,
        smoothing=smoothing_of(scores),
        sample=sample,
    )
    return _narrowed(view, side)


def keep_metadata(config: Config, results: Path) -> None:
    """Copy the metadata of the converted and registered stores, with their modification times."""
    for name in config.datasets:
        for store in (layout.acquired(results, name), layout.registered(results, name)):
            if (store / "zarr.json").exists():
                with replaced_file(layout.kept_metadata(results, store) / "zarr.json") as temporary:
                    shutil.copy2(store / "zarr.json", temporary)


def _shown_slices(view: View) -> range:
    """Return the slices of the result that the viewer or the side views can show."""
    length = view.grid.length
    first = max(min(view.middle[0] - DEPTH // 2, length - DEPTH), 0)
    in_viewer = range(first, min(first + DEPTH, length))
    if view.images:
        return in_viewer
    return range(min(in_viewer.start, view.box[0].start), max(in_viewer.stop, view.box[0].stop))


def _input_region(view: View, shown: tuple[range, ...]) -> tuple[range, ...]:
    """Return the region of the input from which the baselines compute a region of the result."""
    smoothing = view.smoothing or Smoothing("input")
    slices = shown[0]
    if isinstance(view.grid, SliceGrid):
        good = view.grid.good
        first = max(view.grid.gap_of(slices[0]) - REACH, 0)
        last = min(view.grid.gap_of(slices[-1]) + REACH, len(good) - 1)
        slices = range(good[first], good[last] + 1)
    window = [range(side.start // view.scale, math.ceil(side.stop / view.scale)) for side in shown[1:]]

    along_z = math.ceil(TRUNCATE * smoothing.sigma_z)
    in_plane = MARGIN + math.ceil(TRUNCATE * smoothing.sigma_xy)
    axes = zip(
        (slices, *window), (along_z, in_plane, in_plane), view.volumes["input"].array.shape, strict=True
    )
    return tuple(
        range(max(side.start - margin, 0), min(side.stop + margin, length)) for side, margin, length in axes
    )


def _volume(path: Path, part: Part, values: NDArray[Any]) -> Volume:
    """Return a volume of the original shape, of which only the kept voxels can be read."""
    kind = RestoredFacts if part.facts.get("stage") == "restored" else VolumeFacts
    voxels = LazyVoxels(part.shape, values.dtype, partial(_read, path, part, values))
    return Volume(path, cast(Array, voxels), part.voxel_size, parse_facts(kind, part.facts, path))


def _read(path: Path, part: Part, values: NDArray[Any], box: tuple[slice, ...]) -> NDArray[Any]:
    inner = []
    for side, length, corner, kept in zip(box, part.shape, part.corner, values.shape, strict=True):
        start, stop, _ = side.indices(length)
        if start < corner or stop > corner + kept:
            raise StoreError(f"{path}: it lacks voxels that the report shows; delete it and start again")
        inner.append(slice(start - corner, stop - corner))
    return values[tuple(inner)]


def _narrowed(view: View, side: int) -> View:
    """Return the part of a view around its middle that has at most `side` voxels a side."""
    box = []
    for extent, middle in zip(view.box, view.middle, strict=True):
        length = min(side, len(extent))
        start = min(max(middle - length // 2, extent.start), extent.stop - length)
        box.append(range(start, start + length))
    sample = view.sample
    if sample is not None:
        top = box[1].start - view.box[1].start
        left = box[2].start - view.box[2].start
        sample = sample[top : top + len(box[1]), left : left + len(box[2])]
    return replace(view, box=tuple(box), sample=sample)
