"""The strongest simple baseline of every task: a Gaussian filter that is tuned against the ground truth.

Conventions
-----------
* The input is smoothed first, and then enlarged or interpolated as the task requires. Widths are standard
  deviations in pixels and slices of the input.
* In a volume, the filter also smooths along z. So it does in the noisy images that `degrade` simulates from
  every slice of a volume, because a denoiser can use their neighbours too.
* The widths and the interpolation are chosen for the highest mean PSNR on a few of the evaluated blocks. This
  is an oracle, which a user without ground truth could at best equal.
"""

from collections.abc import Iterator, Sequence
from dataclasses import astuple, dataclass
from functools import partial
from math import ceil
from typing import Any

import numpy as np
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter

from emdiffuse.core.boxes import expand_axes, explicit_box, relative_to
from emdiffuse.evaluation.baselines import compute_baseline
from emdiffuse.evaluation.blocks import BlockLayout, OutputGrid
from emdiffuse.evaluation.comparison import EvaluationData, read_finite
from emdiffuse.imaging.tuning import best_sigmas
from emdiffuse.imaging.voxels import LazyVoxels, Voxels
from emdiffuse.stores.array import Box
from emdiffuse.stores.intensity import cast_to

TRUNCATE_SIGMAS = 4.0
"""Radius of the filter, in standard deviations."""
TUNING_BLOCKS = 4
"""Number of blocks on which the filter is tuned."""
TUNING_SLICES = 12
"""Number of slices that are used in each of these blocks."""


@dataclass(frozen=True)
class Smoothing:
    """A Gaussian filter of the input, followed by the baseline that `interpolation` names."""

    interpolation: str
    sigma_xy: float = 0.0
    sigma_z: float = 0.0

    def compute(self, source: Voxels, grid: OutputGrid, box: Sequence[slice], scale: int) -> NDArray[Any]:
        """Compute a box (z, y, x) of the output, in the dtype of `source`."""
        smoothed = LazyVoxels(source.shape, np.dtype(np.float32), partial(self._filter_box, source))
        return cast_to(compute_baseline(self.interpolation, smoothed, grid, box, scale), source.dtype)

    @property
    def sigmas(self) -> tuple[float, float, float]:
        """Standard deviations (z, y, x) of the filter."""
        return self.sigma_z, self.sigma_xy, self.sigma_xy

    def support(self, box: Box, shape: Sequence[int]) -> Box:
        """Return the box of the input that the filter reads to compute a box, within the input's shape."""
        return expand_axes(box, [ceil(TRUNCATE_SIGMAS * sigma) for sigma in self.sigmas], shape)

    def _filter_box(self, source: Voxels, box: Box) -> NDArray[Any]:
        """Return a box of the filtered input, which equals the same box of the whole filtered volume."""
        box = explicit_box(box, source.shape)
        outer = self.support(box, source.shape)
        values: NDArray[Any] = gaussian_filter(
            source[outer].astype(np.float32), self.sigmas, truncate=TRUNCATE_SIGMAS
        )
        return values[relative_to(box, outer)]

    @property
    def sentence(self) -> str:
        """The filter in words, for the report."""
        along_z = f" in the plane and {self.sigma_z:g} slices along z" if self.sigma_z else ""
        second_step = (
            "" if self.interpolation == "input" else f", followed by {self.interpolation} interpolation"
        )
        return (
            f"Tuned smoothing is a Gaussian filter of the input with sigma = {self.sigma_xy:g} pixels"
            f"{along_z}{second_step}. It was tuned against the ground truth, which favours it."
        )


def tune_smoothing(data: EvaluationData) -> Smoothing:
    """Return the smoothing that brings the input closest to the ground truth."""
    scale = data.scale
    samples = [(box, scored, read_finite(data.truth, box)[scored]) for box, scored in _tuning_boxes(data)]

    def mean_log_error(interpolation: str, *sigmas: float) -> float:
        """Return the mean logarithm of the slices' squared errors, which is lowest at the best mean PSNR."""
        smoothing = Smoothing(interpolation, *sigmas)
        errors = []
        for box, scored, truth in samples:
            values = smoothing.compute(data.input.array, data.grid, box, scale)[scored].astype(np.float64)
            errors.append(np.square((values - truth) / data.data_range).mean(axis=(1, 2)))
        return float(np.log(np.concatenate(errors) + 1e-12).mean())

    if data.images:
        interpolations = ["cubic" if scale > 1 else "input"]
    else:
        interpolations = ["linear", "cubic", *(["spline"] if data.grid.thick else [])]

    # Tune a second sigma, along z, if the slices form a complete stack.
    metadata = data.input.facts
    has_every_slice = (metadata.degraded or {}).get("every") == 1
    is_stack = metadata.kind == "volume" or (has_every_slice and scale == 1)
    sigma_count = 2 if is_stack and not metadata.missing else 1
    tuned = [
        Smoothing(kind, *best_sigmas(partial(mean_log_error, kind), sigma_count)) for kind in interpolations
    ]
    return min(tuned, key=lambda smoothing: mean_log_error(*astuple(smoothing)))


def _tuning_boxes(data: EvaluationData) -> Iterator[tuple[Box, NDArray[np.int64]]]:
    """Yield boxes from evenly spaced blocks, each with the indices of its slices that are scored.

    The indices are relative to the box, and leave out acquired slices that are copied to the result.
    """
    blocks = list(BlockLayout(data.grid, data.shape).blocks())
    for block in blocks[:: ceil(len(blocks) / TUNING_BLOCKS)]:
        z_in_volume = block.box[0].start + block.counted[0][:TUNING_SLICES]
        z_extent = slice(int(z_in_volume[0]), int(z_in_volume[-1]) + 1)
        yield (z_extent, *block.box[1:]), z_in_volume - z_in_volume[0]
