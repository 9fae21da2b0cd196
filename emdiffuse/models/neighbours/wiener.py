"""The best linear estimate of a slice from itself and its neighbours, measured on the slices themselves.

Conventions
-----------
* A stack is (n, y, x): the slice to denoise first, then its neighbours in any order.
* The filter works in bands of spatial frequencies (see `bands`). In each band, let C be the covariance of the
  slices, N the noise power of the first, and e0 the vector (1, 0, ..., 0). The weights of the slices with the
  least squared error are ``e0 - N C^-1 e0`` (Wiener). As C is measured, a neighbour that is displaced,
  blurred, inverted or of another contrast is weighted accordingly.
* N is estimated from C, and from what a denoiser removes if that is known (`networks.NoiseNetwork`).
* Where slices share noise, as a camera's fixed pattern or after resampling along z, the e0 after ``C^-1`` is
  replaced by the *coupling*: how strongly the noise of each slice follows that of the first.
* In the subscripts of `einsum`, b counts the bands, and n and m the slices.
"""

from typing import Any

import numpy as np
from torch import Tensor

from emdiffuse.models.neighbours.bands import FloatArray
from emdiffuse.models.neighbours.covariance import EPSILON, RIDGE, StackCovariance
from emdiffuse.models.neighbours.networks import estimate_noise


class WienerFilter(StackCovariance):
    """The Wiener filter that estimates the first slice of a stack from all of its slices.

    * stack: (n, y, x).
    * alone: the first slice, denoised without its neighbours; it helps to estimate the noise.
    * spectra: those of the slices, if they have been computed already.

    `StackCovariance` provides `image` (the first slice), the usable `slices`, their `spectra`, the `bands`,
    and `covariance` and `precision` (band, n, n), which are C and its inverse. This class adds:

    * noise: (band,), the noise power N.
    * removal_weights: (band, n); times N, they mix the slices into the noise that is subtracted.
    * max_noise: (band,), the largest noise power that is consistent with C.
    * gain: the expected gain in dB over the best linear filter of the slice alone.
    """

    def __init__(
        self,
        stack: Tensor | FloatArray,
        alone: Tensor | FloatArray | None = None,
        spectra: Tensor | None = None,
    ) -> None:
        super().__init__(stack, spectra)
        self.noise, coupling = estimate_noise(self.noise_features(alone))
        self.removal_weights = np.einsum("bnm,bm->bn", self.precision, coupling)
        self.max_noise = 1 / np.einsum("bn,bn->b", self.removal_weights, coupling)
        error_alone = self._expected_error(self.covariance[:, 0, 0])
        self.gain = float(10 * np.log10(error_alone / self._expected_error(self.max_noise)))

    @property
    def level(self) -> float:
        """Standard deviation of the slice's noise."""
        return float(np.sqrt(np.average(self.noise, weights=self.bands.sizes)))

    def _expected_error(self, power: FloatArray) -> np.floating[Any]:
        """Return the summed squared error of a filter, given the power (band,) that it cannot predict."""
        errors = self.noise * np.maximum(1 - self.noise / power, RIDGE)
        return np.sum(self.bands.sizes * errors) + EPSILON

    def estimates(self, strength: float) -> Tensor:
        """Return the linear estimate of the slice without its noise, and an average of the slices (2, y, x).

        The average is the best estimate whose weights add up to one: less noisy, but not blurred in the
        plane. `strength` blends from the slice itself (0) to this average (1).
        """
        # The weights of the average add up to one if those of the part that is subtracted add up to zero.
        # Adjust the removal weights to this constraint, along the direction C^-1 (1, ..., 1).
        sums = self.precision.sum(2)
        weights = self.removal_weights - sums * (self.removal_weights.sum(1) / sums.sum(1))[:, None]
        removed = self.noise[:, None] * np.stack([self.removal_weights, strength * weights])  # (2, band, n)
        return self.image - self.bands.mix(self.spectra, removed)

    def nonlinear_part(self, image: Tensor) -> Tensor:
        """Return the part of an image (y, x) that is no linear mixture of the slices."""
        # Regress the image on the slices in each band; `shared` gives its covariances with them.
        weights = np.einsum("bnm,bm->bn", self.precision, self.shared(image))
        return image - image.mean() - self.bands.mix(self.spectra, weights[None])[0]

    def split(self, which: slice) -> tuple[Tensor, Tensor]:
        """Split some slices into their tissue, without its mean, and their noise, each (n, y, x).

        Their noise is assumed to have a spectrum like that of the first slice.
        """
        # Scale the noise power of the first slice by each slice's relative power in the finest band. The
        # noise of a slice cannot exceed the power that the other slices leave unpredicted.
        levels = self.covariance[-1].diagonal() / self.covariance[-1, 0, 0]
        unpredictable = 1 / np.einsum("bnn->nb", self.precision)
        power = np.minimum(levels[:, None] * self.noise, unpredictable)  # (n, band)
        noise = self.bands.mix(self.spectra, np.einsum("nb,bnm->nbm", power, self.precision)[which])
        slices = self.slices[which]
        return slices - slices.mean((1, 2), keepdim=True) - noise, noise
