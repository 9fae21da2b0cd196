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
from emdiffuse.registration.stacks.motion_modes import (
    AFFINE,
    fit_modes,
    median_where,
    mode_basis,
    motions_of,
    squared_lengths,
)
from emdiffuse.registration.stacks.trajectory import MAX_LAG, Motion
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
CHANCE = 0.3
"""Correlation that the noise of resin or of a ruined slice reaches somewhere in a search area."""
RAMP, OUTLINE_CHANGE = 0.3, 0.5
"""Share of an area's variance that is a ramp, and change of its mean relative to its contrast, above which
the outline of the specimen passes through it."""
MIN_MATCHES = 8
"""Number of patches that must match by more than chance; in a small field, half of all are enough."""
MIN_ERROR = 0.03
"""Smallest standard error of a measurement, in binned pixels."""
ERROR_INFLATION = 1.4
"""Factor on standard errors: even separate patches are dependent, because tissue moves coherently."""
Values = NDArray[np.float64]


@dataclass(frozen=True)
class PatchGrid:
    """A regular grid of patches on a slice of `size` (y, x) pixels, at a given `binning`."""

    size: tuple[int, int]
    binning: int = 1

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

    depth = min(stack.block[0], SLAB)
    threads = thread_count(READERS)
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
    """The measured `motion` of whole slices.

    * gains: (z, stages), the cross-validated gain of each stage, in standard errors.
    * similarity: (MAX_LAG, z), the median patch correlation with slice z + k.
    """

    motion: Motion
    gains: Values
    similarity: Values


class _Matches(NamedTuple):
    """The motions (..., patches, 2) of patches in pixels, and their weights, which are 0 if unusable."""

    motions: Values
    weights: Values

    def fit(self, basis: Values, stages: tuple[int, ...]) -> tuple[Values, Values]:
        """Return the coefficients of the modes and their errors, which are infinite with too few patches."""
        coefficients = np.zeros((*self.weights.shape[:-1], stages[-1]))
        errors = np.full_like(coefficients, np.inf)
        matches = np.count_nonzero(self.weights, axis=-1)
        enough = matches >= min(MIN_MATCHES, len(basis) / 2)
        coefficients[enough], errors[enough] = fit_modes(
            self.motions[enough], self.weights[enough], basis, stages
        )
        # With fewer patches than modes, bends fit anything, and their errors would look small.
        errors[matches < stages[-1], AFFINE:] = np.inf
        return coefficients, errors


def measure_motions(stack: Aligned, patches: PatchGrid, stages: tuple[int, ...], degree: int) -> SliceMotions:
    """Measure the motion that remains between the slices of a short, partly aligned stack.

    `stages` are the cumulative numbers of modes of the methods; `degree` is that of the bends (1: none).
    """
    basis = mode_basis(patches.centres, degree, patches.extent)[..., : stages[-1]]
    patch_steps, similarity = _match_slices(stack, patches)
    patch_offsets = _patch_offsets(patch_steps)
    steps, step_errors = patch_steps.fit(basis, stages)
    offsets, offset_errors = patch_offsets.fit(basis, stages)

    floor = MIN_ERROR * patches.binning
    offset_errors = np.maximum(offset_errors * patches.dependence, floor)
    step_errors = np.maximum(step_errors * patches.dependence, floor)
    motion = Motion(offsets, offset_errors, steps, step_errors)
    return SliceMotions(motion, _held_out_gains(patch_offsets, basis, stages), similarity)


def _match_slices(stack: Aligned, patches: PatchGrid) -> tuple[_Matches, Values]:
    """Return the matches (MAX_LAG, z, patches) of slice z in slice z + k, and the similarity of the two."""
    zs = range(stack.shape[0])
    similarity = np.zeros((MAX_LAG, len(zs)))
    correlations = np.zeros((*similarity.shape, len(patches.centres)))
    motions = np.zeros((*correlations.shape, 2))
    before: deque[_Patches | None] = deque(maxlen=MAX_LAG)
    for z, areas in enumerate(read_ahead(stack, partial(patches.extract, stack), zs)):
        current = None if areas is None else _Patches(areas)
        for k, earlier in enumerate(reversed(before), 1):
            if earlier is None or current is None:
                continue
            shifts, heights = earlier.find_in(current)
            # Neither the edge of the padding nor the outline of the specimen moves with the tissue.
            heights[earlier.in_padding | current.in_padding] = 0
            heights[earlier.crossed_by_outline(current)] = 0
            if heights.any():
                similarity[k - 1, z - k] = np.median(heights[heights != 0])
            # Patches slide along an edge to the border of the search area. Only over several slices does
            # tissue move that far.
            if k == 1:
                heights[np.abs(shifts).max(1) == SEARCH_RADIUS] = 0
            motions[k - 1, z - k] = shifts * patches.binning
            correlations[k - 1, z - k] = heights
        before.append(current)
    return _Matches(motions, _weights(correlations)), similarity


def _weights(correlations: Values) -> Values:
    """Return the weights of matches (MAX_LAG, z, patches), which are 0 for those of mere noise.

    A weak match across several slices counts if the patch can be followed through all slices between them.
    Its tissue has then changed, and the scatter of such matches shows how little they say.
    """
    usable = correlations > CHANCE
    matches_next = usable[0]
    is_followed = matches_next.copy()
    for k in range(1, MAX_LAG):
        is_followed[:-k] &= matches_next[k:]
        usable[k] |= is_followed
    return np.where(usable, correlations.clip(min=0) ** 2, 0)


class _Patches:
    """The search areas (patches, rows, columns) of a slice, transformed once for all of its matches.

    The patch is the centre of its area. One that is `in_padding` has an area with a side of equal values.
    """

    def __init__(self, areas: NDArray[np.float32]) -> None:
        sides = np.concatenate([areas[:, [0, -1]], areas.swapaxes(1, 2)[:, [0, -1]]], axis=1)
        self.in_padding = (np.ptp(sides, axis=2) == 0).any(1)
        side = areas.shape[1] - 2 * SEARCH_RADIUS
        self.means = areas.mean((1, 2))
        self.contrasts = areas.std((1, 2))
        areas = _standardised(areas)
        self.is_ramp = _share_of_ramp(areas) > RAMP
        self.shape = (scipy.fft.next_fast_len(areas.shape[1], real=True),) * 2
        patches = _standardised(areas[:, SEARCH_RADIUS:-SEARCH_RADIUS, SEARCH_RADIUS:-SEARCH_RADIUS])
        self.areas, self.patches = (scipy.fft.rfft2(each, self.shape) for each in (areas, patches))
        shifts = (2 * SEARCH_RADIUS + 1, areas.shape[1])
        windows = np.tri(*shifts, side - 1, np.float32) - np.tri(*shifts, -1, np.float32)
        energy = windows @ areas**2 @ windows.T - (windows @ areas @ windows.T / side) ** 2
        self.norms = np.sqrt(np.where(energy > FLAT, energy, np.inf))

    def crossed_by_outline(self, later: _Patches) -> NDArray[np.bool_]:
        """Return which areas are mainly an edge, and become much brighter or darker as it passes."""
        is_edge = self.is_ramp | later.is_ramp
        changes = later.means - self.means
        flicker = np.median(changes if is_edge.all() else changes[~is_edge])
        contrasts = np.maximum(self.contrasts, later.contrasts)
        return np.asarray(is_edge & (np.abs(changes - flicker) > OUTLINE_CHANGE * contrasts))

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


def _share_of_ramp(areas: NDArray[np.float32]) -> NDArray[np.float32]:
    """Return the share of the variance of standardised square areas that a linear ramp explains."""
    side = areas.shape[1]
    ramp = np.linspace(-1, 1, side, dtype=np.float32)
    ramp /= np.sqrt(side * np.sum(ramp**2))
    along_y = (areas.sum(2) * ramp).sum(1)
    along_x = (areas.sum(1) * ramp).sum(1)
    return np.asarray(along_y**2 + along_x**2)


def _patch_offsets(steps: _Matches) -> _Matches:
    """Return the offsets (MAX_LAG, z, patches) of patches from the lines between their neighbours."""
    offsets = _Matches(np.zeros_like(steps.motions), np.zeros_like(steps.weights))
    for k in range(1, MAX_LAG + 1):
        before, after = np.s_[k - 1, :-k], np.s_[k - 1, k:]
        offsets.motions[after] = (steps.motions[before] - steps.motions[after]) / 2
        offsets.weights[after] = np.minimum(steps.weights[before], steps.weights[after])
    return offsets


def _held_out_gains(offsets: _Matches, basis: Values, stages: tuple[int, ...]) -> Values:
    """Return the cross-validated gain (z, stages) of each stage over the previous one, in standard errors.

    The offsets of half of the patches at lag 1 predict those of the other half at lag 2. A displaced slice
    has the same offset at both lags; tissue does not.
    """
    usable = (offsets.weights[0] > 0) & (offsets.weights[1] > 0)
    even = np.arange(len(basis)) % 2 == 0
    gains = np.zeros((len(usable), len(stages)))
    zs = np.flatnonzero(np.minimum(usable[:, even].sum(1), usable[:, ~even].sum(1)) >= MIN_MATCHES / 2)
    if stages[-1] < AFFINE or len(zs) == 0:  # rigid motion is always allowed
        return gains

    near, far = offsets.motions[:2, zs]
    usable = usable[zs]
    losses = np.zeros((len(stages), *usable.shape))
    for half in (even, ~even):
        rest = ~half
        coefficients, _ = fit_modes(near[:, half], offsets.weights[0, zs][:, half], basis[half], stages)
        predictions = np.stack([motions_of(coefficients[:, :count], basis[rest]) for count in stages])
        errors = squared_lengths(far[:, rest] - predictions)
        losses[..., rest] = np.log1p(errors / (median_where(errors[0], usable[:, rest])[:, None] + 1e-3))
    improvements = losses[:-1] - losses[1:]
    standard_errors = improvements.std(-1, where=usable) / np.sqrt(usable.sum(1) / 2)
    gains[zs, 1:] = (improvements.mean(-1, where=usable) / (standard_errors + 1e-9)).T
    return gains
