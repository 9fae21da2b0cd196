"""Simulated gaps for vemdiffuse-i: varied tissue, made from blocks of isotropic volumes.

A *gap* is one training example: four slices that lie *factor* pixels apart, and the finely spaced slices
between the middle two as the target. It is cut from a *block*, a stack (z, y, x) of such fine slices.

There are only a few isotropic volumes, so blocks are rotated freely, scaled, and given other tone curves and
grain. Some are smoothed, like tissue that is scanned with pixels smaller than the beam. Some get particles or
lattices, which a network must not mistake for noise, and some are replaced by Gaussian noise with their
spectrum, in which it must not find structure. Values lie in about [-1, 1].
"""

from math import ceil, sqrt
from typing import Any

import numpy as np
import torch
import torch.nn.functional as F
from numpy.typing import NDArray
from scipy import fft, ndimage
from scipy.spatial.transform import Rotation
from torch import Tensor

from emdiffuse.config import Model
from emdiffuse.imaging.slabs import slab_depth
from emdiffuse.patches.gaps import BLOCK_SCALE_RANGE, MAX_GAP_NARROWING, cut_gap, draw_thickness
from emdiffuse.patches.origins import Patch
from pretraining.examples.images import weighted_choice

ROTATED_FRACTION = 0.5
"""Fraction of the examples that are rotated and scaled."""
PARTICLE_FRACTION = 0.12
"""Fraction of the examples that get particles."""
LATTICE_FRACTION = 0.04
"""Fraction of the examples that get a lattice."""
SCRAMBLED_FRACTION = 0.04
"""Fraction of the examples that are replaced by noise with the same spectrum."""
SMOOTHED_FRACTION = 0.2
"""Fraction of the examples that are smoothed."""
SMOOTHING_SIGMAS = (0.6, 1.3)
"""Range of the sigma of that smoothing, in pixels."""
MIN_GAP_STEPS = 4
"""Fewest fine slices per slice spacing in a rotated block, so that narrow gaps have targets near the ends."""
LOG_STRETCH_STD = 0.15
"""Standard deviation of the logarithm of the scale of each axis, relative to that of the block."""

Block = NDArray[np.floating[Any]]


def simulated_gap(
    volume: NDArray[np.float32], model: Model, depth: int, random: np.random.Generator
) -> tuple[Patch, float, float]:
    """Return a gap with its target padded to `depth` slices, and its factor and slice thickness."""
    # Draw the geometry; wide gaps are rarer. `permille` is the slice thickness in thousandths of the spacing.
    factor = weighted_choice(random, {factor: factor**-0.5 for factor in model.factors})
    permille, is_first_gap = draw_thickness(model, factor, random)
    is_rotated = random.random() < ROTATED_FRACTION
    side = model.patches.size
    # One slice spacing is `spacing` pixels, and is sampled by `steps` fine slices.
    steps = max(factor, min(MIN_GAP_STEPS, max(model.factors))) if is_rotated else factor
    narrowing = random.uniform(0, MAX_GAP_NARROWING)  # drawn for every example, rotated or not
    spacing = factor - narrowing if is_rotated else float(factor)
    # Choose the slice width in steps so that its second moment equals that of whole slices.
    width = sqrt(1 + (slab_depth(spacing, permille / 1000) ** 2 - 1) * (steps / spacing) ** 2)
    shape = (3 * steps + ceil(width), side, side)

    # Sample the block from the volume, and vary its content.
    if is_rotated:
        block = _rotated_block(torch.from_numpy(volume), shape, z_step=spacing / steps, random=random)
        block = _apply_tone_curve(block, random)
        block += random.uniform(0, 0.16) * _grain(shape, random)
    else:
        block = _upright_block(volume, shape, random)
    if random.random() < SCRAMBLED_FRACTION:
        block = _noise_with_same_spectrum(block, random)
    if random.random() < LATTICE_FRACTION:
        block = _with_lattice(block, random)
    if random.random() < PARTICLE_FRACTION:
        _add_particles(block, random)
    if random.random() < SMOOTHED_FRACTION:
        sigma = random.uniform(*SMOOTHING_SIGMAS)
        block = ndimage.gaussian_filter(block, (sigma * steps / spacing, sigma, sigma))
    gap = cut_gap(block.astype(np.float32), factor=steps, window=width, end=bool(is_first_gap), depth=depth)
    return gap, spacing, permille / 1000


def _upright_block(volume: Block, shape: tuple[int, int, int], random: np.random.Generator) -> Block:
    """Cut a block along the axes, in any order and direction; a volume that is too small is mirrored."""
    axis_order = random.permutation(3).tolist()
    flipped_axes = tuple(np.flatnonzero(random.random(3) < 0.5).tolist())
    volume = np.flip(volume.transpose(axis_order), flipped_axes)
    room = np.subtract(volume.shape, shape)
    last_corner = np.maximum(room, 0)
    corner = random.integers(last_corner + 1)
    block = volume[tuple(slice(start, start + n) for start, n in zip(corner, shape, strict=True))]
    return np.pad(block, [(0, n - length) for n, length in zip(shape, block.shape, strict=True)], "reflect")


def _rotated_block(
    volume: Tensor, shape: tuple[int, int, int], z_step: float, random: np.random.Generator
) -> Block:
    """Sample a block in any orientation and scale; a volume that is too small is mirrored.

    `z_step` is the distance between the slices of the block, relative to that between its pixels.
    """
    # Draw the axes of the block: a rotation, a log-uniform scale, and a stretch of each axis.
    scale = random.uniform(*np.log([BLOCK_SCALE_RANGE[0] / z_step, BLOCK_SCALE_RANGE[1]]))
    axes = Rotation.random(rng=random).as_matrix() * np.exp(random.normal(scale, LOG_STRETCH_STD, 3))
    axes[0] *= z_step
    # Draw a centre at which the block fits into the volume, if it can.
    sides = np.array(volume.shape)
    halves = np.array(shape) // 2
    margin = np.minimum(np.abs(axes).T @ halves, (sides - 1) / 2)
    centre = np.rint(random.uniform(margin, sides - 1 - margin))
    # Convert to the coordinates of `grid_sample`: from -1 to 1, with x first.
    steps, origin = (torch.from_numpy(np.float32(v / (sides - 1) * 2)).flip(-1) for v in (axes, centre))
    # The displacements (n, 3) from the centre along each axis of the block add up to the grid (z, y, x, 3).
    z, y, x = ((torch.arange(n) - n // 2)[:, None] * step for n, step in zip(shape, steps, strict=True))
    grid = (origin - 1 + z[:, None, None] + y[:, None]) + x
    sampled = F.grid_sample(volume[None, None], grid[None], padding_mode="reflection", align_corners=True)
    return sampled[0, 0].numpy()


def _apply_tone_curve(block: Block, random: np.random.Generator) -> Block:
    """Apply a random monotonic tone curve, and sometimes invert the contrast."""
    bend = random.uniform(-0.25, 0.25)
    ripple = random.uniform(-0.15, 0.15)
    block = block + bend * (np.minimum(block**2, 1.5) - 0.3) + ripple * np.sin(3 * block)
    return -block if random.random() < 0.1 else block


def _grain(shape: tuple[int, int, int], random: np.random.Generator) -> Block:
    """Return fine isotropic texture of unit variance, which interpolation removes from a rotated block."""
    grain = random.standard_normal(np.add(shape, 1), np.float32)
    neighbour_weight = np.float32(random.random())
    # Blur along the first axis and move it to the end, three times, so that each axis is blurred once.
    for _ in range(3):
        blurred = grain[1:] + neighbour_weight * grain[:-1]
        grain = np.moveaxis(blurred, 0, -1)
    return grain / grain.std()


def _noise_with_same_spectrum(block: Block, random: np.random.Generator) -> Block:
    """Return Gaussian noise with the mean and the power spectrum of a block."""
    white = fft.rfftn(random.standard_normal(block.shape, np.float32), norm="ortho")
    return block.mean() + fft.irfftn(np.abs(fft.rfftn(block - block.mean())) * white, block.shape)


def _with_lattice(block: Block, random: np.random.Generator) -> Block:
    """Add fringes or a lattice that run through all slices, almost along z, to fainter tissue."""
    z, y, x = np.ogrid[tuple(slice(length) for length in block.shape)]
    period = np.exp(random.uniform(*np.log((2.5, 10))))
    angle = random.uniform(0, np.pi)
    max_directions = 2
    angles = angle + np.pi / max_directions * np.arange(random.integers(1, max_directions + 1))
    tilts = random.normal(0, 0.02, len(angles)) * random.integers(2)  # half of the lattices are not tilted
    waves = (np.cos(a) * y + np.sin(a) * x + tilt * z for a, tilt in zip(angles, tilts, strict=True))
    lattice = sum(np.cos(2 * np.pi * (wave / period + random.random())) for wave in waves)
    return np.asarray(random.random() * block + random.uniform(0.05, 0.4) * lattice, np.float32)


def _add_particles(block: Block, random: np.random.Generator) -> None:
    """Add small dense particles in place; most lie within one thick slice."""
    max_radius = 5
    density = random.uniform(0.6, 2) * random.choice([-1, 1], p=[0.8, 0.2])  # mostly dark
    # The distance of each voxel of a small cube from its centre.
    distance = np.linalg.norm(np.mgrid[(slice(-max_radius, max_radius + 1),) * 3], axis=0)
    padded = np.pad(block, max_radius)
    particle_count = random.integers(2, 4 + len(block) // 2)
    for corner in random.integers(block.shape, size=(particle_count, 3)):
        box = tuple(slice(start, start + 2 * max_radius + 1) for start in corner)
        radius = random.uniform(1.5, 4)
        padded[box] += density * np.clip(radius - distance, 0, 1)  # a ball with a soft edge
    block[:] = padded[(slice(max_radius, -max_radius),) * 3]
