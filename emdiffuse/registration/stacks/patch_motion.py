"""Measure the motion between slices patch by patch, and fit the modes of whole slices to it.

Patches lie on a grid of at most `MAX_PATCHES` a side, so the work per slice is bounded. Binned patches
capture larger motions. A patch of slice z is located in slice z + k by normalised cross-correlation, which is
insensitive to brightness and contrast. See `motion_modes` and `trajectory`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from itertools import chain, groupby, pairwise, product, starmap
from math import prod
from typing import NamedTuple

import numpy as np
import scipy.fft
from numpy.typing import NDArray

from emdiffuse.imaging.phase_correlation import peaks
from emdiffuse.imaging.warping import binned, smoothed
from emdiffuse.registration.stacks.aligned_source import Aligned
from emdiffuse.registration.stacks.motion_modes import fit_modes, mode_basis
from emdiffuse.registration.stacks.trajectory import MAX_LAG
from emdiffuse.runtime.journal import Journal, slices_per_task
from emdiffuse.runtime.threads import in_order, thread_count

SIDE, SEARCH_RADIUS = 32, 10
"""Side of a patch and radius of its search area, in binned pixels."""
SIGMA = 1.0
"""Sigma of the Gaussian that suppresses noise, in binned pixels."""
MAX_OVERLAPPING, MAX_PATCHES = 16, 32
"""Maximum number of patches along a side if they overlap, and if they do not."""
SMALL_SLICE = 2**20
"""Slices of up to this many pixels are warped in full, larger ones only where they are measured."""
REGION = 1024
"""Side of the regions in which larger slices are read, in pixels."""
READERS = 4
"""Largest number of threads that read slices."""
SLAB = 16
"""Largest number of slices that a thread reads together, region by region, because they share chunks."""
FLAT = 1e-6
ERROR_INFLATION = 1.4
"""Factor on standard errors: even separate patches are dependent, because tissue moves coherently."""
Values = NDArray[np.float64]


@dataclass(frozen=True)
class PatchGrid:
    """A regular grid of patches on a slice of `size` (y, x) pixels, at a given `binning`.

    If the slices are `padded`, patches that reach the padding are ignored: it does not move with the tissue.
    """

    size: tuple[int, int]
    binning: int = 1
    padded: bool = False

    @property
    def side(self) -> int:
        """Side of a patch, in binned pixels."""
        return max(min(SIDE, *(n // self.binning - 2 * SEARCH_RADIUS for n in self.size)), 1)

    @property
    def corners(self) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
        """First rows and columns of the search areas, in binned pixels."""
        free = [max(n // self.binning - self.side - 2 * SEARCH_RADIUS, 0) for n in self.size]
        counts = [
            min(-(-2 * n // self.side) + 1, max(MAX_OVERLAPPING, min(2 * n // (3 * self.side), MAX_PATCHES)))
            for n in free
        ]
        rows, columns = (np.linspace(0, n, k).astype(int) for n, k in zip(free, counts, strict=True))
        return rows, columns

    @property
    def centres(self) -> Values:
        """Patch centres (patches, 2) relative to the slice's centre, in halves of its longer side."""
        corners = np.stack(np.meshgrid(*self.corners, indexing="ij"), -1).reshape(-1, 2)
        centres = (corners + SEARCH_RADIUS + self.side / 2) * self.binning - 0.5
        return np.asarray((centres - (np.array(self.size) - 1) / 2) / (max(self.size) / 2))

    @property
    def dependence(self) -> float:
        """Factor on standard errors that accounts for overlap and coherent motion."""
        steps = (np.diff(corners).mean() if len(corners) > 1 else self.side for corners in self.corners)
        overlap = [max(self.side / step, 1.0) for step in steps]
        return float(ERROR_INFLATION * np.sqrt(np.prod(overlap)))

    @property
    def extent(self) -> tuple[float, float]:
        """Largest absolute coordinates (y, x) of the centres."""
        y, x = np.maximum(np.abs(self.centres).max(0), 1e-3)
        return float(y), float(x)

    def extract(self, stack: Aligned, zs: Sequence[int]) -> list[NDArray[np.float32]]:
        """Return the search areas (patches, rows, columns) of slices."""
        side = self.side + 2 * SEARCH_RADIUS
        rows, columns = (corners[:, None] + np.arange(side) for corners in self.corners)
        if prod(self.size) <= SMALL_SLICE:
            images = thumbnails(stack, zs, self.binning)
        else:  # of a mosaic of the search areas
            images = _previews(stack, zs, np.unique(rows), np.unique(columns), self.binning)
            rows, columns = (np.searchsorted(np.unique(lines), lines) for lines in (rows, columns))
        corners = list(product(rows[:, 0], columns[:, 0]))
        smooth = (smoothed(images.pop(0), SIGMA) for _ in zs)
        return [np.stack([image[y : y + side, x : x + side] for y, x in corners]) for image in smooth]


def read_ahead(
    stack: Aligned, read: Callable[[Sequence[int]], list[NDArray[np.float32]]], zs: range
) -> Iterator[NDArray[np.float32] | None]:
    """Yield what `read` returns for each of the slices, using several threads; None if missing or uniform."""

    def read_slab(slab: list[int]) -> list[NDArray[np.float32] | None]:
        present = [z for z in slab if z not in stack.missing]
        usable = {
            z: image for z, image in zip(present, read(present), strict=True) if not np.ptp(image) < FLAT
        }
        return [usable.get(z) for z in slab]

    depth, threads = min(stack.block[0], SLAB), thread_count(READERS)
    slabs = (list(slab) for _, slab in groupby(zs, lambda z: z // depth))
    with ThreadPoolExecutor(threads) as pool:
        yield from chain.from_iterable(in_order(pool, read_slab, slabs, threads))


def thumbnails(stack: Aligned, zs: Sequence[int], binning: int) -> list[NDArray[np.float32]]:
    """Return binned slices."""
    rows, columns = (n // binning for n in stack.shape[1:])
    if prod(stack.shape[1:]) > SMALL_SLICE:
        return _previews(stack, zs, np.arange(rows), np.arange(columns), binning)
    return [binned(stack.read(z, z + 1)[0, : rows * binning, : columns * binning], binning) for z in zs]


def _previews(
    stack: Aligned, zs: Sequence[int], rows: NDArray[np.int64], columns: NDArray[np.int64], binning: int
) -> list[NDArray[np.float32]]:
    """Return some rows and columns of binned slices, read region by region."""
    images = [np.empty((len(rows), len(columns)), np.float32) for _ in zs]
    starts = (np.unique(lines * binning // REGION, return_index=True)[1] for lines in (rows, columns))
    for y, x in product(*(starmap(slice, pairwise([*each, None])) for each in starts)):
        for z, image in zip(zs, images, strict=True):
            image[y, x] = stack.preview(z, rows[y], columns[x], binning)
    return images


@dataclass(frozen=True)
class SliceMotions:
    """Measured motions of whole slices.

    * offsets, steps and their errors: (MAX_LAG, z, modes), in pixels; see `trajectory`.
    * gains: (z, stages), the cross-validated gain of each stage, in standard errors.
    * similarity: (MAX_LAG, z), the median patch correlation with slice z + k.
    """

    offsets: Values
    offset_errors: Values
    steps: Values
    step_errors: Values
    gains: Values
    similarity: Values


class _Fits(NamedTuple):
    """What becomes known with slice z: by lag k, the fits of slice z - k; and the gains of slice z - 2."""

    similarity: dict[int, float]
    steps: dict[int, tuple[Values, Values]]
    offsets: dict[int, tuple[Values, Values]]
    gains: Values


def measure_motions(
    stack: Aligned, patches: PatchGrid, stages: tuple[int, ...], degree: int, journal: Journal, step: str
) -> SliceMotions:
    """Measure the motion that remains between the slices of a partly aligned stack, as a `step` of a journal.

    `stages` are the cumulative numbers of modes of the methods; `degree` is that of the bends (1: none).
    """
    depth, count = stack.shape[0], stages[-1]
    basis = mode_basis(patches.centres, degree, patches.extent)[..., :count]
    offsets, steps = (np.zeros((MAX_LAG, depth, count)) for _ in range(2))
    offset_errors, step_errors = (np.full_like(offsets, np.inf) for _ in range(2))
    gains, similarity = np.zeros((depth, len(stages))), np.zeros((MAX_LAG, depth))
    fit = partial(_fit_slices, stack, patches, basis, stages)
    label = f"measuring shifts{f' ({patches.binning}-fold binned)' if patches.binning > 1 else ''}"
    for z, row in enumerate(journal.map(step, fit, depth, label, "slice", size=slices_per_task(stack.shape))):
        fits = _Fits(*row)
        for k, fitted in fits.steps.items():
            steps[k - 1, z - k], step_errors[k - 1, z - k] = fitted
            similarity[k - 1, z - k] = fits.similarity[k]
        for k, fitted in fits.offsets.items():
            offsets[k - 1, z - k], offset_errors[k - 1, z - k] = fitted
        gains[max(z - 2, 0)] = fits.gains
    floor = 0.03 * patches.binning
    offset_errors, step_errors = (
        np.maximum(errors * patches.dependence, floor) for errors in (offset_errors, step_errors)
    )
    return SliceMotions(offsets, offset_errors, steps, step_errors, gains, similarity)


def _fit_slices(
    stack: Aligned, patches: PatchGrid, basis: Values, stages: tuple[int, ...], zs: range
) -> Iterator[_Fits]:
    """Match slices with the preceding ones, and fit the modes to the motions of their patches."""
    before: deque[_Patches | None] = deque(maxlen=MAX_LAG)
    motions: dict[tuple[int, int], tuple[Values, Values]] = {}
    needed = range(max(zs.start - 2 * MAX_LAG, 0), zs.stop)
    for z, areas in zip(needed, read_ahead(stack, partial(patches.extract, stack), needed), strict=True):
        current = None if areas is None else _Patches(areas)
        fits = _Fits({}, {}, {}, np.zeros(len(stages)))
        for k, earlier in enumerate(reversed(before), 1):
            if earlier is None or current is None:
                continue
            shifts, heights = earlier.find_in(current)
            if patches.padded:
                heights[earlier.in_padding | current.in_padding] = 0
            motions[z - k, k] = shifts * patches.binning, np.maximum(heights, 1e-3) ** 2
            fits.similarity[k] = float(np.median(heights[heights != 0])) if heights.any() else 0.0
            fits.steps[k] = fit_modes(*motions[z - k, k], basis, stages)
            if (z - 2 * k, k) in motions:
                patch_offsets = _patch_offsets(motions[z - 2 * k, k], motions[z - k, k])
                fits.offsets[k] = fit_modes(*patch_offsets, basis, stages)
        before.append(current)
        if {(z - 2, 1), (z - 3, 1), (z - 2, 2), (z - 4, 2)} <= set(motions) and len(stages) > 1:
            near, far = (_patch_offsets(motions[z - 2 - k, k], motions[z - 2, k]) for k in (1, 2))
            fits.gains[:] = _held_out_gains(near, far, basis, stages)
        motions = {key: value for key, value in motions.items() if key[0] > z - 2 * MAX_LAG}
        if z in zs:
            yield fits


class _Patches:
    """The search areas (patches, rows, columns) of a slice, transformed once for all of its matches.

    The patch is the centre of its area. One that is `in_padding` has an area with a side of equal values.
    """

    def __init__(self, areas: NDArray[np.float32]) -> None:
        sides = np.concatenate([areas[:, [0, -1]], areas.swapaxes(1, 2)[:, [0, -1]]], axis=1)
        self.in_padding = (np.ptp(sides, axis=2) == 0).any(1)
        areas, side = _standardised(areas), areas.shape[1] - 2 * SEARCH_RADIUS
        self.shape = (scipy.fft.next_fast_len(areas.shape[1], real=True),) * 2
        patches = _standardised(areas[:, SEARCH_RADIUS:-SEARCH_RADIUS, SEARCH_RADIUS:-SEARCH_RADIUS])
        self.areas, self.patches = (scipy.fft.rfft2(each, self.shape) for each in (areas, patches))
        shifts = (2 * SEARCH_RADIUS + 1, areas.shape[1])
        windows = np.tri(*shifts, side - 1, np.float32) - np.tri(*shifts, -1, np.float32)
        energy = windows @ areas**2 @ windows.T - (windows @ areas @ windows.T / side) ** 2
        self.norms = np.sqrt(np.where(energy > FLAT, energy, np.inf))

    def find_in(self, later: _Patches) -> tuple[Values, Values]:
        """Return the shifts (patches, 2) of the patches in a later slice, and their peak correlations."""
        count = 2 * SEARCH_RADIUS + 1
        rows = scipy.fft.ifft(self.patches.conj() * later.areas, axis=1, overwrite_x=True)[:, :count]
        return peaks(scipy.fft.irfft(rows, self.shape[1])[..., :count] / later.norms)


def _standardised(images: NDArray[np.float32]) -> NDArray[np.float32]:
    """Scale each of some images (n, y, x) to a mean of 0 and a norm of 1; a uniform one becomes 0."""
    centred = images - images[:, :1, :1]  # exact, unlike the mean
    centred -= centred.mean((1, 2), keepdims=True)
    norms = np.sqrt(np.einsum("nyx,nyx->n", centred, centred, dtype=np.float64)).astype(np.float32)
    return np.asarray(centred / np.where(norms > 0, norms, np.inf)[:, None, None])


def _patch_offsets(before: tuple[Values, Values], after: tuple[Values, Values]) -> tuple[Values, Values]:
    """Return the offsets of patches from the lines between their neighbours, and their weights."""
    return (before[0] - after[0]) / 2, np.minimum(before[1], after[1])


def _held_out_gains(
    near: tuple[Values, Values], far: tuple[Values, Values], basis: Values, stages: tuple[int, ...]
) -> Values:
    """Return each stage's cross-validated gain over the previous one, in standard errors.

    Half of the patches at lag 1 predict the other half at lag 2. A displaced slice has the same offset at
    both lags; tissue does not.
    """
    halves = np.arange(len(basis)) % 2 == 0
    losses = np.zeros((len(stages), len(basis)))
    for half in (halves, ~halves):
        rest = ~half
        coefficients, _ = fit_modes(near[0][half], near[1][half], basis[half], stages)
        residuals = [far[0][rest] - basis[rest][..., :count] @ coefficients[:count] for count in stages]
        errors = np.stack([(residual**2).sum(1) for residual in residuals])
        losses[:, rest] = np.log1p(errors / (np.median(errors[0]) + 1e-3))
    gains = losses[:-1] - losses[1:]
    return np.concatenate([[0.0], gains.mean(1) / (gains.std(1) / np.sqrt(len(basis) / 2) + 1e-9)])
