"""The viewer of the report: a small volume for each method, which the browser slices along all three axes.

Conventions
-----------
* One *sheet* per method is embedded: the xy slices of one region (z, y, x) in a single WebP image, side by
  side and row by row. The browser converts grey values back to intensities,
  ``low + grey / 255 * (high - low)``, for all planes, differences and uncertainties that it draws.
* For volumes, nearest, linear and cubic interpolation are not embedded: the browser computes them from the
  real (acquired) slices and the embedded weights (`baselines.interpolation_weights`).
* Grey values equal the intensities if these are 8-bit. Otherwise they span the display range (``contrast``),
  widened by a quarter on either side.
* Sheets are lossless if their budget allows; otherwise ``error`` is the root mean square error of an
  intensity.
"""

import base64
import math
from typing import Any

import imagecodecs
import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, shape_of
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.baselines import interpolation_weights
from emdiffuse.evaluation.methods import available_baselines, is_other_model
from emdiffuse.evaluation.report.pictures import RestorationView, encode_webp, picture_bytes, to_gray

MAX_VIEWER_SLICES = 61
"""Maximum number of slices in the viewer."""
MAX_SHEET_SIDE = 16000
"""Longest side of a sheet; WebP allows 16383."""
BROWSER_METHODS = ("input", "linear", "cubic")
"""Methods that the browser computes from the real slices of a volume."""


def build_viewer_data(view: RestorationView, task: str, budget: int) -> dict[str, Any]:
    """Return the JSON data of a restoration's viewer (``templates/viewer.js``), within `budget` bytes."""
    # Choose the methods, and a region that fits into the budget.
    baselines = [name for name in available_baselines(task) if name not in ("input", "nearest", "bm3d")]
    baselines += ["smoothed"] if view.smoothing else []
    stored = [name for name in ("restored", "truth", "uncertainty") if name in view.volumes]
    other_models = [name for name in view.volumes if is_other_model(name)]
    names = ["input", *baselines, *other_models, *stored]
    embedded = [name for name in names if view.images or name not in BROWSER_METHODS]
    region = _affordable_region(view, embedded, budget)
    slices = range(view.grid.length)[region[0]]
    origin = [side.start for side in region]

    # Convert the region of each embedded method to grey values, and compress it.
    low, high = _intensity_span(view)
    stacks: dict[str, NDArray[np.uint8]] = {}
    spans = dict.fromkeys([*embedded, "real"], (low, high))
    for name in embedded:
        values = view.read(name, region)
        if name == "uncertainty":
            spans[name] = (0.0, float(values.max()) or 1.0)
        stacks[name] = to_gray(values, *spans[name])
    weights: dict[str, Any] = {}
    if isinstance(view.grid, SliceGrid):
        weights, real = _interpolation_data(view, view.grid, slices)
        stacks["real"] = to_gray(np.nan_to_num(real), low, high)
    sheets, error = _encode_stacks(stacks, spans, budget)

    return {
        "names": [name for name in names if name != "uncertainty"],
        "overlays": [name for name in ("truth", "uncertainty") if name in names],
        "sheets": sheets,
        "weights": weights,
        "integer": view.restored.array.dtype.kind != "f",
        "shape": shape_of(region),
        "start": np.subtract(view.middle, origin).tolist(),
        "origin": origin,
        "voxel": view.pixel_size,
        "contrast": view.contrast,
        "white": _full_colour(view),
        "error": error,
        "step": (high - low) / 255,
        "slices": [_slice_title(view, z) for z in slices],
        "volume": not view.images,
        "left": _first_baseline(view),
    }


def _full_colour(view: RestorationView) -> float | None:
    """Return the difference from the truth, or else the uncertainty, that an overlay draws in full colour."""
    if "truth" in view.volumes:
        values = np.abs(view.plane("input", axis=0) - view.plane("truth", axis=0))
    elif "uncertainty" in view.volumes:
        values = view.plane("uncertainty", axis=0)
    else:
        return None
    return float(np.percentile(values, 99)) or 1.0


def _first_baseline(view: RestorationView) -> str:
    """Return what the viewer first shows beside the result: without ground truth, another restoration."""
    others = [name for name in view.volumes if is_other_model(name)]
    if others and "truth" not in view.volumes:
        return others[0]
    return "input" if view.images else view.baseline


def _interpolation_data(
    view: RestorationView, grid: SliceGrid, slices: range
) -> tuple[dict[str, Any], NDArray[Any]]:
    """Return the sparse weights with which the browser interpolates, and the real slices that they mix."""
    weights = {}
    for name in BROWSER_METHODS:
        first, matrix = interpolation_weights(grid, slices, name)
        # For each output slice, a list of the pairs [real slice, weight] whose weight is not zero.
        weights[name] = [[[int(i), round(float(row[i]), 6)] for i in np.flatnonzero(row)] for row in matrix]
    # All methods mix the same range of real slices, so that of the last one serves for all.
    return weights, view.input.array[(slice(first, first + matrix.shape[1]), *view.box[1:])]


def _encode_stacks(
    stacks: dict[str, NDArray[np.uint8]], spans: dict[str, tuple[float, float]], budget: int
) -> tuple[dict[str, Any], float]:
    """Return each stack as one compressed sheet of slices, and the largest error of the compression."""
    sheets = [tile_slices(stack, _sheet_columns(*stack.shape)) for stack in stacks.values()]
    encoded = {}
    errors = []
    for (name, stack), original, image in zip(
        stacks.items(), sheets, encode_webp(sheets, budget), strict=True
    ):
        low, high = spans[name]
        columns = _sheet_columns(*stack.shape)
        encoded[name] = {"image": image, "low": low, "high": high, "slices": len(stack), "columns": columns}
        errors.append(_compression_error(image, original) * (high - low) / 255)
    return encoded, max(errors)


def _affordable_region(view: RestorationView, names: list[str], budget: int) -> Box:
    """Choose as many slices around the middle as fit into the budget at the lowest quality."""
    probe = to_gray(view.plane(names[-1], axis=0), *view.contrast)
    bytes_per_slice = picture_bytes(encode_webp([probe], budget=0)[0]) * len(names)
    count = max(min(MAX_VIEWER_SLICES, budget // bytes_per_slice), 1)
    return view.slices(count), *view.box[1:]


def _intensity_span(view: RestorationView) -> tuple[float, float]:
    """Return the intensities of the grey values 0 and 255."""
    if view.restored.array.dtype == np.uint8:
        return 0.0, 255.0
    black, white = view.contrast
    margin = (white - black) / 4
    return black - margin, white + margin


def _sheet_columns(depth: int, height: int, width: int) -> int:
    """Return the number of slices per row that makes a sheet nearly square, and not too large."""
    columns = max(round(math.sqrt(depth * height / width)), 1)
    while math.ceil(depth / columns) * height > MAX_SHEET_SIDE:
        columns += 1
    return min(columns, depth, max(MAX_SHEET_SIDE // width, 1))


def tile_slices(stack: NDArray[np.uint8], columns: int) -> NDArray[np.uint8]:
    """Arrange the slices of a stack (z, y, x) side by side, row by row; the rest of the last row is black."""
    depth, height, width = stack.shape
    rows = math.ceil(depth / columns)
    padded = np.pad(stack, ((0, rows * columns - depth), (0, 0), (0, 0)))
    grid = padded.reshape(rows, columns, height, width).swapaxes(1, 2)  # (row, y, column, x)
    return grid.reshape(rows * height, columns * width)


def _compression_error(picture: str, original: NDArray[np.uint8]) -> float:
    """Return the root mean square error, in grey values, of an encoded picture."""
    decoded = imagecodecs.webp_decode(base64.b64decode(picture.partition(",")[2]))
    return float(np.sqrt(np.mean((decoded[..., 0].astype(np.float32) - original) ** 2)))


def _slice_title(view: RestorationView, z: int) -> str:
    position = view.position(0, z)
    kind = "generated" if view.grid.real(z) is None else "real"
    return position if view.images else f"{position}, {kind} slice"
