"""The best linear estimate of a slice from itself and its neighbours, measured on the slices themselves.

Conventions
-----------
* A stack is (n, y, x): the slice to denoise first, then its neighbours in any order.
* In each band, with the covariance C of the slices and the noise power N of the first, the weights with the
  least squared error are ``e0 - N C^-1 e0`` (Wiener). As C is measured, a neighbour that is displaced,
  blurred, inverted or of another contrast gets the weight that it deserves.
* N is estimated from C, and from what a denoiser removes if that is known (`networks.NoiseNetwork`). Where
  slices share noise, as a camera's fixed pattern or after resampling along z, its correlations replace e0.
"""

from __future__ import annotations

import numpy as np
from torch import Tensor

from emdiffuse.models.neighbours.bands import Floats
from emdiffuse.models.neighbours.covariance import RIDGE, TINY, StackCovariance
from emdiffuse.models.neighbours.networks import estimate_noise


class WienerFilter(StackCovariance):
    """The filter of a stack, whose first slice may also be given as a denoiser restores it `alone`.

    The `spectra` of its slices are computed unless they are given.
    """

    def __init__(
        self, stack: Tensor | Floats, alone: Tensor | Floats | None = None, spectra: Tensor | None = None
    ) -> None:
        super().__init__(stack, spectra)
        self.noise, coupling = estimate_noise(self.evidence(alone))
        self.direction = np.einsum("bnm,bm->bn", self.precision, coupling)
        self.ceiling = 1 / np.einsum("bn,bn->b", self.direction, coupling)  # most noise that C allows

    @property
    def level(self) -> float:
        """Standard deviation of the slice's noise."""
        return float(np.sqrt(np.average(self.noise, weights=self.bands.sizes)))

    @property
    def gain(self) -> float:
        """Expected gain in dB over the best linear filter of the slice alone."""
        together, alone = (
            np.sum(self.bands.sizes * self.noise * np.maximum(1 - self.noise / ceiling, RIDGE)) + TINY
            for ceiling in (self.ceiling, self.covariance[:, 0, 0])
        )
        return float(10 * np.log10(alone / together))

    def estimates(self, strength: float) -> Tensor:
        """Return the linear estimate of the slice without its noise, and an average of the slices (2, y, x).

        The average is the best estimate whose weights add up to one: less noisy, but not blurred in the
        plane. A `strength` from 0 to 1 leads from the slice itself to this average.
        """
        sums = self.precision.sum(2)
        weights = self.direction - sums * (self.direction.sum(1) / sums.sum(1))[:, None]
        removed = self.noise[:, None] * np.stack([self.direction, strength * weights])
        return self.image - self.bands.mix(self.spectra, removed)

    def unexplained(self, image: Tensor) -> Tensor:
        """Return the part of an image (y, x) that is no linear mixture of the slices."""
        weights = np.einsum("bnm,bm->bn", self.precision, self.shared(image))
        return image - image.mean() - self.bands.mix(self.spectra, weights[None])[0]

    def split(self, which: slice) -> tuple[Tensor, Tensor]:
        """Return the tissue, without its mean, and the noise (n, y, x) of slices whose noise is similar."""
        levels = self.covariance[-1].diagonal() / self.covariance[-1, 0, 0]
        power = np.minimum(levels[:, None] * self.noise, 1 / np.einsum("bnn->nb", self.precision))
        noise = self.bands.mix(self.spectra, np.einsum("nb,bnm->nbm", power, self.precision)[which])
        slices = self.slices[which]
        return slices - slices.mean((1, 2), keepdim=True) - noise, noise
