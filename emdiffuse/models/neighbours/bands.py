"""Overlapping bands of spatial frequencies, in which images are compared and mixed.

* A spectrum is the orthonormal cosine transform of an image (y, x), without the image's mean. It is stored
  transposed, as (kx, ky), where k counts the coefficients along an axis.
* A band is the product of a triangular window along ky and one along kx. The bands thus form a grid
  (y band, x band), which is flattened to a single axis (band,).
* Frequencies are fractions of the Nyquist frequency. The weights of all bands add up to one at each of them.
* Images and spectra are float32 tensors on any device. Values per band are small float64 arrays on the host.
"""

from collections.abc import Iterable
from functools import lru_cache
from typing import Any

import numpy as np
import torch
import torch.nn.functional as F
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.core.devices import dtype_without_tf32, widest_float_dtype
from emdiffuse.models.devices import upload

BAND_CENTRES = (0.0, 0.1, 0.25, 0.45, 0.7, 1.0)
"""Centre frequencies of the bands along y and along x: a grid, as scan noise differs between the axes."""
FloatArray = NDArray[np.floating[Any]]


class FrequencyBands:
    """The frequency bands of images of one shape (y, x), row by row; the last is the finest.

    `sizes` (band,) is the effective number of coefficients in each band.
    """

    def __init__(self, shape: tuple[int, ...], device: torch.device | str = "cpu") -> None:
        self.device = torch.device(device)
        self._y, self._x = (_CosineTransform(length, self.device) for length in shape)
        self.sizes = np.maximum(np.outer(self._y.sizes, self._x.sizes).ravel(), 1.0)

    def spectra(self, images: Tensor) -> Tensor:
        """Return the spectra (n, kx, ky) of images (n, y, x)."""
        # Each transform works on the last axis: (n, y, kx) is transposed to (n, kx, y) between the two.
        return self._y.forward(self._x.forward(images - images.mean((1, 2), keepdim=True)).mT)

    def covariances(self, spectra: Tensor) -> FloatArray:
        """Return the covariances (band, n, n) among n spectra."""
        # The matrices are symmetric, so compute only their upper triangles.
        rows, columns = np.triu_indices(len(spectra))
        matrices = np.empty((len(self.sizes), len(spectra), len(spectra)))
        if self.device.type == "cpu":  # one product at a time fits the CPU's cache
            means = self._band_means(
                spectra[n] * spectra[m, None] for n, m in zip(rows, columns, strict=True)
            )
        else:
            means = self._band_means([torch.cat([spectra[n] * spectra[n:] for n in range(len(spectra))])])
        matrices[:, rows, columns] = matrices[:, columns, rows] = means
        return matrices

    def covariance(self, spectrum: Tensor, others: Tensor) -> FloatArray:
        """Return the covariances (band, n) of a spectrum with n others."""
        return self._band_means([spectrum * others])

    def _band_means(self, products: Iterable[Tensor]) -> FloatArray:
        """Return the means (band, n) of n products of spectra, which come in groups."""
        # Avoid TF32: neighbouring slices are so alike that its rounding makes their covariances indefinite.
        exact = dtype_without_tf32(self.device)
        wide = widest_float_dtype(self.device)

        # Sum over the bands along x, which gives (n, x band, ky), and then along y.
        sum_weights = self._x.sum_weights.to(exact)
        along_x = torch.cat([sum_weights @ group.to(exact) for group in products]).to(wide)
        grids = F.linear(along_x, self._y.sum_weights.to(wide)).mT  # (n, y band, x band)
        sums = grids.flatten(1).cpu().numpy()  # (n, band)
        sizes = self.sizes[:, None]
        means = sums.T / sizes
        return np.asarray(means)

    def mix(self, spectra: Tensor, weights: FloatArray) -> Tensor:
        """Return m images (m, y, x), each the sum of n spectra with its weights (m, band, n)."""
        side = len(BAND_CENTRES)
        grids = weights.reshape(len(weights), side, side, -1)  # (m, y band, x band, n)
        grids = grids.transpose(0, 3, 2, 1)  # (m, n, x band, y band)
        along_x = self._x.gains.T @ as_tensor(grids, self.device)  # (m, n, kx, y band)
        # Invert the sums (m, kx, ky) along y, transpose them to (m, y, kx), and invert them along x.
        return self._x.inverse(self._y.inverse(self._weighted_sums(spectra, along_x)).mT)

    def _weighted_sums(self, spectra: Tensor, along_x: Tensor) -> Tensor:
        """Return m sums (m, kx, ky) of n spectra.

        Their weights `along_x` (m, n, kx, y band) are already interpolated along kx, but not yet along ky.
        """
        if self.device.type != "cpu":
            return (along_x @ self._y.gains).mul_(spectra).sum(1)
        totals = spectra.new_zeros((len(along_x), *spectra.shape[1:]))
        terms = spectra.unbind()
        for total, gains in zip(totals.unbind(), along_x.unbind(), strict=True):
            for rows, spectrum in zip(gains.unbind(), terms, strict=True):  # one by one, for a CPU's cache
                total.addcmul_(rows @ self._y.gains, spectrum)
        return totals


class _CosineTransform:
    """The orthonormal DCT-II along the last axis, by a real FFT of the same length, and its bands.

    See Makhoul 1980, doi 10.1109/TASSP.1980.1163351. The coefficients stay in the order and with the signs
    that the FFT gives them: its complex value k holds coefficient k as the real part, and coefficient
    ``length - k`` as the imaginary part. Two entries are therefore redundant: the imaginary part for k = 0 is
    zero, and for an even length, the last coefficient appears twice.
    """

    def __init__(self, length: int, device: torch.device) -> None:
        self.length = length

        # Makhoul's method reorders the samples, and multiplies their FFT by twiddle factors.
        k = np.arange(length // 2 + 1)
        twiddle = np.exp(-0.5j * np.pi * k / length) * np.sqrt(np.where(k, 2, 1) / length)
        order = np.concatenate([np.arange(0, length, 2), np.arange(1, length, 2)[::-1]])
        self._twiddle, self._inverse_twiddle, self._order, self._inverse_order = (
            torch.as_tensor(array, device=device)
            for array in (np.complex64(twiddle), np.complex64(1 / twiddle), order, np.argsort(order))
        )

        # Each band is a triangle around its centre frequency.
        frequencies = np.stack([k, length - k], 1).ravel()
        gains = np.stack(
            [np.interp(frequencies / length, BAND_CENTRES, peak) for peak in np.eye(len(BAND_CENTRES))], 1
        )
        is_not_copy = np.arange(len(frequencies)) <= length
        is_not_zero = frequencies < length
        sum_weights = gains * is_not_copy[:, None] * is_not_zero[:, None]  # (coefficient, band)
        self.sizes = sum_weights.sum(0)
        self.gains = as_tensor(gains.T.copy(), device)
        """Weights (band, coefficient) for filtering."""
        self.sum_weights = as_tensor(sum_weights.T.copy(), device)
        """Weights (band, coefficient) for sums, which leave out the two redundant entries."""

    def forward(self, x: Tensor) -> Tensor:
        """Return the coefficients of signals (..., length)."""
        half = torch.fft.rfft(x.gather(-1, self._order.expand_as(x))).mul_(self._twiddle)
        return half.view(torch.float32)  # real and imaginary parts alternate

    def inverse(self, coefficients: Tensor) -> Tensor:
        """Return the signals of coefficients, which may be overwritten."""
        half = coefficients.contiguous().view(torch.complex64).mul_(self._inverse_twiddle)
        shuffled = torch.fft.irfft(half, self.length)
        return shuffled.gather(-1, self._inverse_order.expand_as(shuffled))


def as_tensor(values: Tensor | FloatArray, device: torch.device | str | None = None) -> Tensor:
    """Return values as a float32 tensor, by default on the device where they are."""
    if isinstance(values, Tensor):
        return values if device is None else values.to(device)
    return upload(np.array(values, np.float32), torch.device(device or "cpu"))


@lru_cache(2)
def cached_bands(shape: tuple[int, ...], device: torch.device) -> FrequencyBands:
    """Return the bands of a shape, which all tiles of a restoration share."""
    return FrequencyBands(shape, device)
