"""Basis functions for the motion of a whole slice, and their robust fit to the motion of its patches.

* Positions are relative to the slice's centre, in units of half its longer side. Motions are (y, x) in
  pixels; a coefficient is the distance by which its mode moves the edge.
* Modes are ordered by flexibility: shift (y, x), rotation, scale, stretch, shear, then elastic bends. Bends
  are products of Legendre polynomials, which are orthogonal to the affine modes.
* Tissue in single patches can move far, so fits use Cauchy weights.
"""

from __future__ import annotations

from itertools import pairwise

import numpy as np
from numpy.typing import NDArray
from scipy.linalg import expm
from scipy.special import eval_legendre

from emdiffuse.imaging.warping import Matrix, about_centre

MODE_COUNTS = {"shift": 2, "rigid": 3, "affine": 6}
"""Number of modes of each linear method; `elastic` uses all modes."""
ITERATIONS = 10
Values = NDArray[np.float64]


def mode_basis(positions: Values, degree: int = 1, extent: tuple[float, float] = (1.0, 1.0)) -> Values:
    """Evaluate the modes at positions (n, 2), as an array (n, 2, modes).

    Bends go up to the polynomial `degree` (1: none) and are constant beyond `extent` (y, x).
    """
    y, x = positions.T
    zeros, ones = np.zeros_like(y), np.ones_like(y)
    fields = [(ones, zeros), (zeros, ones), (x, -y), (y, x), (y, -x), (x, y)]
    v, u = (np.clip(part / side, -1, 1) for part, side in zip((y, x), extent, strict=True))
    for total in range(2, degree + 1):
        for part in range(total + 1):
            bend = eval_legendre(part, v) * eval_legendre(total - part, u)
            fields += [(bend, zeros), (zeros, bend)]
    return np.stack([np.stack(pair, -1) for pair in fields], -1)


def fit_modes(
    motions: Values, weights: Values, basis: Values, stages: tuple[int, ...]
) -> tuple[Values, Values]:
    """Fit modes to weighted patch motions (patches, 2); return coefficients and standard errors.

    `stages` are cumulative numbers of modes. Each stage fits the residual of the previous ones, so unneeded
    modes add no noise to those. The errors assume independent patches.
    """
    coefficients, errors = np.zeros(basis.shape[-1]), np.zeros(basis.shape[-1])
    coefficients[:2] = np.median(motions, axis=0)
    for first, last in pairwise((0, *stages)):
        part = slice(first, last)
        residuals = motions - basis[..., :first] @ coefficients[:first]
        coefficients[part], errors[part] = _robust_fit(
            residuals, weights, basis[..., part], coefficients[part]
        )
    return coefficients, errors


def _robust_fit(motions: Values, weights: Values, basis: Values, start: Values) -> tuple[Values, Values]:
    """Fit by iteratively reweighted least squares; return coefficients and sandwich standard errors."""
    flat, coefficients = basis.reshape(-1, basis.shape[-1]), start
    for _ in range(ITERATIONS):
        squared_residuals = ((motions - basis @ coefficients) ** 2).sum(1)
        robust_weights = weights / (1 + squared_residuals / (float(np.median(squared_residuals)) + 1e-3))
        normal = (flat * np.repeat(robust_weights, 2)[:, None]).T @ flat + 1e-6 * np.eye(flat.shape[1])
        coefficients = np.linalg.solve(normal, flat.T @ (np.repeat(robust_weights, 2) * motions.ravel()))
    squared_residuals = ((motions - basis @ coefficients) ** 2).sum(1) / 2
    inverse = np.linalg.inv(normal)
    score_covariance = (flat * np.repeat(robust_weights**2 * squared_residuals, 2)[:, None]).T @ flat
    return coefficients, np.sqrt(np.maximum(np.diag(inverse @ score_covariance @ inverse), 0))


def matrix_of_modes(coefficients: Values, size: tuple[int, int]) -> Matrix:
    """Return the matrix for (x, y, 1) of the affine modes; the exponential keeps rotations rigid."""
    half = max(size) / 2
    rotation, scale, stretch, shear = np.concatenate([coefficients[2:6], np.zeros(4)])[:4] / half
    linear = expm(np.array([[scale - stretch, shear - rotation], [shear + rotation, scale + stretch]]))
    return about_centre(size, linear, coefficients[1::-1])
