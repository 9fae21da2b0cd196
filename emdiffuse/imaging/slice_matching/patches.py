"""Locate the patches of one slice in another, at one binning.

* Positions and motions are (..., 2) as (y, x), in unbinned pixels from the centre of the slice.
* Patches have a fixed spacing, so a region of a wide slice is measured as well as its crop alone.
* A patch is located by normalised cross-correlation, around the position that a coarser match predicts.
* Patches are cut from the *texture* of a slice: its detail with a normalised contrast, and 0 in padding.
* A patch *matches* if its correlation exceeds `CHANCE_CORRELATION`. An affine map is fitted to the matching
  patches, and a patch *agrees* with the map if its residual is below `AGREEMENT_RADIUS`.
"""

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
from emdiffuse.imaging.phase_correlation import subpixel_peaks
from emdiffuse.imaging.warping import Image, gaussian_blur, morphological_gradient, warp

PATCH_SIDE = 20
"""Side of a patch, in binned pixels."""
SEARCH_RADIUS = 6
"""Radius within which a patch is searched for, in binned pixels."""
PATCH_SPACING = 32
"""Distance between patches, in binned pixels."""
SPACING_BY_FIELD_SIDE = ((32, 96, 512), (6, 14, PATCH_SPACING))
"""Sides of a field, and the patch spacings for them, in binned pixels; values in between are interpolated.

Small fields get closer patches, so that there are enough to compare with each other.
"""
NOISE_SIGMA = 0.6
"""Sigma of the smoothing that removes noise from a texture, in binned pixels."""
CONTRAST_WINDOW = 17
"""Side of the window whose mean and contrast a texture is normalised by, in binned pixels."""
CHANCE_CORRELATION = 0.3
"""Correlation that the noise of resin or of a ruined slice reaches somewhere in a search area."""
AGREEMENT_RADIUS = 2.0
"""Distance from the common motion within which a patch agrees with it, in binned pixels."""
MIN_SIGNIFICANCE = 4.0
"""Significance from which two slices match. Unrelated medulla reaches it in less than 1 % of pairs."""
AFFINE_FIT_PATCHES = 3
"""Number of patches that an affine map fits exactly, whatever they show."""
MIN_STEP_ERROR = 0.02
"""Smallest standard error of the shift between two slices, in pixels."""
BATCH_PATCHES = 128
"""Number of patches whose search areas fit into the processor's cache."""
Float64Array = NDArray[np.float64]
TextureReader = Callable[[Box], Image]
"""Returns a box of the texture of a binned slice; it may reach beyond the slice."""


def normalised_texture(image: Image) -> Image:
    """Return the detail of an image with the same contrast everywhere, and 0 in and beside its padding.

    A strong edge, such as the outline of the specimen, would otherwise decide a match, although it moves
    through the tissue.
    """
    window = (CONTRAST_WINDOW, CONTRAST_WINDOW)
    smooth = gaussian_blur(image, NOISE_SIGMA)
    detail = smooth - cv2.blur(smooth, window)
    contrast = cv2.blur(np.abs(detail), window)
    is_flat = morphological_gradient(image, 5) == 0
    is_padding = cv2.dilate(is_flat.view(np.uint8), np.ones(window, np.uint8))
    contrast[is_padding.view(np.bool_) | (contrast <= 0)] = np.inf  # gives a texture of 0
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
        spacing = np.interp(np.sqrt(sides.prod()), *SPACING_BY_FIELD_SIDE)
        last_corners = np.maximum(sides - PATCH_SIDE, 0)
        return [np.linspace(0, n, round(n / spacing) + 1).astype(int) for n in last_corners]

    @cached_property
    def centres(self) -> Float64Array:
        """The positions (rows, columns, 2) of the patches."""
        corners = np.stack(np.meshgrid(*self.corners, indexing="ij"), -1)
        return np.asarray((corners + PATCH_SIDE / 2) * self.binning - np.divide(self.size, 2))

    @property
    def overlap(self) -> float:
        """The number of patches that share a pixel, and so count as one."""
        covered = self.centres[..., 0].size * (PATCH_SIDE * self.binning) ** 2
        return max(covered / (self.size[0] * self.size[1]), 1.0)

    def regions(self, side: int) -> list[Box]:
        """Divide the rows and columns of patches into regions of about `side` unbinned pixels."""
        count = max(side // (PATCH_SPACING * self.binning), 1)
        parts = [[slice(n, n + count) for n in range(0, len(lines), count)] for lines in self.corners]
        return list(product(*parts))

    def sample(self, values: NDArray[np.floating], positions: NDArray[np.floating]) -> Image:
        """Interpolate the values (rows, columns, ...) of the patches at positions (n, m, 2)."""
        return warp(values, self._indices(positions).astype(np.float32), cubic=False)

    def nearest(self, positions: Float64Array) -> tuple[NDArray[np.int64], ...]:
        """Return the rows and the columns of the patches that are nearest to positions (n, m, 2)."""
        return tuple(np.rint(self._indices(positions)).astype(int))

    def _indices(self, positions: NDArray[np.floating]) -> Float64Array:
        """Return the fractional row and column (2, n, m) in the grid of positions (n, m, 2)."""
        first = self.centres[0, 0]
        last = self.centres[-1, -1]
        fractions = np.clip((positions - first) / np.maximum(last - first, 1), 0, 1)
        return np.moveaxis(fractions * np.subtract(self.centres.shape[:2], 1), -1, 0)


class PatchSpread(NamedTuple):
    """How well the matching patches determine an affine map.

    * centre: their weighted mean position (y, x).
    * radii: their RMS distances (y, x) from that centre.
    * scatter: their RMS residual around the affine map, in pixels.
    * effective_count: the number of independent patches that they are worth.
    """

    centre: Float64Array
    radii: Float64Array
    scatter: float
    effective_count: float

    @property
    def error(self) -> float:
        """The standard error of their common step."""
        return float(self.scatter / np.sqrt(self.effective_count))


@dataclass(frozen=True)
class PatchMatches:
    """Where the patches of a grid lie in another slice: at ``linear @ centre + shift + residual``.

    * linear: a 2 x 2 matrix for positions (y, x).
    * shift: the common shift (y, x), in unbinned pixels.
    * residuals: each patch's offset (rows, columns, 2) from the affine map.
    * correlations: each patch's correlation (rows, columns); 0 if it shows nothing in one of the slices.
    """

    grid: PatchGrid
    linear: Float64Array
    shift: Float64Array
    residuals: NDArray[np.float16]
    correlations: NDArray[np.float16]

    @classmethod
    def from_affine(cls, grid: PatchGrid, linear: Float64Array, shift: Float64Array) -> PatchMatches:
        """Return an affine map that no patch has confirmed yet."""
        zeros = np.zeros(grid.centres.shape, np.float16)
        return cls(grid, linear, shift, zeros, zeros[..., 0])

    @cached_property
    def spread(self) -> PatchSpread:
        """How well the patches determine the affine map."""
        weights = robust_weights(self.residuals, self.correlations).ravel()
        weights /= weights.sum()
        positions = self.grid.centres.reshape(-1, 2)
        centre = weights @ positions
        radii = np.sqrt(weights @ (positions - centre) ** 2 + 1)
        scatter = float(np.sqrt(weights @ _squared_lengths(self.residuals).ravel() / 2))
        independent = 1 / np.sum(weights**2) / self.grid.overlap
        # Many patches of a weak match are false, so the count is reduced as the significance falls.
        penalty = 1 + (MIN_SIGNIFICANCE / max(self.significance, 1)) ** 4
        return PatchSpread(
            centre, radii, scatter, max(independent - AFFINE_FIT_PATCHES, independent / 4) / penalty
        )

    @property
    def roughness(self) -> float:
        """The scatter between neighbouring patches, in pixels. A smooth warp does not add to it."""
        lag = ceil(np.sqrt(self.grid.overlap))  # patches that overlap move alike
        later = slice(lag, None)
        earlier = slice(-lag)
        every = slice(None)
        # Pair each patch with the one `lag` rows before it, and with the one `lag` columns before it.
        pairs = [((later, every), (earlier, every)), ((every, later), (every, earlier))]
        differences = np.vstack([(self.residuals[a] - self.residuals[b]).reshape(-1, 2) for a, b in pairs])
        weaker = np.hstack([np.minimum(self.correlations[a], self.correlations[b]).ravel() for a, b in pairs])
        weights = robust_weights(differences, weaker)
        # A squared difference holds the variance four times: from two patches, along two axes.
        return float(np.sqrt(weights @ _squared_lengths(differences) / (4 * weights.sum() + 1e-12)))

    @property
    def similarity(self) -> float:
        """The mean correlation of the patches that show something."""
        return float(
            self.correlations.sum(dtype=np.float64) / max(int(np.count_nonzero(self.correlations)), 1)
        )

    @cached_property
    def agreement(self) -> float:
        """The fraction of the matching patches that agree with the affine map."""
        squares = _squared_lengths(self.residuals[self.correlations > CHANCE_CORRELATION])
        agreeing = int(np.sum(squares < (AGREEMENT_RADIUS * self.grid.binning) ** 2))
        return float(max(agreeing - AFFINE_FIT_PATCHES, 0) / max(len(squares) - AFFINE_FIT_PATCHES, 1))

    @cached_property
    def significance(self) -> float:
        """By how many standard deviations the agreement exceeds that of chance."""
        # A random peak agrees with this probability: the area of agreement divided by that of the search. The
        # result is the z-score of a binomial proportion.
        chance = np.pi * AGREEMENT_RADIUS**2 / (2 * SEARCH_RADIUS - 1) ** 2
        matching = int(np.count_nonzero(self.correlations > CHANCE_CORRELATION))
        independent = max(matching - AFFINE_FIT_PATCHES, 0) / self.grid.overlap
        return float((self.agreement - chance) * np.sqrt(independent / (chance * (1 - chance))))

    @property
    def is_convincing(self) -> bool:
        """Whether so much of the field agrees that no other pose can be better."""
        agreeing = self.agreement * np.count_nonzero(self.correlations > CHANCE_CORRELATION)
        min_agreeing = max(np.count_nonzero(self.correlations) / 3, 2 * AFFINE_FIT_PATCHES)
        return bool(self.significance > MIN_SIGNIFICANCE and agreeing > min_agreeing)

    @property
    def is_broad(self) -> bool:
        """Whether more patches match than lie on one line, such as the moving outline of the specimen."""
        return bool(
            np.count_nonzero(self.correlations > CHANCE_CORRELATION)
            >= 1.5 * np.count_nonzero(self.correlations) ** 0.5
        )

    def affine(self, positions: Float64Array) -> Float64Array:
        """Return where the affine map takes positions."""
        return positions @ self.linear.T + self.shift

    def local_displacements(self, positions: NDArray[np.floating], sigma: float) -> Image:
        """Return the local displacements from the affine map at positions (n, m, 2).

        They are the residuals without outliers, averaged over `sigma` patches.
        """
        residuals = self.residuals.astype(np.float32) * (self.correlations > CHANCE_CORRELATION)[..., None]
        medians = np.dstack([cv2.medianBlur(part, 3) for part in cv2.split(residuals)])
        weights = robust_weights(residuals - medians, self.correlations)
        # Normalised convolution: blur the weighted residuals (y, x) and the weights, and then divide them.
        weighted = np.dstack([residuals * weights[..., None], weights])
        # The wider mean fills folds and resin, and fades to 0 far from any tissue.
        sums = gaussian_blur(weighted, sigma) + 0.01 * gaussian_blur(weighted, 2)
        return self.grid.sample(sums[..., :2] / (sums[..., 2:] + 1e-4), positions)


def significance_of(matches: PatchMatches | None) -> float:
    """Return the significance of some matches, or 0 without any."""
    return matches.significance if matches else 0.0


class PatchSearch:
    """The search for the patches of a grid near a `guess`, which can proceed region by region."""

    def __init__(self, grid: PatchGrid, guess: PatchMatches) -> None:
        self.grid = grid
        self.guess = guess
        expected = guess.affine(grid.centres)
        if guess.grid.binning > grid.binning:
            expected += guess.local_displacements(grid.centres, sigma=0.5)
        # With steps of whole pixels, a slice that is only shifted is not blurred by interpolation.
        self.positions = grid.centres + np.rint((expected - grid.centres) / grid.binning) * grid.binning
        self.correlations = np.zeros(expected.shape[:2], np.float16)

    def run(
        self, first: TextureReader, second: TextureReader, region: Box = (slice(None), slice(None))
    ) -> None:
        """Locate the patches in some rows and columns of the grid."""
        grid = self.grid
        rows = grid.corners[0][region[0]]
        columns = grid.corners[1][region[1]]
        image = first((slice(rows[0], rows[-1] + PATCH_SIDE), slice(columns[0], columns[-1] + PATCH_SIDE)))
        patches = sliding_window_view(image, (PATCH_SIDE, PATCH_SIDE))[
            np.ix_(rows - rows[0], columns - columns[0])
        ]
        # Each patch is correlated with the area around its expected position in the second slice.
        # The positions are converted to binned pixels from the corner of the slice.
        centres = (self.positions[region] + np.divide(grid.size, 2)) / grid.binning - 0.5
        areas = _search_areas(second, centres.reshape(-1, 2), self.guess.linear)
        batch_starts = range(BATCH_PATCHES, len(areas), BATCH_PATCHES)
        batches = zip(
            np.split(patches.reshape(-1, PATCH_SIDE, PATCH_SIDE), batch_starts),
            np.split(areas, batch_starts),
            strict=True,
        )
        surfaces = [correlate(patch_batch, area_batch) for patch_batch, area_batch in batches]
        shifts, heights = refined_peaks(np.concatenate(surfaces))
        # A peak on the border of the search area is no match.
        is_on_border = np.abs(shifts).max(1) == SEARCH_RADIUS
        heights[is_on_border] = np.minimum(heights[is_on_border], CHANCE_CORRELATION / 2)
        self.positions[region] += (grid.binning * shifts @ self.guess.linear.T).reshape(centres.shape)
        self.correlations[region] = heights.reshape(centres.shape[:2])

    def result(self) -> PatchMatches:
        """Fit an affine map to the patches."""
        usable = self.correlations > CHANCE_CORRELATION
        centres = self.grid.centres
        motions = self.positions - self.guess.affine(centres)
        design = np.dstack([centres, np.ones(usable.shape)])
        fitted = np.zeros((3, 2))  # the rows multiply (y, x, 1), so the last one is the shift
        if usable.any():
            fitted = robust_fit(design[usable], motions[usable], self.correlations[usable])
        residuals = (motions - design @ fitted).astype(np.float16)
        linear = self.guess.linear + fitted[:2].T
        return PatchMatches(self.grid, linear, self.guess.shift + fitted[2], residuals, self.correlations)


def refined_peaks(surfaces: Image) -> tuple[Float64Array, Float64Array]:
    """Return the subpixel shifts (n, 2) and the heights of the peaks of correlation surfaces (n, y, x).

    Unlike `subpixel_peaks`, it fits both axes together, as they are coupled on the ridge of an oblique
    membrane.
    """
    shifts, heights = subpixel_peaks(surfaces)
    nearest = np.rint(shifts).astype(int).clip(1 - SEARCH_RADIUS, SEARCH_RADIUS - 1)
    around = sliding_window_view(surfaces, (3, 3), (1, 2))[
        np.arange(len(shifts)), *(nearest + SEARCH_RADIUS - 1).T
    ]
    # A quadratic with a mixed term is fitted to the 3 x 3 values `around` each peak, by finite differences.
    # The curvatures (n, 2) are the negated second derivatives along y and x.
    curvatures = np.stack([around[:, :, 1], around[:, 1]], 1) @ [-1, 2, -1]
    mixed_derivative = around @ [-1, 0, 1] @ [-1, 0, 1] / 4
    coupling = mixed_derivative[:, None] / curvatures.clip(1e-6)
    # Correct the separate estimates along y and x for their coupling, by solving the 2 x 2 system.
    fractions = shifts - nearest
    joint = (fractions + coupling * fractions[:, ::-1]) / (1 - coupling.prod(1, keepdims=True)).clip(0.2)
    is_inside = (np.abs(shifts) < SEARCH_RADIUS).all(1, keepdims=True)
    return np.where(is_inside, nearest + joint.clip(-0.9, 0.9), shifts), heights


def robust_fit(
    design: Float64Array, motions: Float64Array, correlations: NDArray[np.float16]
) -> Float64Array:
    """Fit an affine map to the motions (n, 2) of patches, by iteratively reweighted least squares.

    The rows of `design` (n, 3) are (y, x, 1), and the result is (3, 2). The weights fall off quickly, so that
    edges that stay in place do not bias the fit.
    """
    fitted = np.zeros((3, 2))
    fitted[2] = np.median(motions, 0)
    ridge = np.diag([PATCH_SIDE, PATCH_SIDE, 0])  # keeps the fit solvable if the patches lie on one line
    for _ in range(6):
        weighted = design.T * robust_weights(motions - design @ fitted, correlations, width=0.5)
        fitted[:] = np.linalg.solve(weighted @ design + ridge, weighted @ motions)
    return fitted


def _squared_lengths(motions: NDArray[np.floating]) -> Float64Array:
    return np.square(motions[..., 0], dtype=np.float64) + np.square(motions[..., 1], dtype=np.float64)


def robust_weights(
    residuals: NDArray[np.floating], correlations: NDArray[np.float16], width: float = 2
) -> Float64Array:
    """Return the weight of each patch: a Cauchy weight of its residual times its squared correlation.

    Weak matches count less, because they are biased towards no motion. The Cauchy weight is about 1/2 where
    the squared residual is `width` times its median.
    """
    usable = correlations > CHANCE_CORRELATION
    if not usable.any():
        return np.zeros(usable.shape)
    squares = _squared_lengths(residuals)
    median = np.sort(squares[usable])[usable.sum() // 2]
    return np.asarray(
        usable * np.square(correlations, dtype=np.float64) / (1 + squares / (width * median + 0.01))
    )


def _search_areas(texture: TextureReader, centres: Float64Array, linear: Float64Array) -> Image:
    """Return the areas (n, y, x) around centres (n, 2) in binned pixels, along the axes of a linear map."""
    side = PATCH_SIDE + 2 * SEARCH_RADIUS
    offsets = linear @ (np.indices((side, side)).reshape(2, -1) - (side - 1) / 2)
    low = np.floor(centres.min(0) + offsets.min(1)).astype(int)
    high = np.ceil(centres.max(0) + offsets.max(1)).astype(int) + 1
    # The positions are (2, n, pixels of an area), relative to the box from `low` to `high` that is read.
    positions = (centres - low).T.astype(np.float32, "C")[..., None] + offsets.astype(np.float32)[:, None]
    return warp(texture(tuple(map(slice, low, high, strict=True))), positions, cubic=False).reshape(
        -1, side, side
    )


def correlate(patches: Image, areas: Image) -> Image:
    """Return the normalised cross-correlation of patches (n, y, x) with their larger search areas.

    The result is (n, y shift, x shift). Pixels of 0 are padding, and a pair that is mostly padding gives 0.
    """
    shape = areas.shape[1:]
    shift_count = 2 * SEARCH_RADIUS + 1

    # Correlate by FFT, and transform back only the shifts at which the patch lies within the area.
    spectra = scipy.fft.rfft2(patches, shape).conj() * scipy.fft.rfft2(areas)
    products = scipy.fft.irfft(scipy.fft.ifft(spectra, axis=1)[:, :shift_count], shape[1])[..., :shift_count]

    # Row k of this band matrix selects the lines that the patch covers at shift k, so that
    # `windows @ image @ windows.T` sums an image under the patch for every shift.
    windows = np.tri(shift_count, shape[0], PATCH_SIDE - 1, np.float32) - np.tri(
        shift_count, shape[0], -1, np.float32
    )
    # Both energies must refer to the overlap, or the edge of the padding would attract the match.
    area_pixels = windows @ (areas != 0).astype(np.float32) @ windows.T + 1e-3
    patch_pixels = (patches != 0).sum((1, 2), np.float32, keepdims=True) + 1e-3
    area_power = windows @ areas**2 @ windows.T / area_pixels
    patch_power = np.einsum("nyx,nyx->n", patches, patches)[:, None, None] / patch_pixels
    overlaps = np.minimum(area_pixels, patch_pixels)
    has_enough_overlap = overlaps[:, SEARCH_RADIUS, SEARCH_RADIUS, None, None] > 0.6 * PATCH_SIDE**2
    norms = overlaps.clip(PATCH_SIDE**2 / 2) * np.sqrt(patch_power * area_power + 1e-6)
    return np.asarray(has_enough_overlap * products / norms)
