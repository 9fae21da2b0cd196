"""A simulated specimen: isotropic tissue that resembles neuropil, with an exact truth and labels.

Cells are the regions of a warped Voronoi diagram, bounded by membranes. They contain mitochondria with
cristae, tubules, vesicles and grain. Axes are (z, y, x), and all lengths are in voxels of 10 nm. The tissue
has no noise: that is added by the microscope. No shipped model was trained on it, and none should be.
"""

from dataclasses import dataclass
from enum import IntEnum
from typing import Any

import numpy as np
from numpy.typing import NDArray
from scipy import ndimage
from scipy.spatial import KDTree

ScalarField = NDArray[np.floating[Any]]
Shape = tuple[int, int, int]

VOXEL_SIZE = 10.0
"""Side of a voxel, in nm."""
CELL_SPACING = 44.0
"""Mean distance between the centres of cells."""
VESICLE_RADIUS = 2.6
"""Mean radius of a vesicle, in voxels."""
BLUR_SIGMA = 0.9
"""Standard deviation of the blur of the whole image."""
UNSTAINED_LEVEL = 200.0
"""Grey level of unstained material."""
STAINED_LEVEL = 50.0
"""Grey level of fully stained material."""


class Structure(IntEnum):
    """What a voxel belongs to."""

    CYTOPLASM = 0
    MEMBRANE = 1
    MITOCHONDRION = 2
    TUBULE = 3
    VESICLE = 4


@dataclass(frozen=True)
class Specimen:
    """Simulated tissue and its labels, as arrays of one shape."""

    image: NDArray[np.uint8]
    cells: NDArray[np.int32]
    """The cell of each voxel, numbered from 1. Cells meet in the middle of their membranes."""
    structures: NDArray[np.uint8]
    """The `Structure` of each voxel."""


def simulate_specimen(shape: Shape, seed: int = 0) -> Specimen:
    """Return tissue of any shape (z, y, x). Other seeds give other regions of the same kind of tissue."""
    if len(shape) != 3 or min(shape) < 1:
        raise ValueError(f"The shape of a specimen must be three positive numbers (z, y, x), not {shape}.")
    random = np.random.default_rng(seed)
    cells = _voronoi_cells(shape, random)
    depth = _depth_in_cell(cells)
    stain = _random_per_cell(cells, random, 0.1, 0.55) + 0.05 * _smooth_noise(shape, 3.5, random)
    structures = np.zeros(shape, np.uint8)

    def paint(structure: Structure, inside: ScalarField, density: ScalarField | float) -> None:
        """Paint over the voxels where the signed distance `inside` is positive, with soft edges."""
        stain[...] += np.clip(inside + 0.5, 0, 1) * (density - stain)
        structures[inside > 0] = structure

    # Paint the organelles, and last the membranes. Each shape is a field that is positive inside it. The
    # minimum of two fields is their intersection, so `depth - n` keeps a shape n voxels inside its cell.
    # The last argument of `paint` is the density of the stain, from 0 (unstained) to 1.
    mitochondria = ndimage.gaussian_filter(
        np.minimum(9 * (_smooth_noise(shape, 12, random) - 0.2), depth - 6), 2.5
    )
    paint(Structure.TUBULE, np.minimum(_tubules(shape, random), depth - 3), 0.65)
    vesicles = _vesicles(cells, np.minimum(depth - 2, -mitochondria), random)
    paint(Structure.VESICLE, vesicles, 0.35 + 0.4 * _gaussian_profile(vesicles - 0.5, 0.7))
    folds = np.maximum(_cristae(cells, random), _gaussian_profile(mitochondria - 0.5, 1.0))
    paint(Structure.MITOCHONDRION, mitochondria, 0.66 + 0.27 * folds)
    paint(Structure.MEMBRANE, 1.7 + 0.15 * _smooth_noise(shape, 6, random) - depth, 0.8)

    stain += 0.075 * _smooth_noise(shape, 1.1, random)  # grain
    image = UNSTAINED_LEVEL + (STAINED_LEVEL - UNSTAINED_LEVEL) * ndimage.gaussian_filter(stain, BLUR_SIGMA)
    return Specimen(image.round().clip(0, 255).astype(np.uint8), cells, structures)


def _smooth_noise(shape: Shape, scale: float, random: np.random.Generator) -> ScalarField:
    """Return white noise that is smoothed by a Gaussian of sigma `scale`, with a variance of 1.

    The noise lies on a grid with that spacing, which extends beyond the volume, so that borders and thin
    volumes have the same statistics as the middle of a large one.
    """
    knots = [np.arange(-3 * scale, side + 3 * scale, scale) for side in shape]
    field = random.standard_normal([len(positions) for positions in knots], np.float32)
    # Each product replaces the first axis of knots by a last axis of voxels, so three restore the order.
    for side, positions in zip(shape, knots, strict=True):
        weights = _gaussian_profile(np.subtract.outer(positions, np.arange(side)).astype(np.float32), scale)
        field = np.tensordot(field, weights / np.linalg.norm(weights, axis=0), (0, 0))
    return field


def _gaussian_profile(distance: ScalarField, width: float) -> ScalarField:
    """Return a Gaussian profile across the surface on which `distance` is 0."""
    return np.exp(-0.5 * np.minimum(np.abs(distance) / width, 6) ** 2)  # the limit avoids slow denormals


def _random_per_cell(
    cells: NDArray[np.int32], random: np.random.Generator, low: float, high: float
) -> ScalarField:
    """Return a field that has one uniformly distributed value in each cell."""
    return random.uniform(low, high, cells.max() + 1).astype(np.float32)[cells]


def _voronoi_cells(shape: Shape, random: np.random.Generator) -> NDArray[np.int32]:
    """Return the Voronoi diagram of random centres, in coordinates that are warped to stretch and bend it."""
    warped = np.stack(
        [
            axis + 17 * _smooth_noise(shape, 27, random) + 2 * _smooth_noise(shape, 7, random)
            for axis in np.indices(shape, np.float32, sparse=True)
        ],
        axis=-1,
    ).reshape(-1, 3)
    low = warped.min() - CELL_SPACING
    high = warped.max(0) + CELL_SPACING
    centres = random.uniform(low, high, (round(np.prod((high - low) / CELL_SPACING)), 3))
    nearest = KDTree(centres).query(warped)[1]
    # Number the cells that occur consecutively, from 1.
    numbers = np.cumsum(np.bincount(nearest) > 0, dtype=np.int32)
    return numbers[nearest].reshape(shape)


def _depth_in_cell(cells: NDArray[np.int32]) -> ScalarField:
    """Return the distance from the surface of the cells, smoothed so that their corners are round."""
    cross = ndimage.generate_binary_structure(3, 1)
    interior = ndimage.grey_dilation(cells, footprint=cross) == ndimage.grey_erosion(cells, footprint=cross)
    if interior.all():
        return np.full(cells.shape, CELL_SPACING, np.float32)
    return ndimage.gaussian_filter(ndimage.distance_transform_edt(interior) + 0.5, 1.2, output=np.float32)


def _tubules(shape: Shape, random: np.random.Generator) -> ScalarField:
    """Return the signed distance into tubes around the curves on which two random fields are both 0."""
    return 1.5 - 8 * np.hypot(_smooth_noise(shape, 8, random), _smooth_noise(shape, 8, random))


def _cristae(cells: NDArray[np.int32], random: np.random.Generator) -> ScalarField:
    """Return wavy, parallel sheets between 0 and 1, whose direction differs from cell to cell."""
    normals = random.standard_normal((3, cells.max() + 1), np.float32)
    normals /= np.linalg.norm(normals, axis=0)
    height = 1.5 * _smooth_noise(cells.shape, 4, random)
    axes: tuple[ScalarField, ...] = np.indices(cells.shape, np.float32, sparse=True)
    for normal, axis in zip(normals, axes, strict=True):
        height += normal[cells] * axis
    # The sheets repeat every 6 voxels along their normal.
    return 0.5 + 0.5 * np.cos(2 * np.pi / 6 * height)


def _vesicles(cells: NDArray[np.int32], room: ScalarField, random: np.random.Generator) -> ScalarField:
    """Return the signed distance into spheres that fit the `room` around them. Some cells have many."""
    # Try random centres, and keep each vesicle that has room and overlaps no other.
    inside = np.full(cells.shape, -np.inf, np.float32)
    abundance = random.random(cells.max() + 1) ** 2.5  # each cell's probability of accepting a vesicle
    reach = round(3 * VESICLE_RADIUS)
    for centre in random.uniform(0, cells.shape, (cells.size // 110, 3)):
        voxel = tuple(centre.astype(int))
        radius = VESICLE_RADIUS * random.uniform(0.85, 1.15)
        if random.random() > abundance[cells[voxel]] or min(room[voxel], -inside[voxel]) < radius:
            continue
        box = tuple(
            slice(max(coordinate - reach, 0), min(coordinate + reach + 1, side))
            for coordinate, side in zip(voxel, cells.shape, strict=True)
        )
        distance = np.sqrt(
            sum((axis - coordinate) ** 2 for axis, coordinate in zip(np.ogrid[box], centre, strict=True))
        )
        inside[box] = np.maximum(inside[box], radius - distance)
    return inside
