"""The images of the report: planes of the volumes, side by side and slice by slice.

Conventions
-----------
* All images of a restoration show the same region, in the middle of the longest run of slices without
  findings. They have the same contrast: percentiles of the ground truth, or of the input without one. A pixel
  is a voxel; in xz and yz planes z points down.
* *Real* or *measured* slices are the acquired ones; a restoration *generates* slices in the *gaps* between
  them. The input is shown as its nearest real slice, so that the gaps are visible.
* A *method* is anything that can be shown: the input, a classical baseline, a restoration, or the truth.
* Images are WebP, lossless unless they would exceed their *budget* of bytes. Labels and scale bars are not
  drawn into them, but added by the HTML template.
* Memory is bounded by the region shown, not by the volume.
"""

import base64
import math
from bisect import bisect_left
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import Any

import imagecodecs
import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Config, Restoration, layout
from emdiffuse.config.slice_numbers import consecutive_runs
from emdiffuse.core.boxes import Box, central_slice, downscale_box, shape_of, slice_around
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation.baselines import compute_baseline
from emdiffuse.evaluation.blocks import PLANE_NORMAL_AXES
from emdiffuse.evaluation.comparison import open_uncertainty, output_grid
from emdiffuse.evaluation.methods import other_model_method
from emdiffuse.evaluation.procedure import restoration_metadata
from emdiffuse.evaluation.smoothing import Smoothing
from emdiffuse.evaluation.truth_alignment import shifted_view
from emdiffuse.imaging import figures
from emdiffuse.imaging.sampling import tissue_field
from emdiffuse.imaging.warping import bin_image
from emdiffuse.stores.facts import RestoredMetadata
from emdiffuse.stores.placement import known_pixel_size
from emdiffuse.stores.volume import Volume, open_volume

Qualities = Sequence[int | None]
WEBP_QUALITIES = (None, 98, 96, 94, 92, 90, 87, 84, 80, 75, 68, 60)
"""WebP qualities, best first; None is lossless."""
LOSSLESS_OPTIONS: dict[str, Any] = {"lossless": True, "level": 25, "method": 2}
"""Low encoder effort: on EM images the default takes three times as long and saves 0.3 %."""
MAX_REGION_SIDE = 320
"""Largest side of the region that is shown, in pixels."""
FIGURE_QUALITY = 80
"""WebP quality of the figures of other stages."""


@dataclass(frozen=True)
class RestorationView:
    """The volumes of a restoration, and the region that is shown.

    * volumes: the volumes, by the name of their method
    * box: the region (z, y, x)
    * middle: the voxel at which the three planes meet, in the middle of a gap
    * contrast: the intensities that are shown as black and white
    * smoothing: the filter that the evaluation tuned
    * sample: the xy plane as one sample of the diffusion model, if that is shown
    """

    volumes: dict[str, Volume]
    grid: SliceGrid | ImageStack
    box: Box
    middle: tuple[int, ...]
    contrast: tuple[float, float]
    smoothing: Smoothing | None = None
    sample: NDArray[np.float32] | None = None

    @property
    def input(self) -> Volume:
        """The volume that was restored."""
        return self.volumes["input"]

    @property
    def restored(self) -> Volume:
        """The result."""
        return self.volumes["restored"]

    @property
    def images(self) -> bool:
        """Whether these are separate images, not slices of a volume."""
        return isinstance(self.grid, ImageStack)

    @property
    def voxel(self) -> float:
        """Side of a restored pixel, in nm."""
        return self.restored.voxel_size[2]

    @property
    def pixel_size(self) -> float | None:
        """Side of a restored pixel in nm, or None if the raw data did not state it."""
        is_known = known_pixel_size(self.input.voxel_size[2]) is not None
        return self.voxel if is_known else None

    def position(self, axis: int, index: int) -> str:
        """Describe the position of a plane of the result."""
        if self.images:
            return f"image {index + 1} of {self.grid.length}"
        if self.pixel_size is None:
            return f"{'zyx'[axis]} = {index}"
        return f"{'zyx'[axis]} = {index * self.restored.voxel_size[axis]:.4g} nm"

    @property
    def baseline(self) -> str:
        """The classical method to show beside the result: tuned smoothing if a ground truth allowed it."""
        if self.smoothing:
            return "smoothed"
        if self.images:
            return "cubic" if self.scale > 1 else "gaussian"
        return "linear"

    @property
    def facts(self) -> RestoredMetadata:
        """Metadata of the restored volume."""
        return self.restored.restoration

    @property
    def scale(self) -> int:
        """Number of output pixels per input pixel, along y and x."""
        return self.restored.array.shape[1] // self.input.array.shape[1]

    @property
    def cropped(self) -> bool:
        """Whether the region is only part of the slices."""
        return shape_of(self.box[1:]) != self.restored.array.shape[1:]

    def slices(self, count: int) -> slice:
        """Return up to `count` slices of the result around the middle."""
        return slice_around(self.middle[0], count, slice(0, self.grid.length))

    def read(self, name: str, box: Box) -> NDArray[np.float32]:
        """Return a box of a method, in output voxels; baselines and the input are interpolated on demand."""
        if name == "smoothed" and self.smoothing:
            values = self.smoothing.compute(self.input.array, self.grid, box, self.scale)
        elif name == "input" or name not in self.volumes:
            with np.errstate(invalid="ignore"):  # only an evaluation refuses NaN, so there may be some
                values = compute_baseline(name, self.input.array, self.grid, box, self.scale)
        else:
            values = self.volumes[name].array[box]
        return np.nan_to_num(values.astype(np.float32))

    def plane(self, name: str, axis: int) -> NDArray[np.float32]:
        """Return the plane of the region that is perpendicular to an axis; a sample has only xy."""
        if name == "sample" and self.sample is not None:
            return self.sample
        position = self.middle[axis]
        box = list(self.box)
        box[axis] = slice(position, position + 1)
        return self.read(name, tuple(box)).squeeze(axis)


def open_view(
    config: Config,
    restoration: Restoration,
    results: Path,
    scores: dict[str, Any],
    side: int,
    faulty: Collection[int] = (),
) -> RestorationView:
    """Open the volumes of a restoration, and choose a region in the tissue, at most `side` voxels a side.

    The shifts of the truth and the tuned filter are taken from the `scores`, if these are an evaluation.
    The region avoids the `faulty` slices of the input, which have their own pictures.
    """
    source = input_store(config, restoration, results)
    volumes = {"input": open_volume(source), **open_results(config, restoration, results)}
    if config.truth(restoration):
        unshifted_truth = open_volume(layout.registered_store(results, config.truth_store(restoration)))
        volumes["truth"] = shifted_view(unshifted_truth, shifts=np.array(scores.get("truth_shifts", [])))
    grid = output_grid(volumes["input"], config.models[restoration.model].task)

    # Choose a box that holds a generated slice, and lies within the tissue.
    sound = _sound_slices(grid, faulty)
    z = _middle_slice(grid, sound)
    slices = central_slice(sound.stop - sound.start, side, sound.start)
    if not slices.start <= z < slices.stop:  # the only gaps lie near one end
        slices = slice_around(z, side, sound)
    window = tissue_field(volumes["restored"].array, side)
    box = slices, *window
    middle = (z, *((part.start + part.stop) // 2 for part in window))
    return RestorationView(
        volumes, grid, box, middle, _display_limits(volumes, window), tuned_smoothing(scores)
    )


def input_store(config: Config, restoration: Restoration, results: Path) -> Path:
    """Return the store that a restoration reads."""
    if restoration.real_slices:
        return layout.restored_store(results, restoration.dataset, restoration.real_slices)
    return layout.registered_store(results, config.input_store(restoration))


def open_results(config: Config, restoration: Restoration, results: Path) -> dict[str, Volume]:
    """Open a restored volume, its uncertainty, and the other restorations that are shown beside it."""
    store = layout.restored_store(results, restoration.dataset, restoration.label)
    restored = open_volume(store)
    volumes = {"restored": replace(restored, facts=restoration_metadata(restored))}
    if uncertainty := open_uncertainty(store):
        volumes["uncertainty"] = uncertainty
    for other in config.beside(restoration):
        result = open_volume(layout.restored_store(results, other.dataset, other.label))
        if result.array.shape == restored.array.shape:  # models may enlarge by different factors
            volumes[other_model_method(other.label)] = result
    return volumes


def tuned_smoothing(scores: dict[str, Any]) -> Smoothing | None:
    """Return the filter that was tuned against the ground truth, if the scores are an evaluation."""
    return Smoothing(**scores["smoothing"]) if "smoothing" in scores else None


def _sound_slices(grid: SliceGrid | ImageStack, faulty: Collection[int]) -> slice:
    """Return the part of the result between the longest run of sound slices; all, if no two are adjacent."""
    runs = consecutive_runs(z for z in range(grid.slices) if z not in faulty)
    first, last = max(runs, key=lambda run: run[1] - run[0], default=(0, 0))
    if first == last:
        return slice(0, grid.length)
    start = math.ceil(grid.centre(first)) if first else 0
    stop = math.floor(grid.centre(last)) + 1 if last + 1 < grid.slices else grid.length
    return slice(start, stop)


def _middle_slice(grid: SliceGrid | ImageStack, part: slice) -> int:
    """Return the middle of the middle gap in a part, or its middle slice if none is generated."""
    within = range(grid.length)[part]
    gaps = [slices for gap in range(grid.gaps) if (slices := grid.generated(gap)) and slices[0] in within]
    generated = gaps[len(gaps) // 2] if gaps else within
    return generated[len(generated) // 2]


def _display_limits(volumes: dict[str, Volume], window: Sequence[slice]) -> tuple[float, float]:
    """Return the intensities to show as black and white, from the ground truth or else the input."""
    reference = volumes.get("truth", volumes["input"]).array
    scale = volumes["restored"].array.shape[1] // reference.shape[1]
    window = downscale_box(window, scale)
    indices = np.unique(np.linspace(0, reference.shape[0] - 1, 16).astype(int))  # evenly spaced slices
    sample = [reference[(slice(z, z + 1), *window)] for z in indices.tolist()]
    return display_limits(np.concatenate(sample))


def display_limits(values: NDArray[Any]) -> tuple[float, float]:
    """Return the intensities to show as black and white, which differ even for a blank image."""
    low, high = figures.display_range(values)
    return low, high if high > low else low + 1


def panel_rows(view: RestorationView, budget: int) -> list[dict[str, Any]]:
    """Return still images of the main methods within `budget` bytes: a row for xy, and for gaps xz."""
    names = ["input", view.baseline, "restored", *(["truth"] if "truth" in view.volumes else [])]
    planes = {"xy": names if view.sample is None else [*names, "sample"]}
    if not view.images:
        planes["xz"] = names
    rows = []
    for plane, methods in planes.items():
        axis = PLANE_NORMAL_AXES[plane]
        pictures = [to_gray(view.plane(name, axis), *view.contrast) for name in methods]
        cells = dict(zip(methods, encode_webp_within_budget(pictures, budget // len(planes)), strict=True))
        rows.append({"plane": plane, "at": view.position(axis, view.middle[axis]), "cells": cells})
    return rows


def to_gray(values: NDArray[Any], black: float, white: float) -> NDArray[np.uint8]:
    """Return intensities as 8-bit grey values: linear from black (0) to white (255), clipped outside."""
    shown = np.clip(values.astype(np.float32), np.float32(black), np.float32(white))
    return np.rint((shown - np.float32(black)) * np.float32(255 / (white - black))).astype(np.uint8)


def encode_webp(
    pictures: list[NDArray[np.uint8]], budget: int, qualities: Qualities = WEBP_QUALITIES
) -> list[str]:
    """Return grey images as data URIs, in the best quality that stays within the budget in bytes."""

    @cache
    def encoded(level: int) -> list[bytes]:
        quality = qualities[level]
        options = LOSSLESS_OPTIONS if quality is None else {"lossless": False, "level": quality}
        colors = (np.dstack([picture] * 3) for picture in pictures)
        return [bytes(imagecodecs.webp_encode(color, **options)) for color in colors]

    def fits(level: int) -> bool:
        return sum(len(data) for data in encoded(level)) <= budget

    # Try the best quality first, and then bisect the others. The lowest is taken even if it does not fit.
    best = 0 if fits(0) else bisect_left(range(len(qualities) - 1), True, key=fits)
    return [data_uri(data) for data in encoded(best)]


def encode_webp_within_budget(
    pictures: list[NDArray[np.uint8]], budget: int, qualities: Qualities = WEBP_QUALITIES
) -> list[str]:
    """Return grey images as `encode_webp` does, but halve their size until they fit."""
    while True:
        encoded = encode_webp(pictures, budget, qualities)
        size = sum(picture_bytes(uri) for uri in encoded)
        if size <= budget or min(min(picture.shape) for picture in pictures) < 2:
            return encoded
        pictures = [bin_image(picture, 2).astype(np.uint8) for picture in pictures]


def figure_uri(figure: Path) -> str:
    """Return a PNG file as a compressed data URI, or "" if it does not exist."""
    if not figure.exists():
        return ""
    pixels = imagecodecs.png_decode(figure.read_bytes())[..., :3]
    return data_uri(bytes(imagecodecs.webp_encode(pixels.copy(), lossless=False, level=FIGURE_QUALITY)))


def data_uri(data: bytes) -> str:
    """Return a WebP image as a data URI."""
    return f"data:image/webp;base64,{base64.b64encode(data).decode()}"


def picture_bytes(picture: str) -> int:
    """Return the number of bytes that a data URI encodes."""
    return len(picture.partition(",")[2].rstrip("=")) * 3 // 4


def scale_bar_fields(pixels: int, pixel_size: float | None) -> dict[str, Any]:
    """Return the scale bar of an image for the template: its width in percent, and its label."""
    fraction, text = figures.scale_bar(pixels, pixel_size)
    return {"percent": round(100 * fraction, 3), "text": text}
