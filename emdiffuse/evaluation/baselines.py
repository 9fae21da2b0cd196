"""Classical interpolation and smoothing: the baselines that a restoration has to beat.

Conventions
-----------
* Axes are (z, y, x). *Real* slices are the acquired ones, *output* slices those of the restored volume, and a
  *gap* is the space between two neighbouring real slices. `SliceGrid` holds their positions. A *thin* real
  slice is itself an output slice; a *thick* one is the average of several, and lies at their centre.
* Every interpolation passes through the real slices. An output slice depends on at most four real slices
  (twice `SPLINE_RADIUS` for the spline), so a part of a volume needs only the few slices around it.
  Beyond the ends, the outermost slice is repeated.
* ``spline``, for thick slices, has the least curvature of all volumes that average to the real slices.
* ``flow`` moves the two slices of a gap along the optical flow between them, and blends them.
* For images, ``input`` is the noisy image. ``gaussian`` filters it with `GAUSSIAN_SIGMA`, ``nlm`` with
  non-local means, and ``bm3d`` with BM3D, if that library is installed (its licence is for non-commercial
  use). ``nearest`` and ``cubic`` enlarge a coarse image to the pixels of the output, and ``back_projection``
  also sharpens it.
* Computing a box gives the same values as cropping the whole result. The exceptions are ``flow``, ``nlm`` and
  ``bm3d``, which estimate the flow or the noise from only `CONTEXT_MARGIN` pixels around the box.
* Values are rounded and clipped to the dtype of the input like those of a restored volume (`cast_to`).
"""

import itertools
from collections.abc import Sequence
from functools import lru_cache
from typing import Any

import numpy as np
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter

from emdiffuse.core.boxes import downscale_box, expand, explicit_box, relative_to
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.imaging.noise import two_scale_haar_noise
from emdiffuse.imaging.resampling import enlarge, enlarge_by_back_projection, keys_weights
from emdiffuse.imaging.slice_flow import FlowInterpolator
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.stores.intensity import cast_to

DENOISERS = ("gaussian", "nlm", "bm3d")
SPLINE_RADIUS = 6
"""Real slices on each side of a gap that the spline uses; farther ones weigh less than 1/1000."""
GAUSSIAN_SIGMA = 1.0
"""Width of the Gaussian baseline, in pixels."""
CONTEXT_MARGIN = 32
"""Pixels around a box from which its flow or noise is estimated."""
_WHOLE_PLANE = (slice(None), slice(None))


def compute_baseline(
    name: str, source: Voxels, grid: SliceGrid | ImageStack, box: Sequence[slice], scale: int
) -> NDArray[Any]:
    """Compute a box of a baseline, in the dtype of the input.

    * source: the input (z, y, x)
    * box: the box (z, y, x), in output voxels
    * scale: the number of output pixels per input pixel
    """
    if isinstance(grid, ImageStack):
        return image_baseline(source, box, name, scale)
    z, *window = box
    return interpolate(source, grid, range(z.start, z.stop), name, window)


def interpolation_kernel(kind: str, t: float) -> tuple[float, ...]:
    """Return the weights of the four real slices around a position `t`, from 0 to 1, in a gap.

    ``nearest`` takes the earlier slice on a tie. ``cubic`` is the cubic convolution of Keys 1981 (doi
    10.1109/TASSP.1981.1163711) with a = -1/2, which is the Catmull-Rom spline.
    """
    if kind in ("input", "nearest"):
        return (0, 1, 0, 0) if t <= 0.5 else (0, 0, 1, 0)
    if kind == "linear":
        return (0, 1 - t, t, 0)
    return tuple(keys_weights(np.array(t)).tolist())


def interpolate(
    slices: Voxels, grid: SliceGrid, z_range: range, kind: str, window: Sequence[slice] = _WHOLE_PLANE
) -> NDArray[Any]:
    """Interpolate output slices between the real ones, in their dtype.

    * slices: the real slices (z, y, x), of which only the necessary part is read
    * z_range: the indices of the output slices, with a step of 1
    * kind: nearest (or input), linear, cubic, flow or spline
    * window: the part (y, x) of each slice to compute
    """
    if kind == "flow":
        return _interpolate_along_flow(slices, grid, z_range, window)
    first, weights = interpolation_weights(grid, z_range, kind)
    real = slices[(slice(first, first + weights.shape[1]), *window)]
    precision = np.float64 if slices.dtype.itemsize > 2 else np.float32
    values = np.tensordot(weights.astype(precision), real.astype(precision), axes=1)
    return cast_to(values, slices.dtype)


def interpolation_weights(grid: SliceGrid, z_range: range, kind: str) -> tuple[int, NDArray[np.float64]]:
    """Return the first real slice used, and the weights (output slices, real slices)."""
    # For each output slice: the indices of the real slices that it mixes, and their weights.
    mixtures = [_slice_weights(grid, z, kind) for z in z_range]
    first = min(real[0] for real, _ in mixtures)
    last = max(real[-1] for real, _ in mixtures)
    weights = np.zeros((len(z_range), last + 1 - first))
    for row, (real, mixture) in zip(weights, mixtures, strict=True):
        np.add.at(row, np.subtract(real, first), mixture)  # at the ends, a slice occurs several times
    return first, weights


def _slice_weights(grid: SliceGrid, z: int, kind: str) -> tuple[Sequence[int], Sequence[float]]:
    """Return the real slices that make up an output slice, and their weights."""
    gap = grid.gap_of(z)
    if kind != "spline":
        return grid.around(gap), interpolation_kernel(kind, _position_in_gap(grid, gap, z))
    real, weights = _spline_weights(grid, gap)
    return real, weights[z - grid.first(gap)]


def _position_in_gap(grid: SliceGrid, gap: int, z: int) -> float:
    """Return the position of an output slice: 0 at the real slice before the gap, 1 at the one after it."""
    return min(max(float(grid.position(gap, z)), 0.0), 1.0)


@lru_cache(maxsize=256)
def _spline_weights(grid: SliceGrid, gap: int) -> tuple[tuple[int, ...], NDArray[np.float64]]:
    """Return the real slices around a gap, and their weights in each of its output slices.

    The output slices f minimize the curvature |Df|^2, where D takes second differences, subject to Mf = v,
    where M averages over the thickness of each real slice and v holds the real slices. With Lagrange
    multipliers, this is the linear system ``[[D'D, M'], [M, 0]] [f, multipliers] = [0, v]``. It is the
    discrete form of a spline through the cumulative sums.
    """
    # Build M, whose rows average the output slices within each nearby real slice.
    neighbours = grid.bounding_slices[max(gap + 1 - SPLINE_RADIUS, 0) : gap + 1 + SPLINE_RADIUS]
    # Each window is the first output slice that a real slice covers, and the weights from there on.
    windows = [grid.integration_weights(real) for real in neighbours]
    begin, _ = windows[0]
    last_start, last_weights = windows[-1]
    end = last_start + len(last_weights)
    count = end - begin
    averages = np.zeros((len(neighbours), count))
    for row, (start, weights) in enumerate(windows):
        averages[row, start - begin : start - begin + len(weights)] = weights

    # Solve the system once for each real slice, which gives that slice's weights.
    curvature = np.diff(np.eye(count), 2, axis=0)
    zeros = np.zeros((len(neighbours), len(neighbours)))
    system = np.block([[curvature.T @ curvature, averages.T], [averages, zeros]])
    right_sides = np.eye(len(system))[:, count:]  # in each column, one real slice is 1 and the others are 0
    solution = np.linalg.solve(system, right_sides)[:count]  # (output slices, real slices)
    return tuple(neighbours), solution[grid.first(gap) - begin : grid.first(gap + 1) - begin]


def _interpolate_along_flow(
    slices: Voxels, grid: SliceGrid, z_range: range, window: Sequence[slice]
) -> NDArray[Any]:
    """Interpolate output slices along the optical flow between the real ones; see `interpolate`."""
    box = explicit_box(window, slices.shape[1:])
    outer = expand(box, CONTEXT_MARGIN, slices.shape[1:])
    inner = relative_to(box, outer)
    planes = []
    for gap, gap_slices in itertools.groupby(z_range, grid.gap_of):
        bounding_pair = grid.around(gap)[1:3]  # the middle two of the four real slices around the gap
        before, after = (slices[(slice(z, z + 1), *outer)][0] for z in bounding_pair)
        interpolator = FlowInterpolator(before.astype(np.float32), after.astype(np.float32))
        planes += [interpolator.at(_position_in_gap(grid, gap, z))[inner] for z in gap_slices]
    return cast_to(np.stack(planes), slices.dtype)


def denoise_plane(image: NDArray[Any], kind: str) -> NDArray[np.float32]:
    """Denoise a plane with ``gaussian``, ``nlm`` or ``bm3d``; the last two estimate the noise level.

    Non-local means (Buades et al. 2005, doi 10.1109/CVPR.2005.38) compares 5 x 5 patches within 6 pixels.
    BM3D: Dabov et al. 2007, doi 10.1109/TIP.2007.901238.
    """
    plane = image.astype(np.float32)
    if kind == "gaussian":
        return np.asarray(gaussian_filter(plane, GAUSSIAN_SIGMA), np.float32)
    noise = two_scale_haar_noise(plane)
    if kind == "nlm":
        from skimage.restoration import denoise_nl_means

        result = denoise_nl_means(
            plane, patch_size=5, patch_distance=6, h=0.8 * noise, sigma=noise, fast_mode=True
        )
        return np.asarray(result, np.float32)
    from bm3d import bm3d

    return np.asarray(bm3d(plane, noise), np.float32)


def image_baseline(images: Voxels, box: Sequence[slice], kind: str, scale: int) -> NDArray[Any]:
    """Smooth or enlarge a box (z, y, x, in output pixels) of images, reading only what it needs."""
    # Read the box with a margin, in input pixels; cubic interpolation reaches 2 pixels.
    margin = CONTEXT_MARGIN if kind in (*DENOISERS, "back_projection") else 2
    outer = expand(downscale_box(box[1:], scale), margin, images.shape[1:])
    values = images[(box[0], *outer)]
    if kind in DENOISERS:
        values = cast_to(np.stack([denoise_plane(plane, kind) for plane in values]), images.dtype)
    elif kind in ("input", "nearest"):
        values = values.repeat(scale, axis=1).repeat(scale, axis=2)
    elif kind == "cubic":
        values = cast_to(enlarge(values, scale), images.dtype)
    elif kind == "back_projection":
        values = cast_to(
            np.stack([enlarge_by_back_projection(plane, scale) for plane in values]), images.dtype
        )

    # Cut off the margin, now in output pixels.
    enlarged = tuple(slice(side.start * scale, side.stop * scale) for side in outer)
    return values[:, *relative_to(tuple(box[1:]), enlarged)]
