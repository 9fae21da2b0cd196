"""Estimate the error of a denoiser without clean images, from the noise that neighbouring slices reveal.

For a slice y with noise n, Stein's unbiased estimate of the mean squared error of a denoiser f is
``|f(y) - y|^2 - |n|^2 + 2 <n, f'(y) n>``. The last term is measured by adding a little noise of the same
spectrum (Ramani, Blu and Unser 2008, doi 10.1109/TIP.2008.2001404). The plain difference from a neighbouring
slice would not do: it favours blur, and methods that have seen that slice.
"""

from collections.abc import Callable

import numpy as np

from emdiffuse.models.neighbours.bands import FloatArray, as_tensor
from emdiffuse.models.neighbours.wiener import WienerFilter

PROBE_STRENGTH = 0.1
"""Strength of the added noise, relative to that of the slice."""
StackDenoiser = Callable[[FloatArray], FloatArray]
"""Maps a stack (n, y, x) to its first slice, denoised."""


def error_estimator(stack: FloatArray, wiener: WienerFilter) -> Callable[[StackDenoiser], float]:
    """Return the function that gives the mean squared error of a method on the first slice of a stack."""
    # Perturb the slice with a little noise like its own: random signs, filtered so that their power in each
    # frequency band equals the noise power that the Wiener filter has estimated.
    bands = wiener.bands
    signs = np.random.default_rng(0).choice([-1.0, 1.0], (1, *stack[0].shape))
    white = bands.spectra(as_tensor(signs, bands.device))
    noise = bands.mix(white, np.sqrt(wiener.noise)[None, :, None])[0].cpu().numpy()
    variance = np.average(wiener.noise, weights=bands.sizes)
    perturbed = stack.astype(np.float64)
    perturbed[0] += PROBE_STRENGTH * noise

    def error(method: StackDenoiser) -> float:
        denoised = method(stack)
        response = (method(perturbed) - denoised) / PROBE_STRENGTH  # f'(y) n, by a finite difference
        return float(np.mean((denoised - stack[0]) ** 2) - variance + 2 * np.mean(noise * response))

    return error
