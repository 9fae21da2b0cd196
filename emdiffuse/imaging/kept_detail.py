"""Measure how much of a slice's fine detail a result has lost, and how much of that noise can explain.

* *Detail* is what lies between Gaussians of 1.2 and 3 pixels: vesicles, cristae and microtubules. It is
  measured by the cosine transforms of square *cells*, in *rings* of frequencies.
* With m the detail of the measured slice and r that of the result, <m, m> - <m, r> is *lost*. The best
  possible denoiser loses exactly the power of the noise, so any further loss was tissue.
* The noise is at most what the plainest cells show. This bound is independent of those that the restoration
  uses, so that a fault in them cannot hide itself.
* Adjacent slices have noise of their own, so with n their detail, <m, n> is *shared* tissue. Its loss,
  <m, n> - <r, n>, needs no estimate of the noise.
"""

from functools import cache, reduce
from typing import Any, NamedTuple

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import DTypeLike, NDArray

from emdiffuse.imaging.fill import fill_mask
from emdiffuse.imaging.noise import BLOCK, cosine_basis

CELL_SIDE = BLOCK
"""Side of a cell in pixels; even dense neuropil has plain regions of this size."""
DETAIL_SIGMAS = (1.2, 3.0)
"""Sigmas of the two Gaussians, in pixels."""
RING_EDGES = (0.0, 0.15, 0.29, 0.43, 0.57, 0.71, 0.85, np.inf)
"""Edges of the rings, in multiples of the Nyquist frequency. The last gives the *level* of the noise."""
RING_COUNT = len(RING_EDGES) - 1
TISSUE_RINGS = slice(0, 5)
"""The rings by whose power the plainest cells are chosen."""
PLAINEST_CELLS = 10
"""Number of cells that bound the noise."""
POOLING_WEIGHTS = (0.25, 1.0, 0.25)
"""Weights of a cell and its neighbours along each axis, since its surroundings must be plain too."""
MIN_CELLS = 16
"""Smallest number of cells in which a slice is compared."""
MIN_RELATIVE_LEVEL = 0.25
"""Level, relative to the upper quartile, below which a cell is a hole or was filled in."""
MIN_RELATIVE_RING_POWER = 1 / 200
"""Power, relative to the second ring, below which a ring may hold only rounding errors."""
NOISE_MARGIN = 1.5
"""Multiple of the noise that may be lost, because its bound scatters, and no real denoiser is the best."""
GAIN_LIMITS = (2 / 3, 3 / 2)
"""Changes of a slice's overall contrast that count as a correction of flicker, and not as a loss."""
Floats = NDArray[np.floating[Any]]


class Detail(NamedTuple):
    """The `power` of measured detail, the part that is `lost`, and the most that can be `noise`.

    The three are numbers, or arrays of one shape, and are 0 where nothing was compared.
    """

    power: Any
    lost: Any
    noise: Any

    @property
    def kept(self) -> Any:
        """The fraction of the detail that the result keeps."""
        return 1 - self._fraction(self.lost)

    @property
    def explained(self) -> Any:
        """The fraction of the detail that can be noise."""
        return np.minimum(self._fraction(self.noise), 1)

    @property
    def unexplained(self) -> Any:
        """The fraction of the detail that is lost beyond the noise and its margin; it may be negative."""
        return self._fraction(self.lost - NOISE_MARGIN * self.noise)

    @np.errstate(invalid="ignore", divide="ignore")
    def _fraction(self, part: Any) -> Any:
        return np.divide(part, self.power)

    def total(self) -> Detail:
        """Return the sum over all cells."""
        return Detail(*(float(values.sum()) for values in self))

    def in_squares(self, side: int) -> Detail:
        """Return the sums over all squares of `side` cells; those that are mostly not compared get 0."""
        shape = tuple(np.minimum(self.power.shape, side))
        sums = np.array([*self, self.power > 0])
        for axis, length in enumerate(shape, 1):  # adding shifted copies is much faster than reducing windows
            sums = reduce(np.add, np.moveaxis(sliding_window_view(sums, length, axis), -1, 0))
        power, lost, noise, count = sums
        return Detail(*np.where(count > np.prod(shape) / 2, [power, lost, noise], 0))


class SharedDetail(NamedTuple):
    """The `power` that each cell shares with the adjacent slices, and the part of it that is `lost`."""

    power: Floats
    lost: Floats

    @property
    def kept(self) -> float:
        """The fraction of the shared detail that the result keeps."""
        return float(1 - self.lost.sum() / self.power.sum())

    def evidence_of_loss(self, fraction: float) -> float:
        """Return by how many standard errors the loss exceeds a fraction of the shared detail."""
        excess = self.lost - fraction * self.power
        return float(excess.sum() / np.linalg.norm(excess))


class ComparedSlice:
    """The cells of a slice (y, x), as it was measured and in a result.

    Padding and NaN are left out. Where only the result is NaN, the slice still helps to bound the noise.
    """

    def __init__(self, measured: NDArray[Any], restored: NDArray[Any]) -> None:
        self._is_imaged = _whole_cells(np.isfinite(measured) & ~fill_mask(measured))
        self._is_compared = self._is_imaged & _whole_cells(np.isfinite(restored))
        self._dtype = np.float64 if measured.dtype.kind == "f" else np.float32  # floats may be far from 0
        self._before = _spectra(measured, self._is_imaged, self._dtype)
        after = _spectra(restored, self._is_compared, self._dtype)
        self._removed = self._before - after / _gain(self._before, after, self._is_compared)

    def detail(self) -> Detail | None:
        """Return the detail in each cell, or None if too few cells can be compared."""
        if self._is_compared.sum() < MIN_CELLS:
            return None
        squares = self._before * self._before
        weights = _detail_weights().astype(self._dtype)
        power = squares @ weights
        if not power[self._is_compared].any():
            return None
        lost = (self._before * self._removed) @ weights
        noise = _noise_bound(squares, self._is_imaged) @ (weights @ _bands()[:, :RING_COUNT])
        return Detail(*np.where(self._is_compared, [power, lost, noise], 0))

    def shared_with(self, adjacent: NDArray[Any]) -> SharedDetail:
        """Return what the cells share with the mean of the `adjacent` slices."""
        beside = _spectra(adjacent, self._is_compared & _whole_cells(np.isfinite(adjacent)), self._dtype)
        weights = _detail_weights().astype(self._dtype)
        return SharedDetail((self._before * beside) @ weights, (self._removed * beside) @ weights)


def _cells(image: NDArray[Any]) -> NDArray[Any]:
    """Return the whole cells (row, y, column, x) of an image."""
    rows, columns = (side // CELL_SIDE for side in image.shape)
    return image[: rows * CELL_SIDE, : columns * CELL_SIDE].reshape(rows, CELL_SIDE, columns, CELL_SIDE)


def _whole_cells(mask: NDArray[np.bool_]) -> NDArray[np.bool_]:
    """Return which cells lie wholly within a mask."""
    strips = np.asarray(_cells(mask).all(1))  # one axis at a time is several times as fast
    return np.asarray(strips.all(2))


def _spectra(image: NDArray[Any], is_valid: NDArray[np.bool_], dtype: DTypeLike) -> Floats:
    """Return the coefficients (row, column, coefficient) of the valid cells, and 0 for the others."""
    cells = _cells(image).swapaxes(1, 2).astype(dtype, order="C")
    cells[~is_valid] = 0
    basis = cosine_basis().astype(dtype)
    # One large product would start the threads of BLAS, which compete with those that compare the slices.
    return np.asarray(basis @ cells @ basis.T.copy()).reshape(*is_valid.shape, CELL_SIDE**2)


def _gain(before: Floats, after: Floats, is_compared: NDArray[np.bool_]) -> float:
    """Return the factor by which the contrast has changed, from the brightness of the cells."""
    brightness = np.where(is_compared, [before[..., 0], after[..., 0]], np.nan)
    steps, later_steps = np.diff(brightness)
    power = np.nansum(steps**2)
    return float(np.clip(np.nansum(steps * later_steps) / power, *GAIN_LIMITS)) if power else 1.0


def _noise_bound(squares: Floats, is_imaged: NDArray[np.bool_]) -> Floats:
    """Return the largest power (row, column, ring) that noise can have, given the squared coefficients."""
    halves = _halves_of_bands().astype(squares.dtype)
    powers = np.maximum([squares @ half for half in halves], np.finfo(np.float32).tiny, dtype=np.float64)
    level = powers[..., RING_COUNT - 1, None].mean(0)
    has_noise = is_imaged & (level[..., 0] >= MIN_RELATIVE_LEVEL * np.quantile(level[is_imaged], 0.75))

    # Noise is stronger in bright regions and in some tiles of a mosaic, so it is scaled by the local level.
    # Resampling lowers that level more than the other rings, so the unscaled noise serves as a floor.
    scaled = level * _noise_in(_plainest(powers / level, has_noise))
    return np.asarray(np.maximum(scaled, _noise_in(_plainest(powers, has_noise))))


def _plainest(powers: Floats, has_noise: NDArray[np.bool_]) -> Floats:
    """Return the mean power in each band of the plainest cells; `powers` are (half, row, column, band).

    Each half of the coefficients chooses the cells for the other, or noise that is weak by chance would win.
    """
    weights = _pooled(has_noise)[has_noise]
    means = []
    for choosing, measured in (powers, powers[::-1]):
        texture = has_noise * np.log(choosing[..., TISSUE_RINGS]).sum(2)
        pooled = _pooled(texture)[has_noise] / weights
        means.append(measured[has_noise][np.argsort(pooled)[:PLAINEST_CELLS]].mean(0))
    return np.asarray(np.mean(means, 0))


def _pooled(cells: NDArray[Any]) -> Floats:
    """Return the weighted sum of each cell (row, column) and those around it."""
    rows, columns = map(_pooling_matrix, cells.shape)
    return np.asarray(rows @ cells @ columns.T)


@cache
def _pooling_matrix(length: int) -> Floats:
    """Return the weights (pooled cell, cell) along an axis, which is mirrored at its ends."""
    mirrored = np.pad(np.eye(length), ((1, 1), (0, 0)), mode="symmetric")
    return np.asarray(sliding_window_view(mirrored, 3, axis=0) @ POOLING_WEIGHTS)


def _noise_in(plainest: Floats) -> Floats:
    """Return the power in each ring that can be noise, given that in each band of the plainest cells.

    Even these cells may show tissue. Its spectrum rises ever more steeply towards the coarse rings, whereas
    that of noise flattens: from one ring to the next it rises by no larger a factor than before. Noise that
    is smeared along the scan lines is the exception, but has its full power in one of the strips.
    """
    noise, strips = np.split(plainest.copy(), [RING_COUNT])
    for ring in reversed(range(RING_COUNT - 3)):
        finer, finest = noise[ring + 1 : ring + 3]
        if finest > MIN_RELATIVE_RING_POWER * plainest[1]:
            noise[ring] = min(noise[ring], max(finer * finer / finest, finer, *strips))
    return noise


def _frequencies() -> Floats:
    """Return the frequencies (2, coefficient) along y and x, in multiples of the Nyquist frequency."""
    return np.indices((CELL_SIDE, CELL_SIDE)).reshape(2, -1) / CELL_SIDE


@cache
def _bands() -> NDArray[np.bool_]:
    """Return the masks (coefficient, band) of the rings, and of two *strips*: fine along one axis only."""
    frequencies = _frequencies()
    rings = np.digitize(np.hypot(*frequencies), RING_EDGES) == np.arange(1, RING_COUNT + 1)[:, None]
    strips = (frequencies > RING_EDGES[4]) & (frequencies[::-1] < RING_EDGES[1])
    return np.asarray((np.concatenate([rings, strips]) & frequencies.all(0)).T)


@cache
def _halves_of_bands() -> Floats:
    """Return the weights (half, coefficient, band) that average every other coefficient of each band."""
    parity = np.indices((CELL_SIDE, CELL_SIDE)).sum(0).reshape(-1, 1) % 2
    masks = np.stack([_bands() & (parity == half) for half in (0, 1)])
    return np.asarray(masks / masks.sum(1, keepdims=True))


@cache
def _detail_weights() -> Floats:
    """Return the weight of each coefficient in the detail, without those of stripes along an axis."""
    frequencies = _frequencies()
    fine, coarse = (np.exp(-((np.pi * sigma * np.hypot(*frequencies)) ** 2) / 2) for sigma in DETAIL_SIGMAS)
    return np.asarray(frequencies.all(0) * (fine - coarse) ** 2)
