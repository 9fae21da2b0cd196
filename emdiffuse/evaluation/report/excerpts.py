"""Keep the parts of the intermediate stores that the report shows, so that the stores can be deleted.

Conventions
-----------
* The *excerpt* of a restoration holds the region of its input and ground truth that the last report showed,
  with a margin for the filters of the baselines. It is valid until the result or its evaluation changes.
* A *view* (`RestorationView`) is the volumes of a restoration together with the region that is shown.
* Of every intermediate store, a copy of the metadata is kept as well.
"""

from pathlib import Path
from typing import Any, cast

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Config, Restoration, layout
from emdiffuse.config.settings import Section
from emdiffuse.core.boxes import (
    Box,
    bounding_box,
    downscale_box,
    expand,
    intersect,
    relative_to,
    shape_of,
)
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.baselines import CONTEXT_MARGIN, SPLINE_RADIUS
from emdiffuse.evaluation.comparison import output_grid
from emdiffuse.evaluation.provenance import excerpt_hash
from emdiffuse.evaluation.report.pictures import RestorationView, open_results, tuned_smoothing
from emdiffuse.evaluation.report.viewer import MAX_VIEWER_SLICES
from emdiffuse.imaging.voxels import LazyVoxels
from emdiffuse.runtime.errors import OutputError, StoreError
from emdiffuse.runtime.files.atomic import atomic_file
from emdiffuse.runtime.files.permissions import copy_file
from emdiffuse.stores.array import Array
from emdiffuse.stores.facts import RestoredMetadata, VolumeMetadata, parse_metadata
from emdiffuse.stores.volume import Volume

WRITE_ERRORS = (OSError, OutputError)
"""Errors after which the report is made without saving excerpts, since the results may be read-only."""


class ExcerptVolume(Section):
    """The shape and metadata of a whole volume, and the `corner` (z, y, x) at which its excerpt begins."""

    shape: tuple[int, ...]
    corner: tuple[int, ...]
    voxel_size: tuple[float, float, float]
    facts: dict[str, Any]


class ExcerptHeader(Section):
    """What an excerpt was cut from (see `RestorationView`); `box` has the start and stop of each axis."""

    box: tuple[tuple[int, int], ...]
    middle: tuple[int, ...]
    contrast: tuple[float, float]
    parts: dict[str, ExcerptVolume]


def save_excerpt(config: Config, restoration: Restoration, results: Path, view: RestorationView) -> None:
    """Save the voxels of the input and the ground truth that a view can show."""
    viewer_box = view.slices(MAX_VIEWER_SLICES), *view.box[1:]
    # The slice viewer shows only some slices, but the xz and yz planes of a volume span the whole box.
    shown_box = viewer_box if view.images else bounding_box([viewer_box, view.box])
    regions = {"input": _input_region(view, shown_box)}
    if "truth" in view.volumes:
        regions["truth"] = shown_box

    arrays: dict[str, Any] = {}
    parts = {}
    for name, region in regions.items():
        volume = view.volumes[name]
        arrays[name] = volume.array[region]
        parts[name] = ExcerptVolume(
            shape=volume.array.shape,
            corner=tuple(side.start for side in region),
            voxel_size=volume.voxel_size,
            facts=volume.facts.but(sources=()).as_json(),
        )
    if view.sample is not None:
        arrays["sample"] = view.sample

    box = tuple((side.start, side.stop) for side in view.box)
    header = ExcerptHeader(box=box, middle=view.middle, contrast=view.contrast, parts=parts)
    path = layout.excerpt(results, restoration.dataset, restoration.label)
    with atomic_file(path) as temporary, temporary.open("wb") as file:
        np.savez(
            file,
            hash=excerpt_hash(config, restoration, results),
            header=header.canonical().encode(),
            **arrays,
        )


def open_excerpt(
    config: Config, restoration: Restoration, results: Path, scores: dict[str, Any]
) -> RestorationView:
    """Return the view that an excerpt holds; see `open_view`."""
    path = layout.excerpt(results, restoration.dataset, restoration.label)
    with np.load(path) as file:
        header = ExcerptHeader.model_validate_json(file["header"].item())
        volumes = {name: _excerpt_volume(path, part, file[name]) for name, part in header.parts.items()}
        sample = file.get("sample")
    return RestorationView(
        volumes=volumes | open_results(config, restoration, results),
        grid=output_grid(volumes["input"], config.models[restoration.model].task),
        box=tuple(slice(start, stop) for start, stop in header.box),
        middle=header.middle,
        contrast=header.contrast,
        smoothing=tuned_smoothing(scores),
        sample=sample,
    )


def copy_store_metadata(config: Config, results: Path) -> None:
    """Copy the metadata of the converted and registered stores, with their modification times."""
    for name in config.datasets:
        for store in (layout.acquired_store(results, name), layout.registered_store(results, name)):
            if (store / "zarr.json").exists():
                with atomic_file(layout.metadata_copy(results, store) / "zarr.json") as temporary:
                    copy_file(store / "zarr.json", temporary)


def _input_region(view: RestorationView, shown: Box) -> Box:
    """Return the region of the input from which the baselines compute a region of the result."""
    slices, *window = shown
    grid = view.grid
    if isinstance(grid, SliceGrid):
        # Take all acquired slices that the widest interpolation, the spline, needs for these output slices.
        first = max(grid.gap_of(slices.start) - SPLINE_RADIUS, 0)
        last = min(grid.gap_of(slices.stop - 1) + SPLINE_RADIUS, grid.gaps)
        slices = slice(grid.bounding_slices[first], grid.bounding_slices[last] + 1)
    shape = view.input.array.shape
    region = slices, *expand(downscale_box(window, view.scale), CONTEXT_MARGIN, shape[1:])
    return view.smoothing.support(region, shape) if view.smoothing else region


def _excerpt_volume(path: Path, part: ExcerptVolume, values: NDArray[Any]) -> Volume:
    """Return a volume of the original shape, of which only the kept voxels can be read."""
    stops = np.add(part.corner, values.shape)
    saved_box = tuple(slice(start, stop) for start, stop in zip(part.corner, stops, strict=True))

    def read(box: Box) -> NDArray[Any]:
        if shape_of(intersect(box, saved_box)) != shape_of(box):
            raise StoreError(f"{path}: it lacks voxels that the report shows; delete it and start again")
        return values[relative_to(box, saved_box)]

    metadata_class = RestoredMetadata if part.facts.get("stage") == "restored" else VolumeMetadata
    voxels = LazyVoxels(part.shape, values.dtype, read)
    return Volume(
        path, cast(Array, voxels), part.voxel_size, parse_metadata(metadata_class, part.facts, path)
    )
