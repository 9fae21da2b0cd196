"""The images of the report: planes of the volumes, side by side and slice by slice.

Conventions
-----------
* All images of a restoration show the same region, around the middle of the volume, with the same contrast:
  percentiles of the ground truth, or of the input without one. A pixel is a voxel; in xz and yz planes z
  points down.
* The input is shown as its nearest real slice, so that the gaps are visible.
* Images are WebP, lossless unless they would exceed their budget; nothing is burned into them.
* Memory is bounded by the region shown, not by the volume.
"""

from __future__ import annotations

import base64
import math
from bisect import bisect_left
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import Any

import imagecodecs
import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Config, Restoration, layout
from emdiffuse.config.tasks import TASKS
from emdiffuse.core.boxes import central_slice
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation.baselines import compute_baseline
from emdiffuse.evaluation.methods import beside, is_beside
from emdiffuse.evaluation.report.files import read_json
from emdiffuse.evaluation.smoothing import Smoothing
from emdiffuse.evaluation.truth_alignment import view_of
from emdiffuse.imaging import figures
from emdiffuse.imaging.sampling import tissue_field
from emdiffuse.restoration.planning.grids import slice_grid
from emdiffuse.restoration.planning.plan import read_plan
from emdiffuse.restoration.planning.planner import denoising_of
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.stores.facts import RestoredFacts
from emdiffuse.stores.volume import Volume, open_volume

QUALITIES = (None, 98, 96, 94, 92, 90, 87, 84, 80, 75, 68, 60)
"""WebP qualities, best first; None is lossless."""
LOSSLESS: dict[str, Any] = {"lossless": True, "level": 25, "method": 2}
"""Low encoder effort: on EM images the default takes three times as long and saves 0.3 %."""
BYTES_PER_PIXEL = 16
"""Bytes per pixel of the region that all images together may take, with few slices in the viewer."""
SIDE = 320
"""Largest side of the region that is shown, in pixels."""
COLUMNS = ("input", "smoothed", "linear", "restored", "truth")
"""Volumes shown side by side, if they exist."""


@dataclass(frozen=True)
class View:
    """The volumes of a restoration, and the region that is shown.

    `box` is the region (z, y, x). The three planes meet at `middle`, whose z lies mid-gap. `contrast` holds
    the intensities shown as black and white.
    `smoothing` the filter that the evaluation tuned.
    """

    volumes: dict[str, Volume]
    grid: SliceGrid | ImageStack
    box: tuple[range, range, range]
    middle: tuple[int, int, int]
    contrast: tuple[float, float]
    smoothing: Smoothing | None = None

    @property
    def baseline(self) -> str:
        """The classical method to show beside the result; only ground truth can tune the smoothed one."""
        if self.smoothing:
            return "smoothed"
        if isinstance(self.grid, ImageStack):
            return "cubic" if self.scale > 1 else "gaussian"
        return "linear"

    @property
    def facts(self) -> RestoredFacts:
        """Metadata of the restored volume."""
        return self.volumes["restored"].restoration

    @property
    def others(self) -> list[str]:
        """Names of other restorations of the input, as in `evaluation`."""
        return [name for name in self.volumes if is_beside(name)]

    @property
    def scale(self) -> int:
        """Output pixels of one input pixel."""
        return self.volumes["restored"].array.shape[1] // self.volumes["input"].array.shape[1]

    @property
    def cropped(self) -> bool:
        """Whether the region is only part of the slices."""
        full_shape = self.volumes["restored"].array.shape[1:]
        return any(len(side) < n for side, n in zip(self.box[1:], full_shape, strict=True))

    @property
    def reference(self) -> str:
        """Name of the volume that sets the contrast."""
        return "truth" if "truth" in self.volumes else "input"

    def read(self, name: str, box: tuple[range, range, range]) -> NDArray[np.float32]:
        """Return a box of a volume, or of the interpolated input (nearest for `input`)."""
        part = tuple(slice(r.start, r.stop) for r in box)
        if name == "smoothed" and self.smoothing:
            values = self.smoothing.compute(self.volumes["input"].array, self.grid, part, self.scale)
        elif name == "input" or name not in self.volumes:
            with np.errstate(invalid="ignore"):  # without ground truth, NaN voxels were never refused
                values = compute_baseline(name, self.volumes["input"].array, self.grid, part, self.scale)
        else:
            values = self.volumes[name].array[part]
        return np.nan_to_num(values.astype(np.float32))

    def plane(self, name: str, axis: int, position: int | None = None) -> NDArray[np.float32]:
        """Return the plane of the region that is perpendicular to an axis."""
        position = self.middle[axis] if position is None else position
        box = tuple(range(position, position + 1) if a == axis else r for a, r in enumerate(self.box))
        return self.read(name, (box[0], box[1], box[2])).squeeze(axis)


def affordable_side(budget: int) -> int:
    """Return the side of the largest region whose images fit into a budget of bytes."""
    return min(SIDE, math.isqrt(budget // BYTES_PER_PIXEL))


def open_view(config: Config, item: Restoration, truth: str | None, results: Path, side: int) -> View:
    """Open the volumes of a restoration, and choose a region in the tissue, at most `side` voxels a side."""
    restored = layout.restored(results, item.dataset, item.model)
    source = layout.registered(results, config.input_store(item))
    if item.real_slices:
        source = layout.restored(results, item.dataset, item.real_slices)
    volumes = {
        "input": open_volume(source),
        "restored": _with_denoising(open_volume(restored), restored.with_name("plan.json")),
    }
    evaluation = (read_json(layout.evaluation(results, item.dataset, item.model)) if truth else None) or {}
    if truth:
        shifts = evaluation.get("truth_shifts", [])
        volumes["truth"] = view_of(
            open_volume(layout.registered(results, config.truth_store(item))), shifts=np.array(shifts)
        )
    if (restored / "uncertainty" / "zarr.json").exists():
        volumes["uncertainty"] = open_volume(restored / "uncertainty")
    for other in config.beside(item):
        store = layout.restored(results, other.dataset, other.model)
        volumes[beside(other.model)] = open_volume(store)
    depth = volumes["input"].array.shape[0]
    grid: SliceGrid | ImageStack = ImageStack(depth)
    if TASKS[config.models[item.model].task].volumetric:
        grid = slice_grid(volumes["input"])
    shape = (grid.length, *volumes["restored"].array.shape[1:])
    sides = central_slice(shape[0], side), *tissue_field(volumes["restored"].array, side)
    box = [range(part.start, part.stop) for part in sides]
    filled = [gap for gap in range(grid.gaps) if grid.generated(gap)]
    generated = grid.generated(filled[len(filled) // 2]) if filled else range(grid.length)
    middle = (generated[len(generated) // 2], *((r.start + r.stop) // 2 for r in box[1:]))
    reference = volumes["truth" if truth else "input"].array
    scale = 1 if truth else shape[1] // volumes["input"].array.shape[1]
    window = [slice(r.start // scale, -(-r.stop // scale)) for r in box[1:]]
    chosen = np.unique(np.linspace(0, reference.shape[0] - 1, 16).astype(int))
    sample = [reference[(slice(z, z + 1), *window)] for z in chosen.tolist()]
    low, high = figures.display_range(np.concatenate(sample))
    return View(
        volumes,
        grid,
        (box[0], box[1], box[2]),
        (middle[0], middle[1], middle[2]),
        (low, high if high > low else low + 1),
        Smoothing(**evaluation["smoothing"]) if "smoothing" in evaluation else None,
    )


def _with_denoising(restored: Volume, plan: Path) -> Volume:
    """Return a result with the denoising that earlier versions recorded only in its plan."""
    with suppress(EmdiffuseError):
        step = restored.restoration.denoising or denoising_of(read_plan(plan))
        return replace(restored, facts=restored.facts.model_copy(update={"denoising": step}))
    return restored


def panels(
    view: View, names: list[str], budget: int, marked: NDArray[np.float32] | None = None
) -> tuple[list[dict[str, Any]], float]:
    """Return rows of images, and the difference that is shown as white.

    The rows are three planes; with ground truth, the differences and the structures in xy; and `marked`, the
    xy plane with empty regions hatched, if there are any.
    """
    voxel = view.volumes["restored"].voxel_size[2]
    rows: list[dict[str, Any]] = []
    pictures: list[NDArray[np.uint8]] = []
    top = 0.0

    def add(
        kind: str, position: str, cells: dict[str, NDArray[np.float32]], black: float, white: float
    ) -> None:
        height, width = next(iter(cells.values())).shape
        bar = scale_bar(width, voxel)
        rows.append(
            {"kind": kind, "at": position, "bar": bar, "wide": width >= 2 * height, "cells": list(cells)}
        )
        pictures.extend(to_gray(values, black, white) for values in cells.values())

    planes = (("xy", 0),) if isinstance(view.grid, ImageStack) else (("xy", 0), ("xz", 1), ("yz", 2))
    for plane, axis in planes:
        cells = {name: view.plane(name, axis) for name in names}
        position = f"{'zyx'[axis]} = {view.middle[axis] * voxel:.4g} nm"
        add(plane, position, cells, *view.contrast)
        if axis == 0 and marked is not None:
            add("empty", position, {"restored": marked}, *view.contrast)
        if axis == 0 and "truth" in cells:
            errors = {name: np.abs(cells[name] - cells["truth"]) for name in names if name != "truth"}
            top = max(float(np.percentile(values, 99)) for values in errors.values())
            top = float(np.ceil(top)) if top > 1 else top or 1.0
            if "uncertainty" in view.volumes:
                errors["uncertainty"] = view.plane("uncertainty", 0)
            add("difference", position, errors, 0, top)
            add("structures", position, {name: _structures(cells[name], voxel) for name in names}, 0, 255)
    queue = iter(encode(pictures, budget))
    for row in rows:
        row["cells"] = [{"name": name, "image": next(queue)} for name in row["cells"]]
    return rows, top


def _structures(plane: NDArray[np.float32], voxel: float) -> NDArray[np.float32]:
    """Return the segmentation of a plane: membranes white, large dark regions grey."""
    from emdiffuse.evaluation.metrics.structures import segment

    masks = segment(plane, voxel)
    return np.where(masks["membranes"], 255, np.where(masks["dark"], 120, 0)).astype(np.float32)


def to_gray(values: NDArray[Any], black: float, white: float) -> NDArray[np.uint8]:
    """Return intensities as 8-bit grey values: linear from black (0) to white (255), clipped outside."""
    shown = np.clip(values.astype(np.float32), np.float32(black), np.float32(white))
    return np.rint((shown - np.float32(black)) * np.float32(255 / (white - black))).astype(np.uint8)


def encode(pictures: list[NDArray[np.uint8]], budget: int) -> list[str]:
    """Return grey images as data URIs, in the best quality that stays within the budget in bytes."""

    @cache
    def encoded(level: int) -> list[bytes]:
        quality = QUALITIES[level]
        options = LOSSLESS if quality is None else {"lossless": False, "level": quality}
        colors = (np.repeat(picture[..., None], 3, axis=2) for picture in pictures)
        return [bytes(imagecodecs.webp_encode(color, **options)) for color in colors]

    def fits(level: int) -> bool:
        return sum(map(len, encoded(level))) <= budget

    best = 0 if fits(0) else bisect_left(range(len(QUALITIES) - 1), True, lo=1, key=fits)
    return [f"data:image/webp;base64,{base64.b64encode(data).decode()}" for data in encoded(best)]


def picture_bytes(picture: str) -> int:
    """Return the approximate number of bytes that a data URI encodes."""
    return len(picture) * 3 // 4


def scale_bar(pixels: int, voxel: float) -> dict[str, Any]:
    """Return the scale bar of an image for the template: its width in percent, and its label."""
    fraction, text = figures.scale_bar(pixels, voxel)
    return {"percent": round(100 * fraction, 3), "text": text}
