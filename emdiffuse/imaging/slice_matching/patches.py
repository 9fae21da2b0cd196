"""Locate the patches of one slice in another, at one binning.

* Positions and motions are (..., 2) as (y, x), in unbinned pixels from the centre of the slice.
* Patches have a fixed spacing, so a region of a wide slice is measured as well as its crop alone.
* A patch is located by normalised cross-correlation, around the position that a coarser match predicts.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from itertools import product
from math import ceil
from typing import NamedTuple

import cv2
import numpy as np
import scipy.fft
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box
from emdiffuse.imaging.phase_correlation import peaks
from emdiffuse.imaging.warping import Image, gradient_of, smoothed, warp

SIDE, RADIUS = 20, 6
"""Side of a patch and radius of its search, in binned pixels."""
SPACING = 32
"""Distance between patches, in binned pixels."""
CLOSER = ((32, 96, 512), (6, 14, SPACING))
"""Sides of small fields and their closer spacings, which leave enough patches to compare with each other."""
NOISE_SIGMA, CONTRAST_WINDOW = 0.6, 17
"""Scales in binned pixels below and above which a texture has no detail."""
CHANCE = 0.3
"""Correlation that the noise of resin or of a ruined slice reaches somewhere in a search area."""
AGREEMENT = 2.0
"""Distance from the common motion within which a patch agrees with it, in binned pixels."""
SIGNIFICANCE = 4.0
"""Agreement of the patches that makes a link. Unrelated medulla reaches it in less than 1 % of pairs."""
FITTED = 3
"""Number of patches that an affine map fits whatever they show."""
MIN_ERROR = 0.02
"""Smallest standard error of a step, in pixels."""
BATCH = 128
"""Number of patches whose search areas fit into the processor's cache."""
Values = NDArray[np.float64]
Texture = Callable[[Box], Image]
"""Returns a box of the texture of a binned slice; it may reach beyond the slice."""


def texture_of(image: Image) -> Image:
    """Return the detail of an image with the same contrast everywhere, and 0 in and beside its padding.

    A strong edge, such as the outline of the specimen, would otherwise decide a match, although it moves
    through the tissue.
    """
    window = (CONTRAST_WINDOW, CONTRAST_WINDOW)
    smooth = smoothed(image, NOISE_SIGMA)
    detail = smooth - cv2.blur(smooth, window)
    contrast = cv2.blur(np.abs(detail), window)
    is_flat = gradient_of(image, 5) == 0
    is_padding = cv2.dilate(is_flat.view(np.uint8), np.ones(window, np.uint8))
    contrast[is_padding.view(np.bool_) | (contrast <= 0)] = np.inf
    return np.asarray(detail / contrast, np.float32)


@dataclass(frozen=True)
class PatchGrid:
    """The patches of a slice of `size` (y, x) pixels, at a `binning`."""

    size: tuple[int, int]
    binning: int

    @cached_property
    def corners(self) -> list[NDArray[np.int64]]:
        """The first rows and the first columns of the patches, in binned pixels."""
        sides = np.array(self.size) // self.binning
        spacing = np.interp(np.sqrt(sides.prod()), *CLOSER)
        free = np.maximum(sides - SIDE, 0)
        return [np.linspace(0, n, round(n / spacing) + 1).astype(int) for n in free]

    @cached_property
    def centres(self) -> Values:
        """The positions (rows, columns, 2) of the patches."""
        corners = np.stack(np.meshgrid(*self.corners, indexing="ij"), -1)
        return np.asarray((corners + SIDE / 2) * self.binning - np.divide(self.size, 2))

    @property
    def overlap(self) -> float:
        """The number of patches that share a pixel, and so count as one."""
        covered = self.centres[..., 0].size * (SIDE * self.binning) ** 2
        return max(covered / (self.size[0] * self.size[1]), 1.0)

    def regions(self, side: int) -> list[Box]:
        """Divide the rows and columns of patches into regions of about `side` unbinned pixels."""
        count = max(side // (SPACING * self.binning), 1)
        parts = [[slice(n, n + count) for n in range(0, len(lines), count)] for lines in self.corners]
        return list(product(*parts))

    def sample(self, values: NDArray[np.floating], positions: Values) -> Image:
        """Interpolate the values (rows, columns, ...) of the patches at positions (n, m, 2)."""
        return warp(values, self._indices(positions).astype(np.float32), cubic=False)

    def nearest(self, positions: Values) -> tuple[NDArray[np.int64], ...]:
        """Return the rows and the columns of the patches that are nearest to positions (n, m, 2)."""
        return tuple(np.rint(self._indices(positions)).astype(int))

    def _indices(self, positions: Values) -> Values:
        first, last = self.centres[0, 0], self.centres[-1, -1]
        fractions = np.clip((positions - first) / np.maximum(last - first, 1), 0, 1)
        return np.moveaxis(fractions * np.subtract(self.centres.shape[:2], 1), -1, 0)


class Spread(NamedTuple):
    """The `centre` of the matching patches, and their RMS distances (y, x) from it, the `levers`.

    They `scatter` around the affine map by so many pixels, and are worth so many `independent` ones.
    """

    centre: Values
    levers: Values
    scatter: float
    independent: float

    @property
    def error(self) -> float:
        """The standard error of their common step."""
        return float(self.scatter / np.sqrt(self.independent))


@dataclass(frozen=True)
class Matches:
    """Where the patches of a `grid` lie in another slice: at ``linear @ centre + shift + residual``.

    The `correlations` (rows, columns) are 0 for patches that show nothing in one of the slices.
    """

    grid: PatchGrid
    linear: Values
    shift: Values
    residuals: NDArray[np.float16]
    correlations: NDArray[np.float16]

    @classmethod
    def assumed(cls, grid: PatchGrid, linear: Values, shift: Values) -> Matches:
        """Return an affine map that no patch has confirmed yet."""
        zeros = np.zeros(grid.centres.shape, np.float16)
        return cls(grid, linear, shift, zeros, zeros[..., 0])

    @cached_property
    def spread(self) -> Spread:
        """How well the patches determine the affine map."""
        weights = robust_weights(self.residuals, self.correlations).ravel()
        weights /= weights.sum()
        positions = self.grid.centres.reshape(-1, 2)
        centre = weights @ positions
        levers = np.sqrt(weights @ (positions - centre) ** 2 + 1)
        scatter = float(np.sqrt(weights @ _squares(self.residuals).ravel() / 2))
        independent = 1 / np.sum(weights**2) / self.grid.overlap
        doubt = 1 + (SIGNIFICANCE / max(self.significance, 1)) ** 4  # many patches of a weak match are false
        return Spread(centre, levers, scatter, max(independent - FITTED, independent / 4) / doubt)

    @property
    def roughness(self) -> float:
        """The scatter that the patches have among their nearest neighbours, which a smooth warp spares."""
        lag = ceil(np.sqrt(self.grid.overlap))  # patches that overlap move alike
        later, earlier, every = slice(lag, None), slice(-lag), slice(None)
        pairs = [((later, every), (earlier, every)), ((every, later), (every, earlier))]
        differences = np.vstack([(self.residuals[a] - self.residuals[b]).reshape(-1, 2) for a, b in pairs])
        weaker = np.hstack([np.minimum(self.correlations[a], self.correlations[b]).ravel() for a, b in pairs])
        weights = robust_weights(differences, weaker)
        return float(np.sqrt(weights @ _squares(differences) / (4 * weights.sum() + 1e-12)))

    @property
    def similarity(self) -> float:
        """The mean correlation of the patches that show something."""
        return float(self.correlations.sum(dtype=np.float64) / max(np.count_nonzero(self.correlations), 1))

    @cached_property
    def agreement(self) -> float:
        """The share of the matching patches that agree with the affine map."""
        squares = _squares(self.residuals[self.correlations > CHANCE])
        agreeing = int(np.sum(squares < (AGREEMENT * self.grid.binning) ** 2))
        return float(max(agreeing - FITTED, 0) / max(len(squares) - FITTED, 1))

    @cached_property
    def significance(self) -> float:
        """By how many standard deviations the agreement exceeds that of chance."""
        chance = np.pi * AGREEMENT**2 / (2 * RADIUS - 1) ** 2
        matching = int(np.count_nonzero(self.correlations > CHANCE))
        independent = max(matching - FITTED, 0) / self.grid.overlap
        return float((self.agreement - chance) * np.sqrt(independent / (chance * (1 - chance))))

    @property
    def is_convincing(self) -> bool:
        """Whether so much of the field agrees that no other pose can be better."""
        agreeing = self.agreement * np.count_nonzero(self.correlations > CHANCE)
        needed = max(np.count_nonzero(self.correlations) / 3, 2 * FITTED)
        return bool(self.significance > SIGNIFICANCE and agreeing > needed)

    @property
    def is_broad(self) -> bool:
        """Whether more patches match than lie on one line, such as the moving outline of the specimen."""
        return bool(
            np.count_nonzero(self.correlations > CHANCE) >= 1.5 * np.count_nonzero(self.correlations) ** 0.5
        )

    def affine(self, positions: Values) -> Values:
        """Return where the affine map takes positions."""
        return positions @ self.linear.T + self.shift

    def warps(self, positions: Values, sigma: float) -> Image:
        """Return the residuals at positions (n, m, 2), averaged over `sigma` patches and without outliers."""
        residuals = self.residuals.astype(np.float32) * (self.correlations > CHANCE)[..., None]
        medians = np.dstack([cv2.medianBlur(part, 3) for part in cv2.split(residuals)])
        weights = robust_weights(residuals - medians, self.correlations)
        weighted = np.dstack([residuals * weights[..., None], weights])
        # The wider mean fills folds and resin, and fades to 0 far from any tissue.
        sums = smoothed(weighted, sigma) + 0.01 * smoothed(weighted, 2)
        return self.grid.sample(sums[..., :2] / (sums[..., 2:] + 1e-4), positions)


def significance_of(matches: Matches | None) -> float:
    """Return the significance of some matches, or 0 without any."""
    return matches.significance if matches else 0.0


class Search:
    """The search for the patches of a grid near a `guess`, which can go on region by region."""

    def __init__(self, grid: PatchGrid, guess: Matches) -> None:
        self.grid = grid
        self.guess = guess
        expected = guess.affine(grid.centres)
        if guess.grid.binning > grid.binning:
            expected += guess.warps(grid.centres, 0.5)
        # With steps of whole pixels, a slice that is only shifted is not blurred by interpolation.
        self.found = grid.centres + np.rint((expected - grid.centres) / grid.binning) * grid.binning
        self.correlations = np.zeros(expected.shape[:2], np.float16)

    def run(self, first: Texture, second: Texture, region: Box = (slice(None), slice(None))) -> None:
        """Locate the patches in some rows and columns of the grid."""
        grid = self.grid
        rows, columns = grid.corners[0][region[0]], grid.corners[1][region[1]]
        image = first((slice(rows[0], rows[-1] + SIDE), slice(columns[0], columns[-1] + SIDE)))
        patches = sliding_window_view(image, (SIDE, SIDE))[np.ix_(rows - rows[0], columns - columns[0])]
        centres = (self.found[region] + np.divide(grid.size, 2)) / grid.binning - 0.5
        areas = _search_areas(second, centres.reshape(-1, 2), self.guess.linear)
        cuts = range(BATCH, len(areas), BATCH)
        surfaces = map(correlate, np.split(patches.reshape(-1, SIDE, SIDE), cuts), np.split(areas, cuts))
        shifts, heights = summits(np.concatenate(list(surfaces)))
        slid_away = np.abs(shifts).max(1) == RADIUS
        heights[slid_away] = np.minimum(heights[slid_away], CHANCE / 2)
        self.found[region] += (grid.binning * shifts @ self.guess.linear.T).reshape(centres.shape)
        self.correlations[region] = heights.reshape(centres.shape[:2])

    def result(self) -> Matches:
        """Fit an affine map to the patches."""
        usable = self.correlations > CHANCE
        centres = self.grid.centres
        motions = self.found - self.guess.affine(centres)
        design = np.dstack([centres, np.ones(usable.shape)])
        fitted = np.zeros((3, 2))
        if usable.any():
            fitted = robust_fit(design[usable], motions[usable], self.correlations[usable])
        residuals = (motions - design @ fitted).astype(np.float16)
        linear = self.guess.linear + fitted[:2].T
        return Matches(self.grid, linear, self.guess.shift + fitted[2], residuals, self.correlations)


def summits(surfaces: Image) -> tuple[Values, Values]:
    """Return the `peaks` of surfaces. On the ridge of an oblique membrane, the two axes are coupled."""
    shifts, heights = peaks(surfaces)
    nearest = np.rint(shifts).astype(int).clip(1 - RADIUS, RADIUS - 1)
    around = sliding_window_view(surfaces, (3, 3), (1, 2))[np.arange(len(shifts)), *(nearest + RADIUS - 1).T]
    curvatures = np.stack([around[:, :, 1], around[:, 1]], 1) @ [-1, 2, -1]
    twist = around @ [-1, 0, 1] @ [-1, 0, 1] / 4
    coupling = twist[:, None] / curvatures.clip(1e-6)
    fractions = shifts - nearest
    joint = (fractions + coupling * fractions[:, ::-1]) / (1 - coupling.prod(1, keepdims=True)).clip(0.2)
    is_inside = (np.abs(shifts) < RADIUS).all(1, keepdims=True)
    return np.where(is_inside, nearest + joint.clip(-0.9, 0.9), shifts), heights


def robust_fit(design: Values, motions: Values, correlations: NDArray[np.float16]) -> Values:
    """Fit by iteratively reweighted least squares, with weights so narrow that fixed edges do not pull."""
    fitted = np.zeros((3, 2))
    fitted[2] = np.median(motions, 0)
    ridge = np.diag([SIDE, SIDE, 0])  # for patches that lie on one line
    for _ in range(6):
        weighted = design.T * robust_weights(motions - design @ fitted, correlations, width=0.5)
        fitted[:] = np.linalg.solve(weighted @ design + ridge, weighted @ motions)
    return fitted


def _squares(motions: NDArray[np.floating]) -> Values:
    return np.square(motions[..., 0], dtype=np.float64) + np.square(motions[..., 1], dtype=np.float64)


def robust_weights(
    residuals: NDArray[np.floating], correlations: NDArray[np.float16], width: float = 2
) -> Values:
    """Return Cauchy weights times the squared correlations; weak matches lean towards no motion."""
    usable = correlations > CHANCE
    if not usable.any():
        return np.zeros(usable.shape)
    squares = _squares(residuals)
    median = np.sort(squares[usable])[usable.sum() // 2]
    return np.asarray(
        usable * np.square(correlations, dtype=np.float64) / (1 + squares / (width * median + 0.01))
    )


def _search_areas(texture: Texture, centres: Values, linear: Values) -> Image:
    """Return the areas (n, y, x) around centres (n, 2) in binned pixels, along the axes of a linear map."""
    side = SIDE + 2 * RADIUS
    offsets = linear @ (np.indices((side, side)).reshape(2, -1) - (side - 1) / 2)
    low = np.floor(centres.min(0) + offsets.min(1)).astype(int)
    high = np.ceil(centres.max(0) + offsets.max(1)).astype(int) + 1
    positions = (centres - low).T.astype(np.float32, "C")[..., None] + offsets.astype(np.float32)[:, None]
    return warp(texture(tuple(map(slice, low, high))), positions, cubic=False).reshape(-1, side, side)


def correlate(patches: Image, areas: Image) -> Image:
    """Return the normalised correlations (n, y, x) of textures; 0 where they are mostly padding."""
    shape = areas.shape[1:]
    count = 2 * RADIUS + 1
    spectra = scipy.fft.rfft2(patches, shape).conj() * scipy.fft.rfft2(areas)
    products = scipy.fft.irfft(scipy.fft.ifft(spectra, axis=1)[:, :count], shape[1])[..., :count]
    windows = np.tri(count, shape[0], SIDE - 1, np.float32) - np.tri(count, shape[0], -1, np.float32)
    # Both energies must refer to the overlap, or the edge of the padding would attract the match.
    in_areas = windows @ (areas != 0).astype(np.float32) @ windows.T + 1e-3
    in_patches = (patches != 0).sum((1, 2), np.float32, keepdims=True) + 1e-3
    of_areas = windows @ areas**2 @ windows.T / in_areas
    of_patches = np.einsum("nyx,nyx->n", patches, patches)[:, None, None] / in_patches
    overlaps = np.minimum(in_areas, in_patches)
    is_shown = overlaps[:, RADIUS, RADIUS, None, None] > 0.6 * SIDE**2
    norms = overlaps.clip(SIDE**2 / 2) * np.sqrt(of_patches * of_areas + 1e-6)
    return np.asarray(is_shown * products / norms)
