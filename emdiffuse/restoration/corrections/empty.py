"""Detect empty regions (resin, vacuum, charging), in which no detail should be generated.

* The test is local, so it is independent of tiles and workers. A slice in *network units* (scaled to [-1, 1])
  is averaged in square *blocks* of `BIN_SIZE` pixels.
* In a window of ``2 * WINDOW_RADIUS + 1`` blocks, V is the variance of the block means and N their noise
  variance, estimated from diagonal differences (Donoho and Johnstone 1994, doi 10.1093/biomet/81.3.425).
  Measuring N after binning keeps it valid for correlated noise. In tissue N includes structure, so it is
  capped at ``MAX_NOISE ** 2``.
* A block is *empty* if V is at most ``MIN_CONTRAST ** 2 + NOISE_FACTOR * N``, and *structured* from
  `STRUCTURE_FACTOR` times that, with a linear transition. A window that touches tissue is structured, so the
  transition lies inside the empty region. Between two slices, a block must be empty in both.
* Empty regions get a fallback with an uncertainty of 0: the linear interpolation of the two slices, or the
  interpolated block means of an image. Slices that are denoised are also replaced by their block means.
* In the posterior mean of an image, empty regions are by default only marked, not replaced. In real resin
  that mean is as smooth as the block means (variances of 7 and 6 against the scan's 54) and less mottled.
"""

from collections.abc import Sequence
from functools import reduce
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, relative_to, shape_of
from emdiffuse.imaging.uniform import uniform_value
from emdiffuse.restoration.plans.plan import Plan
from emdiffuse.runtime.threads import ThreadSafeCache
from emdiffuse.stores.intensity import network_input
from emdiffuse.stores.volume import Volume

BIN_SIZE = 4
"""Side of a block of averaged pixels."""
WINDOW_RADIUS = 4
"""Half width of a window, in blocks; `_window_means` is written for this value."""
MIN_CONTRAST = 0.05
"""Standard deviation of the means that counts as structure, without noise: 2.5 % of the range. In real resin
(mussel, SEM) it was 0.02 to 0.04, in neuropil above 0.15 in 99 of 100 windows."""
NOISE_FACTOR = 1.5
"""Multiple of the noise variance that must be exceeded: noise alone gives 1, with an error of 18 %."""
MAX_NOISE = 0.05
"""Upper limit of the standard deviation of the noise of means."""
STRUCTURE_FACTOR = 2.0
"""Multiple of the threshold at which the transition ends."""
HALO_PIXELS = BIN_SIZE * (WINDOW_RADIUS + 3)
"""Input pixels needed around a box: the window, plus blocks for differences and interpolation."""
Blocks = NDArray[np.float64]
Image = NDArray[np.float32]


def detect_structure(pixels: Image) -> tuple[Blocks, Blocks]:
    """Return the structure score (0 if empty, 1 if structured) and the mean of each block.

    `pixels` (y, x) is in network units, and must begin at a block boundary.
    """
    # Average the pixels of each block. Incomplete blocks are padded with the slice's edge.
    rows, columns = (-n % BIN_SIZE for n in pixels.shape)
    padded = np.pad(pixels, ((0, rows), (0, columns)), mode="edge") if rows or columns else pixels
    # Explicit additions keep their order, and so their rounding, the same for slices of any shape.
    strips = reduce(np.add, (padded[i::BIN_SIZE] for i in range(BIN_SIZE)))
    means = reduce(np.add, (strips[:, i::BIN_SIZE] for i in range(BIN_SIZE))).astype(np.float64) / BIN_SIZE**2

    # Compare the local variance of the block means with the variance that noise alone would give. A diagonal
    # difference combines four means, so its square is four times their noise variance.
    extended = np.pad(means, ((0, 1), (0, 1)), mode="edge")
    diagonal = (extended[:-1, :-1] - extended[1:, :-1] - extended[:-1, 1:] + extended[1:, 1:]) ** 2 / 4
    mean_square, local_mean, noise = _window_means(np.stack([means**2, means, diagonal]))
    variance = mean_square - local_mean**2
    threshold = MIN_CONTRAST**2 + NOISE_FACTOR * np.minimum(noise, MAX_NOISE**2)
    ratio = variance / threshold
    return np.clip((ratio - 1) / (STRUCTURE_FACTOR - 1), 0, 1), means


def _window_means(blocks: Blocks) -> Blocks:
    """Apply a 9 x 9 box filter to planes (n, y, x), which are mirrored at the edges.

    A running sum would be rounded differently in each part of a slice. Each window is therefore summed in a
    fixed order: along each axis three adjacent values, and then three of these sums.
    """
    padded = np.ascontiguousarray(
        np.pad(blocks, [(0, 0), *[(WINDOW_RADIUS, WINDOW_RADIUS)] * 2], mode="reflect")
    )
    width = padded.shape[2]
    for plane in padded:
        # The flattened plane is added fastest. In it, a step of `width` moves along y, and one of 1 along x.
        sums = flat = plane.ravel()
        for step in (width, 1, 3 * width, 3):
            last = sums[2 * step :]
            sums = sums[: -2 * step] + sums[step:-step]
            sums += last
        np.divide(sums, (2 * WINDOW_RADIUS + 1) ** 2, out=flat[: len(sums)])
    # Each mean now lies at its window's first corner. Cut off the windows that wrapped around a row's end.
    return padded[:, : -2 * WINDOW_RADIUS, : -2 * WINDOW_RADIUS]


class StructureAnalysis(NamedTuple):
    """The structure scores and the means of the blocks of a slice, and its pixels in network units."""

    structure: Blocks
    means: Blocks
    pixels: Image


class EmptyRegions:
    """The empty regions of the input slices around a box (y, x) of the output.

    * size: the side of a block, in output pixels.
    * yx_box: the position of the box among the blocks, in output pixels.
    """

    def __init__(self, plan: Plan, volume: Volume, yx_box: Box) -> None:
        self.plan = plan
        self.volume = volume
        self.size = BIN_SIZE * plan.scale
        scale = plan.scale
        # The input pixels to analyse: the box and its halo, beginning at a block boundary.
        self._area = [
            slice(
                max(side.start // scale - HALO_PIXELS, 0) // BIN_SIZE * BIN_SIZE,
                min(side.stop // scale + HALO_PIXELS, length),
            )
            for side, length in zip(yx_box, volume.array.shape[1:], strict=True)
        ]
        self.yx_box = relative_to(yx_box, tuple(slice(side.start * scale, None) for side in self._area))
        self._recent: ThreadSafeCache[StructureAnalysis] = ThreadSafeCache(3)

    def analyse(self, z: int) -> StructureAnalysis:
        """Return the analysis of an input slice."""

        def compute() -> StructureAnalysis:
            (pixels,) = network_input(self._pixels(z), self.volume.intensity.at(z), self.plan.images)
            return StructureAnalysis(*detect_structure(pixels), pixels)

        return self._recent.get(z, compute)

    def weights(self, slices: Sequence[int]) -> Blocks:
        """Return the highest structure score of each block over one or two slices."""
        return reduce(np.maximum, (self._structure(z) for z in slices))

    def _structure(self, z: int) -> Blocks:
        """Return the structure scores of a slice, without analysing it if all its pixels are equal."""
        if z in self._recent or uniform_value(self._pixels(z)) is None:
            return self.analyse(z).structure
        return np.zeros([-(-n // BIN_SIZE) for n in shape_of(tuple(self._area))])  # blank canvas

    def _pixels(self, z: int) -> NDArray[Any]:
        return self.volume.array[(slice(z, z + 1), *self._area)]
