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

from emdiffuse.imaging.warping import about_centre
from emdiffuse.stores.transforms import Transforms

AFFINE = 6
MODE_COUNTS = {"shift": 2, "rigid": 3, "affine": AFFINE}
"""Number of modes of each linear method; `elastic` uses all modes."""
MAX_DEGREE = 4
"""Largest degree of a bend."""
GRID = 9
"""Nodes of a bend along a side."""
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
    """Fit modes to each set of patch motions (sets, patches, 2); return coefficients and standard errors.

    Patches with a weight of 0 are ignored. `stages` are cumulative numbers of modes. Each stage fits the
    residual of the previous ones, so unneeded modes add no noise to those. The errors assume independent
    patches.
    """
    coefficients = np.zeros((len(motions), basis.shape[-1]))
    errors = np.zeros_like(coefficients)
    for axis in range(2):
        coefficients[:, axis] = median_where(motions[..., axis], weights > 0)
    for first, last in pairwise((0, *stages)):
        part = slice(first, last)
        residuals = motions - motions_of(coefficients[:, :first], basis)
        fitted = _robust_fit(residuals, weights, basis[..., part], coefficients[:, part])
        coefficients[:, part], errors[:, part] = fitted
    return coefficients, errors


def motions_of(coefficients: Values, basis: Values) -> Values:
    """Return the motions (sets, patches, 2) for the coefficients (sets, modes) of the first modes."""
    return np.tensordot(coefficients, basis[..., : coefficients.shape[1]], (1, 2))


def squared_lengths(motions: Values) -> Values:
    """Return the squared lengths of motions (..., 2)."""
    return motions[..., 0] ** 2 + motions[..., 1] ** 2


def median_where(values: Values, usable: NDArray[np.bool_]) -> Values:
    """Return the median of the usable values in each row."""
    ordered = np.sort(np.where(usable, values, np.inf))
    counts = usable.sum(1)
    rows = np.arange(len(values))
    return np.asarray(ordered[rows, (counts - 1) // 2] + ordered[rows, counts // 2]) / 2


def _robust_fit(motions: Values, weights: Values, basis: Values, start: Values) -> tuple[Values, Values]:
    """Fit by iteratively reweighted least squares; return coefficients and sandwich standard errors."""
    products = np.einsum("pam,pan->pmn", basis, basis)
    coefficients = start
    for _ in range(ITERATIONS):
        squares = squared_lengths(motions - motions_of(coefficients, basis))
        scale = median_where(squares, weights > 0)[:, None] + 1e-3
        robust_weights = weights / (1 + squares / scale)
        normal = np.tensordot(robust_weights, products, 1) + 1e-6 * np.eye(basis.shape[-1])
        right_side = np.tensordot(robust_weights[..., None] * motions, basis, 2)
        coefficients = np.linalg.solve(normal, right_side[..., None])[..., 0].astype(np.float64)
    variances = squared_lengths(motions - motions_of(coefficients, basis)) / 2
    inverse = np.linalg.inv(normal)
    covariance = inverse @ np.tensordot(robust_weights**2 * variances, products, 1) @ inverse
    return coefficients, np.sqrt(np.maximum(np.diagonal(covariance, axis1=1, axis2=2), 0))


def rotation_matrix(angle: float) -> Values:
    """Return the matrix for (x, y) of a rotation by an angle in radians."""
    return np.array([[np.cos(angle), -np.sin(angle)], [np.sin(angle), np.cos(angle)]])


def _linear_part(row: Values, size: tuple[int, int], turn: float = 0.0) -> Values:
    """Return the matrix for (x, y) that stretches and then rotates by the affine coefficients of a slice."""
    angle, scale, stretch, shear = row[2:AFFINE] / (max(size) / 2)
    rotation = rotation_matrix(angle)
    if not (scale or stretch or shear):
        return rotation
    axes = rotation_matrix(turn)
    deformation = expm(np.array([[scale - stretch, shear], [shear, scale + stretch]]))
    return np.asarray(rotation @ axes.T @ deformation @ axes)


def equivalent_shifts(shifts: Values, before: Values, after: Values, size: tuple[int, int]) -> Values:
    """Return the shifts (z, 2) that move the centres of slices as these did before their other modes changed.

    A shift is stretched and rotated with its slice. `before` and `after` are affine coefficients (z, modes).
    """
    equivalent = np.empty_like(shifts)
    for z, shift in enumerate(shifts):
        centre = _linear_part(before[z], size) @ shift[::-1]
        equivalent[z] = np.linalg.solve(_linear_part(after[z], size), centre)[::-1]
    return equivalent


def transforms_of(
    coefficients: Values,
    mirrored: NDArray[np.bool_],
    size: tuple[int, int],
    extent: tuple[float, float] = (1.0, 1.0),
    turns: Values | None = None,
) -> Transforms:
    """Return the transforms for the coefficients (z, modes) of three or more modes.

    A position is bent, shifted, stretched, rotated and mirrored, in this order. Shifts thus follow the axes
    of the aligned stack, however a slice is rotated. The stretch and the bends were measured before the
    slices were rotated by the last `turns` (z,), which are in radians; `extent` is that of `mode_basis`.
    """
    depth, count = coefficients.shape
    half = max(size) / 2
    affine = np.pad(coefficients, ((0, 0), (0, AFFINE)))[:, :AFFINE]
    if turns is None:
        turns = np.zeros(depth)

    matrices = np.empty((depth, 3, 3))
    for z, row in enumerate(affine):
        mirror = np.diag([-1.0 if mirrored[z] else 1.0, 1.0])
        linear = mirror @ _linear_part(row, size, turns[z])
        matrices[z] = about_centre(size, linear, linear @ row[1::-1])

    bent = np.flatnonzero(coefficients[:, AFFINE:].any(1)).tolist()
    side = GRID if len(bent) else 2
    bends = np.zeros((depth, 2, side, side), np.float32)
    rows, columns = (np.linspace(-1, 1, GRID) * (n - 1) / 2 / half for n in size)
    nodes = np.stack(np.meshgrid(rows, columns, indexing="ij"), -1).reshape(-1, 2)
    for z in bent:
        turn = rotation_matrix(turns[z])  # rows (y, x) times this matrix are rotated like columns (x, y)
        basis = mode_basis(nodes @ turn, MAX_DEGREE, extent)[..., AFFINE:count]
        bends[z] = (basis @ coefficients[z, AFFINE:] @ turn.T).T.reshape(2, GRID, GRID)
    return Transforms(size, matrices, bends, tuple(range(depth)))
