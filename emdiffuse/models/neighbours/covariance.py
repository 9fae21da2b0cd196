"""The covariance of a slice and its neighbours in each band of frequencies, and what it says about noise.

* A *stack* (n, y, x) holds the slice to denoise first, and then its neighbours.
* The *bands* form a grid of spatial frequencies along y and x (see `bands`), flattened so that the last band
  is the finest. The *power* of a slice is its variance in a band.
* The *unpredictable* power of a slice is what remains after a linear regression on the other slices. It is
  the reciprocal of the slice's diagonal element in the *precision* matrix, the inverse of the covariance.

In the subscripts of `einsum`, b counts the bands, and n and m the slices; "bnn->bn" takes the diagonals.
"""

from itertools import compress
from typing import NamedTuple

import numpy as np
from torch import Tensor

from emdiffuse.models.neighbours.bands import BAND_CENTRES, FloatArray, as_tensor, cached_bands

COPY_CORRELATION = 0.9
"""Correlation in the finest band above which one slice counts as a copy of another."""
MIN_UNPREDICTABLE_FRACTION = 0.1
"""A slice counts as interpolated if the others leave less of its power unpredicted, in one of
`DIAGONAL_BANDS`."""
MIN_SOURCE_CORRELATION = 0.3
"""An interpolated slice was made from the slices that have at least this correlation with it."""
MIN_UNPREDICTABLE_RATIO = 0.6
"""Unpredictable fraction of a neighbour, relative to that of the slice, below which the neighbour counts as
interpolated with only one of its sources in the stack."""
DIAGONAL_BANDS = [n * (len(BAND_CENTRES) + 1) for n, centre in enumerate(BAND_CENTRES) if centre > 0.4]
"""The fine bands on the diagonal of the grid, in which measured slices differ much. Several are needed,
because coarse-grained noise is absent from the finest."""
BLANK_POWER_RATIO = 1e-4
"""Power of a neighbour, relative to that of the slice, below which it counts as blank."""
RIDGE = 1e-6
"""Fraction of the variances that is added to them, so that covariances can be inverted."""
FINE_BANDS = np.add.outer(BAND_CENTRES, BAND_CENTRES).ravel() > 1.1
"""The bands in which noise outweighs tissue."""
MAX_FALLOFF_RATIO = 0.75
"""In an image as it was recorded, the log power drops from the second finest band to the finest by at most
this fraction of its drop from the third finest to the second finest."""
ADJACENT_DAMPING_RATIO = 0.15
"""Damping of the second finest band by Lanczos interpolation, relative to that of the finest, in dB."""
COVARIANCE_FEATURE_COUNT = 9
"""Number of features that come from the covariance."""
DENOISER_FEATURE_COUNT = 2
"""Number of features that come from a denoiser."""
EPSILON = 1e-20
"""Guards divisions against zero."""


class NoiseFeatures(NamedTuple):
    """The input of the network that estimates the noise of a slice.

    * features: (feature, band); they depend neither on the contrast nor on the order of the neighbours.
    * precision: (band, n, n), the inverse covariance.
    * coupling: (n,), how each slice's noise would follow that of the first, if all that they share in the
      fine bands were noise.
    """

    features: FloatArray
    precision: FloatArray
    coupling: FloatArray


class StackCovariance:
    """The spectra and covariances of a stack (n, y, x), without blank, copied or interpolated neighbours.

    * image: (y, x), the slice to denoise.
    * slices, spectra: that slice and its usable neighbours, and their spectra.
    * covariance, precision: (band, n, n), their covariances, and the regularised inverses of these.
    """

    def __init__(self, stack: Tensor | FloatArray, spectra: Tensor | None = None) -> None:
        stack = as_tensor(stack)
        self.image = stack[0]
        self.bands = cached_bands(tuple(stack.shape[1:]), stack.device)
        if spectra is None:
            spectra = self.bands.spectra(stack)
        covariance = self.bands.covariances(spectra)
        covariance += np.eye(len(stack)) * (RIDGE * covariance + EPSILON)
        usable = _drop_blanks_and_copies(covariance, _drop_interpolated(covariance))
        rows = slice(None) if len(usable) == len(stack) else usable  # indexing by a list would copy
        self.slices = stack[rows]
        self.spectra = spectra[rows]
        self.covariance = covariance[:, usable][:, :, usable]
        self.precision = _regularised_inverse(self.covariance, self.bands.sizes)

    def as_recorded(self, power: FloatArray) -> FloatArray:
        """Return a power spectrum (band,) as it was before any alignment damped its finest bands.

        A recorded spectrum levels off towards the Nyquist frequency, but the interpolation of an alignment
        makes it fall ever faster. It would then be mistaken for the spectrum of coarse noise, and the slice
        would be smoothed too much.
        """
        grid = power.reshape(len(BAND_CENTRES), len(BAND_CENTRES)).copy()
        for rows in (grid, grid.T):  # along y and then along x; both views modify `grid`
            # Take the log power of the three finest rows. Average it over two fine columns, in which noise is
            # strong, but not over the finest column, which may be damped along the other axis.
            middle, fine, finest = np.log(rows[-3:, -3:-1]).mean(1)
            # This is the lowest log power that the finest row can have without damping.
            lowest = fine + MAX_FALLOFF_RATIO * np.minimum(fine - middle, 0)
            # The divisor allows for the damping of the second finest row, from which `lowest` was predicted.
            damping = np.maximum(lowest - finest, 0) / (1 - (1 + MAX_FALLOFF_RATIO) * ADJACENT_DAMPING_RATIO)
            rows[-1] *= np.exp(damping)
            rows[-2] *= np.exp(ADJACENT_DAMPING_RATIO * damping)
        return grid.ravel()

    def shared(self, image: Tensor | FloatArray) -> FloatArray:
        """Return the covariances (band, n) of an image with the slices."""
        return self.bands.covariance(self.bands.spectra(as_tensor(image)[None]), self.spectra)

    def noise_features(self, alone: Tensor | FloatArray | None = None) -> NoiseFeatures:
        """Return the features from which the noise of the first slice is estimated.

        `alone` is that slice, denoised without its neighbours. Two of the features estimate the noise power:

        * The smallest eigenvalues measure the power that the slices do not share. Besides noise, that
          includes tissue that changes quickly along z.
        * The covariance of the slice with what a denoiser removes from it is exact if the denoiser gives the
          posterior mean. In practice it includes fine tissue that the denoiser does not recognise.

        The features are scaled and clipped as the network saw them in its training.
        """
        # Describe the spectrum of the slice, and how well its neighbours predict it.
        power = self.covariance[:, 0, 0]
        unpredictable = 1 / self.precision[:, 0, 0]
        spectrum = self.as_recorded(unpredictable)
        correlation = _correlation(self.covariance)
        eigenvalues = np.linalg.eigvalsh(correlation) * (power / unpredictable)[:, None]
        # Pad with zeros, so that there are three correlations even if there are fewer neighbours.
        sorted_correlations = np.sort(np.hstack([np.zeros((len(power), 3)), np.abs(correlation[:, 0, 1:])]))
        features = [
            np.log(spectrum / _quantiles(np.sort(spectrum), [0.5])),  # relative to its median
            np.log(power / unpredictable),
            *2 * np.log(_quantiles(eigenvalues.T, [0, 0.2, 0.5])),  # from the smallest to the median
            *2 * sorted_correlations[:, -3:].T,  # with the three most similar neighbours
        ]

        # Add what the denoiser removed, and the number of slices.
        if alone is not None:
            removed = self.shared(self.image - as_tensor(alone))[:, 0] / unpredictable
            features += [2 * np.clip(removed, -1, 3) - 1, np.log(np.clip(removed, 0.02, 20))]
        features.append(np.full_like(power, self.covariance.shape[1] / 3 - 2))

        # Regress each slice on the first, in the fine bands.
        slopes = self.covariance[FINE_BANDS, 0] / power[FINE_BANDS, None]
        coupling = self.bands.sizes[FINE_BANDS] @ slopes / self.bands.sizes[FINE_BANDS].sum()
        return NoiseFeatures(np.clip(features, -8, 8), self.precision, coupling)


def _quantiles(ordered: FloatArray, fractions: list[float]) -> FloatArray:
    """Return quantiles along the first axis, which is sorted; `np.quantile` would take most of the time."""
    # Interpolate linearly: each value is weighted by how near its rank is to the rank of the quantile.
    distances = np.subtract.outer(np.multiply(fractions, len(ordered) - 1), np.arange(len(ordered)))
    return np.asarray(np.maximum(1 - np.abs(distances), 0) @ ordered)


def _correlation(covariance: FloatArray) -> FloatArray:
    """Return the correlation matrices of covariance matrices (band, n, n)."""
    deviation = np.sqrt(np.einsum("bnn->bn", covariance))
    return covariance / (deviation[:, :, None] * deviation[:, None, :])


def _regularised_inverse(covariance: FloatArray, samples: FloatArray) -> FloatArray:
    """Return the inverses of covariances (band, n, n), given the number of samples (band,) of each.

    Sampling spreads equal eigenvalues by about ``sqrt(n / samples)`` (Marchenko and Pastur), and a filter
    would fit these chance differences. Eigenvalues that are as close as that are therefore averaged.
    """
    values, vectors = np.linalg.eigh(_correlation(covariance))
    # Average the eigenvalues with Gaussian weights on their log ratios.
    rows = values[:, :, None]
    columns = values[:, None]
    ratios = rows / columns
    distances = np.log(ratios)
    weights = np.exp(-0.5 * distances**2 * samples[:, None, None] / values.shape[1])
    smoothed = np.einsum("bnm,bm->bn", weights, values) / weights.sum(2)
    # Divide by the standard deviations, to get the inverse of the covariance and not of the correlation.
    vectors /= np.sqrt(np.einsum("bnn->bn", covariance))[:, :, None]
    return np.asarray(np.einsum("bnk,bk,bmk->bnm", vectors, 1 / smoothed, vectors))


def _drop_interpolated(covariance: FloatArray) -> list[int]:
    """Return the indices of the slices that remain after dropping interpolated neighbours.

    An interpolated slice repeats the noise of the slices that it was made from, and this shared noise would
    be mistaken for tissue. Slice 0 is always kept; if it is interpolated itself, its sources are dropped
    instead.
    """
    correlation = _correlation(covariance[DIAGONAL_BANDS])
    kept = list(range(covariance.shape[1]))
    while True:
        # Find the slice that the others predict best, in any band. `unpredictable` is (band, slice).
        of_kept = correlation[:, kept][:, :, kept]
        inverse = np.linalg.inv(of_kept)
        unpredictable = 1 / np.einsum("bnn->bn", inverse)
        band, worst = divmod(int(unpredictable.argmin()), len(kept))
        finest = unpredictable[-1]
        if unpredictable.min() < MIN_UNPREDICTABLE_FRACTION and worst == 0:
            # Slice 0 is interpolated. Drop the neighbours that resemble it, and always the most similar one.
            similarity = np.abs(correlation[band, 0, kept[1:]])
            is_unlike = (similarity < MIN_SOURCE_CORRELATION) & (similarity < similarity.max())
            kept = [0, *compress(kept[1:], is_unlike)]
        elif unpredictable.min() < MIN_UNPREDICTABLE_FRACTION:
            del kept[worst]  # a neighbour that is interpolated from other slices of the stack
        elif finest.min() < MIN_UNPREDICTABLE_RATIO * finest[0]:
            del kept[finest.argmin()]  # an interpolated neighbour with only one of its sources here
        else:
            return kept


def _drop_blanks_and_copies(covariance: FloatArray, slices: list[int]) -> list[int]:
    """Return index 0, and those other `slices` that are neither blank nor a copy, in the finest band."""
    power = covariance[-1].diagonal()
    correlation = np.abs(_correlation(covariance)[-1])
    usable = [0]
    for n in slices[1:]:
        if power[n] > BLANK_POWER_RATIO * power[0] and correlation[n, usable].max() < COPY_CORRELATION:
            usable.append(n)
    return usable
